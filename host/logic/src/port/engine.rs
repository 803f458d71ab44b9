//! The interface between the store and storage engine plugins, which run in the sandbox.

use super::{Change, FreeSpace, Rows, StoreError, Table};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// The private directory of a storage engine plugin. The implementation validates the file names, which are not paths.
///
/// The store implements this trait, and the sandbox exposes it to the plugin. `storage-engine.wit` specifies each call.
#[allow(missing_docs, clippy::missing_errors_doc, reason = "storage-engine.wit documents the calls")]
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

    /// Reads the first entries of `start..end` from a snapshot. Returns at least one entry unless the range is empty.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn page(&mut self, view: u32, table: Table, start: &[u8], end: &[u8]) -> Result<Page, StoreError>;

    /// Opens a snapshot (view) of all tables, and returns its handle.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn open_view(&mut self) -> Result<u32, StoreError>;

    /// Releases a snapshot that has no readers left.
    fn close_view(&mut self, view: u32);

    /// Returns the estimated number of keys in [`Table::Records`], and the write pressure from 0 (none) to 1 (writes
    /// stall).
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn stats(&mut self) -> Result<(u64, f64), StoreError>;

    /// Does one bounded step of background work, such as compaction. Returns whether more work is left.
    ///
    /// # Errors
    /// When the step fails.
    fn maintain(&mut self, free: FreeSpace) -> Result<bool, StoreError>;
}

/// Consecutive entries of a table, as returned by [`PluginEngine::page`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The entries that the storage engine read, in key order. Their keys are in [`Rows::names`].
    pub rows: Rows,
    /// Whether these entries are the last ones of the requested key range.
    pub is_last: bool,
}
