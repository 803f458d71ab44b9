//! The interface of a storage engine: ordered tables that change in atomic batches.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;
use serde::{Deserialize, Serialize};

/// The tables of a store, each with its own key order. A batch may change several tables and is still atomic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Table {
    /// The records, each under its storage key ([`crate::model::id::Key::engine_key`]). Values may be large.
    Records,
    /// The cluster's epoch log: its entries and votes.
    Log,
    /// Metadata about the node's data directory.
    Meta,
    /// Hints for other owners, keyed by [`crate::protocol::job::HintId`].
    Hints,
    /// The digests of the records, which owners compare in anti-entropy. See [`crate::index::digest`].
    Digests,
}

impl Table {
    /// All tables of a store, in declaration order.
    pub const ALL: [Self; 5] = [Self::Records, Self::Log, Self::Meta, Self::Hints, Self::Digests];

    /// The name of the table. It is part of the stored format, and must not change.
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

/// The durability level of a write: which failures the write survives once it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The operating system has the write. It survives a crash of the process, but not a power cut.
    Os,
    /// The write is on disk, and survives a power cut. Concurrent writes share one fsync (group commit).
    #[default]
    Sync,
}

/// One modification in an atomic write batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Set `key` to `value`.
    Put { table: Table, key: Bytes, value: Bytes },
    /// Remove `key`, if it exists.
    Delete { table: Table, key: Bytes },
    /// Remove every key in `start..end`.
    DeleteRange { table: Table, start: Bytes, end: Bytes },
}

/// Changes that are applied atomically and in order.
pub type Batch = Vec<Change>;

/// Called with each key and value of a scan, in key order; `Break` ends the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Called with the position and the value of each key of [`Read::get_each`], in order; `Break` ends the reads.
pub type VisitValue<'a> = &'a mut dyn FnMut(usize, Result<Option<Bytes>, StoreError>) -> ControlFlow<()>;

/// Read access to a store or to a snapshot of a store.
pub trait Read {
    /// The value of `key`, if any.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Reads several keys. On a slow disk, the writer thread's store reads them at the same time.
    fn get_each(&self, table: Table, keys: &[Bytes], visit: VisitValue<'_>) {
        let _ = keys.iter().enumerate().try_for_each(|(at, key)| visit(at, self.get(table, key)));
    }

    /// Visits `start..end` in key order (`None`: to the end of the table).
    ///
    /// # Errors
    /// When the engine cannot read. The keys before the failure have been visited.
    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError>;

    /// Visits `start..end` in reverse key order.
    ///
    /// The default implementation is for engines without reverse iteration. It scans the remaining range forwards once
    /// for every [`BACK_ROWS`] visited keys.
    ///
    /// # Errors
    /// When the engine cannot read. Some keys may have been visited.
    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let mut end = end.map(<[u8]>::to_vec);
        loop {
            let mut last = VecDeque::new();
            let mut bytes = 0;
            let mut whole = true;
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

/// Maximum number of entries that the default [`Read::scan_back`] buffers. `BACK_BYTES` limits their size.
pub const BACK_ROWS: usize = 1_000;
const BACK_BYTES: usize = 4 << 20;

/// The interface of every storage engine: an ordered, durable map for each [`Table`], changed by atomic batches.
pub trait Store: Read + Send + Sync {
    /// Applies `batch` atomically, even across a crash.
    ///
    /// With [`Durability::Sync`] it returns after an fsync, which covers every earlier batch as well.
    ///
    /// # Errors
    /// After an error, no part of the batch is visible. The exception is [`StoreError::Fatal`]: the outcome is unknown,
    /// and all calls fail with `Fatal` until the store is reopened.
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError>;

    /// Like [`Self::apply`], but the batch may use part of the disk reserve. It is for deletes, which a full node needs
    /// to recover, and for the writes that linearizable reads need.
    ///
    /// # Errors
    /// As for [`Self::apply`].
    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.apply(batch, durability)
    }

    /// Reports that committed batches have deleted about `bytes` of records. The engine does not know the size of a
    /// deleted record, but needs that size to decide when a compaction is worthwhile.
    fn note_garbage(&self, _bytes: u64) {}

    /// Starts a compaction of all tables in the background. The space of all earlier deletes is free once
    /// [`ReclaimStats::compactions`] reaches the returned number, unless [`ReclaimStats::failure`] is set.
    fn compact(&self) -> u64 {
        0
    }

    /// Lowers the rate limit of the compactions that free space to `percent` of the configured one, until the next
    /// call.
    fn set_background_percent(&self, _percent: u8) {}

    /// Takes a snapshot that contains only whole batches. The call waits for a batch that is being written.
    fn snapshot(&self) -> Box<dyn Read + Send + '_>;

    /// The memory of an engine that needs some for each key. The call takes no lock, so each commit can make it.
    fn memory(&self) -> Option<EngineMemory> {
        None
    }

    /// Tells the engine that no earlier release will open its files, so that it may change their format.
    ///
    /// # Errors
    /// If the engine keeps its previous format, or the store has stopped.
    fn upgrade_format(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// The damage that a read has met, or that has made the engine stop. To find the latter, the call may read the
    /// whole store, for as long as `goes_on` returns true.
    fn find_damage(&self, _goes_on: &dyn Fn() -> bool) -> Option<String> {
        self.stats().damage
    }

    /// Returns statistics for status output and metrics. The call is cheap, so some numbers may be estimates.
    fn stats(&self) -> StoreStats;
}

/// The statistics of a store, as returned by [`Store::stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The name of the engine: `fjall`, `rocksdb`, `memory`, or the name of a plugin.
    pub engine: &'static str,
    /// Keys in [`Table::Records`], estimated.
    pub records_estimate: u64,
    /// The size of the store's files, in bytes.
    pub disk_bytes: u64,
    /// How scarce free disk space is.
    pub free: FreeSpace,
    /// The free and the reserved bytes on the store's disk. `None` if the store has no disk.
    pub disk: Option<DiskSpace>,
    /// `None` unless memory limits the number of keys, and the engine reports it.
    pub memory: Option<EngineMemory>,
    /// The first [`StoreError::Corrupt`] of a read since the store was opened.
    pub damage: Option<String>,
    /// Whether the store may lack writes that an earlier process had not synced: that process did not close it in
    /// order, or closed it within the lifetime of a receipt after such a stop.
    pub may_lack_unsynced: bool,
    /// Batches applied since the store was opened.
    pub batches: u64,
    /// Fsyncs requested since the store was opened.
    pub fsyncs: u64,
    /// How long the engine has stalled writers since the store was opened, in microseconds.
    pub stall_us: u64,
    /// The statistics of the shadow engine, if one is configured.
    pub shadow: Option<ShadowStats>,
    pub reclaim: ReclaimStats,
}

/// The progress of a store in returning the space of deleted data to the file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReclaimStats {
    /// The estimated bytes of deleted data that the engine's files still contain.
    pub garbage_bytes: u64,
    /// Number of finished compactions since the store was opened. Counts only those that were started to reclaim the
    /// space of deleted data.
    pub compactions: u64,
    /// The disk space in bytes that was freed by compacting away deleted data.
    pub reclaimed_bytes: u64,
    /// The bytes that the running compaction has processed, and the bytes that it will process in total.
    pub running: Option<(u64, u64)>,
    /// The error of the last finished compaction that [`Store::compact`] had started, if it failed.
    pub failure: Option<StoreError>,
}

/// The memory that an engine uses for its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineMemory {
    /// It falls when keys are deleted.
    pub used_bytes: u64,
    /// The value of `used_bytes` from which the engine refuses new records. It is never 0.
    pub limit_bytes: u64,
}

/// The free space on the file system of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that the node can still write.
    pub free_bytes: u64,
    /// The store refuses writes when the disk has fewer free bytes than this.
    pub reserve_bytes: u64,
}

/// The statistics of a shadow engine since the store was opened. A shadow engine gets the same writes as the primary
/// engine, but serves no reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShadowStats {
    /// The name of the shadow engine.
    pub engine: &'static str,
    pub state: ShadowState,
    /// Why the shadow storage engine (a second engine under evaluation) stopped. Empty while that engine runs.
    pub reason: String,
    /// The number of write batches that the shadow engine has applied.
    pub batches: u64,
    /// How many write batches the shadow storage engine lags behind the primary engine.
    pub lag: u64,
    /// The bytes of write batches queued for the shadow engine, a second storage engine that gets a copy of all writes
    /// for evaluation.
    pub queue_bytes: u64,
    /// The number of existing entries that were copied from the primary storage engine to the shadow engine.
    pub filled: u64,
    /// The number of entries compared between the primary storage engine and the shadow engine. Both engines are read
    /// as of the same write batch.
    pub compared: u64,
    /// Number of compared entries that differed between the primary storage engine and the shadow engine.
    pub differing: u64,
    /// Human-readable descriptions of the first entries that differed between the primary and the shadow storage
    /// engine.
    pub samples: Vec<String>,
    /// Nanoseconds that the primary storage engine spent writing, without fsyncs. Counts only the batches that were
    /// also sent to the shadow engine.
    pub store_write_ns: u64,
    /// Nanoseconds that the shadow engine spent writing.
    pub write_ns: u64,
    /// The disk usage in bytes of the shadow engine.
    pub disk_bytes: u64,
}

/// The life cycle of a shadow engine: a second storage engine, which gets all writes but serves no reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShadowState {
    #[default]
    Opening,
    /// The existing entries of the primary storage engine are being copied to the shadow engine.
    Filling,
    /// The shadow storage engine has all data except the queued writes, and is being compared with the primary engine.
    Following,
    /// The shadow storage engine could not keep up with the primary engine. The shadow engine missed writes and has
    /// stopped.
    Behind,
    /// The shadow storage engine (a second engine under evaluation) has stopped with an error.
    Failed,
}

impl ShadowState {
    pub const ALL: [Self; 5] = [Self::Opening, Self::Filling, Self::Following, Self::Behind, Self::Failed];

    /// The name of this life cycle state in metrics and status output.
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

    /// Whether the shadow engine has stopped taking writes.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Behind | Self::Failed)
    }
}

/// Why a store operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. No part of the batch was applied, and reads still work.
    #[error("the disk is full: {0}. Nothing was written; free some space")]
    Full(String),
    /// The engine has no memory for further keys. No part of the batch was applied, and reads still work.
    #[error("the storage engine has too little memory: {0}. Nothing was written; raise node.memory_bytes_max")]
    MemoryFull(String),
    /// The engine detected corrupt data on the disk.
    #[error("the store is damaged: {0}")]
    Corrupt(String),
    /// A fatal error, such as a failed fsync, left the storage engine in an unknown state. The failed store call is
    /// never retried.
    #[error("the store has stopped: {0}")]
    Fatal(String),
    /// A transient I/O error.
    #[error("the store could not read or write: {0}")]
    Io(String),
}

/// How scarce free disk space is. An engine that reclaims space by copying its live data (compaction) uses this to
/// decide how urgently to compact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FreeSpace {
    /// The disk has enough free space, so compaction is not urgent.
    #[default]
    Enough,
    /// The disk is so full that client writes are rejected, or soon will be. The engine must reclaim space at any cost.
    Low,
    /// The disk is almost full, so the storage engine may only reclaim space without copying data. The remaining space
    /// is reserved for the epoch log, because the node stops if it can't write that log.
    Exhausted,
}
