//! Runs data types, which are plugins that implement CRDTs.
//!
//! Every call gets a fresh instance. Input and output sizes are limited, and a failed call never changes the stored
//! state.
//!
//! Replicas that grow during a network partition could become too large to merge: a merge needs about three times the
//! memory and time of an operation, or more with many replicas. So an operation that grows a value gets lower limits
//! than other calls, and fails with [`DataTypeError::Full`] beyond them. An operation may be far cheaper than a merge,
//! so a state is also merged with itself each time that its size doubles.

mod error;
mod limits;
mod trimming;
mod removals;
mod documents;

pub use documents::exports_documents;
pub use error::DataTypeError;
pub(crate) use limits::CallLimits;

use crate::counters::CallCounters;
use crate::error::SandboxError;
use crate::loader::configuration::PARAMETERS;
use crate::loader::{Interface, Loader, check_info};
use crate::order::declares_order;
use crate::runtime::activity::Activity;
use crate::runtime::bindings::datatype::{crdt, crdt_delta};
use crate::runtime::bindings::meanings::meaning;
use crate::runtime::bindings::{removable, replaceable, trimmable};
use crate::runtime::circuit_breaker::{CircuitBreaker, FailureOrigin, SMALL_INPUT_BYTES};
use crate::runtime::cpu_clock::thread_cpu_time;
use crate::runtime::engine::{CallError, Deadline, HostState, SharedEngine, shorten};
use bytes::Bytes;
use limits::{Usage, needs_trial_merge};
use mks_logic::model::id::{Dot, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::{NewState, ResolverHash, TypeError};
use std::sync::Arc;
use std::time::Instant;
use wasmtime::Store;
use wasmtime::component::InstancePre;

/// The WIT interface that every CRDT plugin must export.
pub(crate) const INTERFACE: Interface = Interface("my-key-store:datatype/crdt@0.1.0");
/// The WIT interface of delta CRDTs. Such a plugin computes what a peer is missing from a summary of the peer's state.
const DELTA: Interface = Interface("my-key-store:datatype/crdt-delta@0.1.0");
/// The WIT interface of data types whose equal states can have different bytes.
const MEANING: Interface = Interface("my-key-store:meaning/meaning@0.1.0");
/// The WIT interface of data types that can tell old content from new.
const TRIMMING: Interface = Interface("my-key-store:trimming/trimming@0.1.0");
/// The WIT interface of data types that keep deletes, expiry and imports in their states.
const REMOVALS: Interface = Interface("my-key-store:removals/removals@0.1.0");
/// The WIT interface of data types that take puts.
const DOCUMENTS: Interface = Interface("my-key-store:documents/documents@0.1.0");
/// The maximum number of CRDT states that one call of a plugin's `merge` function receives.
pub const STATES_MAX: usize = 64;
/// The most bytes of CRDT state to merge in one plugin call, because a plugin frees memory only when a call ends. Above
/// this size, each call merges just two states.
const MERGE_BATCH_BYTES: usize = 64 << 10;
/// The input of a plugin call may fill at most 1/`COPIES_MIN` of the plugin's memory. The plugin holds the data several
/// times: encoded, decoded, and as output.
const COPIES_MIN: usize = 4;
/// How much a removal may grow a full state. A data type may have to remember who has removed something, and when.
const REMOVAL_BYTES_MAX: usize = 256;

/// The result of applying an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Effect {
    /// The CRDT state after the operation.
    pub state: Vec<u8>,
    /// The operation's effect as a CRDT delta, if the plugin returns one. Only the law check uses it: nodes send the
    /// full state.
    pub delta: Option<Vec<u8>>,
    /// The data type's reply to the client that sent the operation.
    pub reply: Option<Vec<u8>>,
}

/// A loaded data type plugin.
pub struct DataType {
    hash: ResolverHash,
    name: String,
    version: String,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    crdt: crdt::GuestIndices,
    delta: Option<crdt_delta::GuestIndices>,
    meaning: Option<meaning::GuestIndices>,
    trimming: Option<trimmable::trimming::GuestIndices>,
    removals: Option<removable::removals::GuestIndices>,
    documents: Option<replaceable::documents::GuestIndices>,
    declares_order: bool,
    limits: CallLimits,
    /// Whether the plugin is built into some node's binary. Such a plugin is never suspended: it was tested with its
    /// release, and operators can't remove it.
    pub(crate) builtin: bool,
    pub(crate) circuit_breaker: CircuitBreaker,
    pub(crate) activity: Arc<Activity>,
}

/// One instance of a data type.
pub(crate) struct Instance {
    store: Store<HostState>,
    crdt: crdt::Guest,
    delta: Option<crdt_delta::Guest>,
    meaning: Option<meaning::Guest>,
    trimming: Option<trimmable::trimming::Guest>,
    removals: Option<removable::removals::Guest>,
    documents: Option<replaceable::documents::Guest>,
}

impl Instance {
    /// The size of the instance's linear memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.data().memory_bytes()
    }
}

impl std::fmt::Debug for DataType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataType").field("name", &self.name).field("hash", &self.hash).finish_non_exhaustive()
    }
}

/// The result of a plugin call. The outer `Err` means that the plugin trapped. The inner `Err` means that the plugin
/// rejected its input.
type CallResult<T> = wasmtime::Result<Result<T, String>>;

impl DataType {
    /// Loads a data type and reads its name and version. `source` names the component in error messages.
    pub(crate) fn load(
        engine: &SharedEngine,
        loader: &Loader,
        source: &str,
        bytes: &[u8],
        limits: CallLimits,
    ) -> Result<Self, SandboxError> {
        let loaded = loader.load(source, bytes, &[PARAMETERS])?;
        let whole = &loaded.component;
        let wrong = |interface| move |error: wasmtime::Error| loader.wrong_world(source, whole, interface, &error);
        let activity = Arc::default();
        let linker = loader.configured_linker(&loaded, &activity);
        let component = linker.instantiate_pre(&loaded.component).map_err(wrong(INTERFACE))?;
        let crdt = crdt::GuestIndices::new(&component).map_err(wrong(INTERFACE))?;
        let has_delta = loader.exports(&loaded.component).iter().any(|export| DELTA.matches(export));
        let delta = has_delta.then(|| crdt_delta::GuestIndices::new(&component)).transpose().map_err(wrong(DELTA))?;
        let has_meaning = loader.exports(&loaded.component).iter().any(|export| MEANING.is_of_same_name(export));
        let meaning =
            has_meaning.then(|| meaning::GuestIndices::new(&component)).transpose().map_err(wrong(MEANING))?;
        let trims = loader.exports(&loaded.component).iter().any(|export| TRIMMING.is_of_same_name(export));
        let trimming = trims.then(|| trimmable::trimming::GuestIndices::new(&component));
        let trimming = trimming.transpose().map_err(wrong(TRIMMING))?;
        let keeps_removals = loader.exports(&loaded.component).iter().any(|export| REMOVALS.is_of_same_name(export));
        let removals = keeps_removals.then(|| removable::removals::GuestIndices::new(&component));
        let removals = removals.transpose().map_err(wrong(REMOVALS))?;
        let documents = exports_documents(bytes).then(|| replaceable::documents::GuestIndices::new(&component));
        let documents = documents.transpose().map_err(wrong(DOCUMENTS))?;
        let hash = ResolverHash(*loaded.hash.as_bytes());
        let mut data_type = Self {
            hash,
            name: String::new(),
            version: String::new(),
            engine: SharedEngine::clone(engine),
            component,
            crdt,
            delta,
            meaning,
            trimming,
            removals,
            documents,
            declares_order: declares_order(bytes),
            limits,
            builtin: false,
            circuit_breaker: CircuitBreaker::default(),
            activity,
        };
        let failed = |call_error: CallError| call_error.at_load(source);
        let mut instance = data_type.instantiate_within(Deadline::LOADING).map_err(failed)?;
        let info = instance.crdt.call_describe(&mut instance.store);
        let info = info.map_err(|error| failed(engine.call_error(Deadline::LOADING, &instance.store, &error)))?;
        check_info(source, &info.name, &info.version)?;
        loader.check_parameters(&info.name, &loaded, &data_type.component, limits.budget.base_bytes)?;
        data_type.activity.keep_remarks();
        data_type.name = info.name;
        data_type.version = loaded.version(info.version);
        Ok(data_type)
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

    /// Whether the plugin declares that its keyspaces must be linearizable.
    #[must_use]
    pub const fn declares_order(&self) -> bool {
        self.declares_order
    }

    /// The BLAKE3 hash of the component.
    #[must_use]
    pub fn hash(&self) -> ResolverHash {
        self.hash
    }

    /// Whether the data type can compute a compact summary of a CRDT state. Only the law check uses summaries: nodes
    /// send whole states.
    #[must_use]
    pub fn has_summaries(&self) -> bool {
        self.delta.is_some()
    }

    /// Whether the law check compares the data type's states by their meaning, instead of byte for byte.
    #[must_use]
    pub fn has_meaning(&self) -> bool {
        self.meaning.is_some()
    }

    /// The counters since the data type was loaded.
    #[must_use]
    pub fn counters(&self) -> CallCounters {
        self.activity.counters()
    }

    /// Applies a client's operation to a CRDT state. `state` is `None` if the key has no value.
    ///
    /// The caller must guarantee three things:
    /// - No other write has used the dot.
    /// - Between two restarts, a node applies its updates of a key one at a time.
    /// - `state` includes every update of the key that this node has made since it started.
    ///
    /// # Errors
    /// Fails if the plugin rejects the operation, the call fails, or the value would get too large. No state is
    /// changed.
    pub fn update(&self, dot: Dot, now: Hlc, state: Option<&[u8]>, op: &[u8]) -> Result<Effect, DataTypeError> {
        let before = state.map_or(0, <[u8]>::len);
        let (effect, usage) =
            self.call_measured(before + op.len(), |instance| self.update_in(instance, dot, now, state, op))?;
        let after = effect.state.len();
        if after > before
            && let Err(full) = self.limits.check_growth(after, usage)
        {
            let has_margin = self.limits.with_margin().check_growth(after, usage).is_ok();
            if !has_margin || !state.is_some_and(|state| self.is_removal(state, &effect.state)) {
                return Err(full);
            }
        }
        if needs_trial_merge(before, after) {
            self.try_merge(&effect.state)?;
        }
        Ok(effect)
    }

    /// Whether an operation has shrunk the value, and has grown the state only by what remembers that.
    fn is_removal(&self, before: &[u8], after: &[u8]) -> bool {
        let value_bytes = |state| self.query(state, b"").ok().map(|value| value.len());
        after.len() <= before.len() + REMOVAL_BYTES_MAX
            && value_bytes(after).zip(value_bytes(before)).is_some_and(|(after, before)| after < before)
    }

    /// Checks that replicas of a grown state can still be merged.
    fn try_merge(&self, state: &[u8]) -> Result<(), DataTypeError> {
        match self.call_measured(2 * state.len(), |instance| self.merge_in(instance, &[state, state])) {
            Ok((_, usage)) => self.limits.check_trial_merge(usage),
            Err(DataTypeError::Failed(reason)) => {
                Err(DataTypeError::Full { reason: format!("a merge of it fails ({reason})") })
            }
            Err(error) => Err(error),
        }
    }

    /// Runs `call` in a new instance, and returns what it has used. The time of a call with a small input is zero.
    fn call_measured<T>(
        &self,
        input_bytes: usize,
        call: impl FnOnce(&mut Instance) -> Result<T, DataTypeError>,
    ) -> Result<(T, Usage), DataTypeError> {
        self.call_fresh(input_bytes, |instance| {
            let begun = (input_bytes > SMALL_INPUT_BYTES).then(thread_cpu_time);
            let answer = call(instance)?;
            let cpu_time = begun.map(|begun| thread_cpu_time() - begun).unwrap_or_default();
            Ok((answer, Usage { input_bytes, memory_bytes: instance.store.data().grown_bytes(), cpu_time }))
        })
    }

    /// Merges states and deltas, each of which must pass [`Self::validate`].
    ///
    /// # Errors
    /// Fails if an input is not a valid state, or the plugin call fails.
    pub fn merge(&self, states: &[&[u8]]) -> Result<Vec<u8>, DataTypeError> {
        self.call_fresh(bytes_of(states), |instance| self.merge_in(instance, states))
    }

    /// Merges one or more states, using several plugin calls if the states are many or large.
    pub(crate) fn join_all(&self, states: &[Bytes]) -> Result<Bytes, TypeError> {
        let Some((first, mut rest)) = states.split_first() else {
            return Err(TypeError::Failed("there is no state to merge".into()));
        };
        let mut joined = first.clone();
        while !rest.is_empty() {
            let mut bytes = joined.len();
            let is_small = |state: &&Bytes| {
                bytes += state.len();
                bytes <= MERGE_BATCH_BYTES
            };
            let together = rest.iter().take(STATES_MAX - 1).take_while(is_small).count().max(1);
            let (group, later) = rest.split_at(together);
            let all: Vec<&[u8]> = std::iter::once(&joined).chain(group).map(|state| &state[..]).collect();
            joined = self.merge(&all).map_err(|error| self.failed_on_stored(error))?.into();
            rest = later;
        }
        Ok(joined)
    }

    /// Merges `states`, which may be empty, and applies an operation to the result.
    pub(crate) fn apply(
        &self,
        (dot, now): (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        let state = if states.is_empty() { None } else { Some(self.join_all(states)?) };
        let updated = self.update(dot, now, state.as_deref(), operation);
        let Effect { state, reply, .. } = updated.map_err(|error| self.classify(state.as_deref(), error))?;
        Ok(NewState { state: state.into(), reply: reply.map(Bytes::from) })
    }

    /// Runs a query on a state. An empty query returns the whole value.
    ///
    /// # Errors
    /// Fails if the plugin rejects the query, or the call fails.
    pub fn query(&self, state: &[u8], question: &[u8]) -> Result<Vec<u8>, DataTypeError> {
        self.call_fresh(state.len() + question.len(), |instance| self.query_in(instance, state, question))
    }

    /// Checks that bytes from a client or a peer are a valid state.
    ///
    /// # Errors
    /// Returns [`DataTypeError::Refused`] if the state is invalid.
    pub fn validate(&self, state: &[u8]) -> Result<(), DataTypeError> {
        self.call_fresh(state.len(), |instance| self.validate_in(instance, state))
    }

    /// Returns a compact summary of a state, or `None` if the data type does not support summaries.
    ///
    /// # Errors
    /// Fails if the state is invalid, or the plugin call fails.
    pub fn summary(&self, state: &[u8]) -> Option<Result<Vec<u8>, DataTypeError>> {
        self.delta.as_ref().map(|_| self.call_fresh(state.len(), |instance| self.summary_in(instance, state)))
    }

    /// Computes the delta that a peer needs to catch up with `state`. `summary` describes the peer's state.
    ///
    /// Returns `None` if the data type does not support summaries, and `Some(Ok(None))` if the peer is up to date.
    ///
    /// # Errors
    /// Fails if the state or the summary is invalid, or the plugin call fails.
    pub fn diff(&self, state: &[u8], summary: &[u8]) -> Option<Result<Option<Vec<u8>>, DataTypeError>> {
        let input_bytes = state.len() + summary.len();
        self.delta.as_ref().map(|_| self.call_fresh(input_bytes, |instance| self.diff_in(instance, state, summary)))
    }

    pub(crate) fn update_in(
        &self,
        instance: &mut Instance,
        dot: Dot,
        now: Hlc,
        state: Option<&[u8]>,
        op: &[u8],
    ) -> Result<Effect, DataTypeError> {
        check_limit("an operation", op.len(), self.limits.state_bytes_max)?;
        let input_bytes = state.map_or(0, <[u8]>::len) + op.len();
        let Dot { node: NodeId(node), incarnation, counter } = dot;
        let dot = crdt::Dot { node, incarnation: incarnation.0, counter };
        let context = crdt::Context { dot, now: now.0 };
        let update = |Instance { store, crdt, .. }: &mut Instance| crdt.call_update(store, context, state, op);
        let crdt::Effect { state, delta, reply } = self.call(instance, input_bytes, update)?;
        self.check_output("a new state", state.len(), input_bytes)?;
        self.check_output("a delta", delta.as_ref().map_or(0, Vec::len), input_bytes)?;
        self.check_output("a reply", reply.as_ref().map_or(0, Vec::len), input_bytes)?;
        Ok(Effect { state, delta, reply })
    }

    pub(crate) fn merge_in(&self, instance: &mut Instance, states: &[&[u8]]) -> Result<Vec<u8>, DataTypeError> {
        check_limit("the list of states", states.len(), STATES_MAX)?;
        let input_bytes = bytes_of(states);
        let merged = self.call(instance, input_bytes, |Instance { store, crdt, .. }| crdt.call_merge(store, states))?;
        self.check_output("a merged state", merged.len(), input_bytes)?;
        Ok(merged)
    }

    pub(crate) fn query_in(
        &self,
        instance: &mut Instance,
        state: &[u8],
        question: &[u8],
    ) -> Result<Vec<u8>, DataTypeError> {
        check_limit("a question", question.len(), self.limits.state_bytes_max)?;
        let input_bytes = state.len() + question.len();
        let query = |Instance { store, crdt, .. }: &mut Instance| crdt.call_query(store, state, question);
        let answer = self.call(instance, input_bytes, query)?;
        self.check_output("an answer", answer.len(), input_bytes)?;
        Ok(answer)
    }

    pub(crate) fn validate_in(&self, instance: &mut Instance, state: &[u8]) -> Result<(), DataTypeError> {
        self.call(instance, state.len(), |Instance { store, crdt, .. }| crdt.call_validate(store, state))
    }

    pub(crate) fn summary_in(&self, instance: &mut Instance, state: &[u8]) -> Result<Vec<u8>, DataTypeError> {
        let call = |Instance { store, delta, .. }: &mut Instance| delta_of(delta)?.call_summary(store, state);
        let summary = self.call(instance, state.len(), call)?;
        self.check_output("a summary", summary.len(), state.len())?;
        Ok(summary)
    }

    pub(crate) fn diff_in(
        &self,
        instance: &mut Instance,
        state: &[u8],
        summary: &[u8],
    ) -> Result<Option<Vec<u8>>, DataTypeError> {
        let input_bytes = state.len() + summary.len();
        let call = |Instance { store, delta, .. }: &mut Instance| delta_of(delta)?.call_diff(store, state, summary);
        let diff = self.call(instance, input_bytes, call)?;
        self.check_output("a diff", diff.as_ref().map_or(0, Vec::len), input_bytes)?;
        Ok(diff)
    }

    pub(crate) fn meaning_in(&self, instance: &mut Instance, state: &[u8]) -> Result<Vec<u8>, DataTypeError> {
        self.call(instance, state.len(), |Instance { store, meaning, .. }| {
            meaning.as_ref().ok_or_else(|| wasmtime::format_err!("it exports no meaning"))?.call_of(store, state)
        })
    }

    /// Generates a sample operation with the plugin's own generator.
    pub(crate) fn sample_in(&self, instance: &mut Instance, seed: u64) -> Result<Option<Vec<u8>>, DataTypeError> {
        self.call(instance, 0, |Instance { store, crdt, .. }| crdt.call_sample(store, seed).map(Ok))
    }

    /// Creates a plugin instance for the property tests.
    pub(crate) fn instantiate(&self) -> Result<Instance, CallError> {
        self.instantiate_within(self.limits.budget.deadline(0))
    }

    fn instantiate_within(&self, deadline: Deadline) -> Result<Instance, CallError> {
        let explain = |error: wasmtime::Error| self.engine.start_error(deadline, &error);
        let mut store = self.engine.interruptible_store(deadline);
        let exports = self.component.instantiate(&mut store).map_err(explain)?;
        let crdt = self.crdt.load(&mut store, &exports).map_err(explain)?;
        let delta = self.delta.as_ref().map(|delta| delta.load(&mut store, &exports));
        let meaning = self.meaning.as_ref().map(|meaning| meaning.load(&mut store, &exports));
        let meaning = meaning.transpose().map_err(explain)?;
        let trimming = self.trimming.as_ref().map(|trimming| trimming.load(&mut store, &exports));
        let trimming = trimming.transpose().map_err(explain)?;
        let removals = self.removals.as_ref().map(|removals| removals.load(&mut store, &exports));
        let removals = removals.transpose().map_err(explain)?;
        let documents = self.documents.as_ref().map(|documents| documents.load(&mut store, &exports));
        let documents = documents.transpose().map_err(explain)?;
        Ok(Instance { crdt, meaning, trimming, removals, documents, delta: delta.transpose().map_err(explain)?, store })
    }

    /// Runs `call` in a new plugin instance, and updates the call statistics. `input_bytes` determines the time and
    /// memory limits.
    fn call_fresh<T>(
        &self,
        input_bytes: usize,
        call: impl FnOnce(&mut Instance) -> Result<T, DataTypeError>,
    ) -> Result<T, DataTypeError> {
        if let Some(reason) = self.circuit_breaker.reason() {
            return Err(DataTypeError::Failed(format!("it is suspended on this node: {reason}")));
        }
        let deadline = self.limits.budget.deadline(input_bytes);
        let answer = self.activity.observe(|| call(&mut self.instantiate_within(deadline)?));
        match &answer {
            Ok(_) | Err(DataTypeError::NoSpace(_)) => {}
            Err(DataTypeError::Failed(reason)) => self.activity.record_failure(reason),
            Err(_) => self.activity.record_refusal(),
        }
        answer
    }

    /// Decides whether the client or the plugin is to blame for a failed CRDT call. A rejected request is the client's
    /// fault, unless the plugin can't read the stored state either.
    pub(crate) fn classify(&self, state: Option<&[u8]>, error: DataTypeError) -> TypeError {
        if matches!(error, DataTypeError::Refused(_))
            && let Some(state) = state
            && let Err(DataTypeError::Refused(reason)) = self.validate(state)
        {
            return self.refused_stored(format!("it can't read the stored value: {reason}"));
        }
        error.into()
    }

    /// Converts the error of a call whose input is all from storage, so that the client is not at fault.
    fn failed_on_stored(&self, error: DataTypeError) -> TypeError {
        match error {
            DataTypeError::NoSpace(reason) => TypeError::NoSpace(reason),
            DataTypeError::Refused(_) => self.refused_stored(error.to_string()),
            error => TypeError::Failed(error.to_string()),
        }
    }

    /// Records that the plugin has refused a stored state. No client is at fault, so this is a failure.
    fn refused_stored(&self, reason: String) -> TypeError {
        self.activity.record_failure(&reason);
        TypeError::Failed(reason)
    }

    /// Reports a failed CRDT update to the circuit breaker that suspends faulty plugins. Failed queries are not
    /// reported.
    pub(crate) fn blame(&self, key: u64, connection: u64, input_bytes: usize, reason: &str) {
        if !self.builtin {
            self.circuit_breaker.record(
                Instant::now(),
                FailureOrigin { keys: &[key], connection: Some(connection), input_bytes },
                reason,
            );
        }
    }

    fn call<T>(
        &self,
        instance: &mut Instance,
        input_bytes: usize,
        call: impl FnOnce(&mut Instance) -> CallResult<T>,
    ) -> Result<T, DataTypeError> {
        check_limit("the input of a call", input_bytes, self.limits.budget.bytes_max / COPIES_MIN)?;
        let deadline = self.limits.budget.deadline(input_bytes);
        deadline.start(&mut instance.store);
        instance.store.data_mut().allow_memory(self.limits.budget.memory_bytes(input_bytes));
        // One plugin call may return three outputs: a CRDT state, a delta and a reply. So allow three times the size
        // limit of one output.
        instance.store.set_hostcall_fuel(self.limits.state_bytes_max.saturating_add(input_bytes).saturating_mul(3));
        let answer = call(instance).map_err(|error| self.engine.call_error(deadline, &instance.store, &error))?;
        answer.map_err(|reason| DataTypeError::Refused(shorten(reason)))
    }

    /// Checks the size of a plugin's output, which may exceed the size of the input by at most `state_bytes_max`.
    fn check_output(&self, what: &'static str, bytes: usize, input_bytes: usize) -> Result<(), DataTypeError> {
        check_limit(what, bytes, self.limits.state_bytes_max.saturating_add(input_bytes))
    }
}

fn bytes_of(states: &[&[u8]]) -> usize {
    states.iter().map(|state| state.len()).sum()
}

fn check_limit(what: &'static str, amount: usize, max: usize) -> Result<(), DataTypeError> {
    if amount <= max { Ok(()) } else { Err(DataTypeError::TooLarge { what, amount, max }) }
}

fn delta_of(delta: &Option<crdt_delta::Guest>) -> wasmtime::Result<&crdt_delta::Guest> {
    delta.as_ref().ok_or_else(|| wasmtime::format_err!("it has no summaries"))
}
