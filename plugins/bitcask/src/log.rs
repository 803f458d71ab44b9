//! The append-only log: a sequence of numbered segment files, of which only the last grows.
//!
//! ```text
//! 0000000007.first    an empty file; its name marks all earlier segments as obsolete
//! 0000000007.log      a closed segment: entries, then an end marker
//! 0000000008.log      the active segment: entries
//! ```
//!
//! A segment is synced before the next segment is created. A crash can therefore leave a torn write only in the last
//! segment. An invalid entry in any other segment is corruption.

use crate::entry::{self, HEAD_BYTES, Head, Kind};
use crate::index::Location;
use mks_guest_sdk::engine::{Change, Failure, FileError, Files};
use std::rc::Rc;

/// The size of the read and write buffers. A single entry may exceed it.
const CHUNK_BYTES: usize = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The segment size doubles each time the log grows by this many segments (256 GiB at the default size). Compaction
/// copies a segment before it frees it, so larger segments need more free disk space.
const SEGMENTS_OF_ONE_SIZE: usize = 4_096;

fn name(segment: u32) -> String {
    format!("{segment:010}.log")
}

fn first_name(segment: u32) -> String {
    format!("{segment:010}.first")
}

/// Returns the sorted numbers of all files whose names end with `kind`.
fn numbers(files: &dyn Files, kind: &str) -> Result<Vec<u32>, Failure> {
    let names = files.names()?;
    let mut numbers: Vec<u32> = names.iter().filter_map(|file| file.strip_suffix(kind)?.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn damaged(segment: u32, what: &str) -> Failure {
    Failure::Damaged(format!("{} {what}", name(segment)))
}

/// After a failed sync the contents of the disk are unknown, so the engine is broken.
fn sync_failed(_: FileError) -> Failure {
    Failure::Broken("a file could not be synced".into())
}

/// The segment files of one store.
pub(crate) struct Log {
    files: Rc<dyn Files>,
    first: u32,
    /// The length of each segment from `first` on, up to the end of its last complete batch.
    lengths: Vec<u32>,
    segment_bytes: u32,
    /// True if the last segment already has its end marker, but the next segment has not been created.
    is_ended: bool,
    /// True if the last segment has leftover bytes after its last complete batch.
    is_torn: bool,
}

impl Log {
    /// Creates a log with one empty segment.
    pub(crate) fn create(files: Rc<dyn Files>, segment_bytes: u32) -> Result<Self, Failure> {
        let log = Self { files, first: 1, lengths: vec![0], segment_bytes, is_ended: false, is_torn: false };
        log.files.create(&name(1))?;
        log.files.create(&first_name(1))?;
        Ok(log)
    }

    /// Lists the segments and removes obsolete files. Call [`Self::replay`] next to read the segments.
    pub(crate) fn open(files: Rc<dyn Files>, segment_bytes: u32) -> Result<Self, Failure> {
        let mut firsts = numbers(&*files, ".first")?;
        let first = firsts.pop().ok_or_else(|| Failure::Damaged("no file says which segment is the first".into()))?;
        let mut segments = numbers(&*files, ".log")?;
        // A crash may have left obsolete segments behind.
        let retired = segments.partition_point(|segment| *segment < first);
        segments.drain(..retired).try_for_each(|segment| files.remove(&name(segment)))?;
        firsts.iter().try_for_each(|earlier| files.remove(&first_name(*earlier)))?;
        if let Some(missing) = (first..).zip(&segments).find(|(expected, found)| expected != *found) {
            return Err(damaged(missing.0, "is missing"));
        }
        if segments.is_empty() {
            return Err(damaged(first, "is missing"));
        }
        Ok(Self { files, first, lengths: vec![0; segments.len()], segment_bytes, is_ended: false, is_torn: false })
    }

    pub(crate) fn first(&self) -> u32 {
        self.first
    }

    /// Returns the number of segments.
    pub(crate) fn len(&self) -> usize {
        self.lengths.len()
    }

    /// Returns the combined size of all segments except the first `retired`, without their end markers.
    pub(crate) fn bytes_without(&self, retired: usize) -> u64 {
        let ended = self.lengths.len() - retired - usize::from(!self.is_ended);
        let bytes: u64 = self.lengths[retired..].iter().map(|length| u64::from(*length)).sum();
        bytes.saturating_sub((ended * HEAD_BYTES) as u64)
    }

    fn last(&self) -> u32 {
        self.first + self.lengths.len() as u32 - 1
    }

    /// Returns the length of the last segment.
    fn length(&self) -> u32 {
        self.lengths[self.lengths.len() - 1]
    }

    fn grow_to(&mut self, length: u32) {
        let last = self.lengths.len() - 1;
        self.lengths[last] = length;
    }

    /// Calls `apply` with each change of every complete batch and its location, in log order.
    pub(crate) fn replay(&mut self, mut apply: impl FnMut(&Change<'_>, Location)) -> Result<(), Failure> {
        for i in 0..self.lengths.len() {
            let segment = self.first + i as u32;
            let is_last = i + 1 == self.lengths.len();
            let mut reader = self.reader(segment, 0)?;
            let written = reader.length;
            let (mut batch, mut length, mut is_ended) = (Vec::new(), 0, false);
            // Verify values only where a torn write is possible, which is in the last segment. Skip values flagged as
            // damaged, which were corrupt before they were copied. Reads verify every value. The value of a range
            // delete is its upper bound, so it is always verified.
            while let Step::Entry(Entry { head, location, bytes }) = reader.next(is_last)? {
                let is_range = head.kind == Kind::DeleteRange;
                let is_checked = is_range || is_last && !head.is_damaged;
                if is_checked && entry::value(bytes, &head).is_none() {
                    break;
                }
                is_ended = head.kind == Kind::End;
                let end = if is_range { bytes.len() } else { head.value_at() };
                batch.push((head, bytes[HEAD_BYTES..end].to_vec(), location));
                if head.is_last {
                    length = reader.at;
                    for (head, bytes, location) in batch.drain(..) {
                        if let Some(change) = change(&head, &bytes) {
                            apply(&change, location);
                        }
                    }
                }
                if is_ended {
                    break;
                }
            }
            if !(is_last || is_ended && length == written) {
                return Err(damaged(segment, "is damaged"));
            }
            self.lengths[i] = u32::try_from(length).map_err(|_| damaged(segment, "is too long"))?;
            if is_last {
                (self.is_ended, self.is_torn) = (is_ended, length < written);
            }
        }
        Ok(())
    }

    /// Returns a reader for a segment, starting at offset `at`.
    pub(crate) fn reader(&self, segment: u32, at: u64) -> Result<Reader<'_>, Failure> {
        let name = name(segment);
        let length = self.files.length(&name)?;
        Ok(Reader { files: &*self.files, name, segment, length, at, chunk: Vec::new(), chunk_at: 0 })
    }

    /// Reads and verifies the entry of `key`. Returns the whole entry and the offset of its value.
    pub(crate) fn read(&self, key: &[u8], location: Location) -> Result<(Vec<u8>, usize), Failure> {
        let value_at = HEAD_BYTES + key.len();
        let wrong = || damaged(location.segment, "has a damaged value");
        let length = u32::try_from(value_at).ok().and_then(|bytes| bytes.checked_add(location.value_bytes));
        let entry = self.files.read(&name(location.segment), location.at.into(), length.ok_or_else(wrong)?)?;
        let head = entry.first_chunk().and_then(Head::read).ok_or_else(wrong)?;
        let is_it = head.value_at() == value_at && head.value_bytes == location.value_bytes;
        if is_it && &entry[HEAD_BYTES..value_at] == key && entry::value(&entry, &head).is_some() {
            Ok((entry, value_at))
        } else {
            Err(wrong())
        }
    }

    /// Appends a batch and returns the location of each change. After an error, no part of the batch is in the log.
    pub(crate) fn append<'a>(&mut self, batch: impl Iterator<Item = Change<'a>>) -> Result<Vec<Location>, Failure> {
        self.prepare_append()?;
        let mut batch = batch.peekable();
        let mut written = PendingAppend { locations: Vec::new(), chunk: Vec::new(), length: self.length() };
        while let Some(change) = batch.next() {
            let value_bytes = if let Change::Put { value, .. } = change { value.len() as u32 } else { 0 };
            self.reserve(&mut written, value_bytes)?;
            entry::push(&mut written.chunk, &change, batch.peek().is_none());
        }
        self.finish(written)
    }

    /// Appends copies of entries for compaction, each as a batch of its own.
    pub(crate) fn append_copies(&mut self, copies: &[(Head, Vec<u8>)]) -> Result<Vec<Location>, Failure> {
        self.prepare_append()?;
        let mut written = PendingAppend { locations: Vec::new(), chunk: Vec::new(), length: self.length() };
        for (head, entry) in copies {
            self.reserve(&mut written, head.value_bytes)?;
            entry::push_copy(&mut written.chunk, entry, head);
        }
        self.finish(written)
    }

    /// Prepares the log for an append: truncates a torn write, and starts a new segment if the last segment is full or
    /// closed.
    fn prepare_append(&mut self) -> Result<(), Failure> {
        if self.is_torn {
            // Sync the truncation before appending. Otherwise a crash could bring back the old bytes after the new
            // entries.
            let last = name(self.last());
            self.files.cut(&last, self.length().into())?;
            self.files.sync(&last).map_err(sync_failed)?;
            self.is_torn = false;
        }
        if self.length() < self.full_at() && !self.is_ended { Ok(()) } else { self.next_segment() }
    }

    /// Returns the size at which the last segment is closed. The size grows with the number of segments, because the
    /// directory has a file limit. At that limit, compaction could not create the files that it needs to free others.
    fn full_at(&self) -> u32 {
        let doublings = (self.lengths.len() / SEGMENTS_OF_ONE_SIZE).min(20);
        (u64::from(self.segment_bytes) << doublings).min(SEGMENT_BYTES_MAX) as u32
    }

    fn next_segment(&mut self) -> Result<(), Failure> {
        let last = name(self.last());
        let length = self.length();
        if !self.is_ended {
            let mut end = Vec::new();
            entry::push_end(&mut end);
            self.files.append(&last, &end)?;
            self.is_ended = true;
            self.grow_to(length + end.len() as u32);
        }
        self.files.sync(&last).map_err(sync_failed)?;
        self.files.create(&name(self.last() + 1))?;
        self.lengths.push(0);
        self.is_ended = false;
        Ok(())
    }

    /// Records the location of the next entry. Flushes the write buffer first if it is full.
    fn reserve(&self, written: &mut PendingAppend, value_bytes: u32) -> Result<(), Failure> {
        if written.chunk.len() >= CHUNK_BYTES {
            self.flush(written)?;
        }
        let at = written.length + written.chunk.len() as u32;
        written.locations.push(Location { segment: self.last(), at, value_bytes });
        Ok(())
    }

    fn flush(&self, written: &mut PendingAppend) -> Result<(), Failure> {
        let last = name(self.last());
        if let Err(error) = self.files.append(&last, &written.chunk) {
            let cut = self.files.cut(&last, self.length().into());
            return Err(cut.err().map_or(error.into(), |_| Failure::Broken(format!("{last} ends in half a batch"))));
        }
        written.length += written.chunk.len() as u32;
        written.chunk.clear();
        Ok(())
    }

    fn finish(&mut self, mut written: PendingAppend) -> Result<Vec<Location>, Failure> {
        self.flush(&mut written)?;
        self.grow_to(written.length);
        Ok(written.locations)
    }

    /// Syncs the last segment and the directory, which makes the whole log durable.
    pub(crate) fn sync(&self) -> Result<(), Failure> {
        self.files.sync(&name(self.last())).and_then(|()| self.files.sync_names()).map_err(sync_failed)
    }

    /// Closes the last segment and starts a new one, unless the last segment is empty.
    pub(crate) fn close_last(&mut self) -> Result<(), Failure> {
        if self.length() > 0 {
            self.prepare_append()?;
        }
        if self.length() > 0 {
            self.next_segment()?;
        }
        Ok(())
    }

    /// Deletes the first segment. Its live entries must already have durable copies in later segments.
    ///
    /// Closes the last segment first, because it may contain those copies. Recovery treats corruption in the last
    /// segment as a torn write and discards the rest, which must not lose old data.
    pub(crate) fn remove_first(&mut self) -> Result<(), Failure> {
        self.close_last()?;
        self.files.create(&first_name(self.first + 1))?;
        self.files.sync_names().map_err(sync_failed)?;
        let retired = self.first;
        self.first += 1;
        self.lengths.remove(0);
        // Ignore errors, because the next start removes leftover files. If this call failed, its retry would delete
        // another segment.
        let _ = (self.files.remove(&name(retired)), self.files.remove(&first_name(retired)));
        Ok(())
    }
}

/// The state of an append in progress.
struct PendingAppend {
    locations: Vec<Location>,
    chunk: Vec<u8>,
    /// The length of the segment, including the chunks flushed by this append.
    length: u32,
}

/// Decodes a change from the bytes after an entry's header. Returns `None` for an end marker. The value of a put is
/// left empty.
fn change<'a>(head: &Head, bytes: &'a [u8]) -> Option<Change<'a>> {
    let (key, value) = bytes.split_at(head.key_bytes);
    let table = head.table;
    match head.kind {
        Kind::Put => Some(Change::Put { table, key, value: &[] }),
        Kind::Delete => Some(Change::Delete { table, key }),
        Kind::DeleteRange => Some(Change::DeleteRange { table, start: key, end: value }),
        Kind::End => None,
    }
}

/// An entry whose header and key match their checksum.
pub(crate) struct Entry<'a> {
    pub(crate) head: Head,
    pub(crate) location: Location,
    /// The bytes of the entry. They end after the key unless the value was read.
    pub(crate) bytes: &'a [u8],
}

/// The result of reading the next entry of a segment.
pub(crate) enum Step<'a> {
    Entry(Entry<'a>),
    /// The file ends here, or the next entry is incomplete or corrupt.
    Nothing,
}

/// Reads the entries of a segment sequentially, through a buffer.
pub(crate) struct Reader<'a> {
    files: &'a dyn Files,
    name: String,
    segment: u32,
    pub(crate) length: u64,
    pub(crate) at: u64,
    chunk: Vec<u8>,
    chunk_at: u64,
}

impl Reader<'_> {
    /// Reads the next entry. Its value is included if `with_value` is set or the entry is a range delete.
    pub(crate) fn next(&mut self, with_value: bool) -> Result<Step<'_>, Failure> {
        let at = self.at;
        let head = match self.bytes(at, HEAD_BYTES as u64)?.and_then(|bytes| bytes.first_chunk()).and_then(Head::read) {
            Some(head) => head,
            None => return Ok(Step::Nothing),
        };
        if !self.bytes(at, head.value_at() as u64)?.is_some_and(|bytes| entry::is_head_valid(bytes, &head)) {
            return Ok(Step::Nothing);
        }
        let is_read = with_value || head.kind == Kind::DeleteRange;
        let read = if is_read { head.entry_bytes() } else { head.value_at() as u64 };
        self.at += head.entry_bytes();
        let Ok(place_at) = u32::try_from(at) else { return Ok(Step::Nothing) };
        let location = Location { segment: self.segment, at: place_at, value_bytes: head.value_bytes };
        let bytes = self.bytes(at, read)?;
        Ok(bytes.map_or(Step::Nothing, |bytes| Step::Entry(Entry { head, location, bytes })))
    }

    /// Returns `count` bytes at offset `at`, or `None` if the file is too short.
    fn bytes(&mut self, at: u64, count: u64) -> Result<Option<&[u8]>, Failure> {
        let end = at.saturating_add(count);
        if end > self.length {
            return Ok(None);
        }
        if at < self.chunk_at || end > self.chunk_at + self.chunk.len() as u64 {
            let read = count.max(CHUNK_BYTES as u64).min(self.length - at);
            self.chunk = Vec::new();
            self.chunk = self.files.read(&self.name, at, u32::try_from(read).unwrap_or(u32::MAX))?;
            self.chunk_at = at;
        }
        let start = (at - self.chunk_at) as usize;
        Ok(self.chunk.get(start..start + count as usize))
    }
}
