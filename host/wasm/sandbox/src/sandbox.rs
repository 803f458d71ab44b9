//! The `Sandbox` type, through which a node installs and calls plugins.

mod parameters;
mod inspectors;

use crate::builtin::{Builtin, Builtins};
use crate::counters::{PluginCounters, SandboxCounters};
use crate::data_type::{self, DataType};
use crate::error::SandboxError;
use crate::inspector::{self, IdleInstances, Inspector};
use crate::loader::cache::CacheState;
use crate::loader::configuration::PARAMETERS;
use crate::loader::{Interface, Loader};
use crate::options::SandboxOptions;
use crate::resolver::{self, CallLimits, InstanceReuse, Moment, Outcome, Resolver};
use crate::runtime::activity::{Activity, PluginLog};
use crate::runtime::budget::CallBudget;
use crate::runtime::engine::{Deadline, Engine, SharedEngine, shorten};
use crate::runtime::values::Values;
use crate::storage::adapter::{self, OpenedAdapter};
use crate::storage::engine_files;
use crate::storage::engine_plugin::{self, EngineRuntime, StorageEngine};
use crate::storage::plan::{AdapterConfig, AdapterInfo, AdapterSource, StoragePlan};
use crate::storage::value_adapter::AdapterContext;
use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{
    Columns, DataTypes, Edit, Merged, NewState, Resolve, ResolveError, ResolverHash, Role, Siblings, TypeError, Verdict,
};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The sibling values passed to a merge plugin may fill at most 1/`MERGE_SHARE` of its base memory.
const MERGE_SHARE: usize = 4;

/// The names of the WIT interfaces of all kinds of plugins. A plugin must export one of them. Used in error messages.
const EVERY_KIND: &str = "my-key-store:resolver/resolve, my-key-store:datatype/crdt, my-key-store:inspector/inspect, \
     my-key-store:storage-adapter/adapter or my-key-store:storage-engine/engine";

/// The imports that at least one kind of plugin may use.
const ALLOWED: &[Interface] = &[resolver::SIBLINGS, PARAMETERS, engine_files::FILES, engine_files::DISK];

/// A plugin that was loaded for inspection, without being installed.
#[derive(Debug)]
pub enum Plugin {
    Resolver(Box<Resolver>),
    DataType(Box<DataType>),
    Inspector(Box<Inspector>),
    /// A storage adapter, which can choose a storage engine and its settings from the operator's options. See
    /// [`Sandbox::plan`].
    Adapter(AdapterInfo),
    /// A storage engine.
    Engine(Arc<StorageEngine>),
}

impl Plugin {
    /// Calls `sample` with a few seeds, and returns its first failure. The law check does without such a sample.
    #[must_use]
    pub fn sample_failure(&self) -> Option<String> {
        let mut random = mks_laws::Random::new(1);
        (0..16).map(|_| random.bits()).find_map(|seed| match self {
            Self::Resolver(resolver) => resolver.sample_in(&mut resolver.instantiate().ok()?, seed).err(),
            Self::DataType(data_type) => {
                data_type.sample_in(&mut data_type.instantiate().ok()?, seed).err().map(|error| error.to_string())
            }
            Self::Inspector(_) | Self::Adapter(_) | Self::Engine(_) => None,
        })
    }
}

/// Runs plugins. A process has one sandbox, and all methods can be called from any thread.
pub struct Sandbox {
    engine: SharedEngine,
    loader: Loader,
    limits: CallLimits,
    adapter_deadline: Deadline,
    values_deadline: Deadline,
    resolvers_max: usize,
    cache_state: CacheState,
    /// The built-in resolvers. The list is immutable, so calling one of them takes no lock.
    builtin: Vec<Resolver>,
    installed: RwLock<BTreeMap<ResolverHash, Arc<Resolver>>>,
    data_type_limits: data_type::CallLimits,
    data_types_max: usize,
    data_types: RwLock<BTreeMap<ResolverHash, Arc<DataType>>>,
    inspectors: RwLock<BTreeMap<ResolverHash, Arc<Inspector>>>,
    idle_inspectors: Arc<IdleInstances>,
    /// See [`Self::set_pending`].
    pending: Mutex<BTreeSet<ResolverHash>>,
    engines: EngineRuntime,
    /// The number of times that each storage plugin was loaded and configured, by plugin name.
    adapter_calls: Mutex<BTreeMap<String, u64>>,
}

impl fmt::Debug for Sandbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sandbox").field("counters", &self.counters()).finish_non_exhaustive()
    }
}

impl Sandbox {
    /// Opens the sandbox and loads the built-in resolvers. The first start compiles them (about 50 ms each), and later
    /// starts load them from the cache.
    ///
    /// # Errors
    /// Fails if this machine can't support the options, or the directory can't be used.
    pub fn new(builtins: Builtins, options: SandboxOptions) -> Result<Arc<Self>, SandboxError> {
        let engine = Arc::new(Engine::new(&options)?);
        let (loader, cache_state) = Loader::new(Arc::clone(&engine), builtins, &options)?;
        let budget = CallBudget {
            base_ms: options.data_type_deadline_ms,
            base_bytes: options.instance_bytes_max,
            bytes_max: options.data_type_bytes_max,
        };
        let limits = CallLimits {
            by_value: CallBudget { base_ms: budget.base_ms.max(options.resolver_deadline_ms), ..budget },
            deadline: Deadline::new(options.resolver_deadline_ms),
            batch_rows_max: options.batch_rows_max,
            merge_bytes_max: options.instance_bytes_max / MERGE_SHARE,
        };
        let load = |b: &Builtin| Resolver::load(&engine, &loader, b.name, b.bytes, limits, InstanceReuse::Warm);
        let builtin = builtins.resolvers.iter().chain(builtins.mergers).map(load).collect::<Result<_, _>>()?;
        let data_type_limits = data_type::CallLimits { budget, state_bytes_max: options.state_bytes_max };
        Ok(Arc::new(Self {
            engine,
            loader,
            limits,
            adapter_deadline: Deadline::new(options.adapter_deadline_ms),
            values_deadline: Deadline::new(options.values_deadline_ms),
            resolvers_max: options.resolvers_max,
            cache_state,
            builtin,
            installed: RwLock::default(),
            data_type_limits,
            data_types_max: options.data_types_max,
            data_types: RwLock::default(),
            inspectors: RwLock::default(),
            idle_inspectors: Arc::default(),
            pending: Mutex::default(),
            engines: EngineRuntime::new(&options),
            adapter_calls: Mutex::default(),
        }))
    }

    /// The plugins that the binary embeds.
    #[must_use]
    pub fn builtins(&self) -> Builtins {
        self.loader.builtins
    }

    /// Returns an installed or built-in data type. A built-in data type that [`Self::install_builtin`] has not
    /// installed yet is loaded on first use.
    pub(crate) fn data_type_or_builtin(&self, hash: ResolverHash) -> Result<Arc<DataType>, TypeError> {
        if let Some(known) = self.data_type(hash) {
            return Ok(known);
        }
        if self.pending.lock().contains(&hash) {
            return Err(TypeError::NoSpace("it is still being fetched and compiled".into()));
        }
        let is = |b: &&Builtin| b.hash() == blake3::Hash::from(hash.0);
        let builtin = self.builtins().data_types.iter().find(is).ok_or(TypeError::Unknown(hash))?;
        let loaded = self.load_data_type(builtin.name, builtin.bytes, true);
        loaded.map_err(|error| match error {
            SandboxError::NoSpace { reason, .. } => TypeError::NoSpace(reason),
            error => TypeError::Failed(error.to_string()),
        })
    }

    /// Names the plugins that will soon be installed. Until then, a call of such a data type or inspector reports that
    /// the node is busy, so that the client asks another node.
    pub fn set_pending(&self, plugins: BTreeSet<ResolverHash>) {
        *self.pending.lock() = plugins;
    }

    /// Returns whether the native code cache matched its recorded fingerprint at startup, and which files were deleted.
    #[must_use]
    pub fn cache_state(&self) -> &CacheState {
        &self.cache_state
    }

    /// Installs a conflict resolver plugin, which gets a fresh WebAssembly instance for every batch of conflicts.
    /// Installing the same bytes again has no effect.
    ///
    /// `source` names the component in error messages, for example by its path.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid resolver, or the limit of installed resolvers is reached.
    pub fn install_resolver(&self, source: &str, bytes: &[u8]) -> Result<ResolverHash, SandboxError> {
        self.load_resolver(source, bytes, false)
    }

    fn load_resolver(&self, source: &str, bytes: &[u8], builtin: bool) -> Result<ResolverHash, SandboxError> {
        let mut resolver =
            Resolver::load(&self.engine, &self.loader, source, bytes, self.limits, InstanceReuse::Never)?;
        resolver.builtin = builtin;
        let hash = resolver.hash;
        let mut installed = self.installed.write();
        if installed.contains_key(&hash) || self.builtin.iter().any(|builtin| builtin.hash == hash) {
            return Ok(hash);
        }
        if !builtin && installed.values().filter(|known| !known.builtin).count() >= self.resolvers_max {
            return Err(SandboxError::TooManyResolvers(self.resolvers_max));
        }
        installed.insert(hash, Arc::new(resolver));
        Ok(hash)
    }

    /// Installs a built-in plugin, possibly one from a peer that runs another release. Installing it again has no
    /// effect.
    ///
    /// Built-in plugins are exempt from upload limits and are never suspended.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid plugin for `role`.
    pub fn install_builtin(&self, source: &str, role: Role, bytes: &[u8]) -> Result<(), SandboxError> {
        let hash = ResolverHash(*blake3::hash(bytes).as_bytes());
        if self.with_resolver(hash, |_| ()).is_some() || self.data_type(hash).is_some() {
            return Ok(());
        }
        match role {
            Role::Resolver | Role::ReadMerger | Role::WriteMerger => self.load_resolver(source, bytes, true).map(drop),
            Role::DataType | Role::DocumentType => self.load_data_type(source, bytes, true).map(drop),
            Role::Inspector => self.install_inspector(source, bytes).map(drop),
        }
    }

    /// Removes an installed plugin, and its native code. Calls in progress complete normally.
    pub fn uninstall(&self, hash: ResolverHash) {
        let resolver = self.installed.write().remove(&hash);
        let data_type = self.data_types.write().remove(&hash);
        let inspector = self.inspectors.write().remove(&hash);
        // Freeing native code takes time, so it happens outside the locks.
        drop((resolver, data_type, inspector));
        self.idle_inspectors.forget(hash);
        self.evict(hash);
    }

    /// Evicts a plugin's native code from the cache, unless it is built in, or another plugin has the same code.
    pub fn evict(&self, hash: ResolverHash) {
        if self.builtins().component(hash).is_none() {
            let hash = blake3::Hash::from(hash.0);
            let is_installed = |code: blake3::Hash| self.activity(ResolverHash(code.into())).is_some();
            self.loader.evict(&hash, |code| is_installed(code) || self.builtins().unbound().any(|b| b.hash() == code));
            self.engines.evict(&hash);
        }
    }

    #[must_use]
    pub fn installed_resolvers(&self) -> Vec<ResolverHash> {
        self.installed.read().keys().copied().collect()
    }

    /// The installed resolvers and data types that are suspended after repeated failures, each with the reason.
    #[must_use]
    pub fn suspended(&self) -> Vec<(ResolverHash, String)> {
        let installed = self.installed.read();
        let data_types = self.data_types.read();
        let resolvers = installed.iter().map(|(hash, resolver)| (*hash, &resolver.circuit_breaker));
        let all = resolvers.chain(data_types.iter().map(|(hash, data_type)| (*hash, &data_type.circuit_breaker)));
        all.filter_map(|(hash, circuit_breaker)| Some((hash, circuit_breaker.reason()?))).collect()
    }

    /// The number of plugin calls that failed because the node had no memory or no free instance, or was stopping.
    /// A test of a plugin is inconclusive if this counter rises during the test.
    #[must_use]
    pub fn shortages(&self) -> u64 {
        self.engine.shortages()
    }

    /// Ends the running and future slow calls of data types and of resolvers by value, because the node is stopping.
    /// They return `NoSpace`, and count as no failure of their plugin.
    pub fn interrupt_slow_calls(&self) {
        self.engine.interrupt_slow_calls();
    }

    /// Resumes a suspended plugin and clears its failure history.
    pub fn resume(&self, hash: ResolverHash) {
        self.with_resolver(hash, |resolver| resolver.circuit_breaker.reset());
        if let Some(data_type) = self.data_type(hash) {
            data_type.circuit_breaker.reset();
        }
    }

    /// Whether a plugin with this hash is loaded and not suspended.
    #[must_use]
    pub fn runs(&self, hash: ResolverHash) -> bool {
        self.has(hash)
            || self.data_type(hash).is_some_and(|data_type| !data_type.circuit_breaker.is_suspended())
            || self.inspector(hash).is_some()
    }

    /// Whether an installed or built-in resolver runs at write time or at read time.
    #[must_use]
    pub fn resolver_moment(&self, hash: ResolverHash) -> Option<Moment> {
        self.with_resolver(hash, Resolver::moment)
    }

    /// Resolves one conflict by its values, in a fresh instance of the resolver.
    ///
    /// # Errors
    /// Fails if the resolver is unknown, or its call fails. The caller must then keep all versions.
    pub fn resolve_by_value(
        &self,
        hash: ResolverHash,
        versions: &Columns,
        values: Values,
    ) -> Result<Outcome, ResolveError> {
        self.with_resolver(hash, |resolver| resolver.by_value(versions, values)).ok_or(ResolveError::Unknown(hash))?
    }

    /// Installs a data type. Installing the same bytes again has no effect.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid data type, or the limit of installed data types is reached.
    pub fn install_data_type(&self, source: &str, bytes: &[u8]) -> Result<Arc<DataType>, SandboxError> {
        self.load_data_type(source, bytes, false)
    }

    fn load_data_type(&self, source: &str, bytes: &[u8], builtin: bool) -> Result<Arc<DataType>, SandboxError> {
        let mut data_type = DataType::load(&self.engine, &self.loader, source, bytes, self.data_type_limits)?;
        data_type.builtin = builtin;
        let mut installed = self.data_types.write();
        if let Some(known) = installed.get(&data_type.hash()) {
            return Ok(Arc::clone(known));
        }
        // The limit on installed data types applies only to uploaded plugins. There are only a few built-in data types.
        if !builtin && installed.values().filter(|known| !known.builtin).count() >= self.data_types_max {
            return Err(SandboxError::TooManyDataTypes(self.data_types_max));
        }
        let data_type = Arc::new(data_type);
        installed.insert(data_type.hash(), Arc::clone(&data_type));
        Ok(data_type)
    }

    /// Returns the installed data type with this hash.
    #[must_use]
    pub fn data_type(&self, hash: ResolverHash) -> Option<Arc<DataType>> {
        self.data_types.read().get(&hash).map(Arc::clone)
    }

    /// The size limit for a component, in bytes.
    #[must_use]
    pub fn component_bytes_max(&self) -> usize {
        self.loader.component_bytes_max()
    }

    /// Loads a component of any kind without installing it, for checks and measurements.
    ///
    /// # Errors
    /// Fails if the component is not a known kind of plugin, or violates the sandbox's rules.
    pub fn inspect(&self, source: &str, bytes: &[u8]) -> Result<Plugin, SandboxError> {
        let loaded = self.loader.load(source, bytes, ALLOWED)?;
        let exports = self.loader.exports(&loaded.component);
        let is = |interface: Interface| exports.iter().any(|export| interface.is_of_same_name(export));
        if is(data_type::INTERFACE) {
            let data_type = DataType::load(&self.engine, &self.loader, source, bytes, self.data_type_limits)?;
            return Ok(Plugin::DataType(Box::new(data_type)));
        }
        if is(inspector::INTERFACE) {
            return Ok(Plugin::Inspector(Box::new(self.load_inspector(source, bytes)?)));
        }
        if !loaded.configuration.parameters.is_empty() && !is(resolver::INTERFACE) {
            let reason = "only resolvers, data types and inspectors take parameters".to_owned();
            return Err(SandboxError::Parameters { component: source.to_owned(), has_some: true, reason });
        }
        if is(engine_plugin::INTERFACE) {
            let engine = engine_plugin::load(&self.engines, source, bytes, &AdapterConfig::default())?;
            return Ok(Plugin::Engine(Arc::new(engine)));
        }
        if is(adapter::INTERFACE) {
            self.loader.audit(source, &loaded.component, &[])?;
            let about = adapter::info(self.adapters(), source, &loaded)?;
            return Ok(Plugin::Adapter(about));
        }
        if !is(resolver::INTERFACE) {
            let found = if exports.is_empty() { "nothing".to_owned() } else { shorten(exports.join(", ")) };
            return Err(SandboxError::WrongWorld { component: source.to_owned(), expected: EVERY_KIND, found });
        }
        let resolver = Resolver::load(&self.engine, &self.loader, source, bytes, self.limits, InstanceReuse::Never)?;
        Ok(Plugin::Resolver(Box::new(resolver)))
    }

    /// Returns the names of a component's imports.
    ///
    /// # Errors
    /// Fails if the bytes are not a component, or have an import that no plugin may use.
    pub fn imports(&self, source: &str, bytes: &[u8]) -> Result<Vec<String>, SandboxError> {
        let loaded = self.loader.load(source, bytes, ALLOWED)?;
        Ok(self.loader.imports(&loaded.component))
    }

    pub(crate) fn with_resolver<T>(&self, hash: ResolverHash, with: impl FnOnce(&Resolver) -> T) -> Option<T> {
        if let Some(builtin) = self.builtin.iter().find(|builtin| builtin.hash == hash) {
            return Some(with(builtin));
        }
        let installed = self.installed.read();
        let resolver = installed.get(&hash).map(Arc::clone);
        drop(installed);
        resolver.map(|resolver| with(&resolver))
    }

    /// Merges siblings with the resolver `hash`. The closure `ask` makes the plugin call.
    ///
    /// Siblings that are too large for the plugin's memory are rejected first, so that the plugin is not blamed for
    /// failing on them.
    pub(crate) fn merge_with(
        &self,
        hash: ResolverHash,
        siblings: &Siblings,
        ask: impl FnOnce(&Resolver, &Columns, Values) -> Result<Outcome, ResolveError>,
    ) -> Result<Merged, ResolveError> {
        let Siblings { key, versions, values } = siblings;
        let values = Values { key: key.clone(), values: values.clone() };
        let bytes = values.bytes();
        let max = self.limits.merge_bytes_max;
        if bytes > max {
            return Err(ResolveError::Failed(format!(
                "the siblings have {bytes} bytes, and the limit for a merge is {max}"
            )));
        }
        let outcome = self.with_resolver(hash, |resolver| ask(resolver, versions, values));
        let outcome = outcome.ok_or(ResolveError::Unknown(hash))??;
        Ok(match outcome {
            Outcome::Merged(value) => Merged::Value(value.into()),
            Outcome::Keep(row) => Merged::Kept(vec![row]),
            Outcome::KeepSome(rows) => Merged::Kept(rows),
            Outcome::KeepAll => Merged::Kept((0..).take(siblings.values.len()).collect()),
        })
    }

    /// Asks a storage adapter plugin which storage engine to open, and with which settings.
    ///
    /// `options` are the operator's name-value pairs. `memory_budget` is the limit for cache and memtables, in bytes.
    ///
    /// # Errors
    /// Fails if [`Self::adapter`] fails, or the adapter selects no engine.
    pub fn plan(
        &self,
        source: &AdapterSource,
        options: &[(String, String)],
        memory_budget: u64,
    ) -> Result<StoragePlan, SandboxError> {
        let config = AdapterConfig { options: options.to_vec(), secrets: Vec::new(), memory_budget };
        let OpenedAdapter { info, plan, .. } = self.adapter(source, &config)?;
        let reason = || "it names no engine; list an adapter that selects an engine after it".to_owned();
        plan.ok_or_else(|| SandboxError::BadPlan { adapter: info.name, reason: reason() })
    }

    /// Opens a storage adapter, which selects a storage engine, intercepts values, or does both.
    ///
    /// # Errors
    /// Fails if the adapter can't be loaded, rejects its options or secrets, traps, or returns invalid storage engine
    /// settings.
    pub fn adapter(&self, source: &AdapterSource, config: &AdapterConfig) -> Result<OpenedAdapter, SandboxError> {
        let opened = adapter::open(self.adapters(), source, config)?;
        let mut calls = self.adapter_calls.lock();
        *calls.entry(opened.info.name.clone()).or_default() += 1;
        Ok(opened)
    }

    fn adapters(&self) -> AdapterContext<'_> {
        let Self { engine, loader, adapter_deadline: deadline, values_deadline, engines, .. } = self;
        AdapterContext { engine, loader, deadline: *deadline, values_deadline: *values_deadline, engines }
    }

    /// The latest prints and failures of an installed plugin. A copy from [`Self::inspect`] adds nothing to them.
    #[must_use]
    pub fn log(&self, hash: ResolverHash) -> Option<PluginLog> {
        self.activity(hash).map(|activity| activity.log())
    }

    /// Forgets the prints and failures of an installed plugin.
    pub fn clear_log(&self, hash: ResolverHash) {
        if let Some(activity) = self.activity(hash) {
            activity.clear_log();
        }
    }

    fn activity(&self, hash: ResolverHash) -> Option<Arc<Activity>> {
        let of_resolver = self.with_resolver(hash, |resolver| Arc::clone(&resolver.activity));
        of_resolver
            .or_else(|| Some(Arc::clone(&self.data_type(hash)?.activity)))
            .or_else(|| Some(Arc::clone(&self.inspector(hash)?.activity)))
    }

    /// Returns the counters since the sandbox was opened.
    #[must_use]
    pub fn counters(&self) -> SandboxCounters {
        let (compiled, cache_hits) = self.loader.counts();
        let installed = self.installed.read();
        let resolvers = self.builtin.iter().chain(installed.values().map(|resolver| &**resolver));
        let adapter_calls = self.adapter_calls.lock();
        let of = |builtin, name: &str, version: &str, hash, activity: &Activity| PluginCounters {
            name: if builtin { name.to_owned() } else { format!("{name}@{version}") },
            hash,
            calls: activity.counters(),
        };
        let data_types = self.data_types.read();
        let of_resolvers = resolvers.clone().map(|r| of(r.builtin, r.name(), r.version(), r.hash, &r.activity));
        let of_types = data_types.values().map(|t| of(t.builtin, t.name(), t.version(), t.hash(), &t.activity));
        let inspectors = self.inspectors.read();
        let of_inspectors =
            inspectors.iter().map(|(id, i)| of(*id != i.hash(), i.name(), i.version(), *id, &i.activity));
        SandboxCounters {
            plugins: of_resolvers.chain(of_types).chain(of_inspectors).collect(),
            resolvers: resolvers.map(Resolver::counters).collect(),
            adapter_calls: adapter_calls.iter().map(|(name, calls)| (name.clone(), *calls)).collect(),
            compiled,
            cache_hits,
        }
    }
}

impl Resolve for Sandbox {
    fn resolve(&self, hash: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        let call = |resolver: &Resolver| resolver.timed(conflicts, || resolver.resolve_batch(conflicts));
        self.with_resolver(hash, call).ok_or(ResolveError::Unknown(hash))?
    }

    fn has(&self, hash: ResolverHash) -> bool {
        self.with_resolver(hash, |resolver| !resolver.circuit_breaker.is_suspended()).unwrap_or(false)
    }

    fn merge(&self, hash: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        self.merge_with(hash, siblings, Resolver::by_value)
    }

    fn declares_order(&self, hash: ResolverHash) -> bool {
        self.data_type(hash).is_some_and(|data_type| data_type.declares_order())
    }
}

impl DataTypes for Sandbox {
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        self.data_type_or_builtin(data_type)?.apply(at, states, operation)
    }

    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        self.data_type_or_builtin(data_type)?.join_all(states)
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError> {
        let data_type = self.data_type_or_builtin(data_type)?;
        let state = data_type.join_all(states)?;
        let answer = data_type.query(&state, question).map_err(|error| data_type.classify(Some(&state), error))?;
        Ok(answer.into())
    }

    fn trims(&self, data_type: ResolverHash) -> bool {
        self.data_type_or_builtin(data_type).is_ok_and(|data_type| data_type.trims())
    }

    fn drop_before(&self, data_type: ResolverHash, state: &Bytes, cutoff: Hlc) -> Result<Bytes, TypeError> {
        self.data_type_or_builtin(data_type)?.drop_before(state, cutoff)
    }

    fn keeps_removals(&self, data_type: ResolverHash) -> bool {
        self.data_type_or_builtin(data_type).is_ok_and(|data_type| data_type.keeps_removals())
    }

    fn edit(&self, data_type: ResolverHash, state: &Bytes, edit: Edit) -> Result<Bytes, TypeError> {
        self.data_type_or_builtin(data_type)?.edit(state, edit)
    }

    fn replacement(&self, data_type: ResolverHash, value: &Bytes) -> Result<Bytes, TypeError> {
        self.data_type_or_builtin(data_type)?.replacement(value)
    }

    fn blame(&self, data_type: ResolverHash, key: u64, connection: u64, input_bytes: usize, reason: &str) {
        if let Some(data_type) = self.data_type(data_type) {
            data_type.blame(key, connection, input_bytes, reason);
        }
    }
}
