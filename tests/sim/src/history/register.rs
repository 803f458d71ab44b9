//! Decides whether the history of one register is linearizable.
//!
//! The search is that of Wing and Gong, with Lowe's cache of visited states. It knows nothing about Paxos or revisions.
//! Every write has its own value, so the search can stop as soon as it overwrites a value that must still be seen.

use super::TimeUs;
use std::collections::BTreeMap;

/// The most states that the search visits for one register.
const STATES_MAX: usize = 200_000;

/// The value of a register. `None`: the key is absent.
pub type Value = Option<u64>;

/// What an operation requires of the register's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Expect {
    Any,
    Is(Value),
    IsNot(Value),
}

impl Expect {
    #[must_use]
    pub fn holds(self, value: Value) -> bool {
        match self {
            Self::Any => true,
            Self::Is(expected) => value == expected,
            Self::IsNot(other) => value != other,
        }
    }
}

/// One operation on a register. A read expects the value that it returned, and writes nothing.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Call {
    pub began: TimeUs,
    /// `None` if the outcome is unknown. The operation may then take effect at any later time, or never.
    pub ended: Option<TimeUs>,
    pub expect: Expect,
    pub writes: Option<Value>,
}

/// What the rest of a history can tell about an operation with an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Effect {
    expect: Expect,
    /// `None` for a value that never expires, and that no operation names.
    writes: Option<Option<Value>>,
}

impl Effect {
    fn of(call: &Call, calls: &[Call], expiries: &BTreeMap<u64, TimeUs>) -> Self {
        let is_named =
            |value| calls.iter().any(|other| [Expect::Is(value), Expect::IsNot(value)].contains(&other.expect));
        let is_anonymous =
            matches!(call.writes, Some(Some(value)) if !expiries.contains_key(&value) && !is_named(Some(value)));
        Self { expect: call.expect, writes: (!is_anonymous).then_some(call.writes) }
    }
}

struct Search<'a> {
    /// The operations with a known outcome, ordered by their start.
    known: Vec<&'a Call>,
    unknown: Vec<&'a Call>,
    /// What each unknown operation does. The search tries only one of those that do the same.
    effects: Vec<Effect>,
    /// The earliest time at which each value may expire.
    expiries: &'a BTreeMap<u64, TimeUs>,
    /// For each value and set of placed known operations: the sets of unknown operations that the search had used when
    /// it got there.
    visited: BTreeMap<(Value, Vec<bool>), Vec<Vec<bool>>>,
    states: usize,
    /// The first operation that the most successful order could not place.
    stuck_at: usize,
}

/// Checks that the operations have an order that respects their times and in which each one sees what it expects.
/// `expiries` has the earliest time at which each value with a lifetime may vanish.
///
/// # Errors
/// Names the first operation that fits into no order.
pub fn check(calls: &[Call], expiries: &BTreeMap<u64, TimeUs>) -> Result<(), String> {
    let (mut known, unknown): (Vec<&Call>, Vec<&Call>) = calls.iter().partition(|call| call.ended.is_some());
    known.sort_by_key(|call| call.began);
    let mut placed = vec![false; known.len()];
    let mut used = vec![false; unknown.len()];
    let effects = unknown.iter().map(|call| Effect::of(call, calls, expiries)).collect();
    let mut search = Search { known, unknown, effects, expiries, visited: BTreeMap::new(), states: 0, stuck_at: 0 };
    if search.continues(None, None, &mut placed, &mut used) {
        return Ok(());
    }
    let why = if search.states > STATES_MAX { "the search gave up at" } else { "no order explains" };
    Err(format!("{why} {:?}", search.known[search.stuck_at]))
}

impl Search<'_> {
    /// Whether the operations that are not `placed` yet have a valid order that begins with the register at `value`.
    /// If an unknown operation has just written `value`, then `replaced` is the value before it.
    fn continues(
        &mut self,
        value: Value,
        replaced: Option<Value>,
        placed: &mut Vec<bool>,
        used: &mut Vec<bool>,
    ) -> bool {
        let open: Vec<usize> = (0..placed.len()).filter(|i| !placed[*i]).collect();
        let Some(first_end) = open.iter().filter_map(|i| self.known[*i].ended).min() else { return true };
        self.stuck_at = self.stuck_at.max(open[0]);
        if !self.visits(value, placed, used) {
            return false;
        }
        let is_needed = value.is_some() && open.iter().any(|i| self.known[*i].expect == Expect::Is(value));
        let fits = |call: &Call| call.began <= first_end && call.expect.holds(value);
        let next: Vec<usize> = open.into_iter().filter(|i| fits(self.known[*i])).collect();
        // A read that fits can always go first, so the search needs no alternative to it.
        let read = next.iter().copied().find(|i| self.known[*i].writes.is_none());
        for i in read.map_or(next, |read| vec![read]) {
            let call = self.known[i];
            if call.writes.is_none() || !is_needed || call.expect == Expect::Is(value) {
                placed[i] = true;
                if self.continues(call.writes.unwrap_or(value), None, placed, used) {
                    return true;
                }
                placed[i] = false;
            }
        }
        if is_needed || read.is_some() {
            return false;
        }
        let may_expire = value.and_then(|value| self.expiries.get(&value)).is_some_and(|at| *at <= first_end);
        if may_expire && self.continues(None, None, placed, used) {
            return true;
        }
        let mut tried = Vec::new();
        for i in 0..used.len() {
            let call = self.unknown[i];
            // An operation that also fits the replaced value does not need the unknown one before it.
            let is_detour = replaced.is_some_and(|replaced| call.expect.holds(replaced));
            if !used[i] && fits(call) && !is_detour && !tried.contains(&self.effects[i]) {
                tried.push(self.effects[i]);
                used[i] = true;
                if self.continues(call.writes.unwrap_or(value), Some(value), placed, used) {
                    return true;
                }
                used[i] = false;
            }
        }
        false
    }

    /// Records a state of the search. Returns false if the search has been there before with at least as many unknown
    /// operations left to use, or has run out of states.
    fn visits(&mut self, value: Value, placed: &[bool], used: &[bool]) -> bool {
        self.states += 1;
        let earlier = self.visited.entry((value, placed.to_vec())).or_default();
        let is_subset = |before: &Vec<bool>| before.iter().zip(used).all(|(before, now)| before <= now);
        let is_new = self.states <= STATES_MAX && !earlier.iter().any(is_subset);
        earlier.extend(is_new.then(|| used.to_vec()));
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: u64, expect: Expect, began: u64, ended: Option<u64>) -> Call {
        Call { began, ended, expect, writes: Some(Some(value)) }
    }

    fn read(value: Value, began: u64, ended: u64) -> Call {
        Call { began, ended: Some(ended), expect: Expect::Is(value), writes: None }
    }

    fn holds(calls: &[Call]) -> bool {
        check(calls, &BTreeMap::new()).is_ok()
    }

    #[test]
    fn a_value_that_was_read_does_not_go_back() {
        let (first, slow) = (put(1, Expect::Any, 0, Some(1)), put(2, Expect::Any, 2, Some(9)));
        assert!(holds(&[first, slow, read(Some(1), 3, 4), read(Some(2), 5, 6)]));
        assert!(!holds(&[first, slow, read(Some(2), 3, 4), read(Some(1), 5, 6)]));
    }

    #[test]
    fn only_one_of_two_puts_finds_the_key_absent() {
        let claim = |value, ended| put(value, Expect::Is(None), 0, ended);
        assert!(!holds(&[claim(1, Some(5)), claim(2, Some(5))]));
        assert!(holds(&[claim(1, Some(5)), claim(2, None)]));
        assert!(!holds(&[claim(1, Some(5)), claim(2, None), read(Some(2), 6, 7)]));
    }

    #[test]
    fn an_unknown_write_takes_effect_once_at_any_later_time() {
        let calls = [put(1, Expect::Any, 0, None), put(2, Expect::Any, 1, Some(2)), read(Some(1), 8, 9)];
        assert!(holds(&calls));
        assert!(!holds(&[&calls[..], &[read(Some(1), 0, 0)]].concat()));
    }

    #[test]
    fn many_unknown_writes_do_not_exhaust_the_search() {
        let unknown = (10..300).map(|value| put(value, Expect::Any, 0, None));
        let calls: Vec<Call> = unknown.chain([put(1, Expect::Any, 0, Some(1)), read(Some(299), 2, 3)]).collect();
        assert!(holds(&calls));
        let stale = check(&[&calls[..], &[read(None, 4, 5)]].concat(), &BTreeMap::new());
        assert!(stale.is_err_and(|why| why.starts_with("no order explains")));
    }

    #[test]
    fn a_value_vanishes_only_after_its_expiry() {
        let calls = [put(1, Expect::Any, 0, Some(1)), read(None, 4, 5)];
        assert_eq!([5, 6].map(|at| check(&calls, &[(1, at)].into()).is_ok()), [true, false]);
    }
}
