//! Checks that a resolver obeys laws such as commutativity, on random sequences of concurrent writes.

use crate::coverage::Coverage;
use crate::history::{CLOCK_START, History, Simulation, name};
use crate::law::{Broken, Law, Life, Options, Passed, Rigor, Violation, ensure, failed, show};
use crate::literal::literal;
use crate::random::Random;
use crate::record::{Answer, Record, Version, merged};
use crate::shrink::shrink;
use std::collections::{BTreeMap, VecDeque};

/// A merged value may exceed the combined size of its inputs by this many bytes.
const MERGED_SLACK_BYTES: usize = 64 << 10;
/// Number of unrelated conflicts that are batched ahead of the conflict under test, to check that they do not affect
/// its result.
const OTHER_CONFLICTS: u64 = 8;
/// A node's default limit on the size of a value, in bytes.
const SIZE_MAX: u32 = 4 << 20;

/// A resolver under test. An `Err` from any method is a plugin failure, such as a trap, a timeout or a malformed
/// result.
pub trait Resolver {
    /// Resolves a batch of conflicts from their metadata, and returns one answer per conflict. The versions of each
    /// conflict are sorted by dot.
    ///
    /// # Errors
    /// A description of the plugin failure.
    fn by_metadata(&self, life: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String>;

    /// Calls the resolver plugin on one set of conflicting versions, and lets it read their values. Returns `None` if
    /// the plugin decides only by metadata, such as timestamps.
    ///
    /// # Errors
    /// A description of the plugin failure.
    fn by_value(&self, life: Life, conflict: &[Version]) -> Option<Result<Answer, String>>;

    /// Returns true if the resolver reads values. If not, the checker may simulate a large value by its size alone.
    fn sees_values(&self) -> bool;

    /// Returns true if the resolver runs on reads. Its results are then never stored, so the property tests skip the
    /// check that replicas converge.
    fn settles_at_read(&self) -> bool;

    /// Generates a realistic stored value for this resolver to work on in the property tests. If this returns `None`,
    /// the test harness generates a value itself.
    ///
    /// # Errors
    /// A description of the plugin failure.
    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String>;

    /// Discards the instance that serves [`Life::Warm`], so that a counterexample does not depend on earlier histories.
    fn discard_warm_instance(&self) {}
}

/// Searches random test histories for a case in which a resolver violates a [`Law`], such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_resolver(resolver: &impl Resolver, options: &Options) -> Result<Passed, Box<Broken>> {
    examine_resolver(resolver, Rigor::Full, options).map(|coverage| coverage.passed)
}

/// Checks a resolver as [`check_resolver`] does, and reports what the histories have exercised.
///
/// # Errors
/// The smallest counterexample found.
pub fn examine_resolver(resolver: &impl Resolver, rigor: Rigor, options: &Options) -> Result<Coverage, Box<Broken>> {
    let (checker, sees_values) = (Checker { resolver, rigor }, resolver.sees_values());
    let generate = |seed: u64| checker.generate(seed, sees_values);
    let first = options.seed;
    let mut histories: VecDeque<_> = (0..OTHER_CONFLICTS).map(|later| generate(first.wrapping_add(later))).collect();
    let mut coverage = Coverage::default();
    while coverage.passed.cases < options.cases && !options.is_late() {
        let seed = first.wrapping_add(coverage.passed.cases.into());
        histories.push_back(generate(seed.wrapping_add(OTHER_CONFLICTS)));
        let Some(history) = histories.pop_front() else { break };
        // Take the unrelated conflicts that fill the batch from the next few seeds, so that one seed reproduces the
        // whole test case.
        let others: Vec<_> = histories.iter().map(conflict).filter(|versions| versions.len() > 1).collect();
        match checker.run(&history, &others) {
            Ok(more) => coverage += more,
            Err(violation) if options.has_cut_short(&violation) => break,
            Err(violation) => {
                return Err(Box::new(checker.counterexample((history, violation), others, seed, options)));
            }
        }
    }
    Ok(coverage)
}

/// Calls the resolver under test, and checks its results against laws such as determinism.
pub(crate) struct Checker<'a, R> {
    resolver: &'a R,
    rigor: Rigor,
}

impl<'a, R: Resolver> Checker<'a, R> {
    pub(crate) fn new(resolver: &'a R) -> Self {
        Self { resolver, rigor: Rigor::Full }
    }

    /// Generates the writes and messages of one test case from a random seed. If the resolver never reads values
    /// (`sees_values` is false), large values are faked: a version declares a large size, but has a short value.
    pub(crate) fn generate(&self, seed: u64, sees_values: bool) -> History<Version> {
        let mut random = Random::new(seed);
        let mut counters = BTreeMap::new();
        let is_json = sees_values && self.rigor.is_json(seed);
        let are_large = random.one_in(4);
        // A wrong merge of fields shows only among three or more versions.
        let first_writes = if is_json { 5 } else { 1 };
        History::generate(&mut random, first_writes, |random, at| {
            // Use few distinct nodes, timestamps and values, so that ties are common.
            let (node, incarnation) = (1 + random.below(3), 1 + random.below(2));
            let counter = counters.entry((node, incarnation)).or_insert(0);
            *counter += 1 + random.below(2);
            let tombstone = random.one_in(8);
            let sample = if is_json {
                Some(random.json_object())
            } else if random.one_in(4) {
                None
            } else {
                self.resolver.sample(random.bits()).ok().flatten()
            };
            let may_grow = are_large && sample.is_none() && !tombstone;
            let mut value = sample.unwrap_or_else(|| random.value());
            if tombstone {
                value.clear();
            }
            if may_grow && sees_values && !value.is_empty() {
                let times = (1 << (8 + random.below(6))) / value.len();
                value = vec![value; 1 + times].join(&b'\n');
            }
            let mut size = u32::try_from(value.len()).unwrap_or(u32::MAX);
            if may_grow && !sees_values {
                size = SIZE_MAX.min(size + (1 << (10 + random.below(13))));
            }
            Version {
                node,
                incarnation,
                counter: *counter,
                written: CLOCK_START + random.below(4) + u64::from(at % 2),
                tombstone,
                value,
                size,
            }
        })
    }

    /// Shrinks a failing history to a script. It includes those `others` without which the plugin would pass.
    fn counterexample(
        &self,
        (history, mut violation): (History<Version>, Violation),
        mut others: Vec<Vec<Version>>,
        seed: u64,
        options: &Options,
    ) -> Broken {
        let run_alone = |history: &History<Version>, others: &[Vec<Version>]| {
            self.resolver.discard_warm_instance();
            self.run(history, others).err().filter(|found| !options.has_cut_short(found))
        };
        let law = violation.law;
        while !others.is_empty() && !options.is_late() {
            let fewer = [&[], &others[1..], &others[..others.len() - 1]].into_iter().find_map(|fewer| {
                run_alone(&history, fewer).filter(|found| found.law == law).map(|found| (fewer.to_vec(), found))
            });
            let Some(fewer) = fewer else { break };
            (others, violation) = fewer;
        }
        let mut broken =
            shrink((history, violation), seed, options, simpler, describe, |history| run_alone(history, &others));
        if matches!(law, Law::Batch | Law::Answer) {
            for (key, versions) in (1..).zip(&others) {
                broken.history.extend(versions.iter().map(|version| format!("key {key} {}\n", describe(version))));
            }
        }
        broken
    }

    /// Checks all laws on one history. `others` are the conflicts of other keys, which fill a batch.
    pub(crate) fn run(&self, history: &History<Version>, others: &[Vec<Version>]) -> Result<Coverage, Violation> {
        let all = conflict(history);
        let passed = Passed { cases: 1, refused: 0, writes: all.len() as u64 };
        let mut coverage = Coverage { passed, ..Coverage::default() };
        if all.len() < 2 {
            return Ok(coverage);
        }
        let once = self.check_single(&all)?;
        self.check_in_batch(&all, others)?;
        if !self.resolver.settles_at_read() {
            self.check_idempotence(&all, &once)?;
            self.check_convergence(history, &all, &once)?;
        }
        // A resolver can decide about deletes and equal values without understanding any value.
        let needs_values =
            all.iter().all(|version| !version.tombstone) && all.iter().any(|version| version.value != all[0].value);
        match (self.resolver.sees_values(), needs_values, once) {
            (true, false, _) => {}
            (true, true, Answer::KeepAll) => coverage.undecided = 1,
            _ => coverage.tested = 1,
        }
        Ok(coverage)
    }

    /// Checks that all replicas end with `once`, the resolver's answer about `all` versions of the history.
    fn check_convergence(&self, history: &History<Version>, all: &[Version], once: &Answer) -> Result<(), Violation> {
        let mut replicas = Replicas::new(self, history.replicas);
        replicas.run(history)?;
        let first = &replicas.records[0];
        for (other, record) in (0..).zip(&replicas.records) {
            let reason = || format!("A ends with {}, {} with {}", first.show(), name(other), record.show());
            ensure(self.is_same(first, record), Law::Convergence, reason)?;
        }
        let mut whole = Record::default();
        all.iter().for_each(|version| whole.add(version));
        whole.apply(all, once);
        let reason = || format!("merged step by step it is {}, all at once {}", first.show(), whole.show());
        ensure(self.is_same(first, &whole), Law::Grouping, reason)
    }

    fn is_same(&self, a: &Record, b: &Record) -> bool {
        match self.rigor {
            Rigor::Basic => a.show() == b.show(),
            Rigor::Full => a.contents().eq(b.contents()),
        }
    }

    /// Checks on one conflict that the resolver is deterministic and keeps no state between calls. Also checks that
    /// resolving from metadata alone agrees with resolving from the values.
    fn check_single(&self, conflict: &[Version]) -> Result<Answer, Violation> {
        let fresh = self.resolve(Life::Fresh, conflict)?;
        let again = self.resolve(Life::Fresh, conflict)?;
        ensure(again == fresh, Law::Function, || format!("once {fresh:?}, once {again:?}"))?;
        for _ in 0..2 {
            let warm = self.resolve(Life::Warm, conflict)?;
            let reason = || format!("a fresh instance answers {fresh:?}, one that was asked before {warm:?}");
            ensure(warm == fresh, Law::Memory, reason)?;
        }
        let metadata = self.by_metadata(Life::Fresh, &[conflict])?.remove(0);
        let is_resolved = metadata != Answer::AskByValue;
        if let Some(by_value) = is_resolved.then(|| self.resolver.by_value(Life::Fresh, conflict)).flatten() {
            let by_value = by_value.map_err(failed)?;
            let reason = || format!("by metadata {metadata:?}, by value {by_value:?}");
            ensure(by_value == metadata, Law::Agreement, reason)?;
        }
        Ok(fresh)
    }

    /// Checks that the resolver is idempotent. After the resolver has merged some versions, a delayed copy of one of
    /// them may arrive and conflict with the merged value. The resolver must then return the same merged value.
    fn check_idempotence(&self, conflict: &[Version], answer: &Answer) -> Result<(), Violation> {
        let Answer::Merged(value) = answer else { return Ok(()) };
        let merged = merged(conflict, value);
        for version in conflict.iter().filter(|version| version.dot() != merged.dot()) {
            let mut both = [merged.clone(), version.clone()];
            both.sort_by_key(Version::dot);
            let left = match self.resolve(Life::Fresh, &both)? {
                Answer::Merged(value) => Some(value),
                Answer::Keep(row) if !both[row].tombstone => Some(both[row].value.clone()),
                _ => None,
            };
            let reason = || {
                let left = left.as_ref().map_or_else(|| "no single value".to_owned(), |value| show(value));
                format!(
                    "all versions make {}; with one of them again it is {left}: {}",
                    show(value),
                    describe_with(version, show)
                )
            };
            ensure(left.as_ref() == Some(value), Law::Repetition, reason)?;
        }
        Ok(())
    }

    /// Checks that the resolver gives the same answer for a conflict alone, and as the last in a batch of conflicts.
    fn check_in_batch(&self, conflict: &[Version], others: &[Vec<Version>]) -> Result<(), Violation> {
        let alone = self.by_metadata(Life::Fresh, &[conflict])?;
        let mut batch: Vec<&[Version]> = others.iter().map(Vec::as_slice).collect();
        batch.push(&conflict[..conflict.len() - 1]);
        batch.push(conflict);
        let answers = self.by_metadata(Life::Fresh, &batch)?;
        let last = answers.last();
        let reason = || format!("alone {:?}, as the last of {} conflicts {last:?}", alone[0], batch.len());
        ensure(last == alone.first(), Law::Batch, reason)
    }

    fn by_metadata(&self, life: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, Violation> {
        let answers = self.resolver.by_metadata(life, batch).map_err(failed)?;
        let count = || format!("{} answers to {} conflicts", answers.len(), batch.len());
        ensure(answers.len() == batch.len(), Law::Answer, count)?;
        for (answer, conflict) in answers.iter().zip(batch) {
            check(answer, conflict)?;
        }
        Ok(answers)
    }

    /// Resolves the conflict in a record, if it has one.
    fn settle(&self, record: &mut Record) -> Result<(), Violation> {
        let conflict: Vec<Version> = record.rows().into_iter().map(|(_, version)| version).collect();
        if conflict.len() > 1 {
            record.apply(&conflict, &self.resolve(Life::Fresh, &conflict)?);
        }
        Ok(())
    }

    /// Resolves a conflict as a node does: by metadata first, then by value if the resolver requests it.
    pub(crate) fn resolve(&self, life: Life, conflict: &[Version]) -> Result<Answer, Violation> {
        let answer = self.by_metadata(life, &[conflict])?.remove(0);
        if answer != Answer::AskByValue {
            return Ok(answer);
        }
        let no_values = || Err("it asks for values and has no by-value".to_owned());
        let answer = self.resolver.by_value(life, conflict).unwrap_or_else(no_values).map_err(failed)?;
        ensure(answer != Answer::AskByValue, Law::Answer, || "by-value asks for values again".into())?;
        check(&answer, conflict)?;
        Ok(answer)
    }
}

/// Returns every version that a generated test scenario writes, sorted by dot. The tests pass this list to a resolver
/// as one conflict.
pub(crate) fn conflict(history: &History<Version>) -> Vec<Version> {
    let mut all: Vec<Version> = history.writes().map(|(_, version)| version.clone()).collect();
    all.sort_by_key(Version::dot);
    all
}

/// Checks that a resolver's answer keeps only versions that exist, and that a merged value is within the size limit.
fn check(answer: &Answer, conflict: &[Version]) -> Result<(), Violation> {
    let there = |row: &usize| *row < conflict.len();
    let sound = match answer {
        Answer::Keep(row) => there(row),
        Answer::KeepSome(rows) => {
            !rows.is_empty() && rows.iter().all(there) && rows.windows(2).all(|pair| pair[0] < pair[1])
        }
        Answer::KeepAll | Answer::AskByValue | Answer::Merged(_) => true,
    };
    ensure(sound, Law::Answer, || format!("{answer:?} of {} versions", conflict.len()))?;
    let Answer::Merged(bytes) = answer else { return Ok(()) };
    let most = conflict.iter().map(|version| version.value.len()).sum::<usize>() + MERGED_SLACK_BYTES;
    ensure(bytes.len() <= most, Law::Growth, || format!("{} bytes, the most is {most}", bytes.len()))
}

pub(crate) struct Replicas<'a, R> {
    checker: &'a Checker<'a, R>,
    records: Vec<Record>,
}

impl<'a, R: Resolver> Replicas<'a, R> {
    pub(crate) fn new(checker: &'a Checker<'a, R>, count: u8) -> Self {
        Self { checker, records: vec![Record::default(); count.into()] }
    }

    /// Returns the values that a client reads at a replica.
    pub(crate) fn read(&self, at: u8) -> Result<Vec<Vec<u8>>, Violation> {
        let mut record = self.records[usize::from(at)].clone();
        if self.checker.resolver.settles_at_read() {
            self.checker.settle(&mut record)?;
        }
        let versions = record.rows().into_iter().map(|(_, version)| version);
        Ok(versions.filter(|version| !version.tombstone).map(|version| version.value).collect())
    }

    fn resolve(&mut self, at: u8) -> Result<(), Violation> {
        if self.checker.resolver.settles_at_read() {
            return Ok(());
        }
        self.checker.settle(&mut self.records[usize::from(at)])
    }
}

impl<R: Resolver> Simulation<Version> for Replicas<'_, R> {
    type Message = Record;
    type Error = Violation;

    fn write(&mut self, at: u8, version: &Version) -> Result<(), Violation> {
        self.records[usize::from(at)].add(version);
        self.resolve(at)
    }

    fn message(&self, from: u8) -> Record {
        self.records[usize::from(from)].clone()
    }

    fn receive(&mut self, to: u8, message: &Record) -> Result<(), Violation> {
        self.records[usize::from(to)].join(message);
        self.resolve(to)
    }
}

/// Returns simpler variants of a write, as candidates for shrinking.
pub(crate) fn simpler(version: &Version) -> Vec<Version> {
    let mut simpler = Vec::new();
    if version.tombstone {
        simpler.push(Version { tombstone: false, ..version.clone() });
    }
    if version.written != CLOCK_START {
        simpler.push(Version { written: CLOCK_START, ..version.clone() });
    }
    let bytes = u32::try_from(version.value.len()).unwrap_or(u32::MAX);
    if version.size > bytes {
        // This version only pretends to have a large value, so shrink its `size` field instead of the value.
        let sizes = [bytes, version.size / 2, version.size - version.size / 8].map(|size| size.max(bytes));
        let smaller = sizes.into_iter().filter(|size| *size < version.size);
        return simpler.into_iter().chain(smaller.map(|size| Version { size, ..version.clone() })).collect();
    }
    for value in [&b""[..], b"a", b"b", &version.value[..version.value.len() / 2]] {
        let shorter = (value.len(), value) < (version.value.len(), &version.value);
        if !version.tombstone && shorter {
            let size = u32::try_from(value.len()).unwrap_or(u32::MAX);
            simpler.push(Version { value: value.to_vec(), size, ..version.clone() });
        }
    }
    simpler
}

/// Formats a write for a script.
pub(crate) fn describe(version: &Version) -> String {
    describe_with(version, literal)
}

fn describe_with(version: &Version, show: fn(&[u8]) -> String) -> String {
    let Version { node, incarnation, counter, written, tombstone, value, size } = version;
    let what = match tombstone {
        true => "deletes".to_owned(),
        false if *size as usize > value.len() => format!("writes {} and more, {size} bytes", show(value)),
        false => format!("writes {}", show(value)),
    };
    format!("{what} (dot {node}.{incarnation}.{counter}, clock {written})")
}

#[cfg(test)]
mod tests;
