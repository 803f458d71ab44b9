//! Encodes entries and writes them to the active segment.

use super::segments::Segment;
use crate::entry::{Entry, Pointer, Position};
use mks_guest_sdk::engine::{Failure, Files};

/// The buffer is written when it reaches this size. A value of this size bypasses the buffer.
const CHUNK_BYTES: usize = 512 << 10;
/// The size of a page in the operating system's cache.
const PAGE_BYTES: u64 = 4 << 10;

/// What the log keeps from one append to the next.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) buffer: Vec<u8>,
    /// The length of the active segment's file. A reused file is longer than its entries.
    pub(super) file_bytes: u64,
    /// A mix of the checksums of all values so far. A plugin has no other source of randomness for salts.
    pub(super) entropy: u64,
}

/// An append in progress.
pub(crate) struct Appender<'a> {
    pub(super) files: &'a dyn Files,
    pub(super) segment: &'a Segment,
    pub(super) tail: &'a mut Tail,
    /// The offset at which the buffer will be written.
    pub(super) at: u64,
    pub(super) entries: u64,
}

impl Appender<'_> {
    /// Adds an entry, and returns the pointer to its value.
    pub(crate) fn push(&mut self, entry: &Entry<'_>) -> Result<Pointer, Failure> {
        let at = self.at as u32 + self.tail.buffer.len() as u32;
        entry.push_head(&mut self.tail.buffer, self.segment.salt.seed(at));
        if self.tail.buffer.len() + entry.value.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        if entry.value.len() >= CHUNK_BYTES {
            self.files.write_at(&self.segment.file, self.at, entry.value)?;
            self.advance(entry.value.len());
        } else {
            self.tail.buffer.extend_from_slice(entry.value);
        }
        self.entries += 1;
        self.tail.entropy = self.tail.entropy.rotate_left(23).wrapping_add(entry.head.checksum.into());
        Ok(entry.head.pointer(Position { segment: self.segment.number, at }))
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        let bytes = self.tail.buffer.len();
        if bytes == 0 {
            return Ok(());
        }
        let end = self.at + bytes as u64;
        if end > self.at.next_multiple_of(PAGE_BYTES) {
            // The kernel would read a page of a reused file from the disk before it changes a part of it.
            let padding = end.next_multiple_of(PAGE_BYTES).min(self.tail.file_bytes).saturating_sub(end);
            self.tail.buffer.resize(bytes + padding as usize, 0);
        }
        self.files.write_at(&self.segment.file, self.at, &self.tail.buffer)?;
        self.tail.buffer.clear();
        self.advance(bytes);
        Ok(())
    }

    fn advance(&mut self, bytes: usize) {
        self.at += bytes as u64;
        self.tail.file_bytes = self.tail.file_bytes.max(self.at);
    }
}
