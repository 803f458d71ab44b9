//! Workloads generate the operations of clients. Each workload is a file with one function, `generate`.

mod additions;
mod batches;
mod carts;
mod counts;
mod deletes;
mod graves;
mod joins;
mod registers;
mod sets;

use crate::dice::Dice;
use crate::history::Saw;
use bytes::Bytes;
use mks_logic::model::context::Context;
use mks_logic::model::id::Key;
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Puts and gets.
    Registers,
    /// Puts, gets and deletes.
    Deletes,
    /// Batches that write several keys.
    Batches,
    /// Deletes of keys that are then unused until their tombstones are purged.
    Graves,
    /// Writes that supersede the siblings that the client has read.
    Carts,
    /// Chains of writes, each with the context of the previous write.
    Sets,
    /// The operations of `Carts`, with a resolver that merges siblings into one value on reads.
    Unions,
    /// Puts of single values, which owners merge on writes.
    Joins,
    /// Operations on a counter CRDT.
    Counts,
    /// Operations on a set CRDT. Each element is added once.
    Additions,
}

impl Kind {
    /// The last-write-wins workloads, except `Tombstones`, which has its own plans.
    pub const PLAIN: &'static [Self] = &[Self::Registers, Self::Deletes, Self::Batches];
    /// The workloads for causal keyspaces that keep siblings.
    pub const CAUSAL: &'static [Self] = &[Self::Carts, Self::Sets];
    /// The workloads for keyspaces with a data type.
    pub const TYPED: &'static [Self] = &[Self::Counts, Self::Additions];

    /// Whether the workload's keyspace is causal and keeps siblings.
    #[must_use]
    pub const fn is_causal(self) -> bool {
        matches!(self, Self::Carts | Self::Sets | Self::Unions) || self.is_typed()
    }

    /// Whether a resolver merges the values of siblings, so that a read returns one value.
    #[must_use]
    pub const fn is_merged(self) -> bool {
        matches!(self, Self::Unions) || self.is_joined()
    }

    /// Whether owners merge values when they store a write.
    #[must_use]
    pub const fn is_joined(self) -> bool {
        matches!(self, Self::Joins)
    }

    /// Whether the workload's keyspace has a data type.
    #[must_use]
    pub const fn is_typed(self) -> bool {
        matches!(self, Self::Counts | Self::Additions)
    }

    /// Returns a read of `key`: a view for a data type, and otherwise a get.
    #[must_use]
    pub fn look(self, key: Key) -> Operation {
        if self.is_typed() { Operation::View { key, question: Bytes::new() } } else { Operation::Get { key } }
    }

    /// Returns a put of `value`, or the data type operation that adds `value`.
    #[must_use]
    pub fn write(self, key: Key, value: Bytes) -> Operation {
        match self {
            Self::Counts => Operation::Apply { key, operation: value },
            Self::Additions => Operation::Apply { key, operation: [b"+", &value[..]].concat().into() },
            _ => Operation::Put { key, value },
        }
    }

    /// The name for `--workload`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Registers => "registers",
            Self::Deletes => "deletes",
            Self::Batches => "batches",
            Self::Graves => "tombstones",
            Self::Carts => "carts",
            Self::Sets => "sets",
            Self::Unions => "unions",
            Self::Joins => "joins",
            Self::Counts => "counts",
            Self::Additions => "additions",
        }
    }

    /// Generates a client's next operation.
    pub fn invent(self, work: &mut Work<'_>) -> Invented {
        match self {
            Self::Registers => registers::invent(work).into(),
            Self::Deletes => deletes::invent(work).into(),
            Self::Batches => batches::invent(work).into(),
            Self::Graves => graves::invent(work).into(),
            Self::Carts | Self::Unions => carts::invent(work),
            Self::Joins => joins::invent(work).into(),
            Self::Sets => sets::invent(work),
            Self::Counts => counts::invent(work),
            Self::Additions => additions::invent(work),
        }
    }
}

/// A generated operation, with the causal context of its client.
#[derive(Debug)]
pub struct Invented {
    pub operation: Operation,
    /// The context that a put or delete carries.
    pub context: Option<Context>,
    /// The values that the client has seen, for each part of the operation. Empty if the client has seen no values.
    pub saw: Vec<Saw>,
}

impl From<Operation> for Invented {
    fn from(operation: Operation) -> Self {
        Self { operation, context: None, saw: Vec::new() }
    }
}

/// What a client has seen of a key.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The context of the last reply.
    pub context: Option<Context>,
    /// The values that the client read with `context`, or wrote.
    pub saw: Saw,
}

/// The inputs from which a workload generates an operation.
#[derive(Debug)]
pub struct Work<'a> {
    pub dice: &'a mut Dice,
    pub keys: &'a [Key],
    /// The last value that was written.
    pub serial: &'a mut u64,
    /// What the client has seen, by key index.
    pub known: &'a BTreeMap<usize, Known>,
    /// Each key gets one value before it is deleted, instead of several values.
    pub once: bool,
}

impl Work<'_> {
    /// Picks the index of a random key.
    fn at(&mut self) -> usize {
        self.dice.below(self.keys.len() as u64) as usize
    }

    fn get(&self, at: usize) -> Invented {
        Operation::Get { key: self.keys[at].clone() }.into()
    }

    /// Returns a put of a new value. If `informed`, the put supersedes the values that the client has seen.
    fn put(&mut self, at: usize, informed: bool) -> Invented {
        let operation = Operation::Put { key: self.keys[at].clone(), value: self.value() };
        self.known.get(&at).filter(|_| informed).map_or_else(
            || operation.clone().into(),
            |known| Invented {
                operation: operation.clone(),
                context: known.context.clone(),
                saw: vec![known.saw.clone()],
            },
        )
    }

    /// Returns a delete of the values that the client has seen, or a get if the client has not seen the key.
    fn delete(&self, at: usize) -> Invented {
        let Some(known) = self.known.get(&at) else { return self.get(at) };
        let operation = Operation::Delete { key: self.keys[at].clone() };
        Invented { operation, context: known.context.clone(), saw: vec![known.saw.clone()] }
    }

    /// Picks a random key.
    pub fn key(&mut self) -> Key {
        self.keys[self.dice.below(self.keys.len() as u64) as usize].clone()
    }

    /// Returns a value that no client has written before.
    pub fn value(&mut self) -> Bytes {
        *self.serial += 1;
        Bytes::copy_from_slice(&self.serial.to_be_bytes())
    }
}
