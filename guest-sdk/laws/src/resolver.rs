//! Checks that a resolver obeys laws such as commutativity, on random sequences of concurrent writes.

use crate::history::{CLOCK_START, History, Simulation, name};
use crate::law::{Broken, Law, Life, Options, Passed, Violation, ensure, show};
use crate::random::Random;
use crate::record::{Answer, Record, Version, merged};
use crate::shrink::shrink;
use std::cell::Cell;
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
}

/// Searches random test histories for a case in which a resolver violates a [`Law`], such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_resolver(resolver: &impl Resolver, options: &Options) -> Result<Passed, Box<Broken>> {
    let (checker, sees_values) = (Checker::new(resolver), resolver.sees_values());
    let generate = |seed: u64| checker.generate(seed, sees_values);
    let first = options.seed;
    let mut histories: VecDeque<_> = (0..OTHER_CONFLICTS).map(|later| generate(first.wrapping_add(later))).collect();
    let mut cases = 0;
    while cases < options.cases && !options.is_late() {
        let seed = first.wrapping_add(cases.into());
        histories.push_back(generate(seed.wrapping_add(OTHER_CONFLICTS)));
        let Some(history) = histories.pop_front() else { break };
        // Take the unrelated conflicts that fill the batch from the next few seeds, so that one seed reproduces the
        // whole test case.
        let others: Vec<_> = histories.iter().map(conflict).filter(|versions| versions.len() > 1).collect();
        if let Err(violation) = checker.run(&history, &others) {
            return Err(Box::new(shrink((history, violation), seed, options, simpler, describe, |history| {
                checker.run(history, &others).err()
            })));
        }
        cases += 1;
    }
    Ok(Passed { cases, refused: 0, writes: checker.writes.get() })
}

/// Calls the resolver under test, and checks its results against laws such as determinism.
pub(crate) struct Checker<'a, R> {
    resolver: &'a R,
    writes: Cell<u64>,
}

impl<'a, R: Resolver> Checker<'a, R> {
    pub(crate) fn new(resolver: &'a R) -> Self {
        Self { resolver, writes: Cell::new(0) }
    }

    /// Generates the writes and messages of one test case from a random seed. If the resolver never reads values
    /// (`sees_values` is false), large values are faked: a version declares a large size, but has a short value.
    pub(crate) fn generate(&self, seed: u64, sees_values: bool) -> History<Version> {
        let mut random = Random::new(seed);
        let mut counters = BTreeMap::new();
        let are_large = random.one_in(4);
        History::generate(&mut random, |random, at| {
            // Use few distinct nodes, timestamps and values, so that ties are common.
            let (node, incarnation) = (1 + random.below(3), 1 + random.below(2));
            let counter = counters.entry((node, incarnation)).or_insert(0);
            *counter += 1 + random.below(2);
            let tombstone = random.one_in(8);
            let sample = if random.one_in(4) { None } else { self.resolver.sample(random.bits()).ok().flatten() };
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

    fn run(&self, history: &History<Version>, others: &[Vec<Version>]) -> Result<(), Violation> {
        let all = conflict(history);
        self.writes.set(self.writes.get() + all.len() as u64);
        if all.len() < 2 {
            return Ok(());
        }
        let once = self.check_single(&all)?;
        self.check_in_batch(&all, others)?;
        if self.resolver.settles_at_read() {
            return Ok(());
        }
        self.check_idempotence(&all, &once)?;
        let mut replicas = Replicas { checker: self, records: vec![Record::default(); history.replicas.into()] };
        replicas.run(history)?;
        let shown: Vec<String> = replicas.records.iter().map(Record::show).collect();
        if let Some(other) = shown.iter().position(|other| *other != shown[0]) {
            let reason = || format!("A ends with {}, {} with {}", shown[0], name(to_u8(other)), shown[other]);
            return ensure(false, Law::Convergence, reason);
        }
        let mut whole = Record::default();
        all.iter().for_each(|version| whole.add(version));
        whole.apply(&all, &once);
        let reason = || format!("merged step by step it is {}, all at once {}", shown[0], whole.show());
        ensure(whole.show() == shown[0], Law::Grouping, reason)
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
                format!("all versions make {}; with one of them again it is {left}: {}", show(value), describe(version))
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

fn failed(reason: String) -> Violation {
    Violation { law: Law::Answer, reason }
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

struct Replicas<'a, R> {
    checker: &'a Checker<'a, R>,
    records: Vec<Record>,
}

impl<R: Resolver> Replicas<'_, R> {
    fn resolve(&mut self, at: u8) -> Result<(), Violation> {
        let record = &mut self.records[usize::from(at)];
        let conflict: Vec<Version> = record.rows().into_iter().map(|(_, version)| version).collect();
        if conflict.len() > 1 {
            let answer = self.checker.resolve(Life::Fresh, &conflict)?;
            record.apply(&conflict, &answer);
        }
        Ok(())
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

fn to_u8(index: usize) -> u8 {
    u8::try_from(index).unwrap_or(u8::MAX)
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

pub(crate) fn describe(version: &Version) -> String {
    let Version { node, incarnation, counter, written, tombstone, value, size } = version;
    let what = match tombstone {
        true => "deletes".to_owned(),
        false if *size as usize > value.len() => format!("writes {} and more, {size} bytes", show(value)),
        false => format!("writes {}", show(value)),
    };
    format!("{what} (dot {node}.{incarnation}.{counter}, clock {written})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// A test resolver that always requests the values of a conflict, and lets a closure decide.
    struct By<F>(F);

    impl<F: Fn(Life, &[Version]) -> Answer> Resolver for By<F> {
        fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
            Ok(vec![Answer::AskByValue; batch.len()])
        }
        fn by_value(&self, life: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
            Some(Ok((self.0)(life, conflict)))
        }
        fn sees_values(&self) -> bool {
            true
        }
        fn settles_at_read(&self) -> bool {
            false
        }
        fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(None)
        }
    }

    fn max_by<K: Ord>(conflict: &[Version], key: impl Fn(&Version) -> K) -> Answer {
        let row = (0..conflict.len()).max_by_key(|&row| (key(&conflict[row]), conflict[row].dot()));
        Answer::Keep(row.expect("a conflict has versions"))
    }

    fn broken(answer: impl Fn(Life, &[Version]) -> Answer) -> Broken {
        *check_resolver(&By(answer), &Options::default()).expect_err("it breaks a law")
    }

    fn passes(answer: impl Fn(Life, &[Version]) -> Answer) {
        if let Err(broken) = check_resolver(&By(answer), &Options::default()) {
            panic!("{broken}");
        }
    }

    #[test]
    fn total_orders_satisfy_the_laws() {
        passes(|_, conflict| max_by(conflict, |version| version.written));
        passes(|_, conflict| max_by(conflict, |version| version.value.len()));
        passes(|_, _| Answer::KeepAll);
        passes(|_, _| Answer::Keep(0));
    }

    #[test]
    fn set_union_and_keeping_all_maxima_satisfy_the_laws() {
        passes(|_, conflict| {
            let lines: BTreeSet<&[u8]> = conflict.iter().flat_map(|v| v.value.split(|&byte| byte == b'\n')).collect();
            Answer::Merged(lines.into_iter().collect::<Vec<_>>().join(&b'\n'))
        });
        passes(|_, conflict| {
            let most = conflict.iter().map(|version| version.written).max();
            Answer::KeepSome((0..conflict.len()).filter(|&row| Some(conflict[row].written) == most).collect())
        });
    }

    #[test]
    fn concatenation_is_caught_with_a_short_history() {
        let broken =
            broken(|_, conflict| Answer::Merged(conflict.iter().flat_map(|version| version.value.clone()).collect()));
        assert!(matches!(broken.law, Law::Convergence | Law::Grouping | Law::Repetition), "{broken}");
        assert!(broken.history.lines().count() <= 6, "{broken}");
    }

    #[test]
    fn a_merge_that_is_not_idempotent_is_caught() {
        let sum = broken(|_, conflict| {
            let marks: usize = conflict.iter().map(|version| version.value.len()).sum();
            Answer::Merged(vec![b'x'; marks])
        });
        assert_eq!(sum.law, Law::Repetition, "{sum}");
    }

    #[test]
    fn keeping_the_median_or_choosing_by_a_combined_hash_is_caught() {
        let middle = broken(|_, conflict| Answer::Keep(conflict.len() / 2));
        assert!(matches!(middle.law, Law::Convergence | Law::Grouping), "{middle}");
        let hashed = broken(|_, conflict| {
            let sum = conflict.iter().fold(0u64, |sum, version| sum.wrapping_add(version.digest()));
            Answer::Keep((sum % conflict.len() as u64) as usize)
        });
        assert!(matches!(hashed.law, Law::Convergence | Law::Grouping), "{hashed}");
    }

    #[test]
    fn hidden_state_is_caught() {
        let calls = Cell::new(0);
        let counting = broken(|_, conflict| {
            calls.set(calls.get() + 1);
            Answer::Keep(calls.get() % conflict.len())
        });
        assert_eq!(counting.law, Law::Function, "{counting}");
        let warm = broken(|life, conflict| match life {
            Life::Fresh => max_by(conflict, |version| version.written),
            Life::Warm => max_by(conflict, |version| u64::MAX - version.written),
        });
        assert_eq!(warm.law, Law::Memory, "{warm}");
    }

    #[test]
    fn invalid_indexes_and_oversized_values_are_caught() {
        assert_eq!(broken(|_, conflict| Answer::Keep(conflict.len())).law, Law::Answer);
        assert_eq!(broken(|_, _| Answer::KeepSome(Vec::new())).law, Law::Answer);
        assert_eq!(broken(|_, _| Answer::KeepSome(vec![1, 0])).law, Law::Answer);
        assert_eq!(broken(|_, _| Answer::Merged(vec![0; 100 << 10])).law, Law::Growth);
    }

    #[test]
    fn the_seed_of_a_counterexample_reproduces_it() {
        let middle = |_: Life, conflict: &[Version]| Answer::Keep(conflict.len() / 2);
        let found = broken(middle);
        let again = check_resolver(&By(middle), &Options { seed: found.seed, cases: 1, until: None })
            .expect_err("still broken");
        assert_eq!(*again, found);
    }

    struct Batched;

    impl Resolver for Batched {
        fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
            Ok(batch.iter().enumerate().map(|(i, conflict)| Answer::Keep(i.min(conflict.len() - 1))).collect())
        }
        fn by_value(&self, _: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
            Some(Ok(Answer::Keep(conflict.len() - 1)))
        }
        fn sees_values(&self) -> bool {
            true
        }
        fn settles_at_read(&self) -> bool {
            true
        }
        fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(None)
        }
    }

    /// A test resolver that passes a whole batch of conflicts to one closure. It resolves from metadata only.
    struct OfBatch<F>(F);

    impl<F: Fn(&[&[Version]]) -> Vec<Answer>> Resolver for OfBatch<F> {
        fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
            Ok((self.0)(batch))
        }
        fn by_value(&self, _: Life, _: &[Version]) -> Option<Result<Answer, String>> {
            None
        }
        fn sees_values(&self) -> bool {
            false
        }
        fn settles_at_read(&self) -> bool {
            false
        }
        fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(None)
        }
    }

    /// The resolver in this test has a bug that affects only values above 1 KiB. For those, its ranking is cyclic: A
    /// beats B, B beats C, and C beats A.
    #[test]
    fn a_rule_that_fails_for_large_values_only_is_caught() {
        let wins = |a: &Version, b: &Version| match a.size.min(b.size) {
            0..=1024 => (a.size, a.written, a.dot()) > (b.size, b.written, b.dot()),
            _ => (a.digest() % 3 + 3 - b.digest() % 3) % 3 == 1,
        };
        let best = |conflict: &[Version]| {
            (1..conflict.len()).fold(0, |best, row| if wins(&conflict[row], &conflict[best]) { row } else { best })
        };
        let circle =
            OfBatch(|batch: &[&[Version]]| batch.iter().map(|conflict| Answer::Keep(best(conflict))).collect());
        let broken = check_resolver(&circle, &Options::default()).expect_err("it has no order above 1 KB");
        assert!(matches!(broken.law, Law::Convergence | Law::Grouping), "{broken}");
        assert!(broken.history.contains("and more, "), "{broken}");
    }

    #[test]
    fn dependence_on_the_batch_position_is_caught_and_reproducible() {
        let answer = |(at, conflict): (usize, &&[Version])| match at % 7 {
            6 => Answer::Keep(0),
            _ => max_by(conflict, |version| version.written),
        };
        let seventh = OfBatch(|batch: &[&[Version]]| batch.iter().enumerate().map(answer).collect());
        let found = check_resolver(&seventh, &Options::default()).expect_err("the position matters");
        assert_eq!(found.law, Law::Batch);
        let again = check_resolver(&seventh, &Options { seed: found.seed, cases: 1, until: None });
        assert_eq!(again.expect_err("the seed reproduces the violation"), found);
    }

    #[test]
    fn metadata_and_values_must_agree_even_at_read() {
        let broken = check_resolver(&Batched, &Options::default()).expect_err("row 0 is not the last one");
        assert_eq!(broken.law, Law::Agreement);
    }
}
