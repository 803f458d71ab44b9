//! The trait that every storage engine implements, and the limits on keys and values that apply to all engines.
//!
//! The child modules work with any engine: they free space, detect lost writes, and throttle writers.

pub(crate) mod compaction;
pub(crate) mod beacons;
pub(crate) mod reclaim;
pub(crate) mod throttle;
pub(crate) mod writer_state;

use crate::space::SpaceMonitor;
use bytes::Bytes;
use compaction::{Compaction, TableUsage};
use mks_logic::port::{Batch, Change, EngineMemory, Read, StoreError, Table};
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longest key, bytes.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// Longest value, bytes.
pub const VALUE_BYTES_MAX: usize = 256 << 20;

/// Exclusive upper bound of the keys that users of the store may write. Higher keys are reserved for the store's
/// internal records.
pub const KEYS_END: &[u8] = &[0xff; 16];

/// Bytes added to the size of each put or delete when writes are rate-limited by size. Without this overhead, a flood
/// of deletes would hardly be throttled.
const CHANGE_BYTES: usize = 64;

/// A bulk copy pauses while the write backlog ([`Engine::pressure`]) of the target engine is above this value.
const PRESSURE_MAX: f64 = 0.5;

/// How long a bulk copy waits for a stalled engine before it fails.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Interval at which a paused bulk copy checks the engine's write backlog.
const STALL_POLL: Duration = Duration::from_millis(2);

/// Whether an engine creates its files or opens existing ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OpenMode {
    /// The engine's directory does not exist yet.
    Create,
    /// The engine's files must exist. A missing file is corruption.
    Existing,
    /// The files are links to those of a damaged store. The engine skips what it can't read, and gets no writes.
    Damaged,
}

/// A storage engine. [`crate::guard::GuardedStore`] wraps it and implements the behaviour that all engines share.
pub(crate) trait Engine: Read + Send + Sync {
    /// The engine's name, as in [`crate::Engine::name`].
    fn name(&self) -> &'static str;

    /// Applies `batch` atomically and passes it to the operating system, without an fsync. Calls never overlap.
    ///
    /// # Errors
    /// [`StoreError::Fatal`] if the engine's state is unknown after the failure. After any other error, nothing was
    /// applied.
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// One fsync that covers every earlier [`Self::write`].
    ///
    /// # Errors
    /// Any error stops the store, whatever its kind.
    fn sync(&self) -> Result<(), StoreError>;

    /// Checks the engine's background threads.
    ///
    /// # Errors
    /// [`StoreError::Fatal`] if a background thread has failed.
    fn check(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Why the engine's own flushes and compactions have ended, if they have. Any error but [`StoreError::Corrupt`] may
    /// still come from damage.
    fn background_failure(&self) -> Option<StoreError> {
        self.check().err()
    }

    /// The damage that the engine has met in its own background work, or that no error of a call tells.
    fn damage(&self) -> Option<String> {
        None
    }

    /// The directory with the engine's files. `None` for the engine in memory.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Takes a snapshot. If a batch is being written concurrently, the snapshot may contain a part of it.
    fn view(&self) -> Box<dyn Read + Send + '_>;

    /// How close the engine is to a write stall: 0 means no backlog, and at 1 writers must wait.
    fn pressure(&self) -> f64;

    /// Estimates the number of keys in the table that holds user records.
    fn records_estimate(&self) -> u64;

    fn disk_bytes(&self) -> u64;

    /// The memory of an engine that needs some for each key. The call waits for no read or write.
    fn memory(&self) -> Option<EngineMemory> {
        None
    }

    /// Allows the engine to change the format of its files.
    ///
    /// # Errors
    /// If the engine keeps its previous format.
    fn upgrade_format(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the size and the entry counts of one table. The call may take milliseconds.
    fn usage(&self, table: Table) -> TableUsage;

    /// Returns the bytes of the files that only a flush would free: the input of finished merges, and journals.
    fn obsolete_bytes(&self) -> u64 {
        0
    }

    /// Frees the space of the data that was deleted before this call. Reads and writes continue meanwhile.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the disk has no space for the output. Other errors if the store closes or the engine
    /// fails. Some space may have been freed.
    fn compact(&self, compaction: &Arc<Compaction>) -> Result<(), StoreError>;

    /// Pauses or resumes the engine's own compactions, as the free space allows. The store calls it several times a
    /// second, except during [`Self::compact`].
    ///
    /// # Errors
    /// If nothing was changed. The next call tries again.
    fn follow_free_space(&self, _space: &SpaceMonitor) -> Result<(), StoreError> {
        Ok(())
    }

    /// Aborts a running [`Self::compact`]. Called when the store closes, after the last write. An engine must implement
    /// this only if its compaction can't poll for the shutdown itself.
    fn interrupt_compaction(&self) {}
}

/// Blocks until the engine's write backlog is small. This throttles migrations and the shadow engine, which bypass the
/// normal write path.
///
/// # Errors
/// [`StoreError::Io`] if the backlog stays high for [`STALL_MAX`].
pub(crate) fn wait_for_capacity(engine: &dyn Engine) -> Result<(), StoreError> {
    let stalled_since = Instant::now();
    while engine.pressure() > PRESSURE_MAX {
        if stalled_since.elapsed() > STALL_MAX {
            let name = engine.name();
            return Err(StoreError::Io(format!("the engine {name} has flushed nothing for {STALL_MAX:?}")));
        }
        sleep(STALL_POLL);
    }
    Ok(())
}

/// Validates `batch`, and returns the bytes that it will take in a memtable.
///
/// # Errors
/// [`StoreError::Io`] if a key is empty, too long or reserved, or if a value is too long.
pub(crate) fn batch_bytes(batch: &Batch) -> Result<u64, StoreError> {
    let mut bytes = 0;
    for change in batch {
        bytes += CHANGE_BYTES;
        bytes += match change {
            Change::Put { key, value, .. } => {
                check_key(key)?;
                if value.len() > VALUE_BYTES_MAX {
                    let got = value.len();
                    return Err(StoreError::Io(format!("a value has {got} bytes, and the limit is {VALUE_BYTES_MAX}")));
                }
                key.len() + value.len()
            }
            Change::Delete { key, .. } => check_key(key).map(|()| key.len())?,
            Change::DeleteRange { start, end, .. } => start.len() + end.len(),
        };
    }
    Ok(bytes as u64)
}

fn check_key(key: &Bytes) -> Result<(), StoreError> {
    let why = match key.len() {
        0 => "a key is empty".to_owned(),
        got @ KEY_BYTES_MAX.. if got > KEY_BYTES_MAX => {
            format!("a key has {got} bytes, and the limit is {KEY_BYTES_MAX}")
        }
        _ if key.as_ref() >= KEYS_END => "keys that begin with sixteen 0xff bytes are reserved".to_owned(),
        _ => return Ok(()),
    };
    Err(StoreError::Io(why))
}

/// Limits `start..end` to keys below [`KEYS_END`]. Returns `None` if the resulting range is empty.
pub(crate) fn clamp<'a>(start: &'a [u8], end: Option<&'a [u8]>) -> Option<(&'a [u8], &'a [u8])> {
    let end = end.map_or(KEYS_END, |end| end.min(KEYS_END));
    (start < end).then_some((start, end))
}
