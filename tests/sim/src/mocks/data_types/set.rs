//! A mock observed-remove set (OR-set). It stores each element with the id (dot) of the operation that added it.

use super::{Actor, Numbers, encode};
use bytes::Bytes;
use mks_logic::port::{Edit, TypeError};
use std::collections::{BTreeMap, BTreeSet};

/// A version vector: the counter of each actor's latest addition.
type Seen = BTreeMap<Actor, u64>;
type Add = (u64, Actor, u64);

#[derive(Default)]
pub(super) struct Set {
    pub(super) elements: BTreeSet<Add>,
    seen: Seen,
    /// For each expired value, by the time at which it was found expired and by what it had seen: its elements that
    /// nobody has removed.
    expired: BTreeMap<(u64, Seen), BTreeSet<u64>>,
}

fn covers(seen: &Seen, (_, actor, counter): &Add) -> bool {
    seen.get(actor).is_some_and(|latest| latest >= counter)
}

impl Set {
    pub(super) fn add(&mut self, element: u64, actor: Actor, counter: u64) {
        self.seen.insert(actor, counter);
        self.elements.insert((element, actor, counter));
    }

    pub(super) fn remove(&mut self, element: u64) {
        self.elements.retain(|(known, ..)| *known != element);
        self.expired.values_mut().for_each(|left| _ = left.remove(&element));
    }

    pub(super) fn join(states: &[Bytes]) -> Result<Self, TypeError> {
        let mut joined = Self::default();
        for state in states {
            let other = Self::read(state)?;
            let stays = |one: &Self, other: &Self| -> Vec<Add> {
                let stays = |add: &&Add| other.elements.contains(*add) || !covers(&other.seen, add);
                one.elements.iter().filter(stays).copied().collect()
            };
            joined.elements = stays(&joined, &other).into_iter().chain(stays(&other, &joined)).collect();
            for (actor, counter) in other.seen {
                let known = joined.seen.entry(actor).or_default();
                *known = counter.max(*known);
            }
            for (value, theirs) in other.expired {
                joined.expired.entry(value).and_modify(|left| *left = &*left & &theirs).or_insert(theirs);
            }
        }
        let Self { elements, expired, .. } = &mut joined;
        elements.retain(|add| expired.iter().all(|((_, seen), left)| left.contains(&add.0) || !covers(seen, add)));
        Ok(joined)
    }

    pub(super) fn edit(mut self, edit: Edit) -> Self {
        let elements = self.elements.iter().map(|(element, ..)| *element);
        match edit {
            Edit::Clear(_) => unreachable!("the set trims"),
            Edit::Expire(now) => {
                self.expired.extend((!self.seen.is_empty()).then(|| ((now.0, self.seen), elements.collect())));
                Self { expired: self.expired, ..Self::default() }
            }
            Edit::Restate(dot, _) => {
                let mut restated = Self::default();
                elements.for_each(|element| restated.add(element, (dot.node.0, dot.incarnation.0), dot.counter));
                restated
            }
            Edit::Forget(stable) => {
                self.expired.retain(|(time, _), _| *time > stable.0);
                self
            }
        }
    }

    pub(super) fn read(state: &Bytes) -> Result<Self, TypeError> {
        let mut numbers = Numbers::of(state)?;
        let seen = |numbers: &mut Numbers| -> Result<Seen, TypeError> {
            (0..numbers.next()?).map(|_| Ok((numbers.actor()?, numbers.next()?))).collect()
        };
        let mut set = Self { seen: seen(&mut numbers)?, ..Self::default() };
        for _ in 0..numbers.next()? {
            set.elements.insert((numbers.next()?, numbers.actor()?, numbers.next()?));
        }
        for _ in 0..numbers.next()? {
            set.expired.insert((numbers.next()?, seen(&mut numbers)?), numbers.list()?.into_iter().collect());
        }
        Ok(set)
    }

    pub(super) fn bytes(self) -> Bytes {
        let seen = |seen: Seen| {
            let count = seen.len() as u64;
            [count]
                .into_iter()
                .chain(seen.into_iter().flat_map(|((node, incarnation), last)| [node, incarnation, last]))
        };
        let mut numbers: Vec<u64> = seen(self.seen).chain([self.elements.len() as u64]).collect();
        numbers
            .extend(self.elements.iter().flat_map(|(element, actor, counter)| [*element, actor.0, actor.1, *counter]));
        numbers.push(self.expired.len() as u64);
        for ((time, known), left) in self.expired {
            numbers.extend([time].into_iter().chain(seen(known)).chain([left.len() as u64]).chain(left));
        }
        encode(numbers.into_iter())
    }
}
