//! Looks for a proof that operations on several registers are not strictly serializable.
//!
//! It begins with the order of their times and revisions, and adds what each read implies, until nothing follows or
//! the order has a cycle. That takes polynomial time, because it never guesses: a read that several writes explain
//! implies nothing yet. Each write has its own value, so only the read of an absent key can be such a read.

use super::TimeUs;
use super::register::{Expect, Value};
use std::collections::BTreeMap;

/// The position of the operation that comes before all others, and leaves each key absent.
const START: usize = 0;

/// A transaction, or a request for one key.
#[derive(Clone, Debug, Default)]
pub struct Step {
    pub began: TimeUs,
    /// `None` if the outcome is unknown. The step then counts only if a read needs it.
    pub ended: Option<TimeUs>,
    /// What the step has found in each key.
    pub reads: Vec<(usize, Expect)>,
    pub writes: Vec<Written>,
}

/// The write of a step to one key.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    pub key: usize,
    pub value: Value,
    /// Known only of a write that has taken effect.
    pub revision: Option<u64>,
    /// The earliest time at which the value may vanish.
    pub expires: Option<TimeUs>,
}

/// A set of steps.
#[derive(Clone, Debug)]
struct Steps(Vec<u64>);

impl Steps {
    fn of(count: usize, members: impl IntoIterator<Item = usize>) -> Self {
        let mut words = vec![0; count.div_ceil(64)];
        members.into_iter().for_each(|at| words[at / 64] |= 1 << (at % 64));
        Self(words)
    }

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] & 1 << (at % 64) != 0
    }

    fn meets(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).any(|(own, other)| own & other != 0)
    }
}

/// What every serial order of a history has in common.
#[derive(Debug)]
pub struct Order {
    steps: Vec<Step>,
    /// For each step, all that come after it.
    after: Vec<Steps>,
    has_effect: Vec<bool>,
    /// The writes of each key, with their steps.
    writes: BTreeMap<usize, Vec<(usize, Written)>>,
    has_changed: bool,
}

impl Order {
    /// Derives the order of `steps`.
    ///
    /// # Errors
    /// Names steps that fit into no order.
    pub fn of(steps: impl IntoIterator<Item = Step>) -> Result<Self, String> {
        let steps: Vec<Step> = std::iter::once(Step::default()).chain(steps).collect();
        let count = steps.len();
        let follows = |at: usize, other: usize| at == START || steps[at].ended.is_some_and(|t| t < steps[other].began);
        let after = (0..count).map(|at| Steps::of(count, (1..count).filter(|other| follows(at, *other)))).collect();
        let mut writes: BTreeMap<usize, Vec<(usize, Written)>> = BTreeMap::new();
        for (at, step) in steps.iter().enumerate() {
            for key in step.reads.iter().map(|(key, _)| *key).chain(step.writes.iter().map(|written| written.key)) {
                let absent = Written { key, value: None, revision: Some(0), expires: None };
                writes.entry(key).or_insert_with(|| vec![(START, absent)]);
            }
            step.writes.iter().for_each(|written| writes.entry(written.key).or_default().push((at, *written)));
        }
        let is_known = |step: &Step| step.ended.is_some() || step.writes.iter().any(|write| write.revision.is_some());
        let has_effect = steps.iter().enumerate().map(|(at, step)| at == START || is_known(step)).collect();
        let mut order = Self { steps, after, has_effect, writes, has_changed: true };
        order.add_revisions()?;
        while std::mem::take(&mut order.has_changed) {
            for at in 0..count {
                let reads = if order.has_effect[at] { order.steps[at].reads.clone() } else { Vec::new() };
                reads.into_iter().try_for_each(|(key, expect)| order.add_read(at, key, expect))?;
            }
        }
        Ok(order)
    }

    fn add_revisions(&mut self) -> Result<(), String> {
        for writes in self.writes.clone().into_values() {
            let mut known: Vec<_> = writes.iter().filter_map(|(at, write)| Some((write.revision?, *at))).collect();
            known.sort_unstable();
            known.array_windows().try_for_each(|[(_, earlier), (_, later)]| self.add(*earlier, *later))?;
        }
        Ok(())
    }

    /// Adds that `earlier` comes before `later`, and all that follows from it.
    fn add(&mut self, earlier: usize, later: usize) -> Result<(), String> {
        if self.after[later].has(earlier) {
            return Err(format!("{:?} comes before and after {:?}", self.steps[earlier], self.steps[later]));
        }
        if !self.after[earlier].has(later) {
            let mut added = self.after[later].clone();
            added.0[later / 64] |= 1 << (later % 64);
            for (_, after) in self.after.iter_mut().enumerate().filter(|(at, set)| *at == earlier || set.has(earlier)) {
                after.0.iter_mut().zip(&added.0).for_each(|(own, added)| *own |= added);
            }
            self.has_changed = true;
        }
        Ok(())
    }

    /// The steps whose write of `key` can meet `expect` at the time `until`.
    fn sources(&self, key: usize, expect: Expect, until: Option<TimeUs>) -> impl Iterator<Item = usize> {
        let may_vanish = move |write: &Written| write.expires.is_some_and(|at| until.is_none_or(|until| at <= until));
        let fits = move |write: &Written| expect.holds(write.value) || expect.holds(None) && may_vanish(write);
        self.writes.get(&key).into_iter().flatten().filter(move |(_, write)| fits(write)).map(|(at, _)| *at)
    }

    /// Adds what follows if only one write can be the latest of `key` before the step `reader`.
    fn add_read(&mut self, reader: usize, key: usize, expect: Expect) -> Result<(), String> {
        let others = self.writes[&key].iter().map(|(at, _)| *at).filter(|at| *at != reader && self.has_effect[*at]);
        let others: Vec<usize> = others.collect();
        let earlier = Steps::of(self.steps.len(), others.iter().copied().filter(|at| self.after[*at].has(reader)));
        let is_possible =
            |at: &usize| *at != reader && !self.after[reader].has(*at) && !self.after[*at].meets(&earlier);
        let sources: Vec<usize> = self.sources(key, expect, self.steps[reader].ended).filter(is_possible).collect();
        let source = match sources[..] {
            [] => return Err(format!("no write of key {key} explains {:?}", self.steps[reader])),
            [source] => source,
            _ => return Ok(()),
        };
        self.has_changed |= !std::mem::replace(&mut self.has_effect[source], true);
        self.add(source, reader)?;
        for other in others.into_iter().filter(|other| *other != source) {
            if self.after[source].has(other) {
                self.add(reader, other)?;
            } else if earlier.has(other) {
                self.add(other, source)?;
            }
        }
        Ok(())
    }

    /// Returns a step of which `values`, one for each key, have only a part. They were read until the time `until`.
    #[must_use]
    pub fn split_by(&self, values: &[Value], until: TimeUs) -> Option<&Step> {
        let sources = |write: &Written| self.sources(write.key, Expect::Is(values[write.key]), Some(until));
        let is_split = |(at, step): &(usize, &Step)| {
            let is_inside = |write| sources(write).all(|source| source == *at || self.after[*at].has(source));
            let is_outside = |write| sources(write).all(|source| self.after[source].has(*at));
            step.writes.iter().any(is_inside) && step.writes.iter().any(is_outside)
        };
        let is_shown =
            |step: &Step| step.writes.iter().any(|write| write.value.is_some_and(|_| write.value == values[write.key]));
        let counted = self.steps.iter().enumerate().filter(|(at, step)| self.has_effect[*at] || is_shown(step));
        counted.filter(|(_, step)| step.writes.len() > 1).find(is_split).map(|(_, step)| step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(began: u64, ended: Option<u64>, reads: &[(usize, Value)], writes: &[(usize, Value)]) -> Step {
        let reads = reads.iter().map(|(key, value)| (*key, Expect::Is(*value))).collect();
        let writes = writes.iter().map(|&(key, value)| Written { key, value, revision: None, expires: None }).collect();
        Step { began, ended, reads, writes }
    }

    fn holds(steps: &[&Step]) -> bool {
        Order::of(steps.iter().copied().cloned()).is_ok()
    }

    #[test]
    fn two_transactions_do_not_both_miss_the_write_of_the_other() {
        let one = step(0, Some(9), &[(0, None)], &[(1, Some(1))]);
        assert!(holds(&[&one, &step(0, Some(9), &[(1, Some(1))], &[(0, Some(2))])]));
        assert!(!holds(&[&one, &step(0, Some(9), &[(1, None)], &[(0, Some(2))])]));
    }

    #[test]
    fn a_transaction_with_an_unknown_outcome_has_all_its_writes_or_none() {
        let unknown = step(0, None, &[], &[(0, Some(1)), (1, Some(2))]);
        let (sees, misses) = (step(1, Some(2), &[(0, Some(1))], &[]), step(3, Some(4), &[(1, None)], &[]));
        assert!(holds(&[&unknown, &sees]) && holds(&[&unknown, &misses]));
        assert!(!holds(&[&unknown, &sees, &misses]));
        assert!(holds(&[&unknown, &sees, &misses, &step(0, None, &[], &[(1, None)])]));
    }

    #[test]
    fn an_absent_key_needs_a_delete_at_the_instant_of_the_other_reads() {
        let put = step(1, Some(2), &[], &[(0, Some(1)), (1, Some(2))]);
        let delete = step(3, Some(4), &[], &[(0, None), (1, Some(3))]);
        let read = |second| step(0, Some(9), &[(0, None), (1, second)], &[]);
        assert_eq!([None, Some(2), Some(3)].map(|second| holds(&[&put, &delete, &read(second)])), [true, false, true]);
    }

    #[test]
    fn a_copy_may_have_later_writes_but_no_half_of_a_transaction() {
        let both = step(0, Some(1), &[], &[(0, Some(1)), (1, Some(2))]);
        let order = Order::of([both, step(2, Some(3), &[], &[(0, Some(3))])]).unwrap();
        let copies = [[None, None], [Some(1), Some(2)], [Some(3), Some(2)], [Some(3), None], [None, Some(2)]];
        assert_eq!(copies.map(|values| order.split_by(&values, 9).is_some()), [false, false, false, true, true]);
    }
}
