//! Runs value adapters: plugins that encode (`pack`) values before they are stored, and decode (`unpack`) them when
//! they are read.
//!
//! Values are passed in batches. One plugin call encodes all values of a group commit, or decodes a page of entries.
//!
//! The host checks only that the plugin returns the right number of values, and that they are within the size limit. It
//! does not check that a decoded value equals the original. The code that reads the value must do that.

use super::engine_plugin::EngineRuntime;
use super::plan::{AdapterConfig, AdapterInfo};
use crate::error::SandboxError;
use crate::loader::{Interface, LoadedComponent, Loader};
use crate::runtime::bindings::storage_adapter::values as wit;
use crate::runtime::engine::{Deadline, HostState, SharedEngine, check_shape, shorten};
use crossbeam_queue::ArrayQueue;
use mks_logic::port::{Adapt, AdaptError, Rows, Unpacked};
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use wasmtime::Store;
use wasmtime::component::InstancePre;

/// The WIT interface that a storage adapter plugin exports to transform values.
const INTERFACE: Interface = Interface("my-key-store:storage-adapter/values@0.1.1");
/// The maximum length of the string that names an adapter's storage format, in characters.
const FORM_CHARS_MAX: usize = 128;
/// The maximum number of random bytes that a storage adapter may request for each value.
const RANDOM_BYTES_MAX: u32 = 64;
/// The size limit for the settings of a plugin that encodes stored values, in bytes. The host passes the settings to
/// the plugin in each call.
const SETTINGS_BYTES_MAX: usize = 4 << 10;
/// The maximum number of bytes that a storage adapter may add to a value when encoding it.
const OVERHEAD_BYTES_MAX: usize = 1_024;
/// The size limit for the output of one call to a storage adapter. It has headroom, because each adapter in a chain may
/// make the values larger.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The maximum number of idle plugin instances that are kept per built-in adapter. This is enough for the writer thread
/// and all reader threads.
const WARM_MAX: usize = 10;

/// What a storage plugin (an engine or a value encoder) needs to start: the WebAssembly runtime, loader and deadlines.
#[derive(Clone, Copy)]
pub(crate) struct AdapterContext<'a> {
    pub(crate) engine: &'a SharedEngine,
    pub(crate) loader: &'a Loader,
    pub(crate) deadline: Deadline,
    pub(crate) values_deadline: Deadline,
    pub(crate) engines: &'a EngineRuntime,
}

/// Statistics of a storage adapter plugin since it was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ValueAdapterCounters {
    /// The number of plugin calls that encode or decode values.
    pub calls: u64,
    /// The number of values that this storage adapter (a plugin such as compression or encryption) has encoded.
    pub packed: u64,
    /// The number of stored values that the adapter was asked to decode.
    pub unpacked: u64,
    /// The number of stored values that the adapter could not decode because they are corrupt.
    pub damaged: u64,
    /// The number of stored values that appear to use an unknown encryption key or format. Not included in `damaged`.
    pub foreign: u64,
    /// The number of plugin calls that failed or returned invalid output. The affected reads and writes failed too.
    pub failures: u64,
}

/// A started storage adapter that transforms values, for example by compressing or encrypting them.
pub struct ValueAdapter {
    name: String,
    form: String,
    /// Opaque state that the plugin returned at startup. The host passes it back with each call to encode or decode
    /// values. It may contain an encryption key, and is never logged.
    settings: Vec<u8>,
    random_bytes: usize,
    sees_keys: bool,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    values: wit::GuestIndices,
    deadline: Deadline,
    /// Idle plugin instances, kept for reuse only if the adapter is built in and so known to be stateless. Other
    /// adapters get a new instance for every call.
    warm: Option<ArrayQueue<Instance>>,
    calls: AtomicU64,
    packed: AtomicU64,
    unpacked: AtomicU64,
    damaged: AtomicU64,
    foreign: AtomicU64,
    failures: AtomicU64,
}

struct Instance {
    store: Store<HostState>,
    values: wit::Guest,
}

impl fmt::Debug for ValueAdapter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueAdapter").field("form", &self.form).finish_non_exhaustive()
    }
}

/// Starts a plugin that encodes stored values (by compression, for example) with the operator's options and secrets.
pub(crate) fn start(
    adapters: AdapterContext<'_>,
    info: &AdapterInfo,
    loaded: &LoadedComponent,
    component: InstancePre<HostState>,
    sees_keys: bool,
    config: &AdapterConfig,
) -> Result<ValueAdapter, SandboxError> {
    let AdapterContext { engine, loader, deadline, values_deadline, .. } = adapters;
    let adapter = || info.name.clone();
    if !loader.exports(&loaded.component).iter().any(|export| INTERFACE.matches(export)) {
        let sees = if sees_keys { "the keys and values" } else { "the values" };
        return Err(SandboxError::Interception { adapter: adapter(), sees, expected: INTERFACE.0 });
    }
    let values = wit::GuestIndices::new(&component);
    let values = values.map_err(|error| loader.wrong_world(&info.name, &loaded.component, INTERFACE, &error))?;
    let is_builtin = loader.builtins.adapters.iter().any(|builtin| blake3::hash(builtin.bytes) == loaded.hash);
    let mut started = ValueAdapter {
        name: adapter(),
        form: String::new(),
        settings: Vec::new(),
        random_bytes: 0,
        sees_keys,
        engine: SharedEngine::clone(engine),
        component,
        values,
        deadline: values_deadline,
        warm: is_builtin.then(|| ArrayQueue::new(WARM_MAX)),
        calls: AtomicU64::new(0),
        packed: AtomicU64::new(0),
        unpacked: AtomicU64::new(0),
        damaged: AtomicU64::new(0),
        foreign: AtomicU64::new(0),
        failures: AtomicU64::new(0),
    };
    let failed = |reason| SandboxError::Failed { component: adapter(), reason };
    let mut instance = started.instantiate(deadline).map_err(failed)?;
    let options: Vec<_> = config.options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let secrets: Vec<_> = config.secrets.iter().map(|(name, secret)| (name.as_str(), &secret[..])).collect();
    let asked = wit::Config { options: &options, secrets: &secrets };
    let answer = instance.values.call_start(&mut instance.store, asked);
    let answer = answer.map_err(|error| failed(deadline.explain_call(&instance.store, &error)))?;
    let refused = |reason| SandboxError::Refused { adapter: adapter(), reason: shorten(reason) };
    let wit::Started { settings, form, random_bytes } = answer.map_err(refused)?;
    let is_form = (1..=FORM_CHARS_MAX).contains(&form.len()) && form.bytes().all(|b| (b' '..=b'~').contains(&b));
    if !is_form || random_bytes > RANDOM_BYTES_MAX || settings.len() > SETTINGS_BYTES_MAX {
        let form = shorten(form);
        let kept = settings.len();
        return Err(failed(format!(
            "it exceeds a limit: it asks for the form `{form}` (1 to {FORM_CHARS_MAX} printable characters), \
             {random_bytes} random bytes per value (at most {RANDOM_BYTES_MAX}) and {kept} bytes of settings (at most \
             {SETTINGS_BYTES_MAX})"
        )));
    }
    started.form = format!("{} {form}", info.name);
    started.settings = settings;
    started.random_bytes = random_bytes as usize;
    Ok(started)
}

impl ValueAdapter {
    /// The name that the plugin reports.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[must_use]
    pub fn counters(&self) -> ValueAdapterCounters {
        ValueAdapterCounters {
            calls: self.calls.load(Relaxed),
            packed: self.packed.load(Relaxed),
            unpacked: self.unpacked.load(Relaxed),
            damaged: self.damaged.load(Relaxed),
            foreign: self.foreign.load(Relaxed),
            failures: self.failures.load(Relaxed),
        }
    }

    fn instantiate(&self, deadline: Deadline) -> Result<Instance, String> {
        let explain = |error: wasmtime::Error| deadline.explain(&error);
        let mut store = self.engine.store(deadline);
        let exports = self.component.instantiate(&mut store).map_err(explain)?;
        let values = self.values.load(&mut store, &exports).map_err(explain)?;
        Ok(Instance { store, values })
    }

    /// Calls the plugin, validates the output and updates the counters. A failed instance is dropped, because its
    /// memory may be in any state.
    fn call<T>(
        &self,
        call: impl FnOnce(&mut Instance) -> wasmtime::Result<T>,
        check: impl FnOnce(&T) -> Result<(), String>,
    ) -> Result<T, AdaptError> {
        self.calls.fetch_add(1, Relaxed);
        let answer = self.invoke(call).and_then(|answer| check(&answer).map(|()| answer));
        answer.map_err(|reason| self.failed(reason))
    }

    fn invoke<T>(&self, call: impl FnOnce(&mut Instance) -> wasmtime::Result<T>) -> Result<T, String> {
        let mut instance = match self.warm.as_ref().and_then(ArrayQueue::pop) {
            Some(instance) => instance,
            None => self.instantiate(self.deadline)?,
        };
        self.deadline.start(&mut instance.store);
        instance.store.set_hostcall_fuel(ANSWER_BYTES_MAX);
        let answer = call(&mut instance).map_err(|error| self.deadline.explain_call(&instance.store, &error))?;
        if let Some(warm) = &self.warm {
            // If the pool of idle plugin instances is full, this instance is dropped.
            drop(warm.push(instance));
        }
        Ok(answer)
    }

    /// Calls the plugin to encode the values in `rows`. Returns the size of the plugin's memory after the call, in
    /// bytes.
    pub(crate) fn memory_bytes(&self, rows: &Rows) -> Result<usize, AdaptError> {
        let random = vec![0; self.random_bytes * rows.len()];
        let batch = self.batch(rows, &random);
        self.call(
            |Instance { store, values }| {
                values.call_pack(&mut *store, &self.settings, batch)?;
                Ok(store.data().memory_bytes())
            },
            |_| Ok(()),
        )
    }

    fn failed(&self, reason: String) -> AdaptError {
        let failures = self.failures.fetch_add(1, Relaxed) + 1;
        // Log only when the failure count is a power of two, because a broken adapter may fail every request.
        if failures.is_power_of_two() {
            tracing::error!(adapter = self.name, failures, reason, "a storage adapter failed; nothing was written");
        }
        AdaptError { adapter: self.name.clone(), reason }
    }

    /// Counts stored values whose encryption key or format is unknown to the adapter. A single one is probably a bit
    /// flip. Many suggest that an adapter upgrade changed the format but kept its name.
    fn found_foreign(&self, values: u64) {
        let before = self.foreign.fetch_add(values, Relaxed);
        let foreign = before + values;
        // Warn only when the count reaches a power of two, because every read of an undecodable value counts again.
        if foreign.checked_ilog2() > before.checked_ilog2() {
            tracing::warn!(
                adapter = self.name,
                foreign,
                "values were written with another encryption key or format, so they are treated as damaged"
            );
        }
    }

    fn batch<'a>(&self, rows: &'a Rows, random: &'a [u8]) -> wit::Rows<'a> {
        let (names, name_ends) =
            if self.sees_keys { (&rows.names[..], &rows.name_ends[..]) } else { (&[][..], &[][..]) };
        wit::Rows { names, name_ends, values: &rows.values, ends: &rows.ends, random }
    }
}

impl Adapt for ValueAdapter {
    fn form(&self) -> &str {
        &self.form
    }

    fn pack(&self, rows: &mut Rows) -> Result<(), AdaptError> {
        let mut random = vec![0; self.random_bytes * rows.len()];
        if !random.is_empty() {
            let none = |error| self.failed(format!("the system has no random bytes: {error}"));
            SysRng.try_fill_bytes(&mut random).map_err(none)?;
        }
        let batch = self.batch(rows, &random);
        let packed = self.call(
            |Instance { store, values }| values.call_pack(store, &self.settings, batch),
            |packed| {
                check_shape(&packed.values, &packed.ends, rows.len())?;
                let grown = lengths(&packed.ends).zip(lengths(&rows.ends));
                match grown.clone().find(|(packed, value)| *packed > value + OVERHEAD_BYTES_MAX) {
                    Some((packed, value)) => Err(format!("it turned a value of {value} bytes into {packed} bytes")),
                    None => Ok(()),
                }
            },
        )?;
        self.packed.fetch_add(rows.len() as u64, Relaxed);
        rows.values = packed.values;
        rows.ends = packed.ends;
        Ok(())
    }

    fn unpack(&self, rows: &mut Rows) -> Result<Vec<Unpacked>, AdaptError> {
        let batch = self.batch(rows, &[]);
        let unpacked = self.call(
            |Instance { store, values }| values.call_unpack(store, &self.settings, batch),
            |unpacked| {
                check_shape(&unpacked.values, &unpacked.ends, rows.len())?;
                let outcomes = unpacked.outcomes.len();
                if outcomes == rows.len() {
                    Ok(())
                } else {
                    Err(format!("it gave {outcomes} outcomes for {} rows", rows.len()))
                }
            },
        )?;
        let outcomes: Vec<Unpacked> = unpacked.outcomes.into_iter().map(outcome).collect();
        let count = |of: Unpacked| outcomes.iter().filter(|outcome| **outcome == of).count() as u64;
        self.unpacked.fetch_add(rows.len() as u64, Relaxed);
        self.damaged.fetch_add(count(Unpacked::Damaged), Relaxed);
        self.found_foreign(count(Unpacked::Foreign));
        rows.values = unpacked.values;
        rows.ends = unpacked.ends;
        Ok(outcomes)
    }
}

fn outcome(outcome: wit::Outcome) -> Unpacked {
    match outcome {
        wit::Outcome::Whole => Unpacked::Intact,
        wit::Outcome::Damaged => Unpacked::Damaged,
        wit::Outcome::Foreign => Unpacked::Foreign,
    }
}

fn lengths(ends: &[u32]) -> impl Iterator<Item = usize> + Clone {
    let starts = std::iter::once(&0).chain(ends);
    ends.iter().zip(starts).map(|(end, start)| (*end as usize).saturating_sub(*start as usize))
}
