//! Checks that a data type (CRDT) obeys laws such as commutativity, on random sequences of operations and messages.

use crate::history::{CLOCK_START, History, Simulation, name};
use crate::law::{Broken, Law, Life, Options, Passed, Violation, ensure, show};
use crate::random::Random;
use crate::shrink::shrink;
use std::cell::Cell;

/// The property tests fail if a merged CRDT state is larger than its two inputs together, plus this many bytes.
const MERGE_SLACK_BYTES: usize = 1 << 10;
/// An operation may grow a CRDT state by at most four times the operation's size, plus this many bytes.
const UPDATE_SLACK_BYTES: usize = 16 << 10;

/// The arguments with which a data type applies one client operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Update<'a> {
    /// The id of the node that applies the client's operation to the CRDT.
    pub node: u64,
    /// The node's incarnation, which changes each time the node starts.
    pub incarnation: u64,
    /// A sequence number that increases with each update by this node, possibly with gaps.
    pub counter: u64,
    /// The time of the update, from a hybrid logical clock.
    pub now: u64,
    /// The replica's current state, or `None` if the key does not exist.
    pub state: Option<&'a [u8]>,
    /// The client's operation.
    pub op: &'a [u8],
}

/// What a CRDT plugin returns when it has applied a client's operation to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Effect {
    /// The key's state after the operation.
    pub state: Vec<u8>,
    /// The smallest state that reproduces the operation's effect when another replica merges it.
    pub delta: Option<Vec<u8>>,
    /// The reply for the client.
    pub reply: Option<Vec<u8>>,
}

/// The result of a plugin call. The outer error is a plugin failure, such as a trap, a timeout or a malformed result.
/// The inner error is the plugin's rejection of the input.
type CallResult<T> = Result<Result<T, String>, String>;

/// The interface through which the property tests call a CRDT plugin.
pub trait DataType {
    /// Applies an operation to a state.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the operation.
    fn update(&self, life: Life, update: &Update<'_>) -> CallResult<Effect>;

    /// Merges CRDT states into their join (least upper bound).
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the states.
    fn merge(&self, life: Life, states: &[&[u8]]) -> CallResult<Vec<u8>>;

    /// Evaluates a query against a state.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the query.
    fn query(&self, life: Life, state: &[u8], question: &[u8]) -> CallResult<Vec<u8>>;

    /// Checks that the bytes are a valid state.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the state is invalid.
    fn validate(&self, life: Life, state: &[u8]) -> CallResult<()>;

    /// Generates a realistic client operation on this CRDT, as input for the property tests. If this returns `None`,
    /// the test harness generates an operation itself.
    ///
    /// # Errors
    /// A description of the plugin failure.
    fn sample(&self, _seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }

    /// Returns the part of the CRDT state `ours` that `theirs` lacks, going by a summary of `theirs`. Returns `None` if
    /// the data type does not support summaries.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the states.
    fn diff(&self, _life: Life, _ours: &[u8], _theirs: &[u8]) -> Option<CallResult<Option<Vec<u8>>>> {
        None
    }
}

/// Searches random test histories for a case in which a data type violates a [`Law`], such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_data_type(data_type: &impl DataType, options: &Options) -> Result<Passed, Box<Broken>> {
    let checker = Checker { data_type, writes: Cell::new(0), refused: Cell::new(0) };
    let mut cases = 0;
    while cases < options.cases && !options.is_late() {
        let seed = options.seed.wrapping_add(cases.into());
        let history = checker.generate(seed);
        if let Err(violation) = checker.run(&history) {
            return Err(Box::new(shrink((history, violation), seed, options, simpler, describe, |history| {
                checker.run(history).err()
            })));
        }
        cases += 1;
    }
    Ok(Passed { cases, refused: checker.refused.get(), writes: checker.writes.get() })
}

/// A client's operation in a test history. `later` is the time since the previous operation, in clock ticks.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Operation {
    op: Vec<u8>,
    later: u64,
}

struct Checker<'a, D> {
    data_type: &'a D,
    writes: Cell<u64>,
    refused: Cell<u64>,
}

impl<D: DataType> Checker<'_, D> {
    fn generate(&self, seed: u64) -> History<Operation> {
        let mut random = Random::new(seed);
        History::generate(&mut random, |random, _| {
            let sample = self.data_type.sample(random.bits()).ok().flatten();
            Operation { op: sample.unwrap_or_else(|| random.value()), later: random.below(3) }
        })
    }

    fn run(&self, history: &History<Operation>) -> Result<(), Violation> {
        let states = vec![None; history.replicas.into()];
        let mut replicas = Replicas { checker: self, deltas: states.clone(), states, counter: 0, now: CLOCK_START };
        replicas.run(history)?;
        let Replicas { states, deltas, .. } = replicas;
        for (other, state) in states.iter().enumerate() {
            let reason =
                || format!("A ends with {}, {} with {}", show_state(&states[0]), name(to_u8(other)), show_state(state));
            ensure(*state == states[0], Law::Convergence, reason)?;
            let reason =
                || format!("with deltas alone {}, with states {}", show_state(&deltas[other]), show_state(&states[0]));
            ensure(deltas[other] == states[0], Law::Delta, reason)?;
        }
        let Some(state) = &states[0] else { return Ok(()) };
        self.check_queries(state)?;
        self.check_corrupt_states(state)
    }

    /// Checks that `query` is deterministic and stateless.
    fn check_queries(&self, state: &[u8]) -> Result<(), Violation> {
        let fresh = self.data_type.query(Life::Fresh, state, b"").map_err(failed)?;
        let again = self.data_type.query(Life::Fresh, state, b"").map_err(failed)?;
        ensure(fresh == again, Law::Function, || format!("query: once {fresh:?}, once {again:?}"))?;
        let warm = self.data_type.query(Life::Warm, state, b"").map_err(failed)?;
        ensure(fresh == warm, Law::Memory, || format!("query: fresh {fresh:?}, warm {warm:?}"))
    }

    /// Checks that corrupted states do not crash the plugin. If one passes `validate`, merging it alone must return it
    /// unchanged.
    fn check_corrupt_states(&self, state: &[u8]) -> Result<(), Violation> {
        let mut random = Random::new(state.len() as u64);
        let mut flipped = state.to_vec();
        let at = usize::try_from(random.below(state.len() as u64)).unwrap_or(0);
        if let Some(byte) = flipped.get_mut(at) {
            *byte ^= 1 << random.below(8);
        }
        for bytes in [&state[..state.len() / 2], &flipped, b"", b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF"] {
            if self.data_type.validate(Life::Fresh, bytes).map_err(failed)?.is_ok() {
                let alone = self.merge("what validate accepts", &[bytes])?;
                let reason = || format!("validate accepts {}, and merge makes {} of it", show(bytes), show(&alone));
                ensure(alone == bytes, Law::Validity, reason)?;
            }
        }
        Ok(())
    }

    fn merge(&self, what: &str, states: &[&[u8]]) -> Result<Vec<u8>, Violation> {
        let merged = self.data_type.merge(Life::Fresh, states).map_err(failed)?;
        merged.map_err(|reason| Violation { law: Law::Validity, reason: format!("merge refuses {what}: {reason}") })
    }

    /// Merges two CRDT states, and checks the properties that a single merge must have, such as commutativity.
    fn join(&self, a: &[u8], b: &[u8]) -> Result<Vec<u8>, Violation> {
        let both =
            |both: &[u8], other: &[u8]| format!("a = {}, b = {}: {} and {}", show(a), show(b), show(both), show(other));
        let ab = self.merge("states of its own", &[a, b])?;
        let ba = self.merge("states of its own", &[b, a])?;
        if ab != ba {
            let again = self.merge("states of its own", &[a, b])?;
            let law = if again == ab { Law::Order } else { Law::Function };
            return ensure(false, law, || both(&ab, &ba)).map(|()| ab);
        }
        let warm = self.data_type.merge(Life::Warm, &[a, b]).map_err(failed)?;
        ensure(warm.as_ref() == Ok(&ab), Law::Memory, || both(&ab, warm.as_deref().unwrap_or_default()))?;
        if a != b {
            for part in [a, b] {
                let again = self.merge("its own result", &[&ab, part])?;
                ensure(again == ab, Law::Repetition, || both(&ab, &again))?;
            }
        }
        let most = a.len() + b.len() + MERGE_SLACK_BYTES;
        let reason = || format!("{} and {} bytes make {}", a.len(), b.len(), ab.len());
        ensure(ab.len() <= most, Law::Growth, reason)?;
        self.check_valid("a merged state", &ab)?;
        self.check_summaries(a, b, &ab)?;
        Ok(ab)
    }

    fn check_valid(&self, what: &str, state: &[u8]) -> Result<(), Violation> {
        let accepted = self.data_type.validate(Life::Fresh, state).map_err(failed)?;
        let refusal = accepted.err().unwrap_or_default();
        ensure(refusal.is_empty(), Law::Validity, || format!("validate refuses {what} {}: {refusal}", show(state)))
    }

    /// Checks that the data type's optional `diff` function returns everything that a peer's state lacks. The argument
    /// `both` is the result of merging the states `a` and `b`.
    fn check_summaries(&self, a: &[u8], b: &[u8], both: &[u8]) -> Result<(), Violation> {
        for (ours, theirs) in [(a, b), (both, both)] {
            let Some(diff) = self.data_type.diff(Life::Fresh, ours, theirs) else { return Ok(()) };
            let refused = |reason| Violation { law: Law::Validity, reason };
            let Some(diff) = diff.map_err(failed)?.map_err(refused)? else {
                let reason = || format!("{} lacks something of {}, and diff is none", show(theirs), show(ours));
                ensure(theirs == both, Law::Summary, reason)?;
                continue;
            };
            let reason = || format!("diff of {} with itself is {}", show(ours), show(&diff));
            ensure(ours != theirs, Law::Summary, reason)?;
            let completed = self.merge("a diff", &[theirs, &diff])?;
            let reason = || format!("with the diff {} becomes {}, not {}", show(theirs), show(&completed), show(both));
            ensure(completed == both, Law::Summary, reason)?;
        }
        Ok(())
    }
}

fn failed(reason: String) -> Violation {
    Violation { law: Law::Answer, reason }
}

fn show_state(state: &Option<Vec<u8>>) -> String {
    state.as_deref().map_or("nothing".into(), show)
}

fn to_u8(index: usize) -> u8 {
    u8::try_from(index).unwrap_or(u8::MAX)
}

struct Replicas<'a, D> {
    checker: &'a Checker<'a, D>,
    states: Vec<Option<Vec<u8>>>,
    /// For each simulated replica, an extra CRDT state that is built only by merging deltas, never full states. The
    /// test merges the deltas in a different order than the full states.
    deltas: Vec<Option<Vec<u8>>>,
    counter: u64,
    now: u64,
}

impl<D: DataType> Replicas<'_, D> {
    /// Delivers a CRDT delta to every simulated replica. Each collects deltas in a separate state, to check that deltas
    /// alone give the same result as merging full states.
    fn broadcast(&mut self, delta: &[u8]) -> Result<(), Violation> {
        for held in self.deltas.iter_mut().rev() {
            *held = Some(match held {
                Some(state) => self.checker.merge("a delta", &[delta, state])?,
                None => delta.to_vec(),
            });
        }
        Ok(())
    }
}

impl<D: DataType> Simulation<Operation> for Replicas<'_, D> {
    type Message = Option<Vec<u8>>;
    type Error = Violation;

    fn write(&mut self, at: u8, Operation { op, later }: &Operation) -> Result<(), Violation> {
        let Checker { data_type, writes, refused } = self.checker;
        self.counter += 1;
        self.now += later;
        writes.set(writes.get() + 1);
        let old = self.states[usize::from(at)].clone();
        let (node, counter) = (u64::from(at) + 1, self.counter);
        let update = Update { node, incarnation: 1, counter, now: self.now, state: old.as_deref(), op };
        let effect = data_type.update(Life::Fresh, &update).map_err(failed)?;
        for (life, law) in [(Life::Fresh, Law::Function), (Life::Warm, Law::Memory)] {
            let again = data_type.update(life, &update).map_err(failed)?;
            ensure(again == effect, law, || format!("update: {effect:?} and {again:?}"))?;
        }
        let Ok(Effect { state, delta, .. }) = effect else {
            refused.set(refused.get() + 1);
            return Ok(());
        };
        self.checker.check_valid("an updated state", &state)?;
        let most = old.as_ref().map_or(0, Vec::len) + 4 * op.len() + UPDATE_SLACK_BYTES;
        ensure(state.len() <= most, Law::Growth, || format!("{} bytes after an update", state.len()))?;
        if let Some(old) = &old {
            let inflated = self.checker.merge("a state and its successor", &[old, &state])?;
            let reason = || format!("{} becomes {}, their merge is {}", show(old), show(&state), show(&inflated));
            ensure(inflated == state, Law::Inflation, reason)?;
        }
        if let Some(delta) = &delta {
            self.checker.check_valid("a delta", delta)?;
            let parts: Vec<&[u8]> = old.iter().map(Vec::as_slice).chain([delta.as_slice()]).collect();
            let grown = self.checker.merge("a delta", &parts)?;
            let reason =
                || format!("{} and {} make {}, not {}", show_state(&old), show(delta), show(&grown), show(&state));
            ensure(grown == state, Law::Delta, reason)?;
        }
        let same = self.checker.merge("a state twice", &[&state, &state])?;
        ensure(same == state, Law::Repetition, || format!("{} twice is {}", show(&state), show(&same)))?;
        self.broadcast(delta.as_ref().unwrap_or(&state))?;
        self.states[usize::from(at)] = Some(state);
        Ok(())
    }

    fn message(&self, from: u8) -> Option<Vec<u8>> {
        self.states[usize::from(from)].clone()
    }

    fn receive(&mut self, to: u8, message: &Option<Vec<u8>>) -> Result<(), Violation> {
        let Some(theirs) = message else { return Ok(()) };
        let held = &mut self.states[usize::from(to)];
        let joined = match held.as_deref() {
            Some(ours) if ours == theirs => return Ok(()),
            Some(ours) => self.checker.join(ours, theirs)?,
            None => theirs.clone(),
        };
        *held = Some(joined);
        self.check_grouping()
    }
}

impl<D: DataType> Replicas<'_, D> {
    /// Checks associativity on three distinct states. `merge(merge(a, b), c)`, `merge(a, merge(b, c))` and `merge(a, b,
    /// c)` must all be equal.
    fn check_grouping(&self) -> Result<(), Violation> {
        let mut states: Vec<&[u8]> = self.states.iter().flatten().map(Vec::as_slice).collect();
        states.sort_unstable();
        states.dedup();
        let [a, b, c, ..] = states[..] else { return Ok(()) };
        let left = self.checker.merge("its own result", &[&self.checker.merge("states", &[a, b])?, c])?;
        let right = self.checker.merge("its own result", &[a, &self.checker.merge("states", &[b, c])?])?;
        let at_once = self.checker.merge("three states", &[a, b, c])?;
        let reason = || {
            let (left, right, at_once) = (show(&left), show(&right), show(&at_once));
            format!("a = {}, b = {}, c = {}: {left}, {right} and {at_once}", show(a), show(b), show(c))
        };
        ensure(left == right && right == at_once, Law::Grouping, reason)
    }
}

/// Returns simpler variants of an operation, as candidates for shrinking.
fn simpler(Operation { op, later }: &Operation) -> Vec<Operation> {
    let mut simpler = Vec::new();
    if *later > 0 {
        simpler.push(Operation { op: op.clone(), later: 0 });
    }
    for shorter in [&op[..0], &op[..op.len() / 2], &op[..op.len().saturating_sub(1)]] {
        if shorter.len() < op.len() {
            simpler.push(Operation { op: shorter.to_vec(), later: *later });
        }
    }
    simpler
}

fn describe(Operation { op, later }: &Operation) -> String {
    let later = if *later > 0 { format!(" ({later} ticks later)") } else { String::new() };
    format!("applies {}{later}", show(op))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A test data type with text states, defined by an update closure and a merge closure.
    struct By<U, M>(U, M);

    impl<U, M> DataType for By<U, M>
    where
        U: Fn(&Update<'_>) -> String,
        M: Fn(&str, &str) -> String,
    {
        fn update(&self, _: Life, update: &Update<'_>) -> CallResult<Effect> {
            Ok(Ok(Effect { state: (self.0)(update).into_bytes(), delta: None, reply: None }))
        }
        fn merge(&self, _: Life, states: &[&[u8]]) -> CallResult<Vec<u8>> {
            let mut states = states.iter().map(|state| text(state).to_owned());
            let first = states.next().unwrap_or_default();
            Ok(Ok(states.fold(first, |a, b| (self.1)(&a, &b)).into_bytes()))
        }
        fn query(&self, _: Life, state: &[u8], _: &[u8]) -> CallResult<Vec<u8>> {
            Ok(Ok(state.to_vec()))
        }
        fn validate(&self, _: Life, state: &[u8]) -> CallResult<()> {
            Ok(std::str::from_utf8(state).map(drop).map_err(|error| error.to_string()))
        }
        fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(Some((seed % 5).to_string().into_bytes()))
        }
    }

    fn text(state: &[u8]) -> &str {
        std::str::from_utf8(state).unwrap_or_default()
    }

    fn number(state: &str) -> u64 {
        state.parse().unwrap_or(0)
    }

    fn old<'a>(update: &Update<'a>) -> &'a str {
        update.state.map_or("", text)
    }

    /// Checks a faulty data type, and returns the law (such as commutativity) that it violates. Asserts that the
    /// counterexample is short, and that the reported random seed reproduces the violation.
    fn law(update: impl Fn(&Update<'_>) -> String, merge: impl Fn(&str, &str) -> String) -> Law {
        let by = By(update, merge);
        let broken = check_data_type(&by, &Options::default()).expect_err("it breaks a law");
        assert!(broken.history.lines().count() <= 6, "{broken}");
        let again = check_data_type(&by, &Options { seed: broken.seed, cases: 1, until: None });
        assert!(again.is_err(), "the seed {} does not reproduce the violation", broken.seed);
        broken.law
    }

    /// Parses the state of a grow-only counter: comma-separated `node:count` pairs.
    fn counts(state: &str) -> BTreeMap<u64, u64> {
        let pair = |pair: &str| pair.split_once(':').map(|(node, count)| (number(node), number(count)));
        state.split(',').filter_map(pair).collect()
    }

    fn written(counts: &BTreeMap<u64, u64>) -> String {
        counts.iter().map(|(node, count)| format!("{node}:{count}")).collect::<Vec<_>>().join(",")
    }

    fn joined(a: &str, b: &str) -> String {
        let mut counts = counts(a);
        for (node, count) in self::counts(b) {
            let held = counts.entry(node).or_default();
            *held = count.max(*held);
        }
        written(&counts)
    }

    fn counted(update: &Update<'_>) -> String {
        let mut counts = counts(old(update));
        *counts.entry(update.node).or_default() += number(text(update.op));
        written(&counts)
    }

    #[test]
    fn a_counter_with_an_entry_per_node_satisfies_the_laws() {
        struct Counter;
        impl DataType for Counter {
            fn update(&self, _: Life, update: &Update<'_>) -> CallResult<Effect> {
                let delta = counts(&counted(update)).remove(&update.node).map(|n| format!("{}:{n}", update.node));
                let delta = delta.map(String::into_bytes);
                Ok(Ok(Effect { state: counted(update).into_bytes(), delta, reply: None }))
            }
            fn merge(&self, life: Life, states: &[&[u8]]) -> CallResult<Vec<u8>> {
                By(counted, joined).merge(life, states)
            }
            fn query(&self, _: Life, state: &[u8], _: &[u8]) -> CallResult<Vec<u8>> {
                Ok(Ok(counts(text(state)).values().sum::<u64>().to_string().into_bytes()))
            }
            fn validate(&self, _: Life, state: &[u8]) -> CallResult<()> {
                let sound = written(&counts(text(state))).as_bytes() == state;
                Ok(if sound { Ok(()) } else { Err("no counter".into()) })
            }
            fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
                Ok(Some((seed % 5).to_string().into_bytes()))
            }
        }
        let passed = check_data_type(&Counter, &Options::default()).unwrap_or_else(|broken| panic!("{broken}"));
        assert!(passed.writes > 1_000 && passed.refused == 0, "{passed:?}");
    }

    #[test]
    fn a_check_stops_at_its_deadline() {
        let late = Options { until: Some(std::time::Instant::now()), ..Options::default() };
        assert_eq!(check_data_type(&By(counted, joined), &late), Ok(Passed::default()));
    }

    #[test]
    fn a_counter_that_merges_by_addition_is_caught() {
        let add = |a: &str, b: &str| (number(a) + number(b)).to_string();
        assert!(matches!(
            law(|u| (number(old(u)) + number(text(u.op))).to_string(), add),
            Law::Inflation | Law::Repetition
        ));
    }

    #[test]
    fn a_merge_that_prefers_the_local_state_is_caught() {
        assert!(matches!(law(|u| text(u.op).to_owned(), |a, _| a.to_owned()), Law::Inflation | Law::Order));
        assert_eq!(
            law(|u| format!("{}{}", old(u), text(u.op)), |a, b| if b.starts_with(a) { b } else { a }.to_owned()),
            Law::Order
        );
    }

    #[test]
    fn concatenation_is_caught() {
        assert!(matches!(law(|u| text(u.op).to_owned(), |a, b| format!("{a}{b}")), Law::Inflation | Law::Repetition));
    }

    #[test]
    fn a_removal_without_a_tombstone_is_caught() {
        let letters = |a: &str, b: &str| {
            let set: std::collections::BTreeSet<char> = a.chars().chain(b.chars()).collect();
            set.into_iter().collect::<String>()
        };
        let toggle = |u: &Update<'_>| {
            let (state, op) = (old(u), text(u.op));
            if state.contains(op) { state.replace(op, "") } else { letters(state, op) }
        };
        assert_eq!(law(toggle, letters), Law::Inflation);
    }

    #[test]
    fn dependence_on_hash_map_order_is_caught() {
        // Each hash map has a key of its own, which decides its order. A counter keeps this test repeatable.
        static MAPS: AtomicU64 = AtomicU64::new(0);
        let merge = |a: &str, b: &str| {
            let key = MAPS.fetch_add(1, Ordering::Relaxed);
            let mut letters: Vec<char> = a.chars().chain(b.chars()).collect();
            letters.sort_by_key(|letter| BuildHasherDefault::<DefaultHasher>::default().hash_one((key, *letter)));
            letters.dedup();
            letters.into_iter().collect::<String>()
        };
        let law = law(move |u| merge(old(u), text(u.op)), merge);
        assert!(
            matches!(law, Law::Function | Law::Memory | Law::Inflation | Law::Repetition | Law::Order | Law::Delta),
            "{law}"
        );
    }

    #[test]
    fn unbounded_state_growth_is_caught() {
        let longer = |a: &str, b: &str| if a.len() >= b.len() { a.to_owned() } else { b.to_owned() };
        assert_eq!(law(|u| format!("{}{}", old(u), "x".repeat(20_000)), longer), Law::Growth);
    }
}
