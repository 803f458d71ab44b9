//! The interface of a storage engine: ordered tables that change in atomic batches.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;
use serde::{Deserialize, Serialize};

/// The separate key orders that one store keeps. A batch may touch several and is still all or nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Table {
    /// Records by [`crate::model::id::Key::engine_key`]. May hold large values.
    Records,
    /// The epoch log: Raft entries and votes.
    Log,
    /// Small facts about this data directory.
    Meta,
    /// Writes kept for other owners, by [`crate::protocol::job::HintId`].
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

/// What a disk has left for an engine that gives space back by writing once more what is alive beside it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FreeSpace {
    /// Nobody misses what is dead.
    #[default]
    Enough,
    /// Clients are refused, or soon will be: space has to be given back whatever that costs.
    Low,
    /// What is left is for the log without which a node stops: only what needs no copies can be given back.
    Spent,
}
