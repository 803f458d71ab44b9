//! Validates fjall's journals (write-ahead logs) before fjall replays them.
//!
//! fjall 3.1 mishandles two cases. A power cut can tear the last batch of a journal, and fjall then rejects the
//! journal. A bit flip can make an entry undecodable, and fjall then silently drops all later batches, even
//! acknowledged ones.
//!
//! This module tells the cases apart. Each journal is synced before the next one is created, so only the newest journal
//! can be torn. An invalid batch in an older journal is reported as corruption. The newest journal is truncated after
//! its last valid batch, and the removed bytes are kept. The module `beacons` then checks that no synced data was lost.
//!
//! No checksum covers a batch's sequence number, which decides between two versions of a key. So this module checks
//! that the numbers rise.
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
use std::io::{self, BufReader, Read, Seek as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const TRAILER: [u8; 4] = *b"FJL\x03";
/// fjall reserves the highest bit of a sequence number.
pub(super) const SEQNO_MAX: u64 = u64::MAX >> 1;
const SEQNO_OFFSET: u64 = 5;
const READ_BYTES: usize = 1 << 20;
const PADDING_READ_BYTES: usize = 64 << 10;

/// How a journal ends.
enum Ending {
    /// Only zero padding follows the last valid batch.
    Intact,
    /// The bytes in this range are no valid batch.
    Torn(Range<u64>),
    /// The batch at this offset is intact, but its sequence number, or that of the batch before it, is wrong.
    OutOfOrder(u64),
}

/// Validates the journals in `directory`. Moves a torn batch from the end of the newest journal to the file `cut`
/// beside `directory`.
///
/// # Errors
/// [`StoreError::Corrupt`] for damage that no crash can cause, and [`StoreError::Io`] if a journal can't be read.
pub(super) fn check(directory: &Path) -> Result<(), StoreError> {
    let io = |e: io::Error| StoreError::Io(format!("the journals in {}: {e}", directory.display()));
    let journals = list(directory).map_err(io)?;
    let mut seqno_min = 0;
    for (i, (_, path)) in journals.iter().enumerate() {
        let why = match read_journal(path, &mut seqno_min).map_err(io)? {
            Ending::Intact => continue,
            Ending::Torn(bytes) if i + 1 == journals.len() => {
                cut(path, bytes, &directory.with_file_name("cut")).map_err(io)?;
                continue;
            }
            Ending::Torn(bytes) => format!("is damaged from byte {} on", bytes.start),
            Ending::OutOfOrder(at) => format!("has a wrong sequence number at byte {at}, or in the batch before it"),
        };
        return Err(StoreError::Corrupt(format!("{} {why}", path.display())));
    }
    journals.first().map_or(Ok(()), |(_, oldest)| raise_first_seqno(oldest).map_err(io))
}

/// Gives the first batch of the oldest journal the sequence number just below that of the second batch.
///
/// No earlier batch shows if damage has lowered that number, and older versions in the tables would then win. No write
/// lies between the two batches, so a higher number changes nothing else.
fn raise_first_seqno(journal: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(journal)?;
    let mut batches = BufReader::new(&file);
    match (read_batch(&mut batches)?, read_batch(&mut batches)?) {
        (Some((_, first)), Some((_, second))) if first + 1 < second => {
            file.write_all_at(&(second - 1).to_le_bytes(), SEQNO_OFFSET)
        }
        _ => Ok(()),
    }
}

/// Moves `bytes`, which end the content of `journal`, to the file `aside`.
fn cut(journal: &Path, bytes: Range<u64>, aside: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(journal)?;
    file.seek(io::SeekFrom::Start(bytes.start))?;
    let mut copy = File::create(aside)?;
    io::copy(&mut (&file).take(bytes.end - bytes.start), &mut copy)?;
    copy.sync_all()?;
    let (journal, start, aside) = (journal.display(), bytes.start, aside.display());
    tracing::warn!("{journal} ends in an unfinished batch, which was moved to {aside} from byte {start} on");
    file.set_len(start).and_then(|()| file.sync_all())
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

/// Reads all batches of a journal. The first may have the sequence number `seqno_min`, which rises with each batch.
fn read_journal(path: &Path, seqno_min: &mut u64) -> io::Result<Ending> {
    let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
    let mut end = 0;
    while let Some((bytes, seqno)) = read_batch(&mut file)? {
        if !(*seqno_min..=SEQNO_MAX).contains(&seqno) {
            return Ok(Ending::OutOfOrder(end));
        }
        *seqno_min = seqno + 1;
        end += bytes;
    }
    Ok(content_end(file.get_ref(), end)?.map_or(Ending::Intact, |content_end| Ending::Torn(end..content_end)))
}

/// The offset after the file's last byte other than zero. `None` if there is no such byte at `from` or later.
fn content_end(file: &File, mut from: u64) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; PADDING_READ_BYTES];
    let mut end = None;
    loop {
        // The padding of a journal is a hole of up to 64 MiB. Reading it would slow down every start.
        from = match rustix::fs::seek(file, SeekFrom::Data(from)) {
            Ok(data) => data,
            Err(Errno::NXIO) => return Ok(end),
            // This file system can't find holes.
            Err(_) => from,
        };
        let read = file.read_at(&mut buffer, from)?;
        if read == 0 {
            return Ok(end);
        }
        end = buffer[..read].iter().rposition(|&byte| byte != 0).map(|at| from + at as u64 + 1).or(end);
        from += read as u64;
    }
}

/// One write of a batch. A delete has no value.
pub(super) struct Item<'a> {
    pub(super) keyspace: u64,
    pub(super) key: &'a [u8],
    pub(super) value: Option<&'a [u8]>,
}

/// Returns the sequence number and the writes of each valid batch in the bytes of a damaged journal.
pub(super) fn valid_batches(mut rest: &[u8]) -> impl Iterator<Item = (u64, impl Iterator<Item = Item<'_>>)> {
    std::iter::from_fn(move || {
        loop {
            if let Ok(Some((bytes, seqno))) = read_batch(&mut &*rest) {
                let batch;
                (batch, rest) = rest.split_at(bytes as usize);
                let mut items = &batch[13..];
                return Some((seqno, std::iter::from_fn(move || take_item(&mut items))));
            }
            rest = &rest[rest.windows(TRAILER.len()).position(|bytes| bytes == TRAILER)? + TRAILER.len()..];
        }
    })
}

/// Removes the first write from the items of a valid batch.
fn take_item<'a>(items: &mut &'a [u8]) -> Option<Item<'a>> {
    let (&[ITEM, kind, _, keyspace @ .., k0, k1, _, _, _, _, s0, s1, s2, s3], rest) =
        items.split_first_chunk::<21>()?
    else {
        return None;
    };
    let (key, rest) = rest.split_at(u16::from_le_bytes([k0, k1]).into());
    let value;
    (value, *items) = rest.split_at(u32::from_le_bytes([s0, s1, s2, s3]) as usize);
    Some(Item { keyspace: u64::from_le_bytes(keyspace), key, value: (kind == 0).then_some(value) })
}

/// Reads one batch. Returns its length in bytes and its sequence number, or `None` if it is incomplete or invalid.
fn read_batch(source: &mut impl Read) -> io::Result<Option<(u64, u64)>> {
    let Some([START, a, b, c, d, seqno @ ..]) = read_array::<13>(source)? else { return Ok(None) };
    let mut length = 13;
    let mut hash = Xxh3::new();
    for _ in 0..u32::from_le_bytes([a, b, c, d]) {
        match read_item(source, &mut hash)? {
            Some(bytes) => length += bytes,
            None => return Ok(None),
        }
    }
    let Some([END, tail @ ..]) = read_array::<13>(source)? else { return Ok(None) };
    let is_intact = tail[..8] == hash.digest().to_le_bytes() && tail[8..] == TRAILER;
    Ok(is_intact.then_some((length + 13, u64::from_le_bytes(seqno))))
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
