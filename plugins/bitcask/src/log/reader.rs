//! Reads the entries of a segment in order, through a buffer.

use super::segments::Segment;
use crate::entry::{self, Entry, HEAD_BYTES, Head, Kind, Position, SYNCED_BYTES, Salt};
use mks_guest_sdk::engine::{Failure, Files};
use std::rc::Rc;

/// The size of one read. A single entry may exceed it.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) struct Reader {
    files: Rc<dyn Files>,
    file: String,
    salt: Salt,
    length: u32,
    /// The start of the current entry.
    pub(crate) position: Position,
    chunk: Vec<u8>,
    chunk_at: u32,
    /// The end of the bytes that the node was asked to prefetch.
    prefetched_to: u64,
}

impl Reader {
    pub(crate) fn new(files: &Rc<dyn Files>, segment: &Segment, at: u32) -> Result<Self, Failure> {
        Ok(Self {
            files: Rc::clone(files),
            file: segment.file.clone(),
            salt: segment.salt,
            length: u32::try_from(files.length(&segment.file)?).unwrap_or(u32::MAX),
            position: Position { segment: segment.number, at },
            chunk: Vec::new(),
            chunk_at: at,
            prefetched_to: 0,
        })
    }

    fn bytes_left(&self) -> usize {
        self.length.saturating_sub(self.position.at) as usize
    }

    /// Returns the next `count` bytes, or fewer if the file ends.
    #[inline]
    fn bytes(&mut self, count: usize) -> Result<&mut [u8], Failure> {
        let count = count.min(self.bytes_left());
        if (self.position.at - self.chunk_at) as usize + count > self.chunk.len() {
            self.fill(count)?;
        }
        Ok(&mut self.chunk[(self.position.at - self.chunk_at) as usize..][..count])
    }

    fn fill(&mut self, count: usize) -> Result<(), Failure> {
        // The bytes that were read before may have been corrected.
        let known = self.chunk.get((self.position.at - self.chunk_at) as usize..).unwrap_or_default().to_vec();
        self.chunk = Vec::new();
        self.chunk_at = self.position.at;
        let count = count.max(CHUNK_BYTES).min(self.bytes_left());
        self.chunk = self.files.read(&self.file, self.chunk_at.into(), count as u32)?;
        self.chunk[..known.len()].copy_from_slice(&known);
        Ok(())
    }

    /// Asks the node to load the next chunks into the page cache. That costs a read, so each is asked for once.
    pub(crate) fn prefetch(&mut self) {
        let chunk_end = u64::from(self.chunk_at) + self.chunk.len() as u64;
        let (start, end) = (chunk_end.max(self.prefetched_to), chunk_end + 2 * CHUNK_BYTES as u64);
        if start < end {
            self.files.prefetch(&self.file, start, (end - start) as u32);
            self.prefetched_to = end;
        }
    }

    /// Returns the header, key and start of each entry in the buffer, from the current one on. None is verified.
    pub(crate) fn entries_ahead(&self) -> impl Iterator<Item = (Head, &[u8], Position)> {
        let mut rest = self.chunk.get((self.position.at - self.chunk_at) as usize..).unwrap_or_default();
        std::iter::from_fn(move || {
            let head = Head::parse(rest)?;
            let start = Position { at: self.chunk_at + (self.chunk.len() - rest.len()) as u32, ..self.position };
            let (front, value) = rest.split_at_checked(head.value_at())?;
            rest = value.get(head.value_bytes as usize..)?;
            Some((head, &front[HEAD_BYTES..], start))
        })
    }

    /// Returns the header of the current entry. Returns `None` unless the file holds the whole entry, and all but the
    /// value of a put matches its checksums.
    pub(crate) fn head(&mut self) -> Result<Option<Head>, Failure> {
        let seed = self.salt.seed(self.position.at);
        let Some(head) = Head::parse(self.bytes(HEAD_BYTES)?) else { return Ok(None) };
        let is_valid = Head::verified(self.bytes(head.value_at())?, seed).is_some()
            && head.value_bytes as usize <= self.bytes_left() - head.value_at()
            && (head.kind != Kind::DeleteRange || self.is_value_valid(head)?);
        Ok(is_valid.then_some(head))
    }

    /// Moves on until [`Self::head`] finds an entry, or the file ends.
    pub(super) fn next_valid_head(&mut self) -> Result<Option<Head>, Failure> {
        while self.bytes_left() >= HEAD_BYTES {
            if let Some(head) = self.head()? {
                return Ok(Some(head));
            }
            self.position.at += 1;
        }
        Ok(None)
    }

    /// Returns the header of an entry that [`Self::head`] has rejected, if only one of its bytes is damaged.
    pub(crate) fn corrected_head(&mut self) -> Result<Option<Head>, Failure> {
        let at = self.position.at;
        let seed = self.salt.seed(at);
        let bytes = self.bytes(HEAD_BYTES + 2 * usize::from(u16::MAX))?;
        match Head::verified(bytes, seed) {
            Some(head) if head.kind == Kind::DeleteRange => {
                let end = bytes[head.value_at()..].get_mut(..head.value_bytes as usize).unwrap_or_default();
                entry::correct(end, end.len(), |end| entry::checksum(end) == head.checksum);
            }
            Some(_) => {}
            None => {
                let suspects = Head::parse(bytes).map_or(HEAD_BYTES, |head| head.value_at());
                entry::correct(bytes, suspects, |bytes| Head::verified(bytes, seed).is_some());
            }
        }
        let head = self.head()?;
        if head.is_some() {
            let file = &self.file;
            self.files.warn(&format!("{file} has a damaged byte near offset {at}. Nothing is lost. Check the disk"));
        }
        Ok(head)
    }

    pub(super) fn is_value_valid(&mut self, head: Head) -> Result<bool, Failure> {
        Ok(entry::checksum(self.entry(head, true)?.value) == head.checksum)
    }

    /// Returns the current entry. The value of a put is left empty unless `with_value` is set.
    pub(crate) fn entry(&mut self, head: Head, with_value: bool) -> Result<Entry<'_>, Failure> {
        let value_bytes = if with_value || head.kind != Kind::Put { head.value_bytes as usize } else { 0 };
        let (key, value) = self.bytes(head.value_at() + value_bytes)?[HEAD_BYTES..].split_at(head.key_bytes.into());
        Ok(Entry { head, key, value })
    }

    /// Moves past the current entry, and returns its size.
    pub(crate) fn skip(&mut self, head: Head) -> u32 {
        let bytes = head.value_at() as u32 + head.value_bytes;
        self.position.at += bytes;
        if self.chunk.len() > CHUNK_BYTES {
            // The next batch may need the memory of this long value.
            self.chunk = Vec::new();
        }
        bytes
    }

    /// Searches the rest of the file, at every offset, for a sync mark that names a position after `position`.
    pub(super) fn find_synced_after(mut self, position: Position) -> Result<Option<Position>, Failure> {
        while self.bytes_left() >= SYNCED_BYTES {
            let (salt, start) = (self.salt, self.position.at);
            let windows = self.bytes(CHUNK_BYTES)?.windows(SYNCED_BYTES);
            let count = windows.len() as u32;
            let mut marks = windows.zip(start..).filter_map(|(bytes, at)| entry::synced_position(bytes, salt.seed(at)));
            if let Some(synced) = marks.find(|synced| *synced > position) {
                return Ok(Some(synced));
            }
            self.position.at += count;
        }
        Ok(None)
    }
}
