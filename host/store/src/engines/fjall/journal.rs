//! Validates fjall's journals (write-ahead logs) before fjall replays them.
//!
//! fjall 3.1 mishandles two cases. A power cut can tear the last batch of a journal, and fjall then rejects the
//! journal. A bit flip can make an entry undecodable, and fjall then silently drops all later batches, even
//! acknowledged ones.
//!
//! This module tells the cases apart. Each journal is synced before the next one is created, so only the newest journal
//! can be torn. An invalid batch in an older journal is reported as corruption. The newest journal is truncated after
//! its last valid batch. The module `beacons` then checks that no synced data was lost.
//!
//! A batch has these parts. Each starts with a tag byte, and integers are little-endian.
//! - Header: `1, items: u32, seqno: u64`.
//! - An item that writes a key: `2, type: u8, compression: u8, keyspace: u64, key length: u16, value length: u32,
//!   stored length: u32, key, stored value`.
//! - An item that clears a keyspace: `4, keyspace: u64`.
//! - Trailer: `3, xxh3 of all items: u64, "FJL", 3`.
//!
//! Journals are preallocated, so zeros follow the last batch.

use mks_logic::port::StoreError;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const TRAILER: [u8; 4] = *b"FJL\x03";
const READ_BYTES: usize = 1 << 20;
const PADDING_READ_BYTES: usize = 64 << 10;

/// Validates the journals in `directory`, and truncates a torn batch at the end of the newest journal.
///
/// # Errors
/// [`StoreError::Corrupt`] if an older journal is corrupt, and [`StoreError::Io`] if a journal can't be read.
pub(super) fn check(directory: &Path) -> Result<(), StoreError> {
    let io = |e: io::Error| StoreError::Io(format!("the journals in {}: {e}", directory.display()));
    let mut journals = list(directory).map_err(io)?;
    let newest = journals.pop();
    for (_, path) in &journals {
        if let Some(at) = first_damage(path).map_err(io)? {
            return Err(StoreError::Corrupt(format!("{} is damaged from byte {at} on", path.display())));
        }
    }
    let Some((_, path)) = newest else { return Ok(()) };
    if let Some(end) = first_damage(&path).map_err(io)? {
        tracing::warn!("{} ends in an unfinished batch, which was removed from byte {end} on", path.display());
        let file = OpenOptions::new().write(true).open(&path).map_err(io)?;
        file.set_len(end).and_then(|()| file.sync_all()).map_err(io)?;
    }
    Ok(())
}

/// Lists the journal files (`NUMBER.jnl`) in `directory`, oldest first.
pub(super) fn list(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
        if let (Some(number), Some("jnl")) = (number, path.extension().and_then(|extension| extension.to_str())) {
            journals.push((number, path));
        }
    }
    journals.sort_unstable();
    Ok(journals)
}

/// Returns the offset at which the damage in a journal file begins, which is the end of its last valid batch. Returns
/// `None` if the file is undamaged: only zero padding follows that batch.
fn first_damage(path: &Path) -> io::Result<Option<u64>> {
    let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
    let mut end = 0;
    while let Some(bytes) = read_batch(&mut file)? {
        end += bytes;
    }
    Ok(has_content_from(file.get_ref(), end)?.then_some(end))
}

/// Whether the file has a byte other than zero at the offset `from` or later.
fn has_content_from(file: &File, mut from: u64) -> io::Result<bool> {
    let mut buffer = vec![0; PADDING_READ_BYTES];
    loop {
        // The padding of a journal is a hole of up to 64 MiB. Reading it would slow down every start.
        from = match rustix::fs::seek(file, SeekFrom::Data(from)) {
            Ok(data) => data,
            Err(Errno::NXIO) => return Ok(false),
            // This file system can't find holes.
            Err(_) => from,
        };
        match file.read_at(&mut buffer, from)? {
            0 => return Ok(false),
            read if buffer[..read].iter().any(|&byte| byte != 0) => return Ok(true),
            read => from += read as u64,
        }
    }
}

/// Reads one batch and returns its length in bytes, or `None` if the batch is incomplete or invalid.
fn read_batch(source: &mut impl Read) -> io::Result<Option<u64>> {
    let Some([START, header @ ..]) = read_array::<13>(source)? else { return Ok(None) };
    let [a, b, c, d, ..] = header;
    let mut length = 13;
    let mut hash = Xxh3::new();
    for _ in 0..u32::from_le_bytes([a, b, c, d]) {
        match read_item(source, &mut hash)? {
            Some(bytes) => length += bytes,
            None => return Ok(None),
        }
    }
    let Some([END, tail @ ..]) = read_array::<13>(source)? else { return Ok(None) };
    let whole = tail[..8] == hash.digest().to_le_bytes() && tail[8..] == TRAILER;
    Ok(whole.then_some(length + 13))
}

fn read_item(source: &mut impl Read, hash: &mut Xxh3) -> io::Result<Option<u64>> {
    let Some(start @ [kind, ..]) = read_array::<9>(source)? else { return Ok(None) };
    hash.update(&start);
    match kind {
        CLEAR => Ok(Some(9)),
        ITEM => {
            let Some(sizes) = read_array::<12>(source)? else { return Ok(None) };
            hash.update(&sizes);
            let [_, _, k0, k1, _, _, _, _, s0, s1, s2, s3] = sizes;
            let bytes = u64::from(u16::from_le_bytes([k0, k1])) + u64::from(u32::from_le_bytes([s0, s1, s2, s3]));
            Ok(hash_bytes(source, hash, bytes)?.then_some(21 + bytes))
        }
        _ => Ok(None),
    }
}

/// Hashes the next `bytes` bytes in small chunks. Returns false if the journal ends first.
fn hash_bytes(source: &mut impl Read, hash: &mut Xxh3, mut bytes: u64) -> io::Result<bool> {
    let mut piece = [0; 4096];
    while bytes > 0 {
        let wanted = piece.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
        match source.read(&mut piece[..wanted])? {
            0 => return Ok(false),
            read => {
                hash.update(&piece[..read]);
                bytes -= read as u64;
            }
        }
    }
    Ok(true)
}

/// Reads the next `N` bytes, or returns `None` if fewer are left.
fn read_array<const N: usize>(source: &mut impl Read) -> io::Result<Option<[u8; N]>> {
    let mut bytes = [0; N];
    match source.read_exact(&mut bytes) {
        Ok(()) => Ok(Some(bytes)),
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(e) => Err(e),
    }
}
