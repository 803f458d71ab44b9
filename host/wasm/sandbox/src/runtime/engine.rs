//! Configures the wasmtime engine: compiler settings, resource limits, and deadlines through epoch interruption.

use super::cpu_clock::thread_cpu_time;
use super::panic_text::panic_text;
use super::ticker::Ticker;
use super::values::Siblings;
use crate::error::SandboxError;
use crate::options::SandboxOptions;
use mks_logic::port::Files;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use wasmtime::{AsContext, Config, Enabled, InstanceAllocationStrategy, PoolingAllocationConfig};
use wasmtime::{OutOfMemory, PoolConcurrencyLimitError, ResourceLimiter};
use wasmtime::{Store, StoreLimits, StoreLimitsBuilder, Trap, UpdateDeadline};

/// The interval between wasmtime epoch ticks. A shorter interval gives finer deadlines, but costs more CPU time while
/// plugins run.
const TICK: Duration = Duration::from_millis(5);
/// The stack limit of a plugin, in bytes. Failures on inputs of up to 1 KiB can quarantine a plugin, so a parser needs
/// room for 1,024 levels of nesting. JSON in Python takes about 400 bytes a level.
///
/// A plugin runs on the stack of the calling thread, which has 2 MiB. The rest must hold the frames of the host.
const STACK_BYTES_MAX: usize = 1 << 20;
/// The size of the unmapped guard region after each WebAssembly memory. An access in this region traps, so small
/// offsets need no bounds check.
const GUARD_BYTES: u64 = 64 << 10;
/// The address space reserved for each linear memory. It covers all 32-bit addresses, so accesses need no bounds
/// checks.
const RESERVATION_BYTES: u64 = 4 << 30;
/// The maximum number of core instances in one component. Components built from JavaScript have 13.
const CORE_INSTANCES_MAX: u32 = 64;
/// One component may have at most this many WebAssembly memories, and at most this many tables.
const MEMORIES_MAX: u32 = 4;
/// The maximum number of entries (function pointers) in one WebAssembly table. Go has one for each function.
const TABLE_ELEMENTS_MAX: usize = 100_000;
/// The size limit of wasmtime's own data for one instance, which has 32 bytes for each function in a table.
const INSTANCE_DATA_BYTES_MAX: usize = 4 << 20;
/// This much of the memory with which a component starts counts for no limit. Python starts with about 13 MiB.
const INITIAL_BYTES_MAX: usize = 32 << 20;
/// The text with which a core dump starts in the cause chain of a wasmtime error.
const DUMP: &str = "wasm core dump";
/// Bytes of an instance's memory that stay resident for the next instance. The rest is returned to the OS.
const KEEP_BYTES: usize = 1 << 20;
/// The bytes of a WebAssembly table that stay in RAM after a plugin instance is dropped, for reuse by the next
/// instance.
const KEEP_TABLE_BYTES: usize = 64 << 10;
/// The maximum number of WebAssembly resource handles per plugin instance. The limit is low because the plugin
/// interfaces define no resources.
const HANDLES_MAX: usize = 16;
/// Text from or about a plugin is truncated to this number of characters.
pub(super) const REASON_CHARS_MAX: usize = 300;

/// The maximum number of times that a plugin call's deadline is extended because its thread is starved of CPU time.
const EXTENSIONS_MAX: u32 = 50;

/// The host's state for one plugin instance, kept in its wasmtime `Store`.
pub(crate) struct HostState {
    limits: StoreLimits,
    /// Tracks the deadline of the current call.
    timer: CallTimer,
    ticker: Ticker,
    /// The size of the instance's linear memory, in bytes. The size never shrinks.
    memory_bytes: usize,
    /// The part of `memory_bytes` with which the instance started, up to [`INITIAL_BYTES_MAX`].
    initial_bytes: usize,
    /// How much a memory may exceed `initial_bytes`.
    grown_bytes_max: usize,
    /// The key and the sibling values of the current conflict. A resolver plugin reads them through host calls.
    pub(crate) siblings: Option<Siblings>,
    /// The directory of a storage engine.
    pub(crate) files: Option<Arc<dyn Files>>,
    /// Whether a file operation has found the disk full during the current call of a storage engine.
    pub(crate) was_disk_full: bool,
}

impl HostState {
    /// The size of the instance's linear memory, in bytes.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The memory that counts for the instance's limit, in bytes.
    pub(crate) const fn grown_bytes(&self) -> usize {
        self.memory_bytes.saturating_sub(self.initial_bytes)
    }

    /// Asks for the ticks until the next check of a call that goes on.
    fn after_check(&self, update: UpdateDeadline) -> UpdateDeadline {
        if let UpdateDeadline::Continue(ticks) = update {
            self.ticker.request(ticks);
        }
        update
    }

    /// Raises the instance's memory limit to at least `bytes`.
    pub(crate) fn allow_memory(&mut self, bytes: usize) {
        self.grown_bytes_max = self.grown_bytes_max.max(bytes);
    }
}

impl ResourceLimiter for HostState {
    fn memory_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        if current == 0 {
            self.initial_bytes = self.initial_bytes.saturating_add(desired).min(INITIAL_BYTES_MAX);
        }
        let max = self.initial_bytes + self.grown_bytes_max;
        if desired > max {
            wasmtime::bail!("it asked for {desired} bytes of memory, and the limit of this call is {max}");
        }
        let may = self.limits.memory_growing(current, desired, maximum)?;
        if may {
            self.memory_bytes += desired.saturating_sub(current);
        }
        Ok(may)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.limits.memory_grow_failed(error)
    }

    fn table_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        self.limits.table_growing(current, desired, maximum)
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.limits.table_grow_failed(error)
    }

    fn instances(&self) -> usize {
        self.limits.instances()
    }

    fn tables(&self) -> usize {
        self.limits.tables()
    }

    fn memories(&self) -> usize {
        self.limits.memories()
    }
}

/// Why a plugin call returned no result, with a one-line reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CallError {
    /// The plugin trapped, timed out or exceeded a resource limit.
    Failed(String),
    /// The node ran out of memory, or its pool of plugin instances was full, or it is stopping. The plugin is not at
    /// fault.
    NoSpace(String),
}

impl CallError {
    /// Converts the error into a load error for the component named `source`.
    pub(crate) fn at_load(self, source: &str) -> SandboxError {
        let component = source.to_owned();
        match self {
            Self::Failed(reason) => SandboxError::Failed { component, reason },
            Self::NoSpace(reason) => SandboxError::NoSpace { component, reason },
        }
    }
}

impl From<CallError> for String {
    fn from(call_error: CallError) -> Self {
        match call_error {
            CallError::Failed(reason) => reason,
            CallError::NoSpace(reason) => format!("this node has no capacity for another instance: {reason}"),
        }
    }
}

/// Whether `error` means that the OS or the pool of plugin instances ran out of resources. False if the plugin trapped
/// or exceeded its own limits.
fn is_shortage(error: &wasmtime::Error) -> bool {
    if error.is::<PoolConcurrencyLimitError>() || error.is::<OutOfMemory>() {
        return true;
    }
    // Recognize a failed system call by the error's text. The error's type can't be named here, because it belongs to
    // an indirect dependency.
    !error.is::<Trap>() && error.chain().any(|cause| cause.to_string().contains("(os error "))
}

/// The error with which [`Engine::interrupt_slow_calls`] ends a call.
#[derive(Debug, thiserror::Error)]
#[error("the node is stopping")]
struct Stopping;

/// The wasmtime engine, with the resource limits of its plugin instances.
pub(crate) struct Engine {
    engine: wasmtime::Engine,
    ticker: Ticker,
    /// The number of plugin calls that have ended with [`CallError::NoSpace`].
    shortages: AtomicU64,
    is_stopping: Arc<AtomicBool>,
    answer_bytes_max: usize,
    instance_bytes_max: usize,
}

impl Engine {
    /// Creates the wasmtime engine, and starts the timer thread for plugin deadlines. The thread exits after the engine
    /// is dropped.
    pub(crate) fn new(options: &SandboxOptions) -> Result<Self, SandboxError> {
        Self::with_tick(options, TICK)
    }

    /// Like [`Self::new`], with another interval between epoch ticks. Only [`Self::blocking_store`] suits any interval.
    pub(crate) fn with_tick(options: &SandboxOptions, tick: Duration) -> Result<Self, SandboxError> {
        let broken = |error: wasmtime::Error| SandboxError::Engine(format!("{error:#}"));
        let engine = wasmtime::Engine::new(&config(options, RESERVATION_BYTES));
        // If creating the engine failed, retry with less address space reserved for each WebAssembly memory. Some
        // systems have a small or restricted address space.
        let engine =
            engine.or_else(|_| wasmtime::Engine::new(&config(options, slot_bytes(options) as u64))).map_err(broken)?;
        let weak = engine.weak();
        let advance = move || weak.upgrade().inspect(wasmtime::Engine::increment_epoch).is_some();
        let ticker = Ticker::start(tick, advance).map_err(|error| SandboxError::Engine(error.to_string()))?;
        let SandboxOptions { answer_bytes_max, instance_bytes_max, .. } = *options;
        Ok(Self {
            engine,
            ticker,
            shortages: AtomicU64::new(0),
            is_stopping: Arc::default(),
            answer_bytes_max,
            instance_bytes_max,
        })
    }

    pub(crate) fn inner(&self) -> &wasmtime::Engine {
        &self.engine
    }

    /// Classifies an error that occurred while instantiating a plugin.
    pub(crate) fn start_error(&self, deadline: Deadline, error: &wasmtime::Error) -> CallError {
        self.classify(deadline.explain(error), error)
    }

    /// Classifies the error of a plugin call. The reason includes the plugin's panic message, if any.
    pub(crate) fn call_error(&self, deadline: Deadline, store: impl AsContext, error: &wasmtime::Error) -> CallError {
        self.classify(deadline.explain_call(store, error), error)
    }

    /// Distinguishes plugin failures from resource shortages of the node. Counts and logs the shortages.
    fn classify(&self, reason: String, error: &wasmtime::Error) -> CallError {
        let is_interrupted = error.is::<Stopping>();
        if !is_interrupted && !is_shortage(error) {
            return CallError::Failed(reason);
        }
        let shortages = self.shortages.fetch_add(1, Relaxed) + 1;
        // Log only the 1st, 2nd, 4th, 8th, ... resource shortage. Otherwise the log would flood, because every plugin
        // call may fail until resources are freed.
        if shortages.is_power_of_two() && !is_interrupted {
            tracing::warn!(shortages, reason, "no capacity to run a plugin; requests that need it are refused as busy");
        }
        CallError::NoSpace(reason)
    }

    /// The number of plugin calls that have ended with [`CallError::NoSpace`].
    pub(crate) fn shortages(&self) -> u64 {
        self.shortages.load(Relaxed)
    }

    /// Returns a hash of the compiler version, the compiler settings and the target CPU. Cached native code is usable
    /// only if it was compiled under the same hash.
    pub(crate) fn code_tag(&self) -> String {
        let mut hasher = TagHasher(blake3::Hasher::new());
        self.engine.precompile_compatibility_hash().hash(&mut hasher);
        hasher.0.finalize().to_hex()[..16].to_owned()
    }

    /// Creates a wasmtime `Store` for one plugin instance, with the default memory limit. `deadline` starts to run now.
    pub(crate) fn store(&self, deadline: Deadline) -> Store<HostState> {
        let limits = StoreLimitsBuilder::new().table_elements(TABLE_ELEMENTS_MAX).trap_on_grow_failure(true).build();
        let timer = CallTimer::of(deadline);
        let state = HostState {
            limits,
            timer,
            ticker: self.ticker.clone(),
            memory_bytes: 0,
            initial_bytes: 0,
            grown_bytes_max: self.instance_bytes_max,
            siblings: None,
            files: None,
            was_disk_full: false,
        };
        let mut store = Store::new(&self.engine, state);
        store.limiter(|state| state);
        store.set_hostcall_fuel(self.answer_bytes_max);
        store.set_max_component_handles(HANDLES_MAX);
        store.epoch_deadline_callback(|mut store| {
            let update = store.data_mut().timer.check(thread_cpu_time());
            Ok(store.data().after_check(update))
        });
        deadline.start(&mut store);
        store
    }

    /// Creates a `Store` whose calls [`Self::interrupt_slow_calls`] can end. Storage plugins must finish their calls.
    pub(crate) fn interruptible_store(&self, deadline: Deadline) -> Store<HostState> {
        let mut store = self.store(deadline);
        let is_stopping = Arc::clone(&self.is_stopping);
        store.epoch_deadline_callback(move |mut store| {
            let update = store.data_mut().timer.on_tick(is_stopping.load(Relaxed))?;
            Ok(store.data().after_check(update))
        });
        store
    }

    /// Creates a `Store` whose calls may wait for a disk. Only their CPU time counts, however long they wait.
    pub(crate) fn blocking_store(&self, deadline: Deadline, memory_bytes: usize) -> Store<HostState> {
        let mut store = self.store(deadline);
        store.data_mut().grown_bytes_max = memory_bytes;
        store.epoch_deadline_callback(|mut store| {
            let left = store.data_mut().timer.left(thread_cpu_time());
            let update = if left.is_zero() { UpdateDeadline::Interrupt } else { UpdateDeadline::Continue(1) };
            Ok(store.data().after_check(update))
        });
        store
    }

    /// The default memory limit of an instance, in bytes.
    pub(crate) const fn instance_bytes_max(&self) -> usize {
        self.instance_bytes_max
    }

    /// From now on, a call in an interruptible store ends once it has run for a whole tick.
    pub(crate) fn interrupt_slow_calls(&self) {
        self.is_stopping.store(true, Relaxed);
    }
}

/// The limit on the CPU time of one plugin call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    ms: u64,
}

impl Deadline {
    /// The deadline for calls made while a plugin is loaded. It is generous because no client is waiting, and a busy
    /// machine must not cause the plugin to be rejected.
    pub(crate) const LOADING: Self = Self::new(2_000);

    /// Creates a deadline of at least `ms` milliseconds.
    pub(crate) const fn new(ms: u64) -> Self {
        Self { ms }
    }

    /// Returns this deadline extended by `ms` milliseconds.
    pub(crate) const fn extended(self, ms: u64) -> Self {
        Self::new(self.ms + ms)
    }

    pub(crate) const fn duration(self) -> Duration {
        Duration::from_millis(self.ms)
    }

    /// Starts the deadline for the next call in `store`.
    pub(crate) fn start(self, store: &mut Store<HostState>) {
        store.data_mut().timer = CallTimer::of(self);
        store.set_epoch_deadline(1);
        store.data().ticker.request(1);
    }

    /// Describes a failed call in one line, using the plugin's panic message if there is one.
    pub(crate) fn explain_call(self, store: impl AsContext, error: &wasmtime::Error) -> String {
        let left = panic_text(store, error);
        left.map_or_else(|| self.explain(error), |text| shorten(format!("the plugin stopped: {text}")))
    }

    /// Describes a trap, timeout or other wasmtime error in one line.
    pub(crate) fn explain(self, error: &wasmtime::Error) -> String {
        let reason = match error.downcast_ref::<Trap>() {
            Some(Trap::Interrupt) => format!("no answer within {} ms of work", self.ms),
            Some(trap) => trap.to_string(),
            None => {
                // Omit wasmtime's core dump from the error message. The dump is not human-readable, and only
                // `panic_text` needs it.
                let causes = error.chain().map(ToString::to_string).filter(|text| !text.starts_with(DUMP));
                causes.collect::<Vec<_>>().join(": ")
            }
        };
        shorten(reason)
    }
}

/// Distinguishes a plugin that runs too long from a plugin whose thread is starved of CPU time.
///
/// A busy machine must not cause timeouts, because repeated timeouts would disable a correct plugin. So only
/// CPU time counts. Reading it costs a system call, so it counts from the first tick, which most calls never see.
#[derive(Clone, Copy, Debug)]
struct CallTimer {
    deadline: Deadline,
    /// The thread's CPU time at the first tick of the call.
    since: Option<Duration>,
    checks: u32,
    /// For an interruptible call, the ticks until the next check of its CPU time.
    ticks_left: u64,
}

impl CallTimer {
    const fn of(deadline: Deadline) -> Self {
        Self { deadline, since: None, checks: 0, ticks_left: 0 }
    }

    /// Decides on every tick whether an interruptible call goes on.
    fn on_tick(&mut self, is_stopping: bool) -> wasmtime::Result<UpdateDeadline> {
        // The first tick may come at once, so it does not show that the call is slow.
        if is_stopping && self.since.is_some() {
            return Err(Stopping.into());
        }
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left == 0 {
            match self.check(thread_cpu_time()) {
                UpdateDeadline::Continue(ticks) => self.ticks_left = ticks,
                timeout => return Ok(timeout),
            }
        }
        Ok(UpdateDeadline::Continue(1))
    }

    /// Returns the CPU time that the call has left. `worked` is the CPU time that the thread has used in total.
    fn left(&mut self, worked: Duration) -> Duration {
        let since = *self.since.get_or_insert(worked);
        self.deadline.duration().saturating_sub(worked.saturating_sub(since))
    }

    /// Decides whether to interrupt a running plugin call or to give it more time. `worked` is the CPU time that the
    /// thread has used in total.
    fn check(&mut self, worked: Duration) -> UpdateDeadline {
        let limit = self.deadline.duration();
        let left = self.left(worked);
        if left.is_zero() || self.checks > EXTENSIONS_MAX {
            return UpdateDeadline::Interrupt;
        }
        self.checks += 1;
        // Ever shorter extensions would be used up before a starved call has had its time.
        UpdateDeadline::Continue(left.max(limit / 4).as_micros().div_ceil(TICK.as_micros()) as u64)
    }
}

/// Truncates text from or about a plugin and replaces control characters, so it is safe for logs and responses.
pub(crate) fn shorten(text: String) -> String {
    text.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Checks that a plugin's output buffer `values` holds exactly `rows` values. `ends` lists the offset at which each
/// value ends.
pub(crate) fn check_shape(values: &[u8], ends: &[u32], rows: usize) -> Result<(), String> {
    if ends.len() != rows {
        return Err(format!("it returned {} rows for {rows} input rows", ends.len()));
    }
    let last = ends.last().map_or(0, |end| *end as usize);
    if !ends.is_sorted() || last != values.len() {
        return Err(format!("its row offsets must ascend and end at byte {}; the last is {last}", values.len()));
    }
    Ok(())
}

fn config(options: &SandboxOptions, addresses: u64) -> Config {
    let mut config = Config::new();
    config
        .concurrency_support(false)
        .wasm_backtrace_max_frames(None)
        .coredump_on_trap(true)
        .epoch_interruption(true)
        .max_wasm_stack(STACK_BYTES_MAX)
        .memory_reservation(addresses)
        .memory_may_move(false)
        .memory_guard_size(GUARD_BYTES)
        // Disable CPU-dependent floating-point and SIMD behavior, so that a plugin computes the same result on every
        // replica.
        .cranelift_nan_canonicalization(true)
        .wasm_relaxed_simd(false)
        .allocation_strategy(InstanceAllocationStrategy::Pooling(pool(options)));
    config
}

/// Returns the address space that each WebAssembly memory needs: the largest memory limit in `options`. This only
/// reserves addresses, and does not raise any plugin's own limit.
fn slot_bytes(options: &SandboxOptions) -> usize {
    options.instance_bytes_max.max(options.data_type_bytes_max) + INITIAL_BYTES_MAX
}

fn pool(options: &SandboxOptions) -> PoolingAllocationConfig {
    let instances = options.instances_max;
    // Keep an instance's memory resident for reuse only if the kernel can report dirty pages. Otherwise, every reuse
    // would have to zero all resident pages.
    let (keep, keep_table) = match PoolingAllocationConfig::is_pagemap_scan_available() {
        true => (KEEP_BYTES, KEEP_TABLE_BYTES),
        false => (0, 0),
    };
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(instances)
        .total_core_instances(instances.saturating_mul(CORE_INSTANCES_MAX))
        .total_memories(instances.saturating_mul(2))
        .total_tables(instances.saturating_mul(2))
        .max_core_instances_per_component(CORE_INSTANCES_MAX)
        .max_core_instance_size(INSTANCE_DATA_BYTES_MAX)
        .max_component_instance_size(INSTANCE_DATA_BYTES_MAX)
        .max_memories_per_component(MEMORIES_MAX)
        .max_tables_per_component(MEMORIES_MAX)
        .max_memory_size(slot_bytes(options))
        .table_elements(TABLE_ELEMENTS_MAX)
        .linear_memory_keep_resident(keep)
        .table_keep_resident(keep_table)
        .pagemap_scan(Enabled::Auto);
    pool
}

/// Feeds a [`Hash`] value into BLAKE3. The standard library's hasher is not stable across Rust versions.
struct TagHasher(blake3::Hasher);

impl Hasher for TagHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        let hash = self.0.finalize();
        u64::from_le_bytes(std::array::from_fn(|i| hash.as_bytes()[i]))
    }
}

pub(crate) type SharedEngine = Arc<Engine>;

#[cfg(test)]
mod tests {
    use super::*;

    fn run_checks(work_between: Duration) -> Vec<bool> {
        let mut overtime = CallTimer::of(Deadline::new(20));
        let mut continues = Vec::new();
        for i in 0..1_000 {
            continues.push(matches!(overtime.check(work_between * i), UpdateDeadline::Continue(_)));
            if continues.last() == Some(&false) {
                break;
            }
        }
        continues
    }

    #[test]
    fn a_plugin_that_uses_the_cpu_is_interrupted_at_its_deadline() {
        assert_eq!(run_checks(Duration::from_millis(20)), [true, false]);
        assert_eq!(run_checks(Duration::from_millis(8)), [true, true, true, false]);
    }

    #[test]
    fn a_plugin_starved_of_cpu_gets_a_bounded_number_of_extensions() {
        assert_eq!(run_checks(Duration::from_millis(1)).len(), 21, "interrupted after 20 ms of work");
        assert_eq!(run_checks(Duration::ZERO).len(), EXTENSIONS_MAX as usize + 2);
    }

    #[test]
    fn os_errors_are_shortages_and_plugin_errors_are_not() {
        let refused = wasmtime::Error::from(std::io::Error::from_raw_os_error(12)).context("failed to grow a memory");
        assert!(is_shortage(&refused), "{refused:#}");
        for plugin_error in [wasmtime::Error::from(Trap::MemoryOutOfBounds), wasmtime::format_err!("it took too much")]
        {
            assert!(!is_shortage(&plugin_error), "{plugin_error:#}");
        }
    }
}
