//! The interface between the store and storage engine plugins, which run in the sandbox.

use super::{Change, EngineMemory, FreeSpace, Rows, StoreError, Table};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The bytes that an engine should move in one step of [`PluginEngine::maintain`], which blocks all other calls.
pub const MAINTAIN_BYTES: u32 = 256 << 10;
/// No value of an engine is longer, so a longer [`Location`] gets no buffer.
const LOCATED_BYTES_MAX: u32 = 64 << 20;

/// The private directory of a storage engine plugin. The implementation validates the file names, which are not paths.
///
/// The store implements this trait, and the sandbox exposes it to the plugin. `storage-engine.wit` and
/// `engine-extensions.wit` specify each call. Any thread may call `read` while the plugin runs.
#[allow(missing_docs, clippy::missing_errors_doc, reason = "the contracts document the calls")]
pub trait Files: Send + Sync {
    fn names(&self) -> Result<Vec<String>, FileError>;
    fn create(&self, name: &str) -> Result<(), FileError>;
    fn length(&self, name: &str) -> Result<u64, FileError>;
    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError>;
    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError>;
    fn cut(&self, name: &str, length: u64) -> Result<(), FileError>;
    fn rename(&self, name: &str, to: &str) -> Result<(), FileError>;
    fn remove(&self, name: &str) -> Result<(), FileError>;
    fn sync(&self, name: &str) -> Result<(), FileError>;
    fn sync_names(&self) -> Result<(), FileError>;
    fn write_at(&self, name: &str, offset: u64, bytes: &[u8], is_background: bool) -> Result<(), FileError>;
    fn sync_later(&self);
    fn sync_ticket(&self) -> u64;
    fn synced(&self) -> u64;
    fn prefetch(&self, name: &str, offset: u64, length: u32);
}

/// Why a file operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileError {
    /// The file does not exist, or it ends before the requested range.
    NotFound,
    /// A file with this name already exists.
    Exists,
    /// The disk is full, or there are too many files.
    Full,
    /// The disk returned an I/O error.
    Failed,
    /// The file name is invalid. This is a bug in the engine, so the sandbox stops the engine.
    BadName,
}

/// Starts a storage engine plugin with the options that the operator configured.
pub trait StartEngine: Send + Sync {
    /// The name of the engine. Engines with equal names can open each other's files.
    fn name(&self) -> &str;

    /// Opens the engine on its files, or creates the files if there are none yet.
    ///
    /// # Errors
    /// [`StoreError`] if the engine did not start. The stored data is unchanged.
    fn start(&self, files: Arc<dyn Files>, is_new: bool) -> Result<Box<dyn PluginEngine>, StoreError>;
}

/// A running storage engine plugin. It serves one call at a time.
///
/// If the plugin traps or times out, that call and all later calls fail with [`StoreError::Fatal`].
pub trait PluginEngine: Send {
    /// Applies a batch. On return, the whole batch is written to the files, but not yet synced.
    ///
    /// # Errors
    /// [`StoreError`]: no part of the batch was applied. After [`StoreError::Fatal`], the outcome is unknown.
    fn write(&mut self, batch: &[Change]) -> Result<(), StoreError>;

    /// Reads the value of `key` from the snapshot `view`, or from the current state if `view` is `None`.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn get(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Reads about `bytes` from the start of a range in a snapshot: at least one entry, unless the range is empty.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn page(&mut self, view: u32, range: &KeyRange, bytes: u32) -> Result<Page, StoreError>;

    /// Whether the plugin says where its values lie. If not, [`Self::locate`] and [`Self::locate_range`] are fatal.
    fn has_locator(&self) -> bool;

    /// Returns the location of the value that [`Self::get`] would return.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn locate(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Location>, StoreError>;

    /// Locates up to `limit` keys from one end of a range in a snapshot: at least one, unless the range is empty.
    ///
    /// # Errors
    /// When the engine cannot read the snapshot.
    fn locate_range(
        &mut self,
        view: u32,
        range: &KeyRange,
        is_reverse: bool,
        limit: u32,
    ) -> Result<Locations, StoreError>;

    /// Opens a snapshot (view) of all tables, and returns its handle.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn open_view(&mut self) -> Result<u32, StoreError>;

    /// Releases a snapshot that has no readers left.
    fn close_view(&mut self, view: u32);

    /// Returns the engine's statistics.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn stats(&mut self) -> Result<EngineStats, StoreError>;

    /// Does one bounded step of background work, such as compaction. Returns whether more work is left.
    ///
    /// # Errors
    /// When the step fails.
    fn maintain(&mut self, free: FreeSpace) -> Result<bool, StoreError>;

    /// Allows the plugin to change the format of its files.
    ///
    /// # Errors
    /// When it keeps its previous format.
    fn upgrade_format(&mut self) -> Result<(), StoreError>;
}

/// The statistics of a storage engine plugin.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct EngineStats {
    /// The estimated number of keys in [`Table::Records`].
    pub records: u64,
    /// The write pressure, from 0 (none) to 1 (writes stall).
    pub pressure: f64,
    pub memory: Option<EngineMemory>,
}

/// The keys `start..end` of a table that a scan has yet to visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub table: Table,
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

impl KeyRange {
    /// Shrinks the range to the keys that a scan visits after `key`.
    pub fn skip(&mut self, key: &[u8], is_reverse: bool) {
        if is_reverse { self.end = key.to_vec() } else { self.start = [key, &[0]].concat() }
    }
}

/// Where a plugin says that a value lies. The plugin may be wrong, and may have reused the place since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// Empty if only the plugin can read the value.
    pub file: String,
    pub offset: u64,
    pub length: u32,
    /// The low 32 bits of the value's XXH3.
    pub checksum: u32,
}

impl Location {
    /// Returns the value, if it can be read and has the right checksum.
    pub fn read(&self, files: &dyn Files) -> Option<Vec<u8>> {
        if self.length > LOCATED_BYTES_MAX {
            return None;
        }
        files.read(&self.file, self.offset, self.length).ok().filter(|value| xxh3_64(value) as u32 == self.checksum)
    }
}

/// Consecutive keys of a table, as returned by [`PluginEngine::locate_range`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locations {
    /// The keys are in [`Rows::names`], in the order of the scan. There are no values.
    pub keys: Rows,
    /// One location for each key.
    pub locations: Vec<Location>,
    /// Whether the range has no further keys.
    pub is_last: bool,
}

/// Consecutive entries of a table, as returned by [`PluginEngine::page`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The entries that the storage engine read, in key order. Their keys are in [`Rows::names`].
    pub rows: Rows,
    /// Whether these entries are the last ones of the requested key range.
    pub is_last: bool,
}
