//! The file of a checkpoint: a sequence of blocks. Integers are little-endian.
//!
//! ```text
//! block   checksum (8), length of the body (4), body
//! body    START, the position from which to replay (8), the salt of its segment (8)
//!         LEAVES, table (1), leaves in key order
//!         END, the end of the log after the last leaf was written (8)
//! ```
//!
//! The checksum of a body is seeded with the previous checksum, so no block can be lost, moved or replaced.

use crate::entry::{Position, Salt, take};
use crate::index::{Bookmark, Index, Leaf};
use crate::log::Recovery;
use crate::memory::Limits;
use mks_guest_sdk::engine::{Failure, Files};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const FILE: &str = "checkpoint";
/// The name of a checkpoint until it, and the log that it covers, are durable.
pub(crate) const NEW_FILE: &str = "checkpoint.new";

const START: u8 = 1;
const LEAVES: u8 = 2;
const END: u8 = 3;
const HEAD_BYTES: usize = 12;
/// A block gets no further leaf at this size.
const BLOCK_BYTES: usize = 1 << 20;
/// No block reaches this size, even with a leaf of the longest keys.
const BLOCK_BYTES_MAX: u32 = 8 << 20;

/// The facts about a checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpoint {
    /// The checkpoint has every change before this position.
    pub(crate) start: Position,
    /// The checkpoint has no change after this position.
    pub(crate) end: Position,
    pub(super) bytes: u64,
    pub(super) keys: u64,
}

/// Writes a checkpoint block by block, while the index changes.
#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) written: Checkpoint,
    pub(super) is_complete: bool,
    next: Bookmark,
    checksum: u64,
    block: Vec<u8>,
}

impl Writer {
    pub(super) fn create(files: &dyn Files, start: Position, salt: Salt) -> Result<Self, Failure> {
        files.create(NEW_FILE)?;
        let mut writer = Self { block: vec![0; HEAD_BYTES], ..Self::default() };
        writer.written.start = start;
        writer.block.push(START);
        writer.block.extend(start.to_bytes());
        writer.block.extend(salt.0.to_le_bytes());
        writer.flush(files).map(|()| writer)
    }

    /// Writes about `bytes` bytes. `end` is the current end of the log.
    pub(super) fn write(&mut self, files: &dyn Files, index: &Index, end: Position, bytes: u32) -> Result<(), Failure> {
        let goal = self.written.bytes + u64::from(bytes);
        self.written.keys = self.written.keys.max(index.keys());
        while self.next.table < index.tables() {
            if self.written.bytes >= goal {
                return Ok(());
            }
            self.push_leaves(index, BLOCK_BYTES.min((goal - self.written.bytes) as usize));
            self.flush(files)?;
        }
        self.block.push(END);
        self.block.extend(end.to_bytes());
        self.written.end = end;
        self.is_complete = true;
        self.flush(files)
    }

    fn push_leaves(&mut self, index: &Index, bytes: usize) {
        let (mut is_first, mut next) = (true, None);
        self.block.extend([LEAVES, self.next.table]);
        index.leaves(self.next.table, &self.next.key, |leaf| {
            if std::mem::take(&mut is_first) {
                // The leaf may have merged with one that an earlier block holds.
                leaf.starting_at(&self.next.key).push(&mut self.block);
            } else if self.block.len() < bytes {
                leaf.push(&mut self.block);
            } else {
                next = Some(leaf.first_key().to_vec());
            }
            next.is_none()
        });
        self.next.advance(next);
    }

    fn flush(&mut self, files: &dyn Files) -> Result<(), Failure> {
        let (head, body) = self.block.split_at_mut(HEAD_BYTES);
        self.checksum = xxh3_64_with_seed(body, self.checksum);
        head[..8].copy_from_slice(&self.checksum.to_le_bytes());
        head[8..].copy_from_slice(&(body.len() as u32).to_le_bytes());
        files.write_in_background(NEW_FILE, self.written.bytes, &self.block)?;
        self.written.bytes += self.block.len() as u64;
        self.block.truncate(HEAD_BYTES);
        Ok(())
    }
}

fn damaged() -> Failure {
    Failure::Damaged("it is damaged".into())
}

fn field<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Failure> {
    take(bytes).ok_or_else(damaged)
}

/// Loads the checkpoint into an empty index. Returns `None` if the log starts after it, and so needs none.
pub(crate) fn load(
    files: &dyn Files,
    log: &Recovery,
    index: &mut Index,
    limits: &Limits,
) -> Result<Option<Checkpoint>, Failure> {
    let (mut loaded, mut previous) = (Checkpoint::default(), 0);
    loop {
        let head = &mut &files.read(FILE, loaded.bytes, HEAD_BYTES as u32)?[..];
        let (checksum, length) = (u64::from_le_bytes(field(head)?), u32::from_le_bytes(field(head)?));
        let body = &mut &files.read(FILE, loaded.bytes + HEAD_BYTES as u64, length.min(BLOCK_BYTES_MAX))?[..];
        if xxh3_64_with_seed(body, previous) != checksum {
            return Err(damaged());
        }
        let is_first = loaded.bytes == 0;
        previous = checksum;
        loaded.bytes += HEAD_BYTES as u64 + u64::from(length);
        match (field(body)?, is_first) {
            ([START], true) => {
                loaded.start = Position::from_bytes(field(body)?);
                if loaded.start < log.start() {
                    return Ok(None);
                }
                if log.salt(loaded.start.segment) != Some(Salt(u64::from_le_bytes(field(body)?))) {
                    return Err(Failure::Damaged("it belongs to another log".into()));
                }
            }
            ([LEAVES], false) => {
                let [table] = field(body)?;
                while !body.is_empty() {
                    match Leaf::read(body) {
                        Some(leaf) if table < index.tables() => index.append(table, &leaf),
                        _ => return Err(damaged()),
                    }
                }
                Limits::check_fits(index, limits.replay)?;
            }
            ([END], false) => {
                return Ok(Some(Checkpoint { end: Position::from_bytes(field(body)?), keys: index.keys(), ..loaded }));
            }
            _ => return Err(damaged()),
        }
    }
}
