//! The plugins of this node: checks them, stores them on disk, and loads them into the sandbox.

use super::hex;
use super::shadows::Shadows;
use mks_logic::cluster::{Keyspace, Plugin as Announced, State};
use mks_logic::port::{ResolverHash, Role};
use mks_sandbox::check::{Broken, Options, Passed};
use mks_sandbox::{
    Components, DataTypeCounters, Moment, Plugin, Rehearsal, Sandbox, SandboxError, check, rounds_numbers,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The random histories that a plugin is checked with: by the node that receives the upload, and by each other member
/// with its own seed.
const CASES_AT_UPLOAD: u32 = 1_000;
const CASES_AT_FETCH: u32 = 200;
/// The time limit of a check, because a client is waiting. A slow plugin is checked with fewer histories.
const CHECK_TIME: Duration = Duration::from_secs(15);
/// The number of histories that are checked with the same plugin instances.
const CASES_AT_ONCE: u32 = 10;
/// Concurrent uploads on one node, from the first byte until the epoch log accepts or rejects the plugin. Each upload
/// holds a whole component in memory. Also, a failed upload must not delete the file of a concurrent upload of the same
/// plugin.
const UPLOADS_MAX: usize = 1;

/// Why a plugin was rejected. Nothing of the plugin is kept.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The sandbox can't load the component.
    #[error(transparent)]
    Sandbox(#[from] SandboxError),
    /// The component is a storage adapter or a storage engine.
    #[error(
        "{name} is a {kind}, but only resolvers and data types can be installed on a running cluster. Set the path of \
         the component in `storage.adapter` of each node instead"
    )]
    Kind {
        /// The name that the plugin declares.
        name: String,
        kind: &'static str,
    },
    /// The plugin violates a law that replicas need to converge.
    #[error("{name} breaks a law, so replicas would not agree: {broken}")]
    Lawless {
        /// The name that the plugin declares.
        name: String,
        /// The violated law and the counterexample.
        broken: Box<Broken>,
    },
    /// The sandbox had no capacity to check the plugin.
    #[error("this node has no memory left to check {name}. Nothing was changed; try again")]
    NoRoom {
        /// The name that the plugin declares.
        name: String,
    },
    /// The plugin is built into this node.
    #[error("this plugin is part of every node; use it as {0:?}, without a version")]
    Builtin(&'static str),
    /// The plugin is built into the binary of another node.
    #[error(
        "this plugin ships with the build of another node, and keyspaces use it; name it as they do, without a version"
    )]
    BuiltinElsewhere,
    /// An I/O error in the plugin directory.
    #[error("the plugin directory can't be used: {0}")]
    Disk(#[from] std::io::Error),
    /// The thread that checked the plugin panicked.
    #[error("the check of the plugin panicked; this is a bug of my-key-store")]
    Died,
}

/// The metadata of a plugin component.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct About {
    /// The BLAKE3 hash of the component.
    pub hash: ResolverHash,
    pub name: String,
    pub version: String,
    /// The size of the component.
    pub bytes: u64,
    /// Whether the plugin is a data type or a resolver, and when a resolver is called.
    pub role: Role,
}

/// The status of a plugin on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Local {
    /// The plugin is checked and compiled, and can be called.
    Ready,
    /// The plugin is being downloaded.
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

/// The plugins that keyspaces use but that were not uploaded, each with one such keyspace. They are built into the
/// binary of the node that configured the keyspace. Another build may have a different plugin of the same name.
pub(super) fn built_in(state: &State) -> BTreeMap<ResolverHash, &Keyspace> {
    let named = state.keyspaces.values().map(|keyspace| (keyspace.resolver_hash, keyspace));
    named.filter(|(hash, _)| !state.plugins.contains_key(hash)).collect()
}

/// All plugins that the cluster state refers to, uploaded or built in.
pub(super) fn named(state: &State) -> BTreeSet<ResolverHash> {
    state.plugins.keys().copied().chain(built_in(state).into_keys()).collect()
}

/// The plugins of this node: their files, their status, and the sandbox that runs them.
#[expect(missing_debug_implementations, reason = "the sandbox has none")]
pub struct Plugins {
    sandbox: Arc<Sandbox>,
    components: Arc<Components>,
    local: Mutex<BTreeMap<ResolverHash, Local>>,
    /// Plugins that see rounded timestamps: [`rounds_numbers`].
    rounding: Mutex<BTreeSet<ResolverHash>>,
    /// Uploads in progress. They must not be deleted, although the epoch log does not list them yet.
    uploading: Mutex<BTreeSet<ResolverHash>>,
    uploads: Arc<Semaphore>,
    /// Held while a built-in plugin is loaded, so that concurrent callers wait instead of compiling it again.
    loading: Mutex<()>,
    shadows: Arc<Shadows>,
    /// Wakes the reconciliation task before its next round is due.
    pub(super) nudge: Notify,
    pub(super) bytes_fetched: AtomicU64,
    pub(super) fetches_failed: AtomicU64,
}

impl Plugins {
    /// Opens the components in the plugin directory; damaged ones are removed, and fetched again later.
    ///
    /// # Errors
    /// When the directory can't be used.
    pub fn open(directory: &Path, sandbox: Arc<Sandbox>) -> Result<Self, SandboxError> {
        let (components, removed) = Components::open(directory)?;
        if !removed.is_empty() {
            tracing::warn!(?removed, "removed damaged or unknown components; needed ones are fetched again");
        }
        let shadows = Arc::new(Shadows::new(Arc::new(Rehearsal::new(Arc::clone(&sandbox)))));
        Ok(Self {
            sandbox,
            shadows,
            components: Arc::new(components),
            local: Mutex::default(),
            rounding: Mutex::default(),
            uploading: Mutex::default(),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            loading: Mutex::default(),
            nudge: Notify::new(),
            bytes_fetched: AtomicU64::new(0),
            fetches_failed: AtomicU64::new(0),
        })
    }

    pub(super) fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// The component files, which this node serves to other members.
    #[must_use]
    pub fn components(&self) -> &Arc<Components> {
        &self.components
    }

    /// The runner of the plugins on trial.
    #[must_use]
    pub const fn shadows(&self) -> &Arc<Shadows> {
        &self.shadows
    }

    /// The size limit of a component, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.sandbox.component_bytes_max()
    }

    /// The status on this node of a plugin that the epoch log lists.
    #[must_use]
    pub fn local(&self, hash: ResolverHash) -> Local {
        self.locals()
            .get(&hash)
            .cloned()
            .unwrap_or_else(|| Local::Missing("it was just installed on the cluster".into()))
    }

    /// Whether a plugin sees rounded timestamps, and must be built again.
    #[must_use]
    pub fn rounds_numbers(&self, hash: ResolverHash) -> bool {
        self.rounding.lock().unwrap_or_else(PoisonError::into_inner).contains(&hash)
    }

    /// Whether a plugin can be called on this node, even if its file is gone.
    #[must_use]
    pub fn runs(&self, hash: ResolverHash) -> bool {
        self.sandbox.runs(hash)
    }

    /// The Merkle root of the directory of components; empty when it can't be read.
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
    pub fn figures(&self, hash: ResolverHash) -> (u64, u64, u64) {
        if let Some(data_type) = self.sandbox.data_type(hash) {
            let DataTypeCounters { calls, failures } = data_type.counters();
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

    /// Lets the sandbox call a suspended plugin again.
    pub(super) fn resume(&self, hash: ResolverHash) {
        self.sandbox.resume(hash);
    }

    /// Whether the plugin is loaded. It may still be suspended.
    pub(super) fn is_ready(&self, hash: ResolverHash) -> bool {
        self.locals().get(&hash) == Some(&Local::Ready)
    }

    pub(super) fn note(&self, hash: ResolverHash, local: Local) {
        self.locals().insert(hash, local);
    }

    /// Loads all plugins that `state` refers to and that are on disk. It blocks. The node calls this before it serves,
    /// so that no request waits for a compilation after a restart.
    pub fn load(&self, state: &State) {
        let built_in =
            built_in(state).into_iter().map(|(hash, keyspace)| (hash, self.shelved_built_in(hash, keyspace)));
        let uploaded = state.plugins.iter().map(|(hash, plugin)| (*hash, self.shelved(*hash, plugin)));
        for (hash, shelved) in built_in.chain(uploaded) {
            match shelved {
                Ok(true) => self.note(hash, Local::Ready),
                Ok(false) => self.note(hash, Local::Missing("the plugin directory does not have it".into())),
                Err(error) => self.note(hash, Local::Missing(error.to_string())),
            }
        }
        tracing::info!(plugins = state.plugins.len(), fingerprint = self.fingerprint(), "opened the plugin directory");
    }

    /// The plugins that this node has loaded, or has tried to load.
    pub(super) fn loaded(&self) -> BTreeSet<ResolverHash> {
        self.locals().keys().copied().collect()
    }

    /// Loads a component from disk into the sandbox. Returns false if the file is missing.
    pub(super) fn shelved(&self, hash: ResolverHash, plugin: &Announced) -> Result<bool, PluginError> {
        let Some(bytes) = self.components.read(hash)? else { return Ok(false) };
        self.install(&plugin.full_name(), plugin.role, &bytes)?;
        Ok(true)
    }

    /// Loads a built-in plugin from disk or from this binary. Returns false if neither has it. The plugin is also saved
    /// to disk, because other members may request it, and this node's next binary may not contain it.
    pub(super) fn shelved_built_in(&self, hash: ResolverHash, keyspace: &Keyspace) -> Result<bool, PluginError> {
        let _one_by_one = self.loading.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = self.components.read(hash)?;
        let Some(bytes) = kept.as_deref().or_else(|| Sandbox::builtin_component(hash)) else { return Ok(false) };
        self.sandbox.install_builtin(&keyspace.resolver, keyspace.role, bytes)?;
        if kept.is_none() {
            self.components.write_builtin(bytes)?;
        }
        Ok(true)
    }

    /// Loads the data type of a new keyspace, if it is built into this binary. Every member also does that in the
    /// background. Waiting for it here keeps the first operations from waiting for the compilation on the writer
    /// thread.
    pub async fn prepare(self: &Arc<Self>, keyspace: &Keyspace) {
        if keyspace.role != Role::DataType {
            return;
        }
        let (shelf, keyspace) = (Arc::clone(self), keyspace.clone());
        let load = move || {
            let hash = keyspace.resolver_hash;
            Sandbox::builtin_component(hash).map(|_| shelf.shelved_built_in(hash, &keyspace))
        };
        // On failure, the reconciliation task retries and logs the reason.
        drop(tokio::task::spawn_blocking(load).await);
    }

    fn install(&self, name: &str, role: Role, bytes: &[u8]) -> Result<(), SandboxError> {
        if rounds_numbers(bytes) {
            self.rounding.lock().unwrap_or_else(PoisonError::into_inner).insert(hash_of(bytes));
        }
        match role {
            Role::Resolver | Role::Merger | Role::Settler => self.sandbox.install_resolver(name, bytes).map(drop),
            Role::DataType => self.sandbox.install_data_type(name, bytes).map(drop),
        }
    }

    /// Checks, stores and compiles a plugin that was fetched from another member. It blocks.
    pub(super) fn take(&self, plugin: &Announced, bytes: &[u8], seed: u64) -> Result<(), PluginError> {
        let name = plugin.full_name();
        self.examine(&name, bytes, Options { cases: CASES_AT_FETCH, seed, until: None })?;
        self.components.write(bytes)?;
        self.install(&name, plugin.role, bytes)?;
        Ok(())
    }

    /// Waits for a permit to receive one upload.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.uploads).acquire_owned().await.ok()
    }

    /// Checks, loads and stores a component that a client has uploaded.
    ///
    /// # Errors
    /// [`PluginError`]. Nothing of the plugin is kept.
    pub async fn receive(
        self: &Arc<Self>,
        turn: OwnedSemaphorePermit,
        bytes: Vec<u8>,
        seed: u64,
    ) -> Result<Upload, PluginError> {
        let shelf = Arc::clone(self);
        let taken = tokio::task::spawn_blocking(move || {
            if shelf.components.is_builtin(hash_of(&bytes)) {
                return Err(PluginError::BuiltinElsewhere);
            }
            let options = Options { cases: CASES_AT_UPLOAD, seed, until: None };
            let about = shelf.examine("the upload", &bytes, options).inspect_err(|_| shelf.refused(&bytes))?;
            let hash = about.hash;
            let known = shelf.locals().contains_key(&hash);
            // From here on, the plugin is protected from deletion.
            shelf.uploads_under_way().insert(hash);
            let upload = Upload { shelf: Arc::clone(&shelf), about, keeps: known, _turn: turn };
            shelf.components.write(&bytes)?;
            shelf.install(&upload.about.name, upload.about.role, &bytes)?;
            shelf.note(hash, Local::Ready);
            Ok(upload)
        });
        taken.await.map_err(|_| PluginError::Died)?
    }

    /// Evicts the compiled code that the check of a rejected upload left behind, unless this node uses that plugin.
    fn refused(&self, bytes: &[u8]) {
        let hash = hash_of(bytes);
        if !self.locals().contains_key(&hash) {
            self.sandbox.forget(hash);
        }
    }

    fn examine(&self, source: &str, bytes: &[u8], options: Options) -> Result<About, PluginError> {
        let hash = hash_of(bytes);
        if let Some((name, ..)) = Sandbox::builtin_code().into_iter().find(|(_, builtin, _)| *builtin == hash) {
            return Err(PluginError::Builtin(name));
        }
        let shortages = self.sandbox.shortages();
        let (name, version, role, checked) = match self.sandbox.inspect(source, bytes)? {
            Plugin::Resolver(resolver) => {
                let name = resolver.name().to_owned();
                let role = match (resolver.sees_values(), resolver.moment()) {
                    (false, _) => Role::Resolver,
                    (true, Moment::AtRead) => Role::Merger,
                    (true, Moment::AtWrite) => Role::Settler,
                };
                (
                    name,
                    resolver.version().to_owned(),
                    role,
                    tried(options, |some| check::resolver(&resolver, &[], some)),
                )
            }
            Plugin::DataType(data_type) => {
                let (name, version) = (data_type.name().to_owned(), data_type.version().to_owned());
                (name, version, Role::DataType, tried(options, |some| check::data_type(&data_type, &[], some)))
            }
            Plugin::Adapter(other) => return Err(PluginError::Kind { name: other.name, kind: "storage adapter" }),
            Plugin::Engine(other) => {
                return Err(PluginError::Kind { name: other.info().name.clone(), kind: "storage engine" });
            }
        };
        let cases = match checked {
            Ok(cases) => cases,
            // A call that failed for lack of sandbox capacity looks like a broken law, but is not the plugin's fault.
            Err(_) if self.sandbox.shortages() > shortages => return Err(PluginError::NoRoom { name }),
            Err(broken) => return Err(PluginError::Lawless { name, broken }),
        };
        if cases < options.cases {
            tracing::warn!(
                plugin = name,
                cases,
                of = options.cases,
                "the plugin is slow, so it was checked with fewer cases"
            );
        }
        Ok(About { hash, name, version, bytes: bytes.len() as u64, role })
    }

    /// Deletes a plugin that the epoch log no longer lists: its file, its instances in the sandbox, and its compiled
    /// code.
    pub(super) fn discard(&self, hash: ResolverHash) {
        if self.uploads_under_way().contains(&hash) {
            return;
        }
        self.sandbox.uninstall(hash);
        self.locals().remove(&hash);
        match self.components.remove(hash) {
            Ok(()) => tracing::info!(plugin = hex(hash), "deleted a plugin that was removed"),
            Err(error) => tracing::warn!(plugin = hex(hash), %error, "can't delete a plugin that was removed"),
        }
    }

    /// The loaded plugins whose files are missing, because something outside the node deleted them.
    pub(super) fn without_file(&self) -> Vec<ResolverHash> {
        let files = self.components.list().unwrap_or_default();
        let locals = self.locals();
        let ready = locals.iter().filter(|(_, local)| **local == Local::Ready).map(|(hash, _)| *hash);
        ready.filter(|hash| !files.contains(hash)).collect()
    }

    /// The component files that the cluster state does not refer to.
    pub(super) fn leftovers(&self, state: &State) -> Vec<ResolverHash> {
        let (files, named) = (self.components.list().unwrap_or_default(), named(state));
        files.into_iter().filter(|hash| !named.contains(hash)).collect()
    }

    fn locals(&self) -> MutexGuard<'_, BTreeMap<ResolverHash, Local>> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn uploads_under_way(&self) -> MutexGuard<'_, BTreeSet<ResolverHash>> {
        self.uploading.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash_of(component: &[u8]) -> ResolverHash {
    ResolverHash(*blake3::hash(component).as_bytes())
}

/// Checks the laws with `all.cases` histories, or as many as fit into the time limit. Returns how many were checked.
fn tried(all: Options, check: impl Fn(&Options) -> Result<Passed, Box<Broken>>) -> Result<u32, Box<Broken>> {
    // The deadline also limits the shrinking of a counterexample: a long one is better than a wait of many minutes.
    let (until, mut tried) = (Instant::now() + CHECK_TIME, 0);
    while tried < all.cases && Instant::now() < until {
        let cases = CASES_AT_ONCE.min(all.cases - tried);
        let seed = all.seed.wrapping_add(tried.into());
        tried += check(&Options { seed, cases, until: Some(until) })?.cases;
    }
    Ok(tried)
}

/// An accepted upload that the epoch log does not list yet. Dropping it without [`Self::keep`] deletes the plugin.
#[expect(missing_debug_implementations, reason = "the sandbox has none")]
pub struct Upload {
    shelf: Arc<Plugins>,
    pub about: About,
    keeps: bool,
    _turn: OwnedSemaphorePermit,
}

impl Upload {
    /// Keeps the plugin, because the epoch log lists it or may do so soon.
    pub fn keep(mut self) {
        self.keeps = true;
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.shelf.uploads_under_way().remove(&self.about.hash);
        if !self.keeps {
            self.shelf.discard(self.about.hash);
        }
        self.shelf.nudge.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_law_check_gets_a_deadline() {
        let begun = Instant::now();
        let check = |options: &Options| {
            let until = options.until.expect("the check has a deadline");
            assert!((begun + CHECK_TIME..=Instant::now() + CHECK_TIME).contains(&until));
            Ok(Passed { cases: options.cases, ..Passed::default() })
        };
        assert_eq!(tried(Options { cases: 25, ..Options::default() }, check), Ok(25));
    }
}
