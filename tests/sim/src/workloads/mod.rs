//! Workloads generate the operations of clients. Each workload is a file with one function, `generate`.

mod additions;
mod batches;
mod carts;
mod counts;
mod deletes;
pub(crate) mod imports;
mod tombstones;
mod joins;
mod registers;
mod sets;

use crate::history::Observed;
use crate::rng::Rng;
use bytes::Bytes;
use mks_logic::model::context::Context;
use mks_logic::model::id::Key;
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Clients put and get random keys in a last-write-wins keyspace.
    Registers,
    /// Clients put, get and often delete random keys in a last-write-wins keyspace.
    Deletes,
    /// Clients write several keys at once in batches.
    Batches,
    /// Clients delete keys, and then leave them unused until their tombstones are purged.
    Tombstones,
    /// Clients read a key and write it with the causal context of that read, as in Dynamo's shopping cart.
    Carts,
    /// Each write carries the causal context of the client's previous write.
    Sets,
    /// Clients read a key and write it with the causal context of that read. A resolver merges siblings into one value
    /// on reads.
    Unions,
    /// Each put writes one number, and replicas merge that number into the set of numbers that the key stores.
    Joins,
    /// Clients increment and read a counter CRDT.
    Counts,
    /// Clients add and remove elements of a set CRDT. Each element is added once.
    Additions,
}

impl Workload {
    pub const ALL: [Self; 10] = [
        Self::Registers,
        Self::Deletes,
        Self::Batches,
        Self::Tombstones,
        Self::Carts,
        Self::Sets,
        Self::Unions,
        Self::Joins,
        Self::Counts,
        Self::Additions,
    ];
    /// The last-write-wins workloads for ordinary runs. The `Tombstones` workload is not listed, because it is reserved
    /// for runs that test tombstone GC.
    pub const PLAIN: &'static [Self] = &[Self::Registers, Self::Deletes, Self::Batches];
    /// The workloads for causal keyspaces that keep siblings.
    pub const CAUSAL: &'static [Self] = &[Self::Carts, Self::Sets];
    /// The workloads for keyspaces that store CRDTs.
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

    /// Whether the workload's keyspace stores CRDTs.
    #[must_use]
    pub const fn is_typed(self) -> bool {
        matches!(self, Self::Counts | Self::Additions)
    }

    /// Returns the operation that reads `key`: a query if the keyspace holds a CRDT, and otherwise a get.
    #[must_use]
    pub fn read(self, key: Key) -> Operation {
        if self.is_typed() { Operation::View { key, query: Bytes::new() } } else { Operation::Get { key } }
    }

    /// Returns the operation that writes `value`: a put, or in a CRDT keyspace an addition to the counter or set.
    #[must_use]
    pub fn write(self, key: Key, value: Bytes) -> Operation {
        match self {
            Self::Counts => Operation::Apply { key, operation: value },
            Self::Additions => Operation::Apply { key, operation: [b"+", &value[..]].concat().into() },
            _ => Operation::Put { key, value },
        }
    }

    /// The name that selects this workload with `--workload`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Registers => "registers",
            Self::Deletes => "deletes",
            Self::Batches => "batches",
            Self::Tombstones => "tombstones",
            Self::Carts => "carts",
            Self::Sets => "sets",
            Self::Unions => "unions",
            Self::Joins => "joins",
            Self::Counts => "counts",
            Self::Additions => "additions",
        }
    }

    /// Generates a client's next operation.
    pub fn generate(self, generator: &mut Generator<'_>) -> Generated {
        match self {
            Self::Registers => registers::generate(generator).into(),
            Self::Deletes => deletes::generate(generator).into(),
            Self::Batches => batches::generate(generator).into(),
            Self::Tombstones => tombstones::generate(generator).into(),
            Self::Carts | Self::Unions => carts::generate(generator),
            Self::Joins => joins::generate(generator).into(),
            Self::Sets => sets::generate(generator),
            Self::Counts => counts::generate(generator),
            Self::Additions => additions::generate(generator),
        }
    }
}

/// A generated operation, with the causal context of its client.
#[derive(Debug)]
pub struct Generated {
    pub operation: Operation,
    /// The causal context that a put or delete carries.
    pub context: Option<Context>,
    /// For each key of the operation, the values that the client has seen. Empty if the client has seen no values.
    pub observed: Vec<Observed>,
}

impl From<Operation> for Generated {
    fn from(operation: Operation) -> Self {
        Self { operation, context: None, observed: Vec::new() }
    }
}

/// The values and the causal context that a client last saw for a key.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The causal context that the client last received for the key.
    pub context: Option<Context>,
    /// The values that the client has seen for this key: the result of its last read, updated by its own later writes.
    pub observed: Observed,
}

/// The inputs from which a workload generates an operation.
#[derive(Debug)]
pub struct Generator<'a> {
    pub rng: &'a mut Rng,
    pub keys: &'a [Key],
    /// A counter that makes written values unique. It holds the last value that was written.
    pub serial: &'a mut u64,
    /// The values and the causal context that the client last saw, by key index.
    pub known: &'a BTreeMap<usize, Known>,
    /// Whether the workload writes each key only once before deleting it.
    pub delete_once: bool,
}

impl Generator<'_> {
    /// Picks the index of a random key.
    fn at(&mut self) -> usize {
        self.rng.below(self.keys.len() as u64) as usize
    }

    fn get(&self, at: usize) -> Generated {
        Operation::Get { key: self.keys[at].clone() }.into()
    }

    /// Returns a put of a new value. If `informed`, the put supersedes the values that the client has seen.
    fn put(&mut self, at: usize, informed: bool) -> Generated {
        let operation = Operation::Put { key: self.keys[at].clone(), value: self.value() };
        match self.known.get(&at) {
            Some(known) if informed => {
                Generated { operation, context: known.context.clone(), observed: vec![known.observed.clone()] }
            }
            _ => operation.into(),
        }
    }

    /// Generates a simulated client's request to delete the key with index `at`. The delete covers the values that the
    /// client has seen. If the client has not seen the key yet, generates a get instead.
    fn delete(&self, at: usize) -> Generated {
        let Some(known) = self.known.get(&at) else { return self.get(at) };
        let operation = Operation::Delete { key: self.keys[at].clone() };
        Generated { operation, context: known.context.clone(), observed: vec![known.observed.clone()] }
    }

    /// Picks a random key.
    pub fn key(&mut self) -> Key {
        self.keys[self.rng.below(self.keys.len() as u64) as usize].clone()
    }

    /// Returns a value that no client has written before.
    pub fn value(&mut self) -> Bytes {
        *self.serial += 1;
        Bytes::copy_from_slice(&self.serial.to_be_bytes())
    }
}
