//! Property tests and benchmarks for plugins. Plugin authors and the cluster use them to check that a plugin has the
//! properties that its contract requires ("laws"), and to measure its cost.

mod adapter;
mod engine;
pub mod samples;

use crate::data_type::{self, DataType, DataTypeError, Effect};
use crate::resolver::{self, MetadataAnswer, Moment, Resolver};
use crate::runtime::values::Values;
use bytes::Bytes;
use mks_laws::{Answer, Edit, Life, Update, Version};
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::{Columns, ResolveError, Verdict};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

pub use adapter::{adapter, measure_adapter};
pub use engine::{engine, measure_engine};
pub use mks_laws::{
    Broken, Coverage, Gap, Law, Options, Outcome, Passed, Played, Random, Rigor, Script, ScriptError, View, Violation,
    abbreviated,
};

/// Property-tests a resolver against the rules that make replicas converge. 10,000 cases take one to two seconds for a
/// Rust resolver.
///
/// If `values` is not empty, most generated writes use one of its values.
///
/// # Errors
/// The smallest counterexample that was found.
pub fn resolver(
    resolver: &Resolver,
    values: &[Vec<u8>],
    rigor: Rigor,
    options: &Options,
) -> Result<Coverage, Box<Broken>> {
    reproducible(options, |options| {
        let tested = TestedResolver { until: options.until, ..TestedResolver::new(resolver, values) };
        mks_laws::examine_resolver(&tested, rigor, options)
    })
}

/// Searches for a conflict that two resolvers resolve differently. `values` holds optional sample values.
///
/// # Errors
/// The smallest counterexample that was found.
pub fn same_answers(
    [first, second]: [&Resolver; 2],
    values: &[Vec<u8>],
    options: &Options,
) -> Result<Passed, Box<Broken>> {
    let tested = |resolver| TestedResolver::new(resolver, values);
    Broken::reproducible(options, |options| mks_laws::compare_resolvers(&tested(first), &tested(second), options))
}

/// Property-tests a data type against the rules of a CRDT. `operations` holds optional sample operations.
///
/// # Errors
/// The smallest counterexample that was found.
pub fn data_type(
    data_type: &DataType,
    operations: &[Vec<u8>],
    rigor: Rigor,
    options: &Options,
) -> Result<Coverage, Box<Broken>> {
    reproducible(options, |options| {
        let tested = TestedDataType { until: options.until, ..TestedDataType::new(data_type, operations) };
        mks_laws::examine_data_type(&tested, rigor, options)
    })
}

/// Runs `check`. A counterexample gets the seed and the number of cases that reproduce it.
fn reproducible(
    options: &Options,
    check: impl Fn(&Options) -> Result<Coverage, Box<Broken>>,
) -> Result<Coverage, Box<Broken>> {
    let coverage = Cell::new(Coverage::default());
    Broken::reproducible(options, |options| {
        coverage.set(check(options)?);
        Ok(coverage.get().passed)
    })?;
    Ok(coverage.get())
}

/// Plays a script with a resolver, and calls `report` after each step. Returns the broken law, if any.
///
/// # Errors
/// The first line that can't be understood.
pub fn play_resolver(
    resolver: &Resolver,
    script: &Script<'_>,
    report: impl FnMut(Played),
) -> Result<Option<Violation>, ScriptError> {
    mks_laws::play_resolver(&TestedResolver::new(resolver, &[]), script, report)
}

/// Plays a script with a data type, and calls `report` after each step. Returns the broken law, if any.
///
/// # Errors
/// The first line that can't be understood.
pub fn play_data_type(
    data_type: &DataType,
    script: &Script<'_>,
    report: impl FnMut(Played),
) -> Result<Option<Violation>, ScriptError> {
    mks_laws::play_data_type(&TestedDataType::new(data_type, &[]), script, report)
}

/// The measured latency of one kind of plugin call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallStat {
    /// A human-readable description of the call.
    pub call: &'static str,
    /// The median latency in nanoseconds. For a batch, this is the latency per item.
    pub median_ns: u64,
}

/// The measured latency and memory use of a plugin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginStats {
    /// The latency of each kind of plugin call. It includes the time to create a plugin instance if a node creates one
    /// for each such call.
    pub calls: Vec<CallStat>,
    /// The memory size of one plugin instance after a call, in bytes.
    pub memory_bytes: usize,
}

/// The number of conflicts in a benchmark batch.
const BATCH: usize = 100;

/// Benchmarks a resolver. Each kind of call runs for about the duration `each`. `values` holds optional sample values.
///
/// # Errors
/// Fails if a plugin call fails.
pub fn measure_resolver(resolver: &Resolver, values: &[Vec<u8>], each: Duration) -> Result<PluginStats, String> {
    let text = |error: ResolveError| error.to_string();
    let mut random = mks_laws::Random::new(1);
    let mut instance = resolver.instantiate()?;
    let mut sampler = resolver.instantiate()?;
    let mut version = |node| -> Result<Version, String> {
        let seed = random.bits();
        let value = match one_of(values, seed) {
            Some(value) => value,
            None => resolver.sample_in(&mut sampler, seed)?.unwrap_or_else(|| random.value()),
        };
        let size = u32::try_from(value.len()).unwrap_or(u32::MAX);
        let written = mks_laws::CLOCK_START + random.below(9);
        Ok(Version { node, incarnation: 1, counter: 1, written, tombstone: false, value, size })
    };
    let conflict = [version(1)?, version(2)?];
    let conflicts: Vec<&[Version]> = vec![&conflict[..]; BATCH];
    let one = columns(&conflicts[..1]);
    let many = columns(&conflicts);
    resolver.by_metadata_in(&mut instance, &many).map_err(text)?;
    let mut calls = vec![
        CallStat {
            call: "one conflict by metadata",
            median_ns: median(each, || resolver.by_metadata(&one).map_err(text))?,
        },
        CallStat {
            call: "each of 100 conflicts by metadata",
            median_ns: median(each, || resolver.by_metadata(&many).map_err(text))? / BATCH as u64,
        },
    ];
    if resolver.sees_values() {
        let values = contents(&conflict);
        resolver.by_value_in(&mut instance, &one, values.clone()).map_err(text)?;
        let median_ns = median(each, || resolver.by_value(&one, values.clone()).map_err(text))?;
        calls.push(CallStat { call: "one conflict by value", median_ns });
    }
    Ok(PluginStats { calls, memory_bytes: instance.memory_bytes() })
}

/// Benchmarks a data type. Each kind of call runs for about the duration `each`. `operations` holds sample operations,
/// and may be empty.
///
/// # Errors
/// Fails if a plugin call fails, or the plugin rejects every operation.
pub fn measure_data_type(data_type: &DataType, operations: &[Vec<u8>], each: Duration) -> Result<PluginStats, String> {
    /// The number of operations that are applied to build the two CRDT states that the benchmark uses.
    const OPS: u64 = 64;
    let text = |error: DataTypeError| error.to_string();
    let tested = TestedDataType::new(data_type, operations);
    let mut random = mks_laws::Random::new(1);
    let mut instance = data_type.instantiate()?;
    let mut states: [Option<Vec<u8>>; 2] = [None, None];
    let mut last_op = Vec::new();
    for counter in 1..=OPS {
        let at = usize::try_from(counter % 2).unwrap_or(0);
        let op = mks_laws::DataType::sample(&tested, random.bits())?.unwrap_or_else(|| random.value());
        let dot = Dot { node: NodeId(at as u64 + 1), incarnation: Incarnation(1), counter };
        match data_type.update_in(&mut instance, dot, Hlc(counter << 16), states[at].as_deref(), &op) {
            Ok(Effect { state, .. }) => {
                states[at] = Some(state);
                last_op = op;
            }
            Err(DataTypeError::Refused(_)) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let [Some(a), Some(b)] = &states else { return Err("it refuses every operation: export a `sample`".into()) };
    let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter: OPS + 1 };
    let now = Hlc((OPS + 1) << 16);
    let update = || data_type.update(dot, now, Some(a), &last_op).map_err(text);
    let calls = vec![
        CallStat { call: "update", median_ns: median(each, update)? },
        CallStat { call: "merge of two states", median_ns: median(each, || data_type.merge(&[a, b]).map_err(text))? },
        CallStat { call: "query", median_ns: median(each, || data_type.query(a, b"").map_err(text))? },
        CallStat { call: "validate", median_ns: median(each, || data_type.validate(a).map_err(text))? },
    ];
    Ok(PluginStats { calls, memory_bytes: instance.memory_bytes() })
}

/// Runs `call` repeatedly, and returns its median duration in nanoseconds.
fn median<T>(for_about: Duration, mut call: impl FnMut() -> Result<T, String>) -> Result<u64, String> {
    const SAMPLES_MIN: usize = 11;
    let begin = Instant::now();
    let mut times = Vec::new();
    while times.len() < SAMPLES_MIN || begin.elapsed() < for_about {
        let start = Instant::now();
        call()?;
        times.push(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

fn columns(batch: &[&[Version]]) -> Columns {
    let mut columns = Columns::default();
    for conflict in batch {
        for version in *conflict {
            let Version { node, incarnation, counter, .. } = *version;
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
            columns.row(dot, version.written, version.size, version.tombstone, version.digest());
        }
        columns.close();
    }
    columns
}

/// Picks one of the sample inputs that the plugin's author supplied. The choice depends only on `seed`.
fn one_of(given: &[Vec<u8>], seed: u64) -> Option<Vec<u8>> {
    Random::new(seed).pick(given).cloned()
}

fn contents(conflict: &[Version]) -> Values {
    let values = conflict.iter().map(|version| Bytes::from(version.value.clone())).collect();
    Values { key: Bytes::from_static(b"key"), values }
}

/// Runs `call` in a plugin instance. `Life::Fresh` creates a new instance, and `Life::Warm` reuses the instance in
/// `kept`. If the call fails, the instance is dropped.
fn with_instance<I, T, E>(
    life: Life,
    kept: &RefCell<Option<I>>,
    new: impl FnOnce() -> Result<I, E>,
    call: impl FnOnce(&mut I) -> Result<T, E>,
) -> Result<T, E> {
    let mut instance = match life {
        Life::Warm => kept.borrow_mut().take().map_or_else(new, Ok)?,
        Life::Fresh => new()?,
    };
    let answer = call(&mut instance)?;
    if life == Life::Warm {
        *kept.borrow_mut() = Some(instance);
    }
    Ok(answer)
}

/// Fails after the deadline of a check. One history makes hundreds of calls, so it could otherwise take minutes.
fn check_time(until: Option<Instant>) -> Result<(), String> {
    if until.is_some_and(|until| Instant::now() >= until) {
        Err("the check has reached its time limit".into())
    } else {
        Ok(())
    }
}

struct TestedResolver<'a> {
    resolver: &'a Resolver,
    values: &'a [Vec<u8>],
    until: Option<Instant>,
    warm: RefCell<Option<resolver::Instance>>,
    sampler: RefCell<Option<resolver::Instance>>,
}

impl<'a> TestedResolver<'a> {
    fn new(resolver: &'a Resolver, values: &'a [Vec<u8>]) -> Self {
        Self { resolver, values, until: None, warm: RefCell::default(), sampler: RefCell::default() }
    }

    fn with_instance<T>(
        &self,
        life: Life,
        call: impl FnOnce(&mut resolver::Instance) -> Result<T, ResolveError>,
    ) -> Result<T, String> {
        check_time(self.until)?;
        let new = || self.resolver.instantiate().map_err(ResolveError::from);
        with_instance(life, &self.warm, new, call).map_err(|error| error.to_string())
    }
}

fn row(row: u32) -> usize {
    row as usize
}

impl mks_laws::Resolver for TestedResolver<'_> {
    fn by_metadata(&self, life: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        let columns = columns(batch);
        let answers = self.with_instance(life, |instance| self.resolver.by_metadata_in(instance, &columns))?;
        let answer = |answer| match answer {
            MetadataAnswer::Verdict(Verdict::Keep(kept)) => Answer::Keep(row(kept)),
            MetadataAnswer::Verdict(Verdict::KeepAll) => Answer::KeepAll,
            MetadataAnswer::AskByValue => Answer::AskByValue,
        };
        Ok(answers.into_iter().map(answer).collect())
    }

    fn by_value(&self, life: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
        if !self.resolver.sees_values() {
            return None;
        }
        let columns = columns(&[conflict]);
        let values = contents(conflict);
        // If the siblings are too large to merge, keep all of them without calling the resolver. This check repeats a
        // running node, which returns such siblings to the client unmerged.
        if self.settles_at_read() && values.bytes() > self.resolver.merge_bytes_max {
            return Some(Ok(Answer::KeepAll));
        }
        let outcome = self.with_instance(life, |instance| self.resolver.by_value_in(instance, &columns, values));
        Some(outcome.map(|outcome| match outcome {
            resolver::Outcome::Keep(kept) => Answer::Keep(row(kept)),
            resolver::Outcome::KeepSome(kept) => Answer::KeepSome(kept.into_iter().map(row).collect()),
            resolver::Outcome::KeepAll => Answer::KeepAll,
            resolver::Outcome::Merged(value) => Answer::Merged(value),
        }))
    }

    fn sees_values(&self) -> bool {
        self.resolver.sees_values()
    }

    fn settles_at_read(&self) -> bool {
        self.resolver.moment() == Moment::AtRead
    }

    fn discard_warm_instance(&self) {
        self.warm.take();
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        check_time(self.until)?;
        if let Some(value) = one_of(self.values, seed) {
            return Ok(Some(value));
        }
        let new = || self.resolver.instantiate().map_err(String::from);
        with_instance(Life::Warm, &self.sampler, new, |instance| self.resolver.sample_in(instance, seed))
    }
}

struct TestedDataType<'a> {
    data_type: &'a DataType,
    operations: &'a [Vec<u8>],
    until: Option<Instant>,
    warm: RefCell<Option<data_type::Instance>>,
    sampler: RefCell<Option<data_type::Instance>>,
}

impl<'a> TestedDataType<'a> {
    fn new(data_type: &'a DataType, operations: &'a [Vec<u8>]) -> Self {
        Self { data_type, operations, until: None, warm: RefCell::default(), sampler: RefCell::default() }
    }

    fn with_instance<T>(
        &self,
        life: Life,
        call: impl FnOnce(&mut data_type::Instance) -> Result<T, DataTypeError>,
    ) -> Result<Result<T, String>, String> {
        check_time(self.until)?;
        let new = || self.data_type.instantiate().map_err(DataTypeError::from);
        // A plugin that rejects its input has not failed, so its instance can be reused.
        let call = |instance: &mut data_type::Instance| match call(instance) {
            Ok(answer) => Ok(Ok(answer)),
            Err(DataTypeError::Refused(reason)) => Ok(Err(reason)),
            Err(error) => Err(error),
        };
        with_instance(life, &self.warm, new, call).map_err(|error| error.to_string())
    }
}

impl mks_laws::DataType for TestedDataType<'_> {
    fn update(&self, _: Life, update: &Update<'_>) -> Result<Result<mks_laws::Effect, String>, String> {
        let Update { node, incarnation, counter, now, state, op } = *update;
        let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
        // A library seeds its random numbers once, from the dot of the first update. So no instance gets a second one.
        let effect =
            self.with_instance(Life::Fresh, |instance| self.data_type.update_in(instance, dot, Hlc(now), state, op))?;
        Ok(effect.map(|Effect { state, delta, reply }| mks_laws::Effect { state, delta, reply }))
    }

    fn merge(&self, life: Life, states: &[&[u8]]) -> Result<Result<Vec<u8>, String>, String> {
        self.with_instance(life, |instance| self.data_type.merge_in(instance, states))
    }

    fn query(&self, life: Life, state: &[u8], question: &[u8]) -> Result<Result<Vec<u8>, String>, String> {
        self.with_instance(life, |instance| self.data_type.query_in(instance, state, question))
    }

    fn validate(&self, life: Life, state: &[u8]) -> Result<Result<(), String>, String> {
        self.with_instance(life, |instance| self.data_type.validate_in(instance, state))
    }

    fn discard_warm_instance(&self) {
        self.warm.take();
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        check_time(self.until)?;
        if let Some(operation) = one_of(self.operations, seed) {
            return Ok(Some(operation));
        }
        let new = || self.data_type.instantiate().map_err(String::from);
        let call = |instance: &mut data_type::Instance| {
            self.data_type.sample_in(instance, seed).map_err(|error| error.to_string())
        };
        with_instance(Life::Warm, &self.sampler, new, call)
    }

    fn meaning(&self, state: &[u8]) -> Option<Result<Result<Vec<u8>, String>, String>> {
        self.data_type
            .has_meaning()
            .then(|| self.with_instance(Life::Fresh, |instance| self.data_type.meaning_in(instance, state)))
    }

    fn trims(&self) -> bool {
        self.data_type.trims()
    }

    fn drop_before(&self, life: Life, state: &[u8], cutoff: u64) -> Result<Result<Vec<u8>, String>, String> {
        self.with_instance(life, |instance| self.data_type.drop_before_in(instance, state, cutoff))
    }

    fn keeps_removals(&self) -> bool {
        self.data_type.keeps_removals()
    }

    fn edit(&self, state: &[u8], edit: Edit) -> Result<Result<Vec<u8>, String>, String> {
        self.with_instance(Life::Fresh, |instance| self.data_type.edit_in(instance, state, edit))
    }

    fn replacement(&self, value: &[u8]) -> Option<Result<Result<Vec<u8>, String>, String>> {
        let call = |instance: &mut _| self.data_type.replacement_in(instance, value);
        self.data_type.has_documents().then(|| self.with_instance(Life::Fresh, call))
    }

    fn has_fresh_instances(&self) -> bool {
        true
    }

    fn diff(&self, life: Life, ours: &[u8], theirs: &[u8]) -> Option<Result<Result<Option<Vec<u8>>, String>, String>> {
        self.data_type.has_summaries().then(|| {
            self.with_instance(life, |instance| {
                let summary = self.data_type.summary_in(instance, theirs)?;
                self.data_type.diff_in(instance, ours, &summary)
            })
        })
    }
}
