//! Runs inspectors, which validate puts and filter reads.
//!
//! An inspector's result is never stored. So it has no laws, and its failures fail only their own requests.

use crate::counters::CallCounters;
use crate::error::SandboxError;
use crate::loader::configuration::PARAMETERS;
use crate::loader::parameters;
use crate::loader::{Interface, Loader, check_info};
use crate::runtime::activity::Activity;
use crate::runtime::bindings::inspector::inspect;
use crate::runtime::budget::CallBudget;
use crate::runtime::engine::{CallError, Deadline, HostState, SharedEngine, shorten};
use mks_logic::port::{Finding, InspectError, InspectedRow, ResolverHash};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use wasmtime::Store;
use wasmtime::component::InstancePre;

/// The WIT interface that every inspector must export.
pub(crate) const INTERFACE: Interface = Interface("my-key-store:inspector/inspect@0.1.0");
/// How much larger than its rows the values may be that one call returns.
const GROWTH_BYTES_MAX: usize = 1 << 20;
/// The host's memory for one finding with its reason.
const FINDING_BYTES: usize = 4 << 10;
/// The most idle instances of all inspectors together. Each takes a slot of the sandbox.
const IDLE_MAX: usize = 16;
/// An instance whose memory has grown by more is not kept.
const IDLE_BYTES_MAX: usize = 8 << 20;

struct Instance {
    store: Store<HostState>,
    inspect: inspect::Guest,
}

/// The idle instances of built-in inspectors, the least recently used one first. An instance of `json-schema` has
/// compiled its schema, which takes far longer than a validation.
#[derive(Default)]
pub(crate) struct IdleInstances(Mutex<VecDeque<(ResolverHash, Instance)>>);

impl IdleInstances {
    fn take(&self, inspector: ResolverHash) -> Option<Instance> {
        let mut idle = self.0.lock();
        let latest = idle.iter().rposition(|(of, _)| *of == inspector)?;
        idle.remove(latest).map(|(_, instance)| instance)
    }

    fn keep(&self, inspector: ResolverHash, instance: Instance) {
        let mut idle = self.0.lock();
        idle.push_back((inspector, instance));
        let evicted = if idle.len() > IDLE_MAX { idle.pop_front() } else { None };
        // Freeing an instance takes system calls, so it happens outside the lock.
        drop(idle);
        drop(evicted);
    }

    pub(crate) fn forget(&self, inspector: ResolverHash) {
        self.0.lock().retain(|(of, _)| *of != inspector);
    }
}

/// A loaded validator or filter.
pub struct Inspector {
    hash: ResolverHash,
    name: String,
    version: String,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    inspect: inspect::GuestIndices,
    budget: CallBudget,
    /// The size of the parameters, which count as input of each call.
    parameter_bytes: usize,
    /// `None` if each call gets a fresh instance.
    idle: Option<Arc<IdleInstances>>,
    pub(crate) activity: Arc<Activity>,
}

impl std::fmt::Debug for Inspector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inspector").field("name", &self.name).field("hash", &self.hash).finish_non_exhaustive()
    }
}

impl Inspector {
    /// Loads an inspector and reads its name and version. `source` names the component in error messages.
    pub(crate) fn load(
        engine: &SharedEngine,
        loader: &Loader,
        source: &str,
        bytes: &[u8],
        budget: CallBudget,
        idle: &Arc<IdleInstances>,
    ) -> Result<Self, SandboxError> {
        let loaded = loader.load(source, bytes, &[PARAMETERS])?;
        let wrong = |error: wasmtime::Error| loader.wrong_world(source, &loaded.component, INTERFACE, &error);
        let activity = Arc::default();
        let component =
            loader.configured_linker(&loaded, &activity).instantiate_pre(&loaded.component).map_err(wrong)?;
        let mut inspector = Self {
            hash: ResolverHash(loaded.hash.into()),
            name: String::new(),
            version: String::new(),
            engine: SharedEngine::clone(engine),
            inspect: inspect::GuestIndices::new(&component).map_err(wrong)?,
            component,
            budget,
            parameter_bytes: parameters::size(&loaded.configuration.parameters),
            idle: None,
            activity,
        };
        let failed = |call_error: CallError| call_error.at_load(source);
        let Instance { mut store, inspect } = inspector.instantiate(Deadline::LOADING).map_err(failed)?;
        let info = inspect.call_describe(&mut store);
        let info = info.map_err(|error| failed(engine.call_error(Deadline::LOADING, &store, &error)))?;
        check_info(source, &info.name, &info.version)?;
        let memory_bytes = budget.memory_bytes(inspector.parameter_bytes);
        loader.check_parameters(&info.name, &loaded, &inspector.component, memory_bytes)?;
        // The name decides, because a cluster keeps the build of an earlier release after an upgrade.
        inspector.idle = loader.builtins.has_inspector(&info.name).then(|| Arc::clone(idle));
        inspector.activity.keep_remarks();
        inspector.name = info.name;
        inspector.version = loaded.version(info.version);
        Ok(inspector)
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

    /// The counters since the inspector was loaded.
    #[must_use]
    pub fn counters(&self) -> CallCounters {
        self.activity.counters()
    }

    /// Returns one finding for each row.
    ///
    /// # Errors
    /// Fails if the plugin refuses the argument, the call fails, or its output is invalid.
    pub fn inspect(&self, argument: &[u8], rows: &[InspectedRow]) -> Result<Vec<Finding>, InspectError> {
        let findings = self.activity.observe(|| self.call(argument, rows));
        match &findings {
            Ok(_) | Err(InspectError::NoSpace(_) | InspectError::Quarantined(_)) => {}
            Err(InspectError::Refused(_)) => self.activity.record_refusal(),
            Err(InspectError::Failed(reason)) => self.activity.record_failure(reason),
        }
        findings
    }

    fn call(&self, argument: &[u8], rows: &[InspectedRow]) -> Result<Vec<Finding>, InspectError> {
        let row_bytes: usize = rows.iter().map(InspectedRow::bytes).sum();
        let input_bytes = row_bytes + argument.len() + self.parameter_bytes;
        let deadline = self.budget.deadline(input_bytes);
        let idle = self.idle.as_ref().and_then(|idle| idle.take(self.hash));
        let mut instance = idle.map_or_else(|| self.instantiate(deadline), Ok)?;
        let Instance { store, inspect } = &mut instance;
        deadline.start(store);
        store.data_mut().allow_memory(self.budget.memory_bytes(input_bytes));
        store.set_hostcall_fuel(row_bytes + GROWTH_BYTES_MAX + (rows.len() + 1) * FINDING_BYTES);
        let passed: Vec<_> = rows
            .iter()
            .map(|row| inspect::Row { key: &row.partition_key, sort: &row.sort_key, value: &row.value })
            .collect();
        let answer = inspect.call_rows(&mut *store, argument, &passed);
        let answer = answer.map_err(|error| self.engine.call_error(deadline, &*store, &error))?;
        if let Some(idle) = &self.idle
            && instance.store.data().grown_bytes() <= IDLE_BYTES_MAX
        {
            idle.keep(self.hash, instance);
        }
        let refused =
            |reason| InspectError::Refused(format!("{} refuses its argument: {}", self.name, shorten(reason)));
        checked_findings(answer.map_err(refused)?, rows.len(), row_bytes).map_err(InspectError::Failed)
    }

    fn instantiate(&self, deadline: Deadline) -> Result<Instance, CallError> {
        let explain = |error: wasmtime::Error| self.engine.start_error(deadline, &error);
        let mut store = self.engine.interruptible_store(deadline);
        let exports = self.component.instantiate(&mut store).map_err(explain)?;
        Ok(Instance { inspect: self.inspect.load(&mut store, &exports).map_err(explain)?, store })
    }
}

fn checked_findings(findings: Vec<inspect::Finding>, rows: usize, row_bytes: usize) -> Result<Vec<Finding>, String> {
    if findings.len() != rows {
        return Err(format!("it gave {} findings for {rows} rows", findings.len()));
    }
    let mut replaced_bytes = 0;
    let findings = findings.into_iter().map(|finding| match finding {
        inspect::Finding::Keep => Finding::Keep,
        inspect::Finding::Reject(reason) => Finding::Reject(shorten(reason)),
        inspect::Finding::Replace(value) => {
            replaced_bytes += value.len();
            Finding::Replace(value.into())
        }
    });
    let findings = findings.collect();
    let max = row_bytes + GROWTH_BYTES_MAX;
    if replaced_bytes > max {
        return Err(format!("it returned values of {replaced_bytes} bytes, and the limit for these rows is {max}"));
    }
    Ok(findings)
}

impl From<CallError> for InspectError {
    fn from(call_error: CallError) -> Self {
        match call_error {
            CallError::Failed(reason) => Self::Failed(reason),
            CallError::NoSpace(reason) => Self::NoSpace(reason),
        }
    }
}
