//! The files of a storage engine.

use crate::bindings::engine_extensions::my_key_store::engine_extensions::disk;
use crate::bindings::storage_engine::my_key_store::storage_engine::files::{self, Error as FileError};

/// The private directory of an engine. The `files` interface in `storage-engine.wit` specifies the guarantees of each
/// call.
///
/// The provided methods are the `disk` interface in `engine-extensions.wit`. In a component, they need
/// [`export_indexed_engine!`](crate::export_indexed_engine). Without it, all but the hints `prefetch` and `warn` panic.
#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in storage-engine.wit")]
pub trait Files {
    /// Returns the names of all files, sorted.
    fn names(&self) -> Result<Vec<String>, FileError>;
    /// Creates an empty file.
    fn create(&self, name: &str) -> Result<(), FileError>;
    /// Returns the size of a file in bytes.
    fn length(&self, name: &str) -> Result<u64, FileError>;
    /// Reads exactly `length` bytes, starting at `offset`.
    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError>;
    /// Appends bytes to a file. After an error, the file has its previous length.
    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError>;
    /// Truncates a file to `length` bytes.
    fn cut(&self, name: &str, length: u64) -> Result<(), FileError>;
    /// Renames a file. An existing file named `to` is replaced.
    fn rename(&self, name: &str, to: &str) -> Result<(), FileError>;
    /// Deletes a file.
    fn remove(&self, name: &str) -> Result<(), FileError>;
    /// Makes the contents of a file durable (fsync).
    fn sync(&self, name: &str) -> Result<(), FileError>;
    /// Makes the creation, renaming and removal of files durable (fsync of the directory).
    fn sync_names(&self) -> Result<(), FileError>;

    /// Writes bytes at an offset that is at most the file's length. After an error, the file has its previous length,
    /// but any part of the range may hold the new bytes.
    fn write_at(&self, _name: &str, _offset: u64, _bytes: &[u8]) -> Result<(), FileError> {
        not_imported()
    }

    /// Like [`Self::write_at`], for bytes that clients need not wait for. The node's syncs skip them, so only
    /// [`Self::sync_later`] or [`Self::sync`] makes them durable.
    fn write_in_background(&self, _name: &str, _offset: u64, _bytes: &[u8]) -> Result<(), FileError> {
        not_imported()
    }

    /// Makes all earlier changes of this instance durable before the next call of `maintain`, and returns at once.
    fn sync_later(&self) {
        not_imported()
    }

    /// Returns a number that stands for all changes of files and names so far, except background writes.
    fn sync_ticket(&self) -> u64 {
        not_imported()
    }

    /// Returns the highest [`Self::sync_ticket`] whose changes the node's syncs have made durable.
    fn synced(&self) -> u64 {
        not_imported()
    }

    /// Loads a part of a file into the page cache before the next call of `maintain`, and returns at once.
    fn prefetch(&self, _name: &str, _offset: u64, _length: u32) {}

    /// Writes a warning about the files to the node's log.
    fn warn(&self, _text: &str) {}
}

fn not_imported() -> ! {
    panic!("this file operation needs `export_indexed_engine!` in place of `export_storage_engine!`")
}

/// Implements [`Files`] with the host's imports. Without `EXTENDED`, the component does not import `disk`, so it also
/// loads on nodes that lack that interface.
pub(super) struct HostFiles<const EXTENDED: bool>;

impl<const EXTENDED: bool> Files for HostFiles<EXTENDED> {
    fn names(&self) -> Result<Vec<String>, FileError> {
        files::names()
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        files::create(name)
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        files::length(name)
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        files::read(name, offset, length)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        files::append(name, bytes)
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        files::cut(name, length)
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        files::rename(name, to)
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        files::remove(name)
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        files::sync(name)
    }

    fn sync_names(&self) -> Result<(), FileError> {
        files::sync_names()
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        if EXTENDED { disk::write_at(name, offset, bytes, false).map_err(file_error) } else { not_imported() }
    }

    fn write_in_background(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        if EXTENDED { disk::write_at(name, offset, bytes, true).map_err(file_error) } else { not_imported() }
    }

    fn sync_later(&self) {
        if EXTENDED { disk::sync_later() } else { not_imported() }
    }

    fn sync_ticket(&self) -> u64 {
        if EXTENDED { disk::sync_ticket() } else { not_imported() }
    }

    fn synced(&self) -> u64 {
        if EXTENDED { disk::synced() } else { not_imported() }
    }

    fn prefetch(&self, name: &str, offset: u64, length: u32) {
        if EXTENDED {
            disk::prefetch(name, offset, length);
        }
    }

    fn warn(&self, text: &str) {
        if EXTENDED {
            disk::warn(text);
        }
    }
}

fn file_error(error: disk::Error) -> FileError {
    match error {
        disk::Error::NotFound => FileError::NotFound,
        disk::Error::Full => FileError::Full,
        disk::Error::Failed => FileError::Failed,
    }
}
