//! Checks RocksDB's manifests and WAL files for the one kind of damage that its own reader does not survive.
//!
//! Both have one format: blocks of 32 KiB, with records that start with a checksum, a length and a type. Some types
//! belong to recycled files, which this store never writes. If damage turns a type into one of them, RocksDB reads that
//! header again and again, and the start never ends.

use mks_logic::port::StoreError;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: u64 = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The offset of the type in a header. The checksum covers the type and the payload.
const TYPE_AT: usize = 6;
/// RocksDB rotates each checksum, and adds this number.
const CHECKSUM_MASK: u32 = 0xa282_ead8;
const RECYCLED_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];
/// The type of a record that has no further parts.
const FULL_TYPE: u8 = 1;

/// Fails if a file in `directory` has a record of a recycled type.
pub(super) fn check(directory: &Path) -> Result<(), StoreError> {
    for path in logs(directory).map_err(|e| io_error(directory, &e))? {
        if let Some(at) = recycled_types(&path).map_err(|e| io_error(&path, &e))?.first() {
            return Err(StoreError::Corrupt(format!("{} has a record of a wrong type at byte {at}", path.display())));
        }
    }
    Ok(())
}

/// Gives each record of a recycled type the most common type, so that RocksDB judges it by its checksum.
///
/// `directory` holds links to a damaged store, whose files must stay as they are. So a copy replaces the link.
pub(super) fn reset_recycled_types(directory: &Path) -> Result<(), StoreError> {
    let reset = |path: &Path| -> io::Result<()> {
        while let types @ [_, ..] = &recycled_types(path)?[..] {
            let copy = directory.join("copy");
            fs::copy(path, &copy)?;
            let file = File::options().write(true).open(&copy)?;
            types.iter().try_for_each(|at| file.write_all_at(&[FULL_TYPE], *at))?;
            fs::rename(copy, path)?;
        }
        Ok(())
    };
    let logs = logs(directory).map_err(|e| io_error(directory, &e))?;
    logs.iter().try_for_each(|path| reset(path).map_err(|e| io_error(path, &e)))
}

fn io_error(path: &Path, error: &io::Error) -> StoreError {
    StoreError::Io(format!("{}: {error}", path.display()))
}

/// The manifests and WAL files. RocksDB itself reports a missing directory.
fn logs(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut paths: Vec<PathBuf> = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    paths.retain(|path| {
        let is_manifest = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"MANIFEST-"));
        is_manifest || path.extension().is_some_and(|extension| extension == "log")
    });
    Ok(paths)
}

/// The offsets of the recycled types that RocksDB would reach in a file.
fn recycled_types(path: &Path) -> io::Result<Vec<u64>> {
    let (file, mut block, mut found) = (File::open(path)?, Vec::new(), Vec::new());
    for start in (0..file.metadata()?.len()).step_by(BLOCK_BYTES as usize) {
        block.clear();
        (&file).take(BLOCK_BYTES).read_to_end(&mut block)?;
        found.extend(recycled_type_in(&block).map(|at| start + at as u64));
    }
    Ok(found)
}

/// Like RocksDB, this skips the rest of a block after an invalid record, which a crash can leave.
fn recycled_type_in(block: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        let [c0, c1, c2, c3, l0, l1, kind] = *block[at..].first_chunk::<HEADER_BYTES>()?;
        if RECYCLED_TYPES.contains(&kind) {
            return Some(at + TYPE_AT);
        }
        let end = at + HEADER_BYTES + usize::from(u16::from_le_bytes([l0, l1]));
        let checksum = crc_fast::crc32_iscsi(block.get(at + TYPE_AT..end)?);
        if checksum.rotate_right(15).wrapping_add(CHECKSUM_MASK) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return None;
        }
        at = end;
    }
}
