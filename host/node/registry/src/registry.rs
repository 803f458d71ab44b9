//! The plugins of this node: checks them, stores them on disk, and loads them into the sandbox.

mod upload;
mod corrections;

pub use upload::Upload;

use super::compiler::Compiler;
use super::hex;
use super::laws::{self, Arrival, LawReport, LawReports};
use super::logs::Logs;
use super::shadows::Shadows;
use mks_logic::cluster::{Keyspace, Plugin as Announced, State};
use mks_logic::port::{DataTypes, Resolve, ResolverHash, Role};
use mks_sandbox::check::Broken;
use mks_sandbox::check::samples::{self, SamplesError};
use mks_sandbox::parameters::Parameters;
use mks_sandbox::{
    Builtins, CallCounters, Components, Moment, Plugin, SMALL_COMPONENT_BYTES_MAX, Sandbox, SandboxError,
    ShadowSandbox, check, rounds_numbers,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;
use upload::Uploads;

/// Why a plugin was rejected. Nothing of the plugin is kept.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The sandbox can't load the plugin.
    #[error(transparent)]
    Sandbox(#[from] SandboxError),
    /// The samples in the component can't be read.
    #[error(transparent)]
    Samples(#[from] SamplesError),
    /// The upload is a storage adapter or a storage engine, which can't be installed on a running cluster.
    #[error(
        "{name} is a {kind}, but a running cluster takes only resolvers, data types and inspectors. Set the path of \
         the component in `storage.adapter` of each node instead"
    )]
    Kind {
        /// The name that the plugin declares.
        name: String,
        kind: &'static str,
    },
    /// The plugin violates an algebraic law, such as commutativity, that replicas need to converge.
    #[error("{name} breaks a law, so replicas would not agree: {broken}")]
    Lawless {
        /// The name that the plugin declares.
        name: String,
        /// The algebraic law that the plugin violates, with a counterexample.
        broken: Box<Broken>,
    },
    /// The sandbox had no capacity to check the plugin.
    #[error("this node has no memory left to check {name}. Nothing was changed; try again")]
    NoSpace {
        /// The name that the plugin declares.
        name: String,
    },
    /// The plugin is built into this node.
    #[error("this plugin is part of every node; use it as {0:?}, without a version")]
    Builtin(&'static str),
    /// The upload is identical to a plugin that is built into another node's binary, and that keyspaces already use.
    #[error(
        "this plugin ships with the build of another node, and keyspaces use it; name it as they do, without a version"
    )]
    BuiltinElsewhere,
    /// An I/O error in the plugin directory.
    #[error("the plugin directory can't be used: {0}")]
    Disk(#[from] std::io::Error),
    /// The thread that checked the plugin panicked.
    #[error("the check of the plugin panicked; this is a bug of my-key-store")]
    Panicked,
}

/// The metadata of a plugin component.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginInfo {
    /// The BLAKE3 hash of the plugin file.
    pub hash: ResolverHash,
    pub name: String,
    pub version: String,
    /// The size of the plugin file.
    pub bytes: u64,
    pub role: Role,
    /// Whether the plugin is a data type whose keyspaces must be linearizable.
    pub needs_order: bool,
    /// The result of the law check on this node.
    pub laws: LawReport,
}

/// The status of a plugin on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalStatus {
    /// The plugin is checked and compiled, and can be called.
    Ready,
    /// The plugin is being downloaded. Once all its bytes are there, it is being compiled and checked.
    Fetching(Progress),
    /// The plugin is not available, for this reason.
    Missing(String),
}

/// The progress of a download, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// Returns the hash of each built-in plugin in use, with one keyspace that uses it. The name would not be enough,
/// because the plugin behind it can differ between binaries.
pub(super) fn built_in(state: &State) -> BTreeMap<ResolverHash, &Keyspace> {
    let named = state.keyspaces.values().map(|keyspace| (keyspace.resolver_hash, keyspace));
    named.filter(|(hash, _)| !state.plugins.contains_key(hash)).collect()
}

/// All plugins that the cluster state refers to, uploaded or built in.
pub(super) fn referenced(state: &State) -> BTreeSet<ResolverHash> {
    state.plugins.keys().copied().chain(built_in(state).into_keys()).collect()
}

/// The plugins of this node: their files, their status, and the sandbox that runs them.
#[expect(missing_debug_implementations, reason = "the sandbox has none")]
pub struct Plugins {
    sandbox: Arc<Sandbox>,
    components: Arc<Components>,
    local: Mutex<BTreeMap<ResolverHash, LocalStatus>>,
    /// Plugins built with an old JavaScript engine that rounds 64-bit timestamps ([`rounds_numbers`]).
    rounding: Mutex<BTreeSet<ResolverHash>>,
    uploads: Uploads,
    /// The filters that reads have named here, and that the epoch log may not know of yet.
    pub(super) filters: Mutex<BTreeSet<ResolverHash>>,
    /// Held while a built-in plugin is loaded, so that concurrent callers wait instead of compiling it again.
    loading: Mutex<()>,
    shadows: Arc<Shadows>,
    logs: Arc<Logs>,
    law_reports: LawReports,
    pub(super) compiler: Compiler,
    /// Wakes the background task that downloads and deletes plugins.
    pub(super) wakeup: Notify,
    pub(super) bytes_fetched: AtomicU64,
    pub(super) fetches_failed: AtomicU64,
}

impl Plugins {
    /// Opens the plugin directory. Damaged plugin files are deleted, and downloaded again later.
    ///
    /// # Errors
    /// When the directory can't be used.
    pub fn open(directory: &Path, sandbox: Arc<Sandbox>) -> Result<Self, SandboxError> {
        let (components, removed) = Components::open(directory)?;
        if !removed.is_empty() {
            tracing::warn!(?removed, "removed damaged or unknown components; needed ones are fetched again");
        }
        let shadows = Arc::new(Shadows::new(Arc::new(ShadowSandbox::new(Arc::clone(&sandbox)))));
        Ok(Self {
            logs: Arc::new(Logs::new(Arc::clone(&sandbox))),
            law_reports: LawReports::open(directory, components.list().unwrap_or_default()),
            compiler: Compiler::default(),
            sandbox,
            shadows,
            components: Arc::new(components),
            local: Mutex::default(),
            rounding: Mutex::default(),
            uploads: Uploads::new(),
            filters: Mutex::default(),
            loading: Mutex::default(),
            wakeup: Notify::new(),
            bytes_fetched: AtomicU64::new(0),
            fetches_failed: AtomicU64::new(0),
        })
    }

    /// The plugins that the binary embeds.
    #[must_use]
    pub fn builtins(&self) -> Builtins {
        self.sandbox.builtins()
    }

    pub(super) fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// The plugin files, which this node serves to other members.
    #[must_use]
    pub fn components(&self) -> &Arc<Components> {
        &self.components
    }

    /// Runs the data types that this node has loaded. The calls block, so they must not run on the event loop.
    #[must_use]
    pub fn data_types(&self) -> &dyn DataTypes {
        self.sandbox()
    }

    /// Runs the resolvers that this node has loaded, and tells what plugins declare.
    #[must_use]
    pub fn resolvers(&self) -> &dyn Resolve {
        self.sandbox()
    }

    /// Runs shadow plugins, which run beside the active plugins of keyspaces.
    #[must_use]
    pub const fn shadows(&self) -> &Arc<Shadows> {
        &self.shadows
    }

    /// The prints and failures of uploaded plugins.
    #[must_use]
    pub const fn logs(&self) -> &Arc<Logs> {
        &self.logs
    }

    /// Records that a read names a plugin as its filter.
    pub fn note_filter(&self, hash: ResolverHash) {
        self.filters.lock().insert(hash);
    }

    /// Whether reads or watches use a plugin as their filter.
    #[must_use]
    pub fn is_filter_in_use(&self, state: &State, hash: ResolverHash) -> bool {
        state.plugin_uses.is_filter_in_use(hash) || self.filters.lock().contains(&hash)
    }

    /// The size limit of a plugin file, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.sandbox.component_bytes_max()
    }

    /// Returns this node's local status of a plugin that is installed in the cluster, such as ready or missing.
    #[must_use]
    pub fn local(&self, hash: ResolverHash) -> LocalStatus {
        self.local
            .lock()
            .get(&hash)
            .cloned()
            .unwrap_or_else(|| LocalStatus::Missing("it waits to be fetched and compiled".into()))
    }

    /// The result of this node's law check of a plugin. `None` if an earlier release checked it.
    #[must_use]
    pub fn law_report(&self, hash: ResolverHash) -> Option<LawReport> {
        self.law_reports.get(hash)
    }

    /// The parameters of a plugin that this node has loaded.
    #[must_use]
    pub fn parameters(&self, hash: ResolverHash) -> Parameters {
        self.sandbox.parameters(hash)
    }

    /// What a plugin has remarked about its parameters.
    #[must_use]
    pub fn remarks(&self, hash: ResolverHash) -> Vec<String> {
        self.sandbox.remarks(hash)
    }

    /// Whether a plugin was built with an old JavaScript engine that rounds 64-bit timestamps. Such a plugin must be
    /// rebuilt.
    #[must_use]
    pub fn rounds_numbers(&self, hash: ResolverHash) -> bool {
        self.rounding.lock().contains(&hash)
    }

    /// Whether this node can call a plugin. A loaded plugin stays callable after its file is deleted.
    #[must_use]
    pub fn runs(&self, hash: ResolverHash) -> bool {
        self.sandbox.runs(hash)
    }

    /// The Merkle root over the names and contents of the uploaded plugin files. Empty if the plugin directory can't be
    /// read.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.components.fingerprint().unwrap_or_default()
    }

    /// The bytes fetched from other members, and the number of failed fetches, since the node started.
    #[must_use]
    pub fn fetched(&self) -> (u64, u64) {
        (self.bytes_fetched.load(Relaxed), self.fetches_failed.load(Relaxed))
    }

    /// The counters of a plugin on this node: calls, resolved conflicts, and failed calls.
    #[must_use]
    pub fn stats(&self, hash: ResolverHash) -> (u64, u64, u64) {
        let of_data_type = self.sandbox.data_type(hash).map(|data_type| data_type.counters());
        if let Some(CallCounters { calls, failures, .. }) =
            of_data_type.or_else(|| Some(self.sandbox.inspector(hash)?.counters()))
        {
            return (calls, 0, failures);
        }
        let resolvers = self.sandbox.counters().resolvers;
        resolvers
            .iter()
            .find(|resolver| resolver.hash == hash)
            .map_or((0, 0, 0), |r| (r.calls, r.conflicts, r.failures))
    }

    /// The plugins that this node no longer calls because they failed too often, each with the reason.
    pub(super) fn suspended(&self) -> Vec<(ResolverHash, String)> {
        self.sandbox.suspended()
    }

    /// Ends the suspension of a plugin that failed repeatedly, so that the sandbox calls the plugin again.
    pub(super) fn resume(&self, hash: ResolverHash) {
        self.sandbox.resume(hash);
    }

    /// Whether the plugin is loaded. Also true for a loaded plugin that is suspended after repeated failures.
    pub(super) fn is_ready(&self, hash: ResolverHash) -> bool {
        self.local.lock().get(&hash) == Some(&LocalStatus::Ready)
    }

    pub(super) fn set_status(&self, hash: ResolverHash, local: LocalStatus) {
        self.local.lock().insert(hash, local);
    }

    /// Loads the plugins that the cluster state refers to and that are on disk. The node calls this before serving
    /// requests, so that no request waits for a compilation after a restart.
    ///
    /// # Errors
    /// [`PluginError::Panicked`]. A plugin that can't be loaded only gets the status [`LocalStatus::Missing`].
    pub async fn load(self: &Arc<Self>, state: Arc<State>) -> Result<(), PluginError> {
        let plugins = Arc::clone(self);
        self.compiler.run(move || plugins.load_needed(&state)).await.ok_or(PluginError::Panicked)
    }

    fn load_needed(&self, state: &State) {
        // After an upgrade, compiling all plugins can take minutes. Large ones that no keyspace uses can wait.
        let needed = state.plugins.iter().filter(|(hash, plugin)| {
            plugin.bytes <= SMALL_COMPONENT_BYTES_MAX as u64 || !state.plugin_keyspaces(**hash).is_empty()
        });
        let built_in = built_in(state).into_iter().map(|(hash, keyspace)| (hash, self.load_built_in(hash, keyspace)));
        let uploaded = needed.map(|(hash, plugin)| (*hash, self.load_from_disk(*hash, plugin)));
        for (hash, loaded) in built_in.chain(uploaded) {
            match loaded {
                Ok(true) => self.set_status(hash, LocalStatus::Ready),
                Ok(false) => {
                    self.set_status(hash, LocalStatus::Missing("the plugin directory does not have it".into()))
                }
                Err(error) => self.set_status(hash, LocalStatus::Missing(error.to_string())),
            }
        }
        self.load_corrections(state);
        tracing::info!(plugins = state.plugins.len(), fingerprint = self.fingerprint(), "opened the plugin directory");
    }

    /// The plugins that this node has loaded, or has tried to load.
    pub(super) fn loaded(&self) -> BTreeSet<ResolverHash> {
        self.local.lock().keys().copied().collect()
    }

    /// Loads a plugin from disk into the sandbox. Returns false if the plugin's file is missing.
    pub(super) fn load_from_disk(&self, hash: ResolverHash, plugin: &Announced) -> Result<bool, PluginError> {
        let Some(bytes) = self.components.read(hash)? else { return Ok(false) };
        self.install(&plugin.full_name(), plugin.role, &bytes)?;
        Ok(true)
    }

    /// Loads a built-in plugin from disk or from this binary. Returns false if the plugin is in neither place.
    ///
    /// A plugin from the binary is also saved to disk, so that other members can download the plugin. The saved copy
    /// also survives an upgrade of the binary.
    pub(super) fn load_built_in(&self, hash: ResolverHash, keyspace: &Keyspace) -> Result<bool, PluginError> {
        let _one_by_one = self.loading.lock();
        let kept = self.components.read(hash)?;
        let Some(bytes) = kept.as_deref().or_else(|| self.builtins().component(hash)) else { return Ok(false) };
        self.sandbox.install_builtin(&keyspace.resolver, keyspace.role, bytes)?;
        if kept.is_none() {
            self.components.write_builtin(bytes)?;
        }
        Ok(true)
    }

    /// Loads a new keyspace's built-in CRDT plugin ahead of use. Otherwise the first operations could block the writer
    /// thread while the plugin compiles.
    pub async fn prepare(self: &Arc<Self>, keyspace: &Keyspace) {
        if !keyspace.typed() {
            return;
        }
        let plugins = Arc::clone(self);
        let keyspace = keyspace.clone();
        let load = move || {
            let hash = keyspace.resolver_hash;
            plugins.builtins().component(hash).map(|_| plugins.load_built_in(hash, &keyspace))
        };
        // If the plugin fails to load, the reconciliation task retries and logs the reason.
        drop(tokio::task::spawn_blocking(load).await);
    }

    /// The role of a keyspace with this data type.
    #[must_use]
    pub fn role_of_type(&self, data_type: ResolverHash) -> Role {
        let has_documents = match self.sandbox.data_type(data_type) {
            Some(loaded) => loaded.has_documents(),
            None => self.builtins().component(data_type).is_some_and(mks_sandbox::exports_documents),
        };
        if has_documents { Role::DocumentType } else { Role::DataType }
    }

    fn install(&self, name: &str, role: Role, bytes: &[u8]) -> Result<(), SandboxError> {
        if rounds_numbers(bytes) {
            self.rounding.lock().insert(hash_of(bytes));
        }
        match role {
            Role::Resolver | Role::ReadMerger | Role::WriteMerger => {
                self.sandbox.install_resolver(name, bytes).map(drop)
            }
            Role::DataType | Role::DocumentType => self.sandbox.install_data_type(name, bytes).map(drop),
            Role::Inspector => self.sandbox.install_inspector(name, bytes).map(drop),
        }
    }

    /// Checks, stores and compiles a plugin that was fetched from another member. Blocks the calling thread.
    pub(super) fn install_fetched(&self, plugin: &Announced, bytes: &[u8], seed: u64) -> Result<(), PluginError> {
        let name = plugin.full_name();
        let arrival = if plugin.armed.is_some() { Arrival::Armed } else { Arrival::Announced };
        let info = self.examine(&name, bytes, arrival, seed)?;
        self.law_reports.insert(info.hash, info.laws);
        self.components.write(bytes)?;
        self.install(&name, plugin.role, bytes)?;
        Ok(())
    }

    fn examine(&self, source: &str, bytes: &[u8], arrival: Arrival, seed: u64) -> Result<PluginInfo, PluginError> {
        let hash = hash_of(bytes);
        if let Some((name, ..)) = self.builtins().plugins().into_iter().find(|(_, builtin, _)| *builtin == hash) {
            return Err(PluginError::Builtin(name));
        }
        let shortages = self.sandbox.shortages();
        let plugin = self.sandbox.inspect(source, bytes)?;
        let needs_order = matches!(&plugin, Plugin::DataType(data_type) if data_type.declares_order());
        let samples = match samples::embedded(bytes) {
            // An earlier release may have accepted the plugin without reading its samples.
            Err(_) if arrival != Arrival::New => Vec::new(),
            samples => samples?,
        };
        let (name, version, role, checked) = match plugin {
            Plugin::Resolver(resolver) => {
                let name = resolver.name().to_owned();
                let role = match (resolver.sees_values(), resolver.moment()) {
                    (false, _) => Role::Resolver,
                    (true, Moment::AtRead) => Role::ReadMerger,
                    (true, Moment::AtWrite) => Role::WriteMerger,
                };
                let checked = laws::judge(arrival, seed, &samples, |values, rigor, options| {
                    check::resolver(&resolver, values, rigor, options)
                });
                (name, resolver.version().to_owned(), role, checked)
            }
            Plugin::DataType(data_type) => {
                let name = data_type.name().to_owned();
                let version = data_type.version().to_owned();
                let checked = laws::judge(arrival, seed, &samples, |operations, rigor, options| {
                    check::data_type(&data_type, operations, rigor, options)
                });
                (name, version, Role::DataType, checked)
            }
            Plugin::Inspector(inspector) => {
                (inspector.name().to_owned(), inspector.version().to_owned(), Role::Inspector, Ok(LawReport::default()))
            }
            Plugin::Adapter(other) => return Err(PluginError::Kind { name: other.name, kind: "storage adapter" }),
            Plugin::Engine(other) => {
                return Err(PluginError::Kind { name: other.info().name.clone(), kind: "storage engine" });
            }
        };
        // If the sandbox ran out of capacity while testing the plugin, a failure is not the plugin's fault.
        let has_passed = role == Role::Inspector || checked.as_ref().is_ok_and(|laws| laws.kept);
        if !has_passed && self.sandbox.shortages() > shortages {
            return Err(PluginError::NoSpace { name });
        }
        let laws = checked.map_err(|broken| PluginError::Lawless { name: name.clone(), broken })?;
        if let Some(warning) = &laws.warning {
            tracing::warn!(plugin = name, "{warning}");
        }
        let bytes = bytes.len() as u64;
        Ok(PluginInfo { hash, name, version, bytes, role, needs_order, laws })
    }

    /// Deletes a plugin that the cluster state does not refer to: its file, its instances in the sandbox, and its
    /// compiled code.
    pub(super) fn discard(&self, hash: ResolverHash) {
        // The lock is held to the end, so that no upload relies on a plugin that is half deleted.
        let pinned = self.uploads.pinned.lock();
        if pinned.contains(&hash) {
            return;
        }
        let is_builtin = self.components.is_builtin(hash) || self.builtins().component(hash).is_some();
        self.sandbox.uninstall(hash);
        self.law_reports.remove(hash);
        self.local.lock().remove(&hash);
        match self.components.remove(hash) {
            Ok(()) if is_builtin => {
                tracing::debug!(plugin = hex(hash), "deleted the copy of an unused built-in plugin")
            }
            Ok(()) => tracing::info!(plugin = hex(hash), "deleted a plugin that was removed"),
            Err(error) => tracing::warn!(plugin = hex(hash), %error, "can't delete the file of an unused plugin"),
        }
    }

    /// The loaded plugins whose files are missing, because something outside the node deleted them.
    pub(super) fn without_file(&self) -> Vec<ResolverHash> {
        // Uploads add and delete plugins meanwhile, so a plugin must be ready before and after the listing.
        let ready: Vec<ResolverHash> = self.loaded().into_iter().filter(|hash| self.is_ready(*hash)).collect();
        let files = self.components.list().unwrap_or_default();
        ready.into_iter().filter(|hash| !files.contains(hash) && self.is_ready(*hash)).collect()
    }

    /// The plugin files that the cluster state does not refer to.
    pub(super) fn orphans(&self, state: &State) -> Vec<ResolverHash> {
        let files = self.components.list().unwrap_or_default();
        let referenced = referenced(state);
        files.into_iter().filter(|hash| !referenced.contains(hash)).collect()
    }
}

fn hash_of(component: &[u8]) -> ResolverHash {
    ResolverHash(*blake3::hash(component).as_bytes())
}
