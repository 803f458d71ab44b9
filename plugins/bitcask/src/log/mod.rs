//! The log: a sequence of numbered segments, of which only the last one gets new entries.

mod name;
mod dead_values;
mod segments;
mod reader;
mod marks;
mod appender;
mod release;
mod recovery;
mod remains;

use crate::entry::{self, Entry, HEAD_BYTES, Kind, Pointer, Position, Salt};
use appender::Tail;
use marks::Marks;
use mks_guest_sdk::engine::{Batch, Failure, FileError, Files};
use std::collections::VecDeque;
use std::rc::Rc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use appender::Appender;
pub(crate) use dead_values::DeadValues;
pub(crate) use name::Name;
pub(crate) use reader::Reader;
pub(crate) use recovery::Recovery;
pub(crate) use segments::{ENTRY_WORK, Segment, Segments, State};

/// The size of the segments of a small store. Each segment costs a few syncs of the directory.
const SEGMENT_BYTES_MIN: u64 = 4 << 20;
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The segment size doubles each time the log grows by this many segments, because a directory has a limit of files.
const SEGMENTS_OF_ONE_SIZE: usize = 4_096;

/// After a failed sync the contents of the disk are unknown, so the engine is broken.
fn sync_failed(_: FileError) -> Failure {
    Failure::Broken("a file could not be synced".into())
}

/// The segment files of one store.
pub(crate) struct Log {
    pub(crate) files: Rc<dyn Files>,
    pub(crate) segments: Segments,
    /// The option `segment`.
    pub(crate) segment_option: u64,
    /// The durable position in the marker's name. A directory of format 1 has none.
    synced: Option<Position>,
    tail: Tail,
    marks: Marks,
    /// True if the active segment is closed, and the next one has not been created.
    is_closed: bool,
    /// Segments that have left the log. Their files go when that is durable.
    released: Vec<Segment>,
    /// Files that new segments may overwrite.
    spares: VecDeque<String>,
}

impl Log {
    fn new(files: Rc<dyn Files>, segments: Segments, synced: Option<Position>, segment_option: u64) -> Self {
        let (tail, marks, released, spares) = Default::default();
        Self { files, segments, segment_option, synced, tail, marks, is_closed: false, released, spares }
    }

    /// Creates a log with one empty segment.
    pub(crate) fn create(files: Rc<dyn Files>, segment_option: u64) -> Result<Self, Failure> {
        let segments = Segments::new(vec![Segment::new(1, Salt(1))]);
        let synced = Some(segments.end());
        files.create(&segments.active().file)?;
        files.create(&Name::Marker(1, synced).to_string())?;
        Ok(Self::new(files, segments, synced, segment_option))
    }

    /// Whether the directory must stay readable for releases that know only format 1.
    pub(crate) fn is_format_1(&self) -> bool {
        self.synced.is_none()
    }

    /// Changes the directory to format 2. Earlier releases then miss their marker, and refuse it.
    pub(crate) fn upgrade(&mut self) -> Result<(), Failure> {
        if self.is_format_1() {
            self.files
                .sync(&self.segments.active().file)
                .and_then(|()| self.files.sync_names())
                .map_err(sync_failed)?;
            self.rename_marker(self.segments.first(), Some(self.segments.end()))?;
            self.files.sync_names().map_err(sync_failed)?;
        }
        Ok(())
    }

    /// Records in the marker's name that the log is durable up to `durable`.
    pub(crate) fn record_synced(&mut self, durable: Position) -> Result<(), FileError> {
        self.rename_marker(self.segments.first(), self.synced.map(|synced| synced.max(durable)))
    }

    fn rename_marker(&mut self, first: u32, synced: Option<Position>) -> Result<(), FileError> {
        let (old, new) = (Name::Marker(self.segments.first(), self.synced), Name::Marker(first, synced));
        if old != new {
            match self.files.rename(&old.to_string(), &new.to_string()) {
                // Tools that tidy up disks remove empty files.
                Err(FileError::NotFound) => self.files.create(&new.to_string())?,
                renamed => renamed?,
            }
            self.synced = synced;
        }
        Ok(())
    }

    /// Reads a value without verifying it.
    pub(crate) fn read_unverified(&self, pointer: Pointer) -> Result<Vec<u8>, FileError> {
        self.files.read(&self.segments.get(pointer.position.segment).file, pointer.position.at.into(), pointer.length)
    }

    pub(crate) fn read(&self, pointer: Pointer) -> Result<Vec<u8>, Failure> {
        let value = self.read_unverified(pointer)?;
        if entry::checksum(&value) == pointer.checksum {
            return Ok(value);
        }
        let Position { segment, at } = pointer.position;
        Err(Failure::Damaged(format!("{} has a damaged value at offset {at}", self.segments.get(segment).file)))
    }

    /// Appends a batch and returns a pointer for each change. After an error, no part of the batch is in the log.
    pub(crate) fn append_batch(&mut self, batch: &Batch) -> Result<Vec<Pointer>, Failure> {
        let synced = self.marks.take_due(&*self.files);
        let mut changes = batch.iter().peekable();
        let mut pointers = Vec::with_capacity(changes.size_hint().0);
        self.append(|out| {
            synced.map_or(Ok(()), |synced| push_mark(out, synced))?;
            while let Some(change) = changes.next() {
                let mut entry = Entry::of(change);
                entry.head.is_last = changes.peek().is_none();
                pointers.push(out.push(&entry)?);
            }
            Ok(())
        })?;
        if !self.is_format_1() {
            self.marks.wrote(&*self.files, self.segments.end());
        }
        Ok(pointers)
    }

    /// Appends a sync mark for durable batches that no later batch has marked.
    pub(crate) fn mark_synced(&mut self) -> Result<(), Failure> {
        let Some(synced) = self.marks.take_due(&*self.files) else { return Ok(()) };
        match self.append(|out| push_mark(out, synced)) {
            Err(Failure::Full(_)) => Ok(()),
            appended => appended,
        }
    }

    /// Appends the entries that `fill` pushes. After an error, none of them is in the log.
    pub(crate) fn append(
        &mut self,
        fill: impl FnOnce(&mut Appender<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let active = self.segments.active();
        let is_outdated = active.salt == Salt::NONE && !self.is_format_1();
        if self.is_closed || is_outdated || active.bytes >= self.segment_bytes() {
            self.start_segment()?;
        }
        let (entries, bytes) = self.write(fill)?;
        self.segments.grow(entries, bytes);
        Ok(())
    }

    /// Writes entries behind those of the active segment. Returns their number and size.
    fn write(&mut self, fill: impl FnOnce(&mut Appender<'_>) -> Result<(), Failure>) -> Result<(u64, u64), Failure> {
        let segment = self.segments.active();
        let mut out = Appender { files: &*self.files, segment, tail: &mut self.tail, at: segment.bytes, entries: 0 };
        let Err(failure) = fill(&mut out).and_then(|()| out.flush()) else {
            return Ok((out.entries, out.at - segment.bytes));
        };
        self.tail.buffer.clear();
        // Without the sync, a power cut could bring back valid entries of this batch behind those of the next.
        let undone = self.cut(self.used_bytes()).and_then(|()| self.files.sync(&self.segments.active().file));
        undone.map_err(|_| Failure::Broken(format!("{} ends in half a batch", self.segments.active().file)))?;
        Err(failure)
    }

    /// Returns how much of the active segment's file holds its entries.
    fn used_bytes(&self) -> u64 {
        self.segments.active().bytes + if self.is_closed { HEAD_BYTES as u64 } else { 0 }
    }

    fn cut(&mut self, length: u64) -> Result<(), FileError> {
        self.files.cut(&self.segments.active().file, length)?;
        self.tail.file_bytes = length;
        Ok(())
    }

    /// Returns the size at which the active segment is closed. Space is freed in whole segments, so they are at most an
    /// eighth of the live data. The size changes in powers of two, so that reused files mostly fit.
    pub(crate) fn segment_bytes(&self) -> u64 {
        let share = 1 << (self.segments.live_bytes() / 8).max(SEGMENT_BYTES_MIN).ilog2();
        let doublings = (self.segments.iter().len() / SEGMENTS_OF_ONE_SIZE).min(20);
        (self.segment_option.min(share) << doublings).min(SEGMENT_BYTES_MAX)
    }

    /// Closes the active segment, and starts the next one.
    pub(crate) fn start_segment(&mut self) -> Result<(), Failure> {
        if !self.is_closed {
            self.write(|out| out.push(&Entry::end()).map(drop))?;
            self.is_closed = true;
        }
        if self.tail.file_bytes > self.used_bytes() + self.used_bytes() / 16 {
            self.cut(self.used_bytes())?;
        }
        let closed = self.segments.active();
        let salt = if self.is_format_1() {
            // Format 1 has no sync marks. It allows a torn write only in the last segment.
            self.files.sync(&closed.file).and_then(|()| self.files.sync_names()).map_err(sync_failed)?;
            Salt::NONE
        } else {
            Salt(xxh3_64_with_seed(closed.file.as_bytes(), self.tail.entropy) | 1)
        };
        let next = Segment::new(closed.number + 1, salt);
        self.tail.file_bytes = match self.reuse_spare(&next.file) {
            Some(length) => length,
            None => self.files.create(&next.file).map(|()| 0)?,
        };
        self.segments.edit(|list| list.push_back(next));
        self.is_closed = false;
        Ok(())
    }
}

fn push_mark(out: &mut Appender<'_>, synced: Position) -> Result<(), Failure> {
    out.push(&Entry::new(Kind::Synced, 0, &synced.to_bytes(), &[])).map(drop)
}
