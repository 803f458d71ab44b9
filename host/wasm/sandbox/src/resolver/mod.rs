//! Runs conflict resolvers: loads the plugin, manages its instances and validates its output.

mod output;

pub(crate) use output::MetadataAnswer;
pub use output::Outcome;

use crate::counters::ResolverCounters;
use crate::error::SandboxError;
use crate::loader::configuration::PARAMETERS;
use crate::loader::{Interface, Loader, check_info};
use crate::options::SMALL_COMPONENT_BYTES_MAX;
use crate::runtime::activity::Activity;
use crate::runtime::bindings::resolver::resolve::{self, Columns as Batch};
use crate::runtime::bindings::resolver::{settle, siblings};
use crate::runtime::budget::CallBudget;
use crate::runtime::circuit_breaker::{CircuitBreaker, FailureOrigin};
use crate::runtime::engine::{CallError, Deadline, HostState, SharedEngine};
use crate::runtime::values::{SLACK_BYTES, Siblings, Values};
use crossbeam_queue::ArrayQueue;
use mks_logic::index::digest::key_hash;
use mks_logic::port::{Columns, ResolveError, ResolverHash, Verdict};
use output::{validate_answers, validate_verdict};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;
use wasmtime::Store;
use wasmtime::component::{HasSelf, InstancePre};

/// The WIT interface that every resolver plugin must export.
pub(crate) const INTERFACE: Interface = Interface("my-key-store:resolver/resolve@0.1.1");
/// The WIT interface that a conflict resolver plugin exports if it reads the siblings' values, and not only their
/// metadata.
const SETTLE: Interface = Interface("my-key-store:resolver/settle@0.1.1");
/// The import through which a resolver reads values.
pub(crate) const SIBLINGS: Interface = Interface("my-key-store:resolver/siblings@0.1.1");
/// The maximum number of idle instances per built-in resolver. Each thread that resolves concurrently needs one.
const WARM_MAX: usize = 8;

/// When a resolver runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// The resolver runs on every replica, as soon as the replica has concurrent versions.
    AtWrite,
    /// The resolver runs when a client reads the key. The replicas keep the siblings.
    AtRead,
}

/// Whether a resolver's instances are reused between calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstanceReuse {
    /// Reuse instances. Only for the built-in resolvers, which are known to be stateless.
    Warm,
    /// Create a fresh instance for every batch, so that no result depends on earlier calls.
    Never,
}

/// A call by metadata gets one more millisecond for this many versions.
const ROWS_PER_MS: usize = 10;

/// A loaded resolver plugin.
pub struct Resolver {
    pub(crate) hash: ResolverHash,
    name: String,
    version: String,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    resolve: resolve::GuestIndices,
    /// The plugin's `settle` export, which resolves a conflict by reading the siblings' values. `None` if the plugin
    /// decides from version metadata alone.
    settle: Option<settle::GuestIndices>,
    moment: Moment,
    deadline: Deadline,
    by_value_budget: CallBudget,
    batch_rows_max: usize,
    /// The limit on the total size of the siblings in one merge, in bytes.
    pub(crate) merge_bytes_max: usize,
    /// A lock-free pool of idle instances whose last call succeeded. `None` for [`InstanceReuse::Never`].
    warm: Option<ArrayQueue<Instance>>,
    /// Whether the plugin is built into some node's binary. Such a plugin is never suspended: it was tested with its
    /// release, and operators can't remove it.
    pub(crate) builtin: bool,
    pub(crate) circuit_breaker: CircuitBreaker,
    pub(crate) activity: Arc<Activity>,
    calls: AtomicU64,
    conflicts: AtomicU64,
    failures: AtomicU64,
    instances: AtomicU64,
}

/// One WebAssembly instance of a conflict resolver plugin.
pub(crate) struct Instance {
    store: Store<HostState>,
    resolve: resolve::Guest,
    settle: Option<settle::Guest>,
}

impl Instance {
    /// The size of the instance's linear memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.data().memory_bytes()
    }
}

/// The resource limits of a resolver's calls.
#[derive(Clone, Copy)]
pub(crate) struct CallLimits {
    pub(crate) deadline: Deadline,
    pub(crate) by_value: CallBudget,
    pub(crate) batch_rows_max: usize,
    /// The node does not call a resolver for siblings whose total size exceeds this limit.
    pub(crate) merge_bytes_max: usize,
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").field("name", &self.name).field("hash", &self.hash).finish_non_exhaustive()
    }
}

impl Resolver {
    /// Loads a resolver and reads its name and version. `source` names the component in error messages.
    pub(crate) fn load(
        engine: &SharedEngine,
        loader: &Loader,
        source: &str,
        bytes: &[u8],
        limits: CallLimits,
        reuse: InstanceReuse,
    ) -> Result<Self, SandboxError> {
        let loaded = loader.load(source, bytes, &[SIBLINGS, PARAMETERS])?;
        let whole = &loaded.component;
        let wrong = |interface| move |error: wasmtime::Error| loader.wrong_world(source, whole, interface, &error);
        let activity = Arc::default();
        let mut linker = loader.configured_linker(&loaded, &activity);
        siblings::add_to_linker::<HostState, HasSelf<HostState>>(&mut linker, |state| state)
            .map_err(wrong(SIBLINGS))?;
        let component = linker.instantiate_pre(&loaded.component).map_err(wrong(INTERFACE))?;
        let resolve = resolve::GuestIndices::new(&component).map_err(wrong(INTERFACE))?;
        let sees_values = loader.exports(&loaded.component).iter().any(|export| SETTLE.matches(export));
        if !sees_values && bytes.len() > SMALL_COMPONENT_BYTES_MAX {
            let bytes_max = SMALL_COMPONENT_BYTES_MAX;
            return Err(SandboxError::ResolverTooLarge { component: source.to_owned(), bytes: bytes.len(), bytes_max });
        }
        let settle = sees_values.then(|| settle::GuestIndices::new(&component)).transpose().map_err(wrong(SETTLE))?;
        let mut resolver = Self {
            hash: ResolverHash(*loaded.hash.as_bytes()),
            name: String::new(),
            version: String::new(),
            engine: SharedEngine::clone(engine),
            component,
            resolve,
            settle,
            moment: Moment::AtWrite,
            // A resolver that sees values never runs on the event loop, so all its calls get the longer deadline.
            deadline: if sees_values { limits.by_value.deadline(0) } else { limits.deadline },
            by_value_budget: limits.by_value,
            batch_rows_max: limits.batch_rows_max,
            merge_bytes_max: limits.merge_bytes_max,
            warm: (reuse == InstanceReuse::Warm).then(|| ArrayQueue::new(WARM_MAX)),
            builtin: reuse == InstanceReuse::Warm,
            circuit_breaker: CircuitBreaker::default(),
            activity,
            calls: AtomicU64::new(0),
            conflicts: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            instances: AtomicU64::new(0),
        };
        let instance = resolver.instantiate_within(Deadline::LOADING);
        let mut instance = instance.map_err(|call_error| call_error.at_load(source))?;
        let info = instance.resolve.call_describe(&mut instance.store);
        let info =
            info.map_err(|error| engine.call_error(Deadline::LOADING, &instance.store, &error).at_load(source))?;
        check_info(source, &info.name, &info.version)?;
        loader.check_parameters(&info.name, &loaded, &resolver.component, limits.by_value.base_bytes)?;
        resolver.activity.keep_remarks();
        resolver.name = info.name;
        resolver.version = loaded.version(info.version);
        if let Some(settle) = &instance.settle {
            let when = settle.call_when(&mut instance.store);
            let when =
                when.map_err(|error| engine.call_error(Deadline::LOADING, &instance.store, &error).at_load(source));
            resolver.moment = match when? {
                settle::Moment::AtWrite => Moment::AtWrite,
                settle::Moment::AtRead => Moment::AtRead,
            };
        }
        resolver.put_back(instance);
        Ok(resolver)
    }

    /// The name that the plugin reports.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The plugin's human-readable version.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// The BLAKE3 hash of the component.
    #[must_use]
    pub fn hash(&self) -> ResolverHash {
        self.hash
    }

    /// Whether the resolver runs at write time or at read time.
    #[must_use]
    pub fn moment(&self) -> Moment {
        self.moment
    }

    /// Whether the resolver can inspect values.
    #[must_use]
    pub fn sees_values(&self) -> bool {
        self.settle.is_some()
    }

    /// Resolves a batch of conflicts from their metadata alone, and returns one verdict per conflict. If the resolver
    /// can't decide a conflict without the values, the verdict keeps all versions.
    pub(crate) fn resolve_batch(&self, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        self.begin_call()?;
        let verdicts = self.resolve_uncounted(conflicts);
        self.count(conflicts.len(), &conflicts.keys, 0, verdicts.as_ref().err());
        verdicts
    }

    /// Calls the resolver on a batch of conflicts, passing only the metadata of the versions. The call is not counted
    /// in `counters`, and is not reported to the circuit breaker.
    pub(crate) fn resolve_uncounted(&self, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        let verdict = |answer| match answer {
            MetadataAnswer::Verdict(verdict) => verdict,
            MetadataAnswer::AskByValue => Verdict::KeepAll,
        };
        let call = || self.by_metadata(conflicts);
        let answers =
            if self.warm.is_some() { self.activity.observe_sampled(call) } else { self.activity.observe(call) };
        Ok(answers.inspect_err(|error| self.log_failure(error))?.into_iter().map(verdict).collect())
    }

    /// Resolves one conflict from the values of its siblings.
    ///
    /// # Errors
    /// Fails if the resolver does not inspect values, the call fails, or the output is invalid. The caller must then
    /// keep all versions.
    pub fn by_value(&self, versions: &Columns, values: Values) -> Result<Outcome, ResolveError> {
        self.begin_call()?;
        let key = key_hash(&values.key);
        let input_bytes = values.bytes();
        let outcome = self.by_value_uncounted(versions, values);
        self.count(1, &[key], input_bytes, outcome.as_ref().err());
        outcome
    }

    /// Calls the resolver on the sibling values of one conflict. The call is not counted in `counters`, and is not
    /// reported to the circuit breaker.
    pub(crate) fn by_value_uncounted(&self, versions: &Columns, values: Values) -> Result<Outcome, ResolveError> {
        // Never reuse a plugin instance here: user values must not stay in the plugin's memory after the call.
        let outcome = self.activity.observe(|| self.by_value_in(&mut self.instantiate()?, versions, values));
        outcome.inspect_err(|error| self.log_failure(error))
    }

    fn log_failure(&self, error: &ResolveError) {
        if !matches!(error, ResolveError::NoSpace(_)) {
            self.activity.record_failure(&error.to_string());
        }
    }

    fn begin_call(&self) -> Result<(), ResolveError> {
        if let Some(reason) = self.circuit_breaker.reason() {
            return Err(ResolveError::Failed(format!("it is suspended on this node: {reason}")));
        }
        self.calls.fetch_add(1, Relaxed);
        Ok(())
    }

    fn count(&self, conflicts: usize, keys: &[u64], input_bytes: usize, error: Option<&ResolveError>) {
        let Some(error) = error else {
            self.conflicts.fetch_add(conflicts as u64, Relaxed);
            return;
        };
        if matches!(error, ResolveError::NoSpace(_)) {
            return;
        }
        self.failures.fetch_add(1, Relaxed);
        if !self.builtin {
            let origin = FailureOrigin { keys, connection: None, input_bytes };
            self.circuit_breaker.record(Instant::now(), origin, &error.to_string());
        }
    }

    /// Runs a call by metadata. If the call is for a read, it blocks the event loop, so the circuit breaker gets its
    /// CPU time. Only the conflicts of writes have keys.
    pub(crate) fn timed<T>(&self, conflicts: &Columns, call: impl FnOnce() -> T) -> T {
        let is_for_read = conflicts.keys.is_empty();
        if is_for_read && !self.builtin { self.circuit_breaker.timed(conflicts.len(), call) } else { call() }
    }

    pub(crate) fn counters(&self) -> ResolverCounters {
        ResolverCounters {
            name: self.name.clone(),
            hash: self.hash,
            calls: self.calls.load(Relaxed),
            conflicts: self.conflicts.load(Relaxed),
            failures: self.failures.load(Relaxed),
            instances: self.instances.load(Relaxed),
        }
    }

    pub(crate) fn by_metadata(&self, conflicts: &Columns) -> Result<Vec<MetadataAnswer>, ResolveError> {
        let mut instance = match self.warm.as_ref().and_then(ArrayQueue::pop) {
            Some(instance) => instance,
            None => self.instantiate()?,
        };
        // If the call fails, the plugin instance is dropped and not reused, because its memory may be in any state.
        let answers = self.by_metadata_in(&mut instance, conflicts)?;
        self.put_back(instance);
        Ok(answers)
    }

    pub(crate) fn by_metadata_in(
        &self,
        instance: &mut Instance,
        conflicts: &Columns,
    ) -> Result<Vec<MetadataAnswer>, ResolveError> {
        let rows = conflicts.nodes.len();
        if rows > self.batch_rows_max {
            let max = self.batch_rows_max;
            return Err(ResolveError::Failed(format!("a batch has {rows} versions, and the limit is {max}")));
        }
        let deadline = self.deadline.extended((rows / ROWS_PER_MS) as u64);
        deadline.start(&mut instance.store);
        let answers = instance.resolve.call_by_metadata(&mut instance.store, batch(conflicts));
        let answers = answers.map_err(|error| self.engine.call_error(deadline, &instance.store, &error))?;
        validate_answers(conflicts, &answers, self.sees_values())
    }

    pub(crate) fn by_value_in(
        &self,
        instance: &mut Instance,
        versions: &Columns,
        values: Values,
    ) -> Result<Outcome, ResolveError> {
        let Instance { store, settle, .. } = instance;
        let settle = settle.as_ref();
        let settle = settle
            .ok_or_else(|| ResolveError::Failed("it has no `by-value` function, so it can't read the values".into()))?;
        let rows = versions.nodes.len();
        if versions.len() != 1 || values.values.len() != rows {
            let conflicts = versions.len();
            let values = values.values.len();
            return Err(ResolveError::Failed(format!(
                "it was given {values} values for {rows} versions of {conflicts} conflicts"
            )));
        }
        let siblings: Vec<settle::Sibling> = (0..rows).map(|row| sibling(versions, row)).collect();
        let merged_bytes_max = values.bytes().saturating_add(SLACK_BYTES);
        store.data_mut().allow_memory(self.by_value_budget.memory_bytes(values.bytes()));
        let deadline = self.by_value_budget.deadline(values.bytes());
        deadline.start(store);
        // Limit the size of the result that the conflict resolver plugin returns. The limit covers the largest allowed
        // merged value, the indexes of the versions to keep, and a safety margin.
        store.set_hostcall_fuel(merged_bytes_max.saturating_add(SLACK_BYTES).saturating_add(rows * 16));
        store.data_mut().siblings = Some(Siblings::new(values));
        let verdict = settle.call_by_value(&mut *store, &siblings);
        store.data_mut().siblings = None;
        let verdict = verdict.map_err(|error| self.engine.call_error(deadline, &*store, &error))?;
        validate_verdict(verdict, rows, merged_bytes_max)
    }

    /// Generates a sample value with the plugin's own generator.
    pub(crate) fn sample_in(&self, instance: &mut Instance, seed: u64) -> Result<Option<Vec<u8>>, String> {
        let Instance { store, settle, .. } = instance;
        let Some(settle) = settle else { return Ok(None) };
        self.deadline.start(store);
        settle.call_sample(&mut *store, seed).map_err(|error| self.deadline.explain_call(&*store, &error))
    }

    pub(crate) fn instantiate(&self) -> Result<Instance, CallError> {
        self.instantiate_within(self.deadline)
    }

    fn instantiate_within(&self, deadline: Deadline) -> Result<Instance, CallError> {
        let explain = |error: wasmtime::Error| self.engine.start_error(deadline, &error);
        let mut store =
            if self.sees_values() { self.engine.interruptible_store(deadline) } else { self.engine.store(deadline) };
        let exports = self.component.instantiate(&mut store).map_err(explain)?;
        let resolve = self.resolve.load(&mut store, &exports).map_err(explain)?;
        let settle = self.settle.as_ref().map(|settle| settle.load(&mut store, &exports));
        self.instances.fetch_add(1, Relaxed);
        Ok(Instance { resolve, settle: settle.transpose().map_err(explain)?, store })
    }

    fn put_back(&self, instance: Instance) {
        if let Some(warm) = &self.warm {
            // If the pool of idle plugin instances is full, drop this instance instead of keeping it for reuse.
            drop(warm.push(instance));
        }
    }
}

impl From<CallError> for ResolveError {
    fn from(call_error: CallError) -> Self {
        match call_error {
            CallError::Failed(reason) => Self::Failed(reason),
            CallError::NoSpace(reason) => Self::NoSpace(reason),
        }
    }
}

fn sibling(versions: &Columns, row: usize) -> settle::Sibling {
    settle::Sibling {
        node: versions.nodes[row],
        incarnation: versions.incarnations[row],
        counter: versions.counters[row],
        written: versions.written[row],
        size: versions.sizes[row],
        tombstone: versions.marks[row] & Columns::TOMBSTONE != 0,
        digest: versions.digests[row],
    }
}

fn batch(conflicts: &Columns) -> Batch<'_> {
    Batch {
        ends: &conflicts.ends,
        nodes: &conflicts.nodes,
        incarnations: &conflicts.incarnations,
        counters: &conflicts.counters,
        written: &conflicts.written,
        sizes: &conflicts.sizes,
        marks: &conflicts.marks,
        digests: &conflicts.digests,
    }
}
