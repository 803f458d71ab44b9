//! What `logic` needs from the world: a store, resolvers and data types. All are supplied by the room above.

mod adapt;
mod guest;

use crate::id::{Dot, Incarnation, NodeId};
use crate::time::Hlc;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;
use serde::{Deserialize, Serialize};

pub use adapt::{Adapt, AdaptError, Rows, UNREADABLE, Unpacked};
pub use guest::{FileError, Files, FreeSpace, GuestEngine, Page, StartEngine};

/// The separate key orders that one store keeps. A batch may touch several and is still all or nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Table {
    /// Records by [`crate::id::Key::engine_key`]. May hold large values.
    Records,
    /// The epoch log: Raft entries and votes.
    Log,
    /// Small facts about this data directory.
    Meta,
    /// Writes kept for other owners, by [`crate::job::HintId`].
    Hints,
    /// Sums over the records, by which owners compare what they hold: the module `digest`.
    Digests,
}

impl Table {
    /// All tables, in the order of their tags.
    pub const ALL: [Self; 5] = [Self::Records, Self::Log, Self::Meta, Self::Hints, Self::Digests];

    /// A stable name, part of the stored format.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Log => "log",
            Self::Meta => "meta",
            Self::Hints => "hints",
            Self::Digests => "digests",
        }
    }
}

/// What an acknowledgement promises.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Handed to the operating system: survives the death of the process, not of the machine.
    Os,
    /// On the disk after one fsync per group of waiting writes: survives a power cut.
    #[default]
    Sync,
}

/// One change of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Set `key` to `value`.
    Put { table: Table, key: Bytes, value: Bytes },
    /// Remove `key`; absent is fine.
    Delete { table: Table, key: Bytes },
    /// Remove every key in `start..end`.
    DeleteRange { table: Table, start: Bytes, end: Bytes },
}

/// Changes that happen together or not at all, in order.
pub type Batch = Vec<Change>;

/// Called with each key and value of a scan, in key order; `Break` ends the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The reading half of a store, also of a frozen view of it.
pub trait Read {
    /// The value of `key`, if any.
    ///
    /// # Errors
    /// When the engine cannot read: see [`StoreError`].
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits `start..end` in key order (`None`: to the end of the table).
    ///
    /// # Errors
    /// When the engine cannot read: see [`StoreError`]. Keys before the failure were visited.
    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError>;

    /// Visits `start..end` from the last key to the first one.
    ///
    /// An engine that can't read backwards reads the whole span forwards, again for every [`BACK_ROWS`] visited keys.
    ///
    /// # Errors
    /// See [`Self::scan`].
    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let mut end = end.map(<[u8]>::to_vec);
        loop {
            let (mut last, mut bytes, mut whole) = (VecDeque::new(), 0, true);
            self.scan(table, start, end.as_deref(), &mut |key, value| {
                bytes += key.len() + value.len();
                last.push_back((key.to_vec(), value.to_vec()));
                while last.len() > BACK_ROWS || bytes > BACK_BYTES && last.len() > 1 {
                    whole = false;
                    bytes -= last.pop_front().map_or(0, |(key, value)| key.len() + value.len());
                }
                ControlFlow::Continue(())
            })?;
            if last.iter().rev().any(|(key, value)| visit(key, value).is_break()) || whole {
                return Ok(());
            }
            end = last.pop_front().map(|(first, _)| first);
        }
    }
}

/// Keys that [`Read::scan_back`] keeps in memory, and bytes of them, where an engine reads only forwards.
pub const BACK_ROWS: usize = 1_000;
const BACK_BYTES: usize = 4 << 20;

/// An ordered, durable, transactional map per [`Table`]: what every engine offers.
pub trait Store: Read + Send + Sync {
    /// Applies `batch`: all or nothing, also across a crash.
    ///
    /// With [`Durability::Sync`] it returns after an fsync, which covers every earlier batch as well.
    ///
    /// # Errors
    /// Nothing of the batch is visible after an error, except after [`StoreError::Fatal`], when nobody knows:
    /// the store then answers everything with `Fatal` until it is opened again.
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError>;

    /// A frozen view of whole batches: later ones do not show in it. It waits for a batch that is being written.
    fn snapshot(&self) -> Box<dyn Read + Send + '_>;

    /// Figures for people and metrics. Cheap; estimates where the engine only has those.
    fn stats(&self) -> StoreStats;
}

/// See [`Store::stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Engine name: `fjall`, `rocksdb`, `memory`, or that of a component.
    pub engine: &'static str,
    /// Keys in [`Table::Records`], estimated.
    pub records_estimate: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// What the disk has left.
    pub free: FreeSpace,
    /// The figures behind `free`. `None`: the store has no disk.
    pub disk: Option<DiskSpace>,
    /// Batches applied since opening.
    pub batches: u64,
    /// Fsyncs that the store asked for since opening.
    pub fsyncs: u64,
    /// Time that writers were held back by the engine since opening, microseconds.
    pub stall_us: u64,
    /// The second engine that takes the same batches, where there is one.
    pub shadow: Option<ShadowStats>,
}

/// The file system of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// What the node could still write.
    pub free_bytes: u64,
    /// With less free space, the store refuses writes.
    pub reserve_bytes: u64,
}

/// How a second engine does that takes the same batches, and which nobody reads from. All since opening.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShadowStats {
    /// Engine name: see [`StoreStats::engine`].
    pub engine: &'static str,
    /// What it is about.
    pub state: ShadowState,
    /// Why it has ended; empty while it has not.
    pub reason: String,
    /// Batches that it has applied.
    pub batches: u64,
    /// Batches that the store has applied, and it has not.
    pub lag: u64,
    /// Bytes of those that wait for it.
    pub queue_bytes: u64,
    /// Entries of the store that it was filled with.
    pub filled: u64,
    /// Entries that were read from both, when both had applied the same batches.
    pub compared: u64,
    /// Those of them that were not the same.
    pub differing: u64,
    /// The first of those, for people.
    pub samples: Vec<String>,
    /// Time that the store's own engine spent in writing the batches that went to both, nanoseconds. Without fsyncs.
    pub store_write_ns: u64,
    /// The same of this engine.
    pub write_ns: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
}

/// See [`ShadowStats::state`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShadowState {
    /// It is being opened.
    #[default]
    Opening,
    /// It is being filled with what the store holds.
    Filling,
    /// It holds what the store holds, but for the batches that wait for it, and is compared.
    Following,
    /// It was too slow for the load and has missed batches: it has ended.
    Behind,
    /// It has ended with an error.
    Failed,
}

impl ShadowState {
    /// All of them.
    pub const ALL: [Self; 5] = [Self::Opening, Self::Filling, Self::Following, Self::Behind, Self::Failed];

    /// Its name in metrics and status.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Opening => "opening",
            Self::Filling => "filling",
            Self::Following => "following",
            Self::Behind => "behind",
            Self::Failed => "failed",
        }
    }

    /// Whether it takes no batches any more.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Behind | Self::Failed)
    }
}

/// Why a store could not do it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// No space left. Nothing of the batch was applied; reads go on.
    #[error("the disk is full: {0}. Nothing of this batch was written; free some space")]
    Full(String),
    /// Bytes on the disk are not what was written.
    #[error("the store is damaged: {0}. Its data must be restored from the other owners")]
    Corrupt(String),
    /// The engine failed in a way that leaves its state unknown (a failed fsync for one). Never retried.
    #[error("the store has stopped: {0}. Restart the node; it recovers from what is on the disk")]
    Fatal(String),
    /// The engine refused for a reason that passes.
    #[error("the store could not read or write: {0}")]
    Io(String),
}

/// The content hash (BLAKE3) of a component, a resolver or a data type: replicas agree on code, not on names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResolverHash(pub [u8; 32]);

impl ResolverHash {
    /// No code has this hash: nobody is asked, and all versions are kept.
    pub const NOBODY: Self = Self([0; 32]);
}

impl core::fmt::Debug for ResolverHash {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for byte in &self.0[..6] {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// By which rules the versions of a keyspace supersede one another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The code that settles siblings; [`ResolverHash::NOBODY`]: they are kept.
    pub resolver: ResolverHash,
    /// Writes say which versions they have seen, and supersede exactly those: see [`crate::record`].
    pub causal: bool,
    /// What that code is.
    pub role: Role,
}

impl Policy {
    /// Values are states of a data type.
    #[must_use]
    pub const fn typed(&self) -> bool {
        matches!(self.role, Role::DataType)
    }
}

/// What the code of a keyspace is: whom it serves, and when it is asked. The numbers are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Role {
    /// A resolver that goes by what is known about versions: every owner asks it as soon as versions meet.
    #[default]
    Resolver,
    /// A data type: see [`DataTypes`]. No owner asks it when versions meet: they stay beside each other until the next
    /// operation of a client joins them.
    DataType,
    /// A resolver that looks at values and merges them for readers: see [`Resolve::merge`]. Owners keep siblings, and
    /// the reader's next write takes their place.
    Merger,
    /// A resolver that looks at values as soon as versions meet: every owner asks it, by [`Resolve::merge`] as well.
    Settler,
}

impl Role {
    /// As people call it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::DataType => "data type",
            Self::Merger => "resolver that merges at read",
            Self::Settler => "resolver that looks at values at write",
        }
    }

    /// Whether owners ask it when versions meet. Otherwise they keep them.
    #[must_use]
    pub const fn settles(self) -> bool {
        matches!(self, Self::Resolver | Self::Settler)
    }

    /// Whether it is asked by [`Resolve::merge`], and readers wait for that where owners differ.
    #[must_use]
    pub const fn sees_values(self) -> bool {
        matches!(self, Self::Merger | Self::Settler)
    }
}

/// Many conflicts as columns of primitives, the shape that crosses the sandbox wall cheaply.
///
/// Conflict `i` owns the rows `ends[i-1]..ends[i]` of every other column. Rows of one conflict are ordered by dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    /// One past the last row of each conflict.
    pub ends: Vec<u32>,
    /// Coordinator of each version's dot.
    pub nodes: Vec<u64>,
    /// Incarnation of each version's dot.
    pub incarnations: Vec<u64>,
    /// Counter of each version's dot.
    pub counters: Vec<u64>,
    /// Hybrid logical clock of each version.
    pub written: Vec<u64>,
    /// Bytes of each value.
    pub sizes: Vec<u32>,
    /// Bit 0: tombstone.
    pub marks: Vec<u8>,
    /// Hash of each value.
    pub digests: Vec<u64>,
    /// Hash of each conflict's key, where it is known. It stays on this side of the wall.
    pub keys: Vec<u64>,
}

impl Columns {
    /// Bit of [`Self::marks`]: the version is a tombstone.
    pub const TOMBSTONE: u8 = 1;

    /// Adds a row to the conflict that is being built; [`Self::close`] ends the conflict.
    pub fn row(&mut self, dot: Dot, written: u64, size: u32, tombstone: bool, digest: u64) {
        let Dot { node: NodeId(node), incarnation, counter } = dot;
        self.nodes.push(node);
        self.incarnations.push(incarnation.0);
        self.counters.push(counter);
        self.written.push(written);
        self.sizes.push(size);
        self.marks.push(if tombstone { Self::TOMBSTONE } else { 0 });
        self.digests.push(digest);
    }

    /// Ends the conflict whose rows were added since the last call.
    pub fn close(&mut self) {
        self.ends.push(u32::try_from(self.nodes.len()).unwrap_or(u32::MAX));
    }

    /// Number of conflicts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// True when there is no conflict.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The rows of conflict `i`.
    #[must_use]
    pub fn rows(&self, i: usize) -> core::ops::Range<usize> {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        start..self.ends[i] as usize
    }

    /// The dot of the version in a row.
    #[must_use]
    pub fn dot(&self, row: usize) -> Dot {
        let (node, incarnation) = (NodeId(self.nodes[row]), Incarnation(self.incarnations[row]));
        Dot { node, incarnation, counter: self.counters[row] }
    }

    /// Whether these are an answer to the question: one for each conflict, and none names a version that is not there.
    #[must_use]
    pub fn fits(&self, verdicts: &[Verdict]) -> bool {
        let sound = |(i, verdict): (usize, &Verdict)| match verdict {
            Verdict::Keep(row) => (*row as usize) < self.rows(i).len(),
            Verdict::KeepAll => true,
        };
        verdicts.len() == self.len() && verdicts.iter().enumerate().all(sound)
    }

    /// Forgets everything and keeps the memory.
    pub fn clear(&mut self) {
        self.ends.clear();
        self.nodes.clear();
        self.incarnations.clear();
        self.counters.clear();
        self.written.clear();
        self.sizes.clear();
        self.marks.clear();
        self.digests.clear();
        self.keys.clear();
    }
}

/// A resolver's answer for one conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Keep this version alone: its position among the conflict's own rows, counted from 0.
    Keep(u32),
    /// Keep all of them as siblings.
    KeepAll,
}

/// Settles conflicts with the code that a keyspace names.
pub trait Resolve: Send + Sync {
    /// One verdict per conflict, in order.
    ///
    /// # Errors
    /// Whatever goes wrong (a trap, a timeout, an answer out of range, code that this node does not have), the
    /// caller keeps all siblings: a failure never decides.
    fn settle(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError>;

    /// Whether this node has the code, and it works. Otherwise all versions are kept, and nothing is compared with
    /// other owners: the differences would be none of the data's.
    fn has(&self, resolver: ResolverHash) -> bool;

    /// What an owner keeps, or a reader is shown, in the place of siblings. It reads values and may take its time, so
    /// it is never asked on the pump.
    ///
    /// # Errors
    /// As [`Resolve::settle`]: the owner keeps all siblings, and the reader gets them.
    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError>;
}

/// The versions of one key, for a resolver that looks at values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Siblings {
    /// The partition key, and the sort key behind it.
    pub key: Bytes,
    /// What is known about them: one conflict.
    pub versions: Columns,
    /// Their values, in the same order; empty for a tombstone.
    pub values: Vec<Bytes>,
}

/// A resolver's answer when it has seen the values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merged {
    /// These versions, by their positions from 0, in ascending order: one at least.
    Kept(Vec<u32>),
    /// A new value in the place of all of them.
    Value(Bytes),
}

impl Merged {
    /// Whether it is an answer about so many versions: it keeps one at least, and none that is not there.
    #[must_use]
    pub fn fits(&self, versions: usize) -> bool {
        match self {
            Self::Kept(rows) => !rows.is_empty() && rows.iter().all(|row| (*row as usize) < versions),
            Self::Value(_) => true,
        }
    }
}

/// Why a resolver gave no verdict. All versions are kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// This node does not have the code.
    #[error("this node does not have the keyspace's resolver ({0:?})")]
    Unknown(ResolverHash),
    /// The component trapped or ran out of its budget.
    #[error("the resolver failed: {0}")]
    Failed(String),
    /// The resolver's answer does not fit the conflict.
    #[error("the resolver gave an invalid answer: {0}")]
    Nonsense(String),
    /// The node had no memory, or no free slot, for an instance. That says nothing about the resolver, and the same
    /// question may be answered a moment later.
    #[error("this node has no room to run the resolver now: {0}")]
    NoRoom(String),
}

/// Runs the data types that keyspaces name: values that clients change by operations, and that are joined where they
/// met nobody. What comes out is the logic's to store, or not; a failure never changes anything.
pub trait DataTypes: Send + Sync {
    /// Applies an operation to the join of `states`. The dot is fresh, and the states hold all that the same node and
    /// incarnation did to the key before.
    ///
    /// # Errors
    /// [`TypeError`]: there is no new state.
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError>;

    /// The join of one state or more.
    ///
    /// # Errors
    /// [`TypeError`].
    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError>;

    /// Answers a question about the join of one state or more.
    ///
    /// # Errors
    /// [`TypeError`].
    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError>;

    /// An operation on the key with this hash failed, which came from this connection ([`Request::connection`]). One
    /// client, or one key, must not stop a data type for all others.
    ///
    /// [`Request::connection`]: crate::request::Request::connection
    fn blame(&self, _data_type: ResolverHash, _key: u64, _connection: u64, _reason: &str) {}
}

/// What an operation made of some states.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewState {
    /// It holds all of them.
    pub state: Bytes,
    /// What the client is told.
    pub reply: Option<Bytes>,
}

/// Why a data type gave no answer. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    /// This node does not have the code.
    #[error("this node does not have the keyspace's data type ({0:?})")]
    Unknown(ResolverHash),
    /// The data type refuses the operation or the question. The text is its own.
    #[error("{0}")]
    Refused(String),
    /// The component trapped, ran out of its budget, or a state is none, or too large.
    #[error("the data type failed: {0}")]
    Failed(String),
    /// The node had no memory, or no free slot, for an instance. The same request may succeed a moment later.
    #[error("this node has no room to run the data type now: {0}. Try again")]
    NoRoom(String),
    /// The data type with this name failed too often, and is stopped on all nodes.
    #[error(
        "the data type {0} is in quarantine, as it failed too often. Stored values are unchanged. Release it with `mks \
         plugin alter {0} --release`, or alter the keyspace to another version of it"
    )]
    Quarantined(String),
}
