//! Storage engines that run in the sandbox: what they and the store need of one another.

use super::{Change, FreeSpace, Rows, StoreError, Table};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// A directory of files that an engine in the sandbox has for itself. Names are plain, and checked by whoever serves
/// them.
///
/// For the store, which has the disk, and the sandbox, which has the engine; `storage-engine.wit` says what calls
/// promise.
#[allow(missing_docs, clippy::missing_errors_doc, reason = "the contract says it")]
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

/// Why a file could not be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileError {
    /// There is no such file, or it ends before what was asked for.
    NotFound,
    /// There is a file of this name.
    Exists,
    /// The disk is full, or there are too many files.
    Full,
    /// The disk failed.
    Failed,
    /// No file can have this name: a fault of the engine, and its end.
    BadName,
}

/// The code of a storage engine that runs in the sandbox, with the operator's options.
pub trait StartEngine: Send + Sync {
    /// Who has the same name opens the same files.
    fn name(&self) -> &str;

    /// Opens what is in the files, or makes them where there are none yet.
    ///
    /// # Errors
    /// [`StoreError`]: there is no engine then, and what was there is there as before.
    fn start(&self, files: Arc<dyn Files>, is_new: bool) -> Result<Box<dyn GuestEngine>, StoreError>;
}

/// A storage engine that runs in the sandbox. It gets one call at a time.
///
/// Whatever is its end, a trap or a call that took too long, is [`StoreError::Fatal`], and so is each call after it.
pub trait GuestEngine: Send {
    /// Applies a batch: all of it is in the files then, and nobody has synced them.
    ///
    /// # Errors
    /// [`StoreError`]: nothing of the batch was applied, except after [`StoreError::Fatal`].
    fn write(&mut self, batch: &[Change]) -> Result<(), StoreError>;

    /// The value of `key`, now or in a view.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn get(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// The next entries of a view from `start` on, one at least where there is one.
    ///
    /// # Errors
    /// When the engine cannot read.
    fn page(&mut self, view: u32, table: Table, start: &[u8], end: &[u8]) -> Result<Page, StoreError>;

    /// Opens a view of all tables as they are now.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn open_view(&mut self) -> Result<u32, StoreError>;

    /// Nobody reads it any more.
    fn close_view(&mut self, view: u32);

    /// Keys in [`Table::Records`], about, and how close writers are to being stopped: 0 far away, 1 there.
    ///
    /// # Errors
    /// Only [`StoreError::Fatal`].
    fn figures(&mut self) -> Result<(u64, f64), StoreError>;

    /// A slice of the work that can wait. True: there is more to do.
    ///
    /// # Errors
    /// When it could not be done.
    fn maintain(&mut self, free: FreeSpace) -> Result<bool, StoreError>;
}

/// A part of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys as names, in order, and their values.
    pub rows: Rows,
    /// Nothing of what was asked for follows.
    pub is_last: bool,
}
