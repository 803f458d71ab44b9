//! Mocks of two CRDT plugins: a counter and an observed-remove set.
//!
//! The mocks reveal more than the real plugins, so that the invariants can check each operation. For example, a read of
//! the counter lists all its increments.
//!
//! An actor is one node between two restarts. Both merges rely on an actor always seeing its own earlier operations:
//!
//! - The counter keeps each actor's longer list of increments.
//! - The set drops an element if one state has seen it added but no longer contains it.

use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{NewState, ResolverHash, TypeError};
use std::collections::{BTreeMap, BTreeSet};

pub const COUNTER_PLUGIN: ResolverHash = ResolverHash([3; 32]);
pub const SET_PLUGIN: ResolverHash = ResolverHash([4; 32]);
/// The query that [`id`] answers.
pub const ID_QUERY: Bytes = Bytes::from_static(b"id");
/// Begins the operation that replaces all increments of a linearizable counter by one.
pub const REPLACE: &[u8] = b"=";

/// A CRDT actor: a node id and that node's incarnation (start number).
type Actor = (u64, u64);

/// A mock counter CRDT that lists the operations of each actor in order. A merge keeps each actor's longer list.
#[derive(Default)]
struct Counter(BTreeMap<Actor, Vec<u64>>);

/// A mock observed-remove set (OR-set). It stores each element with the id (dot) of the operation that added the
/// element. A version vector records each actor's latest addition.
#[derive(Default)]
struct Set {
    elements: BTreeSet<(u64, Actor, u64)>,
    seen: BTreeMap<Actor, u64>,
}

/// Merges the CRDT `states`, and applies an operation to the result.
///
/// # Errors
/// If a state or the operation is malformed.
pub fn apply(plugin: ResolverHash, dot: Dot, states: &[Bytes], operation: &[u8]) -> Result<NewState, TypeError> {
    let actor = (dot.node.0, dot.incarnation.0);
    let state = if plugin == COUNTER_PLUGIN {
        let mut counter = Counter::join(states)?;
        let replacement = operation.strip_prefix(REPLACE).filter(|value| value.len() == 8);
        counter.0.retain(|_, _| replacement.is_none());
        counter.0.entry(actor).or_default().push(number(replacement.unwrap_or(operation))?);
        counter.bytes()
    } else {
        let mut set = Set::join(states)?;
        let (word, element) = operation.split_first().ok_or_else(malformed)?;
        let element = number(element)?;
        if *word == b'+' {
            set.seen.insert(actor, dot.counter);
            set.elements.insert((element, actor, dot.counter));
        } else {
            set.elements.retain(|(known, ..)| *known != element);
        }
        set.bytes()
    };
    Ok(NewState { state, reply: None })
}

/// Merges several states of a mock CRDT into one.
///
/// # Errors
/// If a state is malformed.
pub fn join(plugin: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
    if plugin == COUNTER_PLUGIN { Ok(Counter::join(states)?.bytes()) } else { Ok(Set::join(states)?.bytes()) }
}

/// Merges the CRDT `states`, and returns the increments of a counter or the elements of a set. Each increment or
/// element is encoded in eight bytes.
///
/// # Errors
/// If a state is malformed.
pub fn view(plugin: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
    let shown: Vec<u64> = if plugin == COUNTER_PLUGIN {
        Counter::join(states)?.0.into_values().flatten().collect()
    } else {
        Set::join(states)?.elements.into_iter().map(|(element, ..)| element).collect()
    };
    Ok(shown.into_iter().flat_map(u64::to_be_bytes).collect::<Vec<u8>>().into())
}

/// Removes the elements of a set that were added before `cutoff`. The counter of each dot is a timestamp.
///
/// # Errors
/// If the state is malformed.
pub fn drop_before(state: &Bytes, cutoff: Hlc) -> Result<Bytes, TypeError> {
    let mut set = Set::read(state)?;
    set.elements.retain(|(.., counter)| *counter >= cutoff.0);
    Ok(set.bytes())
}

/// Returns three numbers about the increments of a linearizable counter: the first, their count, and the last.
///
/// # Errors
/// If a state is malformed, or has no increment.
pub fn id(states: &[Bytes]) -> Result<Bytes, TypeError> {
    let all = numbers(&view(COUNTER_PLUGIN, states)?)?;
    let (first, last) = all.first().zip(all.last()).ok_or_else(malformed)?;
    Ok(encode([*first, all.len() as u64, *last].into_iter()))
}

impl Counter {
    fn join(states: &[Bytes]) -> Result<Self, TypeError> {
        let mut joined = Self::default();
        for state in states {
            let mut numbers = numbers(state)?.into_iter();
            while let Some(node) = numbers.next() {
                let mut next = || numbers.next().ok_or_else(malformed);
                let (incarnation, length) = (next()?, next()?);
                let list = (0..length).map(|_| next()).collect::<Result<Vec<u64>, _>>()?;
                let known = joined.0.entry((node, incarnation)).or_default();
                if (list.len(), &list) > (known.len(), known) {
                    *known = list;
                }
            }
        }
        Ok(joined)
    }

    fn bytes(self) -> Bytes {
        let row = |((node, incarnation), list): (Actor, Vec<u64>)| {
            [node, incarnation, list.len() as u64].into_iter().chain(list).collect::<Vec<u64>>()
        };
        encode(self.0.into_iter().flat_map(row))
    }
}

impl Set {
    fn join(states: &[Bytes]) -> Result<Self, TypeError> {
        let mut joined = Self::default();
        for state in states {
            let other = Self::read(state)?;
            let has_seen = |set: &Self, actor: &Actor, counter: u64| set.seen.get(actor).is_some_and(|h| *h >= counter);
            let stays = |one: &Self, other: &Self| -> Vec<(u64, Actor, u64)> {
                let stays = |add: &&(u64, Actor, u64)| other.elements.contains(*add) || !has_seen(other, &add.1, add.2);
                one.elements.iter().filter(stays).copied().collect()
            };
            joined.elements = stays(&joined, &other).into_iter().chain(stays(&other, &joined)).collect();
            for (actor, counter) in other.seen {
                let known = joined.seen.entry(actor).or_default();
                *known = counter.max(*known);
            }
        }
        Ok(joined)
    }

    fn read(state: &Bytes) -> Result<Self, TypeError> {
        let mut numbers = numbers(state)?.into_iter();
        let mut next = || numbers.next().ok_or_else(malformed);
        let mut set = Self::default();
        for _ in 0..next()? {
            let actor = (next()?, next()?);
            set.seen.insert(actor, next()?);
        }
        for _ in 0..next()? {
            set.elements.insert((next()?, (next()?, next()?), next()?));
        }
        Ok(set)
    }

    fn bytes(self) -> Bytes {
        let seen = self.seen.iter().flat_map(|((node, incarnation), last)| [*node, *incarnation, *last]);
        let adds = self.elements.iter().flat_map(|(element, actor, counter)| [*element, actor.0, actor.1, *counter]);
        let counts = [self.seen.len() as u64, self.elements.len() as u64];
        encode(std::iter::once(counts[0]).chain(seen).chain([counts[1]]).chain(adds))
    }
}

fn malformed() -> TypeError {
    TypeError::Failed("malformed state or operation".into())
}

fn number(bytes: &[u8]) -> Result<u64, TypeError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| malformed())
}

fn numbers(bytes: &[u8]) -> Result<Vec<u64>, TypeError> {
    bytes.chunks(8).map(number).collect()
}

fn encode(numbers: impl Iterator<Item = u64>) -> Bytes {
    numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>().into()
}
