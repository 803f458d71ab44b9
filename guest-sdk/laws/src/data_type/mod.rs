//! Checks that a data type (CRDT) obeys laws such as commutativity, on random sequences of operations and messages.

mod trimming;
mod removals;
mod documents;

use crate::UNREADABLE;
use crate::coverage::{Coverage, Gap};
use crate::edit::Edit;
use crate::history::{CLOCK_START, History, MILLISECOND, Simulation, name};
use crate::law::{Broken, Law, Life, Options, Passed, Rigor, Violation, ensure, failed, show};
use crate::literal::literal;
use crate::random::Random;
use crate::shrink::shrink;
use std::cell::RefCell;
use std::collections::BTreeMap;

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

    /// Returns bytes that are equal for two states exactly if no operation, merge or query can tell them apart. Returns
    /// `None`, for all states, if the data type is compared byte for byte.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the state.
    fn meaning(&self, _state: &[u8]) -> Option<CallResult<Vec<u8>>> {
        None
    }

    /// Whether the data type can tell old content from new, and so has [`Self::drop_before`].
    fn trims(&self) -> bool {
        false
    }

    /// Returns `state` without the content of the updates from before `cutoff`.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the state.
    fn drop_before(&self, _life: Life, _state: &[u8], _cutoff: u64) -> CallResult<Vec<u8>> {
        Err("it does not trim".into())
    }

    /// Whether the data type exports `removals`, and so has [`Self::edit`].
    fn keeps_removals(&self) -> bool {
        false
    }

    /// Calls a function of `removals`.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the state.
    fn edit(&self, _state: &[u8], _edit: Edit) -> CallResult<Vec<u8>> {
        Err("it keeps no removals".into())
    }

    /// Returns the operation that replaces the whole value by `value`, or `None` if the data type takes no puts.
    ///
    /// # Errors
    /// The outer error is a plugin failure. The inner error is the reason why the plugin rejects the value.
    fn replacement(&self, _value: &[u8]) -> Option<CallResult<Vec<u8>>> {
        None
    }

    /// Whether [`Life::Fresh`] resets all hidden state, such as the seeds of hash maps. Equal calls must then return
    /// equal bytes, also from a data type with a meaning. Native code can't promise that.
    fn has_fresh_instances(&self) -> bool {
        false
    }

    /// Discards the instance that serves [`Life::Warm`], so that a counterexample does not depend on earlier histories.
    fn discard_warm_instance(&self) {}
}

/// Searches random test histories for a case in which a data type violates a [`Law`], such as commutativity.
///
/// # Errors
/// The smallest counterexample found. It has no history if the fault is a `meaning` that tells no states apart.
pub fn check_data_type(data_type: &impl DataType, options: &Options) -> Result<Passed, Box<Broken>> {
    let coverage = examine_data_type(data_type, Rigor::Full, options)?;
    if coverage.gap() == Some(Gap::OneMeaning) {
        let Options { seed, cases, .. } = *options;
        let reason = Gap::OneMeaning.to_string();
        return Err(Box::new(Broken { law: Law::Answer, seed, cases, reason, history: String::new(), dropped: 0 }));
    }
    Ok(coverage.passed)
}

/// Searches random test histories for a violation, and reports what they have exercised.
///
/// # Errors
/// The smallest counterexample found.
pub fn examine_data_type(data_type: &impl DataType, rigor: Rigor, options: &Options) -> Result<Coverage, Box<Broken>> {
    let run_alone = |history: &History<Operation>| {
        data_type.discard_warm_instance();
        run(data_type, history).err()
    };
    let mut coverage = Coverage::default();
    while coverage.passed.cases < options.cases && !options.is_late() {
        let seed = options.seed.wrapping_add(coverage.passed.cases.into());
        let history = generate(data_type, rigor, seed);
        match run(data_type, &history) {
            Ok(more) => coverage += more,
            Err(violation) if options.has_cut_short(&violation) => break,
            Err(violation) => {
                return Err(Box::new(shrink((history, violation), seed, options, simpler, describe, run_alone)));
            }
        }
    }
    Ok(coverage)
}

/// A client's operation in a test history. `later` is the time since the previous operation, in clock ticks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Operation {
    pub(crate) op: Vec<u8>,
    pub(crate) later: u64,
}

/// Gives the operations of a history their dots and timestamps.
/// Operations of different replicas often have equal or adjacent timestamps.
pub(crate) struct Timeline {
    counter: u64,
    ticks: u64,
    /// For a data type that trims: the timestamp of each replica's last update.
    latest: Option<BTreeMap<u8, u64>>,
}

impl Timeline {
    pub(crate) fn of(data_type: &impl DataType) -> Self {
        Self { counter: 0, ticks: 0, latest: data_type.trims().then(BTreeMap::new) }
    }

    pub(crate) fn next_update<'a>(&mut self, at: u8, state: Option<&'a [u8]>, operation: &'a Operation) -> Update<'a> {
        self.counter += 1;
        self.ticks = self.ticks.saturating_add(operation.later);
        let (mut counter, mut now) = (self.counter, CLOCK_START.saturating_add(self.ticks));
        if let Some(latest) = self.latest.as_mut().map(|latest| latest.entry(at).or_default()) {
            *latest = now.max(latest.saturating_add(1));
            (counter, now) = (*latest, *latest);
        }
        Update { node: u64::from(at) + 1, incarnation: 1, counter, now, state, op: &operation.op }
    }

    /// A time after all updates.
    fn end(&self) -> u64 {
        CLOCK_START.saturating_add(self.ticks).saturating_add(self.counter + 1)
    }

    /// A time between the first update and the latest one.
    const fn middle(&self) -> u64 {
        CLOCK_START.saturating_add(self.ticks / 2 + 1)
    }
}

fn generate(data_type: &impl DataType, rigor: Rigor, seed: u64) -> History<Operation> {
    let invent = if rigor.is_json(seed) { Random::json_object } else { Random::value };
    History::generate(&mut Random::new(seed), 1, |random, _| {
        let sample = data_type.sample(random.bits()).ok().flatten();
        Operation { op: sample.unwrap_or_else(|| invent(random)), later: random.below(3) }
    })
}

/// Checks all laws on one history.
pub(crate) fn run(data_type: &impl DataType, history: &History<Operation>) -> Result<Coverage, Violation> {
    let checker = Checker { data_type, meanings: RefCell::default() };
    let mut replicas = Replicas {
        checker: &checker,
        states: vec![None; history.replicas.into()],
        collected: None,
        earliest: None,
        first_op: Vec::new(),
        has_deltas: false,
        timeline: Timeline::of(data_type),
        coverage: Coverage { passed: Passed { cases: 1, ..Passed::default() }, ..Coverage::default() },
    };
    replicas.run(history)?;
    replicas.check_end()?;
    Ok(replicas.coverage)
}

/// Calls the data type during one history.
struct Checker<'a, D> {
    data_type: &'a D,
    /// The known meanings, by state. In a slow language, each saved call leaves time for more histories.
    meanings: RefCell<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl<D: DataType> Checker<'_, D> {
    fn meaning(&self, state: &[u8]) -> Result<Option<Vec<u8>>, Violation> {
        if let Some(known) = self.meanings.borrow().get(state) {
            return Ok(Some(known.clone()));
        }
        let Some(meaning) = self.data_type.meaning(state) else { return Ok(None) };
        let refused =
            |reason| Violation { law: Law::Validity, reason: format!("meaning refuses {}: {reason}", show(state)) };
        let meaning = meaning.map_err(failed)?.map_err(refused)?;
        self.meanings.borrow_mut().insert(state.to_vec(), meaning.clone());
        Ok(Some(meaning))
    }

    /// Whether two states have the same bytes or the same meaning.
    fn is_same(&self, a: &[u8], b: &[u8]) -> Result<bool, Violation> {
        Ok(a == b || self.meaning(a)?.zip(self.meaning(b)?).is_some_and(|(a, b)| a == b))
    }

    /// Reports a violation of `law` unless two states are the same. Adds to the reason where their meanings differ.
    fn ensure_same(&self, [a, b]: [&[u8]; 2], law: Law, reason: impl FnOnce() -> String) -> Result<(), Violation> {
        if self.is_same(a, b)? {
            return Ok(());
        }
        let meanings = self.meaning(a)?.zip(self.meaning(b)?);
        let meanings = meanings.map(|(a, b)| format!("; the meanings are {}", show_difference(&a, &b)));
        Err(Violation { law, reason: reason() + &meanings.unwrap_or_default() })
    }

    /// Returns the instances in which a repeated call must return the same bytes, each with the law that says so.
    /// `state` is any state of the data type.
    fn repetitions(&self, state: &[u8]) -> Result<&'static [(Life, Law)], Violation> {
        Ok(match self.meaning(state)? {
            None => &[(Life::Fresh, Law::Function), (Life::Warm, Law::Memory)],
            // A library's bytes may depend on what its instance did before. Nodes never reuse an instance.
            Some(_) if self.data_type.has_fresh_instances() => &[(Life::Fresh, Law::Function)],
            Some(_) => &[],
        })
    }

    /// Applies an operation, and checks that `update` is deterministic and stateless. Returns `None` if it is refused.
    fn update(&self, update: &Update<'_>) -> Result<Option<Effect>, Violation> {
        let call = |life| self.data_type.update(life, update).map_err(failed);
        let effect = call(Life::Fresh)?;
        let repetitions = match effect.as_ref().map_or(update.state, |effect| Some(&effect.state)) {
            Some(state) => self.repetitions(state)?,
            None => &[(Life::Fresh, Law::Function)],
        };
        for (life, law) in repetitions {
            let again = call(*life)?;
            ensure(again == effect, *law, || format!("update: {} and {}", show_effect(&effect), show_effect(&again)))?;
        }
        match effect {
            Err(reason) if reason.contains(UNREADABLE) => Err(Violation { law: Law::Validity, reason }),
            effect => Ok(effect.ok()),
        }
    }

    /// Checks that `query` is deterministic and stateless.
    fn check_queries(&self, state: &[u8]) -> Result<(), Violation> {
        let call = |life| self.data_type.query(life, state, b"").map_err(failed);
        let first = call(Life::Fresh)?;
        for (life, law) in self.repetitions(state)? {
            let again = call(*life)?;
            ensure(again == first, *law, || {
                format!("query: once {}, once {}", show_answer(&first), show_answer(&again))
            })?;
        }
        Ok(())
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
        for (life, law) in self.repetitions(&ab)? {
            let again = self.data_type.merge(*life, &[a, b]).map_err(failed)?;
            ensure(again.as_ref() == Ok(&ab), *law, || both(&ab, again.as_deref().unwrap_or_default()))?;
        }
        let ba = self.merge("states of its own", &[b, a])?;
        self.ensure_same([&ab, &ba], Law::Order, || both(&ab, &ba))?;
        for part in [a, b] {
            let again = self.merge("its own result", &[&ab, part])?;
            self.ensure_same([&ab, &again], Law::Repetition, || both(&ab, &again))?;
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
        accepted.map_err(|refusal| Violation {
            law: Law::Validity,
            reason: format!("validate refuses {what} {}: {refusal}", show(state)),
        })
    }

    /// Checks that the data type's optional `diff` function returns everything that a peer's state lacks. The argument
    /// `both` is the result of merging the states `a` and `b`.
    fn check_summaries(&self, a: &[u8], b: &[u8], both: &[u8]) -> Result<(), Violation> {
        for (ours, theirs) in [(a, b), (both, both)] {
            let Some(diff) = self.data_type.diff(Life::Fresh, ours, theirs) else { return Ok(()) };
            let refused = |reason| Violation { law: Law::Validity, reason };
            let Some(diff) = diff.map_err(failed)?.map_err(refused)? else {
                let reason = || format!("{} lacks something of {}, and diff is none", show(theirs), show(ours));
                self.ensure_same([theirs, both], Law::Summary, reason)?;
                continue;
            };
            let reason = || format!("diff of {} with itself is {}", show(ours), show(&diff));
            ensure(ours != theirs, Law::Summary, reason)?;
            let completed = self.merge("a diff", &[theirs, &diff])?;
            let reason = || format!("with the diff {} becomes {}, not {}", show(theirs), show(&completed), show(both));
            self.ensure_same([&completed, both], Law::Summary, reason)?;
        }
        Ok(())
    }
}

/// Formats two byte strings from shortly before their first difference.
fn show_difference(a: &[u8], b: &[u8]) -> String {
    const CONTEXT_BYTES: usize = 24;
    let start = a.iter().zip(b).take_while(|(a, b)| a == b).count().saturating_sub(CONTEXT_BYTES);
    let skipped = if start > 0 { format!(", after {start} equal bytes") } else { String::new() };
    format!("{} and {}{skipped}", show(&a[start..]), show(&b[start..]))
}

fn show_answer(answer: &Result<Vec<u8>, String>) -> String {
    answer.as_deref().map_or_else(|reason| format!("the refusal {reason:?}"), show)
}

fn show_effect(effect: &Result<Effect, String>) -> String {
    match effect {
        Ok(Effect { state, delta, reply }) => {
            format!("{} (delta {}, reply {})", show(state), show_state(delta), show_state(reply))
        }
        Err(reason) => format!("the refusal {reason:?}"),
    }
}

fn show_state(state: &Option<Vec<u8>>) -> String {
    state.as_deref().map_or("nothing".into(), show)
}

struct Replicas<'a, D> {
    checker: &'a Checker<'a, D>,
    states: Vec<Option<Vec<u8>>>,
    /// The merge of what each update returned: its delta, or else its state. The replicas merge in another order.
    collected: Option<Vec<u8>>,
    /// The state after the first update.
    earliest: Option<Vec<u8>>,
    /// The first operation that the data type has accepted.
    first_op: Vec<u8>,
    /// Whether an update has returned a delta.
    has_deltas: bool,
    timeline: Timeline,
    coverage: Coverage,
}

impl<D: DataType> Replicas<'_, D> {
    fn collect(&mut self, change: &[u8]) -> Result<(), Violation> {
        self.collected = Some(match &self.collected {
            Some(state) => self.checker.merge("the result of an update", &[change, state])?,
            None => change.to_vec(),
        });
        Ok(())
    }

    /// Checks the states after all replicas have received all updates.
    fn check_end(&self) -> Result<(), Violation> {
        let (Some(first), Some(collected)) = (&self.states[0], &self.collected) else { return Ok(()) };
        for (other, state) in (0..).zip(self.states.iter().flatten()) {
            let reason = || format!("A ends with {}, {} with {}", show(first), name(other), show(state));
            self.checker.ensure_same([first, state], Law::Convergence, reason)?;
        }
        let (law, how) = if self.has_deltas {
            (Law::Delta, "with deltas alone")
        } else {
            (Law::Grouping, "merged update by update")
        };
        let reason = || format!("{how} it is {}, on the replicas {}", show(collected), show(first));
        self.checker.ensure_same([collected, first], law, reason)?;
        self.checker.check_queries(first)?;
        let earliest = self.earliest.as_ref().unwrap_or(first);
        self.checker.check_trimming_of_all(first, earliest)?;
        self.checker.check_removals([first, earliest], &self.first_op, self.timeline.end() + MILLISECOND)?;
        self.checker.check_replacement(earliest, first, self.timeline.end())?;
        // A library's decoder need not be canonical, and may exhaust its memory on damaged bytes.
        if self.checker.meaning(first)?.is_none() {
            self.checker.check_corrupt_states(first)?;
        }
        Ok(())
    }
}

impl<D: DataType> Simulation<Operation> for Replicas<'_, D> {
    type Message = Option<Vec<u8>>;
    type Error = Violation;

    fn write(&mut self, at: u8, operation: &Operation) -> Result<(), Violation> {
        self.coverage.passed.writes += 1;
        let old = self.states[usize::from(at)].clone();
        let update = self.timeline.next_update(at, old.as_deref(), operation);
        let Some(Effect { state, delta, .. }) = self.checker.update(&update)? else {
            self.coverage.passed.refused += 1;
            return Ok(());
        };
        self.checker.check_valid("an updated state", &state)?;
        let most = old.as_ref().map_or(0, Vec::len) + 4 * operation.op.len() + UPDATE_SLACK_BYTES;
        ensure(state.len() <= most, Law::Growth, || format!("{} bytes after an update", state.len()))?;
        if let Some(old) = &old {
            let inflated = self.checker.merge("a state and its successor", &[old, &state])?;
            let reason = || format!("{} becomes {}, their merge is {}", show(old), show(&state), show(&inflated));
            self.checker.ensure_same([&state, &inflated], Law::Inflation, reason)?;
        }
        if let Some(delta) = &delta {
            self.checker.check_valid("a delta", delta)?;
            let parts: Vec<&[u8]> = old.iter().map(Vec::as_slice).chain([delta.as_slice()]).collect();
            let grown = self.checker.merge("a delta", &parts)?;
            let reason =
                || format!("{} and {} make {}, not {}", show_state(&old), show(delta), show(&grown), show(&state));
            self.checker.ensure_same([&grown, &state], Law::Delta, reason)?;
        }
        let same = self.checker.merge("a state twice", &[&state, &state])?;
        self.checker
            .ensure_same([&state, &same], Law::Repetition, || format!("{} twice is {}", show(&state), show(&same)))?;
        self.has_deltas |= delta.is_some();
        if self.earliest.is_none() {
            (self.earliest, self.first_op) = (Some(state.clone()), operation.op.clone());
        }
        self.collect(delta.as_ref().unwrap_or(&state))?;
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
            Some(ours) => {
                if self.checker.is_same(ours, theirs)? {
                    self.coverage.same_meaning += 1;
                } else {
                    self.coverage.tested += 1;
                }
                let joined = self.checker.join(ours, theirs)?;
                self.checker.check_trimming_commutes([ours, theirs], &joined, self.timeline.middle())?;
                joined
            }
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
        self.checker.ensure_same([&left, &right], Law::Grouping, reason)?;
        self.checker.ensure_same([&right, &at_once], Law::Grouping, reason)
    }
}

/// Returns simpler variants of an operation, as candidates for shrinking.
fn simpler(Operation { op, later }: &Operation) -> Vec<Operation> {
    let mut simpler = Vec::new();
    if *later != MILLISECOND {
        simpler.push(Operation { op: op.clone(), later: MILLISECOND });
    }
    for shorter in [&op[..0], &op[..op.len() / 2], &op[..op.len().saturating_sub(1)]] {
        if shorter.len() < op.len() {
            simpler.push(Operation { op: shorter.to_vec(), later: *later });
        }
    }
    simpler
}

fn describe(Operation { op, later }: &Operation) -> String {
    let later = if *later != MILLISECOND { format!(" ({later} ticks later)") } else { String::new() };
    format!("applies {}{later}", literal(op))
}

#[cfg(test)]
mod tests;
