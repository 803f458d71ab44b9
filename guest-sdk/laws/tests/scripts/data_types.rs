//! Data types: comparison by meaning, and counterexamples as scripts.

use crate::{script, unexpected, violation};
use mks_laws::{
    DataType, Effect, Gap, Law, Life, Options, Outcome, Rigor, UNREADABLE, Update, check_data_type, examine_data_type,
    play_data_type,
};
use std::cell::Cell;
use std::collections::BTreeSet;

type Called<T> = Result<Result<T, String>, String>;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Bug {
    Traps,
    ShufflesAlways,
    ShufflesWhenWarm,
    Unsorted,
    KeepsFirst,
    KeepsLast,
    DropsThird,
    Duplicates,
    EmptyDelta,
    EmptyDiff,
    Bloats,
    Unreadable,
    InvalidWithoutReason,
    RefusesAll,
    ConstantMeaning,
}

/// A set of bytes. With a meaning, it keeps them in the order of their arrival, as libraries do.
#[derive(Default)]
pub(crate) struct Set {
    has_meaning: bool,
    bug: Option<Bug>,
    merges: Cell<usize>,
}

impl Set {
    fn new(has_meaning: bool, bug: Bug) -> Self {
        Self { has_meaning, bug: Some(bug), ..Self::default() }
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn union(&self, parts: &[&[u8]]) -> Vec<u8> {
        let mut seen = BTreeSet::new();
        let all: Vec<u8> = parts.concat().into_iter().filter(|byte| seen.insert(*byte)).collect();
        if self.has_meaning || self.has(Bug::Unsorted) { all } else { sorted(&all) }
    }
}

fn sorted(state: &[u8]) -> Vec<u8> {
    let mut sorted = state.to_vec();
    sorted.sort_unstable();
    sorted
}

impl DataType for Set {
    fn update(&self, _: Life, update: &Update<'_>) -> Called<Effect> {
        let state = match self.bug {
            // To reproduce this, a script needs a long operation, and the exact clock and replica.
            Some(Bug::Traps) if update.op.len() > 200 && update.now % 4 == 3 && update.node == 3 => {
                return Err("trap".into());
            }
            Some(Bug::Unreadable) => return Ok(Err(UNREADABLE.into())),
            Some(Bug::Bloats) => vec![0; 20_000],
            _ if update.op.is_empty() || self.has(Bug::RefusesAll) => return Ok(Err("add what?".into())),
            _ => self.union(&[update.state.unwrap_or_default(), update.op]),
        };
        let reply = Some(state.len().to_string().into());
        Ok(Ok(Effect { state, delta: self.has(Bug::EmptyDelta).then(Vec::new), reply }))
    }

    fn merge(&self, life: Life, states: &[&[u8]]) -> Called<Vec<u8>> {
        self.merges.set(self.merges.get() + 1);
        let reversed = || self.union(states).into_iter().rev().collect();
        Ok(Ok(match self.bug {
            Some(Bug::ShufflesAlways) if self.merges.get().is_multiple_of(2) => reversed(),
            Some(Bug::ShufflesWhenWarm) if life == Life::Warm => reversed(),
            Some(Bug::KeepsFirst) => states[0].to_vec(),
            Some(Bug::KeepsLast) => states[states.len() - 1].to_vec(),
            Some(Bug::DropsThird) => self.union(&states[..states.len().min(2)]),
            Some(Bug::Duplicates) => states.concat(),
            _ => self.union(states),
        }))
    }

    fn query(&self, _: Life, state: &[u8], question: &[u8]) -> Called<Vec<u8>> {
        Ok(match question {
            b"" => Ok(state.to_vec()),
            b"count" => Ok(state.len().to_string().into()),
            _ => Err("unknown question".into()),
        })
    }

    fn validate(&self, _: Life, state: &[u8]) -> Called<()> {
        if self.has(Bug::InvalidWithoutReason) {
            return Ok(Err(String::new()));
        }
        Ok(if self.has_meaning || self.union(&[state]) == state { Ok(()) } else { Err("no set".into()) })
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(Some(vec![seed.to_le_bytes()[0]; if self.has(Bug::Traps) { 210 } else { 1 }]))
    }

    fn diff(&self, _: Life, _: &[u8], _: &[u8]) -> Option<Called<Option<Vec<u8>>>> {
        self.has(Bug::EmptyDiff).then_some(Ok(Ok(None)))
    }

    fn meaning(&self, state: &[u8]) -> Option<Called<Vec<u8>>> {
        self.has_meaning.then(|| Ok(Ok(if self.has(Bug::ConstantMeaning) { Vec::new() } else { sorted(state) })))
    }

    fn has_fresh_instances(&self) -> bool {
        true
    }
}

const OPTIONS: Options = Options { seed: 1, cases: 200, until: None };

fn gap(set: &Set) -> Option<Gap> {
    examine_data_type(set, Rigor::Full, &OPTIONS).unwrap_or_else(|broken| panic!("{broken}")).gap()
}

#[test]
fn with_a_meaning_bytes_may_depend_on_the_order_of_merges_and_on_a_reused_instance() {
    assert_eq!(gap(&Set::default()), None);
    assert_eq!(gap(&Set::new(true, Bug::Unsorted)), None);
    assert_eq!(gap(&Set::new(true, Bug::ShufflesWhenWarm)), None);
}

#[test]
fn refused_operations_and_a_constant_meaning_are_no_evidence() {
    assert_eq!(gap(&Set::new(false, Bug::RefusesAll)), Some(Gap::AllRefused));
    let blind = Set::new(true, Bug::ConstantMeaning);
    assert_eq!(gap(&blind), Some(Gap::OneMeaning));
    assert!(check_data_type(&blind, &OPTIONS).expect_err("no evidence").reason.contains("no law was checked"));
}

#[test]
fn each_bug_is_caught_and_its_script_shows_the_same_failure() {
    for (has_meaning, bug, laws) in [
        (false, Bug::Traps, &[Law::Answer][..]),
        (false, Bug::ShufflesWhenWarm, &[Law::Memory]),
        (false, Bug::Unsorted, &[Law::Order]),
        (false, Bug::Unreadable, &[Law::Validity]),
        (false, Bug::InvalidWithoutReason, &[Law::Validity]),
        (true, Bug::ShufflesAlways, &[Law::Function]),
        (true, Bug::KeepsFirst, &[Law::Inflation, Law::Order]),
        (true, Bug::KeepsLast, &[Law::Order, Law::Grouping]),
        (true, Bug::DropsThird, &[Law::Grouping]),
        (true, Bug::Duplicates, &[Law::Repetition]),
        (true, Bug::EmptyDelta, &[Law::Delta]),
        (true, Bug::EmptyDiff, &[Law::Summary]),
        (true, Bug::Bloats, &[Law::Growth]),
    ] {
        let mut found = BTreeSet::new();
        for seed in 0..30 {
            let broken = check_data_type(&Set::new(has_meaning, bug), &Options { seed, ..OPTIONS }).expect_err("a bug");
            let played = play_data_type(&Set::new(has_meaning, bug), &script(&broken.history), drop).expect("a script");
            if broken.law == Law::Function {
                assert_eq!(played.map(|played| played.law), Some(Law::Function), "{broken}");
            } else {
                assert_eq!(played, violation(&broken), "{broken}");
            }
            found.insert(broken.law.name());
        }
        assert_eq!(found, laws.iter().map(|law| law.name()).collect(), "{bug:?}");
    }
}

#[test]
fn a_script_shows_each_replica_after_each_step() {
    let text = "\u{feff}A applies ba\r\n\r\n# a partition\r\nA->B, lost\r\nB shows nothing # yet\r\nA applies \"\"
        A applies x'63' (2 ticks later)\nmessage 1 -> B\nB shows ab\nB shows abc
        B applies @two words.bin\nB shows x'61 62 FF'\nask count\nA shows 3\nask what\nA shows 3";
    let mut steps = Vec::new();
    assert_eq!(play_data_type(&Set::default(), &script(text), |step| steps.push(step)), Ok(None));
    assert_eq!(unexpected(&steps), [10, 16]);
    assert_eq!(steps[0].views, [('A', Ok(vec![b"ab".to_vec()])), ('B', Ok(Vec::new()))]);
    assert_eq!(steps[0].outcome, Outcome::Replied(b"2".to_vec()));
    assert_eq!(steps[3].outcome, Outcome::Refused("add what?".into()));
}

#[test]
fn a_carriage_return_ends_a_line_and_a_colon_is_not_taken_for_a_part_of_the_value() {
    let refused = play_data_type(&Set::default(), &script("A applies a\rA applies: b"), drop).expect_err("a colon");
    assert_eq!(refused.line, 2);
}
