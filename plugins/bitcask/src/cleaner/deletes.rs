//! Writes the deletes of a segment to a file of their own, in the format of a segment.
//!
//! Older segments may hold values that these deletes have removed. Without the deletes, a replay would bring them back.

use crate::entry::{Entry, Head, Salt};
use crate::log::{Log, Name, Segment};
use mks_guest_sdk::engine::{Failure, Files};

pub(super) struct DeletesFile {
    file: String,
    salt: Salt,
    written_bytes: u64,
    buffer: Vec<u8>,
}

impl DeletesFile {
    pub(super) fn create(log: &Log, segment: &Segment) -> Result<Self, Failure> {
        let file = Name::NewDeletes(segment.number).to_string();
        log.files.create(&file)?;
        Ok(Self { file, salt: segment.salt, written_bytes: 0, buffer: Vec::new() })
    }

    pub(super) fn push(&mut self, entry: Entry<'_>) {
        let seed = self.salt.seed(self.written_bytes as u32 + self.buffer.len() as u32);
        Entry { head: Head { is_last: true, ..entry.head }, ..entry }.push_head(&mut self.buffer, seed);
        self.buffer.extend_from_slice(entry.value);
    }

    /// Writes the pushed entries, and returns the size of the file.
    pub(super) fn flush(&mut self, files: &dyn Files) -> Result<u64, Failure> {
        if !self.buffer.is_empty() {
            files.write_in_background(&self.file, self.written_bytes, &self.buffer)?;
            self.written_bytes += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(self.written_bytes)
    }
}
