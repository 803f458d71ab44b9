//! A mock counter that lists the operations of each actor in order. A merge keeps each actor's longer list.

use super::{Actor, Numbers, encode};
use bytes::Bytes;
use mks_logic::port::{Edit, TypeError};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Counter {
    pub(super) lists: BTreeMap<Actor, Vec<u64>>,
    /// For each actor of a deleted or expired value: how many of its operations were seen, how many of them were
    /// deleted, and when that last changed.
    past: BTreeMap<Actor, [u64; 3]>,
    /// Imports from before this time are deleted.
    cleared_at: u64,
    /// The time and the increments of the latest import.
    import: (u64, Vec<u64>),
}

impl Counter {
    pub(super) fn join(states: &[Bytes]) -> Result<Self, TypeError> {
        let mut joined = Self::default();
        for state in states {
            let mut numbers = Numbers::of(state)?;
            for _ in 0..numbers.next()? {
                let (actor, list) = (numbers.actor()?, numbers.list()?);
                let known = joined.lists.entry(actor).or_default();
                if (list.len(), &list) > (known.len(), known) {
                    *known = list;
                }
            }
            for _ in 0..numbers.next()? {
                joined.remember(numbers.actor()?, [numbers.next()?, numbers.next()?, numbers.next()?]);
            }
            joined.cleared_at = joined.cleared_at.max(numbers.next()?);
            joined.import = joined.import.max((numbers.next()?, numbers.list()?));
        }
        let Self { lists, past, .. } = &mut joined;
        lists.retain(|actor, list| past.get(actor).is_none_or(|[_, cleared, _]| list.len() as u64 > *cleared));
        if joined.import.0 < joined.cleared_at {
            joined.import = Default::default();
        }
        Ok(joined)
    }

    fn remember(&mut self, actor: Actor, past: [u64; 3]) {
        let known = self.past.entry(actor).or_default();
        *known = std::array::from_fn(|i| known[i].max(past[i]));
    }

    pub(super) fn increments(&self) -> Vec<u64> {
        let cleared = |actor| self.past.get(actor).map_or(0, |[_, cleared, _]| *cleared as usize);
        let left = self.lists.iter().flat_map(|(actor, list)| list.iter().skip(cleared(actor)));
        self.import.1.iter().chain(left).copied().collect()
    }

    pub(super) fn edit(mut self, edit: Edit) -> Self {
        match edit {
            Edit::Expire(now) => {
                for (actor, list) in std::mem::take(&mut self.lists) {
                    self.remember(actor, [list.len() as u64, 0, now.0]);
                }
                self.import = Default::default();
            }
            Edit::Clear(now) => {
                self = self.edit(Edit::Expire(now));
                for [seen, cleared, time] in self.past.values_mut().filter(|[seen, cleared, _]| cleared < seen) {
                    (*cleared, *time) = (*seen, now.0.max(*time));
                }
                self.cleared_at = self.cleared_at.max(now.0);
            }
            Edit::Restate(_, now) => {
                let import = (now.0, self.increments());
                let replaced =
                    |(actor, list): (Actor, Vec<u64>)| (actor, [list.len() as u64, list.len() as u64, now.0]);
                self = Self { past: self.lists.into_iter().map(replaced).collect(), import, ..Self::default() };
            }
            Edit::Forget(stable) => {
                let lists = &self.lists;
                self.past
                    .retain(|actor, [_, cleared, time]| *time > stable.0 || *cleared > 0 && lists.contains_key(actor));
                self.cleared_at = if self.cleared_at > stable.0 { self.cleared_at } else { 0 };
            }
        }
        self
    }

    pub(super) fn bytes(self) -> Bytes {
        let mut numbers = vec![self.lists.len() as u64];
        for ((node, incarnation), list) in self.lists {
            numbers.extend([node, incarnation, list.len() as u64].into_iter().chain(list));
        }
        numbers.push(self.past.len() as u64);
        for ((node, incarnation), past) in self.past {
            numbers.extend([node, incarnation].into_iter().chain(past));
        }
        let (time, increments) = self.import;
        encode(numbers.into_iter().chain([self.cleared_at, time, increments.len() as u64]).chain(increments))
    }
}
