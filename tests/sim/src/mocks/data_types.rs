//! Mocks of two CRDT plugins: a counter and an observed-remove set.
//!
//! The mocks reveal more than the real plugins, so that the invariants can check each operation. For example, a read of
//! the counter lists all its increments.
//!
//! An actor is one node between two restarts. Both merges rely on an actor always seeing its own earlier operations:
//!
//! - The counter keeps each actor's longer list of increments.
//! - The set drops an element if one state has seen it added but no longer contains it.
//!
//! Both keep removals as the built-in types do.

mod counter;
mod set;

use bytes::Bytes;
use counter::Counter;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{Edit, NewState, ResolverHash, TypeError};
use set::Set;

pub const COUNTER_PLUGIN: ResolverHash = ResolverHash([3; 32]);
pub const SET_PLUGIN: ResolverHash = ResolverHash([4; 32]);
/// The query that [`id`] answers.
pub const ID_QUERY: Bytes = Bytes::from_static(b"id");
/// Begins the operation that replaces all increments of a linearizable counter by one.
pub const REPLACE: &[u8] = b"=";

/// A CRDT actor: a node id and that node's incarnation (start number).
type Actor = (u64, u64);

/// Reads the numbers of a state.
struct Numbers(std::vec::IntoIter<u64>);

/// Merges the CRDT `states`, and applies an operation to the result.
///
/// # Errors
/// If a state or the operation is malformed.
pub fn apply(plugin: ResolverHash, dot: Dot, states: &[Bytes], operation: &[u8]) -> Result<NewState, TypeError> {
    let actor = (dot.node.0, dot.incarnation.0);
    let state = if plugin == COUNTER_PLUGIN {
        let mut counter = Counter::join(states)?;
        let replacement = operation.strip_prefix(REPLACE).filter(|value| value.len() == 8);
        counter.lists.retain(|_, _| replacement.is_none());
        counter.lists.entry(actor).or_default().push(number(replacement.unwrap_or(operation))?);
        counter.bytes()
    } else {
        let mut set = Set::join(states)?;
        let (word, element) = operation.split_first().ok_or_else(malformed)?;
        let element = number(element)?;
        if *word == b'+' {
            set.add(element, actor, dot.counter);
        } else {
            set.remove(element);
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
        Counter::join(states)?.increments()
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

/// Calls a function of the interface `removals`.
///
/// # Errors
/// If the state is malformed.
pub fn edit(plugin: ResolverHash, state: &Bytes, edit: Edit) -> Result<Bytes, TypeError> {
    if plugin == COUNTER_PLUGIN {
        Ok(Counter::join(std::slice::from_ref(state))?.edit(edit).bytes())
    } else {
        Ok(Set::read(state)?.edit(edit).bytes())
    }
}

/// A state with one increment or element, as a client imports it. All such states have the same dot, as those from one
/// backup do. So other states may have seen and removed that dot.
#[must_use]
pub fn exported(plugin: ResolverHash, value: u64) -> Bytes {
    if plugin == COUNTER_PLUGIN {
        let mut counter = Counter::default();
        counter.lists.insert((0, 0), vec![value]);
        counter.bytes()
    } else {
        let mut set = Set::default();
        set.add(value, (0, 0), 1);
        set.bytes()
    }
}

/// The increment or element of an [`exported`] state.
///
/// # Panics
/// If it is another state.
#[must_use]
pub fn exported_value(state: &[u8]) -> u64 {
    numbers(state).ok().and_then(|numbers| numbers.into_iter().max()).expect("an exported state")
}

impl Numbers {
    fn of(state: &[u8]) -> Result<Self, TypeError> {
        Ok(Self(numbers(state)?.into_iter()))
    }

    fn next(&mut self) -> Result<u64, TypeError> {
        self.0.next().ok_or_else(malformed)
    }

    fn actor(&mut self) -> Result<Actor, TypeError> {
        Ok((self.next()?, self.next()?))
    }

    /// Reads a length, and that many numbers.
    fn list(&mut self) -> Result<Vec<u64>, TypeError> {
        (0..self.next()?).map(|_| self.next()).collect()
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
