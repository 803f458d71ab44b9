//! Reads and writes the small files beside the store. Each is a checksum, followed by its content.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) fn with_checksum(content: &[u8]) -> Vec<u8> {
    [&xxh3_64(content).to_le_bytes(), content].concat()
}

/// The bytes after the checksum, if they match it.
pub(crate) fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (checksum, content) = bytes.split_first_chunk()?;
    (u64::from_le_bytes(*checksum) == xxh3_64(content)).then_some(content)
}

/// Replaces a file. A crash leaves the old content or the new one.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(&with_checksum(content))?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&new)))
}
