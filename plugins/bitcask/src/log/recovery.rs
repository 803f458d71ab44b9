//! Finds the log in a directory, replays it, and tells a torn write from damage.
//!
//! An invalid entry is damage if the log is known to have been durable beyond it. The marker's name and the sync marks
//! give that knowledge. Any other invalid entry is the end of the log.

use super::name::Name;
use super::reader::Reader;
use super::segments::{ENTRY_WORK, Segment, Segments, State};
use super::{Log, sync_failed};
use crate::entry::{Entry, Head, Kind, Pointer, Position, Salt};
use crate::index::PREFETCH_KEYS;
use mks_guest_sdk::engine::{Change, Failure, FileError, Files};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Receives the replayed changes in groups. The value of a put is empty, and the pointer says where it lies.
type Apply<'a> = &'a mut dyn FnMut(&[(Change<'_>, Pointer)]) -> Result<(), Failure>;

/// A log that is being opened. No file changes before [`Self::finish`].
pub(crate) struct Recovery {
    files: Rc<dyn Files>,
    /// The segments from the first on, in order. After a power cut, some beyond `durable` may be missing.
    found: Vec<Segment>,
    obsolete: Vec<String>,
    synced: Option<Position>,
    /// The log is known to have been durable up to here.
    durable: Position,
    /// Whether the last replayed segment is closed.
    is_closed: bool,
}

fn missing(number: u32) -> Failure {
    Failure::Damaged(format!("segment {number:010} is missing"))
}

impl Recovery {
    pub(crate) fn new(files: &Rc<dyn Files>) -> Result<Self, Failure> {
        let names: Vec<Name> = files.names()?.iter().filter_map(|name| Name::parse(name)).collect();
        let marker = |name: &Name| if let Name::Marker(first, synced) = *name { Some((first, synced)) } else { None };
        let newest = names.iter().filter_map(marker).max();
        let (first, synced) =
            newest.ok_or_else(|| Failure::Damaged("no file says which segment is the first".into()))?;
        let (mut found, mut obsolete) = (BTreeMap::new(), Vec::new());
        // A file of deletes sorts before the segment that it replaces.
        for name in names.into_iter().filter(|name| marker(name) != newest) {
            let file = name.to_string();
            match name {
                Name::Segment(number, salt) | Name::Deletes(number, salt) if number >= first => {
                    let state = if matches!(name, Name::Deletes(..)) { State::Deletes } else { State::InUse };
                    match found.get(&number) {
                        None => {
                            let bytes = files.length(&file)?;
                            found.insert(number, Segment { file, state, bytes, ..Segment::new(number, salt) });
                        }
                        Some(other) if other.salt == salt => obsolete.push(file),
                        Some(other) => {
                            return Err(Failure::Damaged(format!("{file} and {} are of different stores", other.file)));
                        }
                    }
                }
                _ => obsolete.push(file),
            }
        }
        // Format 1 syncs a segment before it creates the next. A segment is replaced after the next is durable.
        let implied = found.values().filter_map(|segment| match segment.state {
            State::Deletes => Some(segment.number.saturating_add(1)),
            _ => synced.is_none().then_some(segment.number),
        });
        let durable = Position { segment: implied.fold(first, u32::max), at: 0 }.max(synced.unwrap_or_default());
        if let Some(number) = (first..=durable.segment).find(|number| !found.contains_key(number)) {
            return Err(missing(number));
        }
        let found = found.into_values().collect();
        Ok(Self { files: Rc::clone(files), found, obsolete, synced, durable, is_closed: false })
    }

    /// Returns the position of the log's first entry.
    pub(crate) fn start(&self) -> Position {
        Position { segment: self.found[0].number, at: 0 }
    }

    /// Returns the salt of a segment, if it and all segments before it exist.
    pub(crate) fn salt(&self, number: u32) -> Option<Salt> {
        let segment = self.found.get(number.checked_sub(self.start().segment)? as usize)?;
        (segment.number == number).then_some(segment.salt)
    }

    /// Whether the byte at `position` is known to have been durable.
    fn is_durable(&mut self, position: Position) -> Result<bool, Failure> {
        let later =
            self.found.iter().filter(|segment| segment.number >= position.segment && segment.salt != Salt::NONE);
        for segment in later {
            if position < self.durable {
                break;
            }
            let at = if segment.number == position.segment { position.at } else { 0 };
            let synced = Reader::new(&self.files, segment, at)?.find_synced_after(position)?;
            self.durable = synced.unwrap_or(self.durable);
        }
        Ok(position < self.durable)
    }

    /// Applies the complete batches from `start` on, in order. Returns the segments of the log, with no live bytes.
    pub(crate) fn replay(&mut self, start: Position, apply: Apply<'_>) -> Result<Segments, Failure> {
        let mut list = self.found[..(start.segment - self.start().segment) as usize].to_vec();
        loop {
            let mut segment = self.found[list.len()].clone();
            // A file of deletes has other offsets than its segment. Repeating its earlier deletes is harmless, because
            // all values that outlived them were copied to later segments.
            let at = if segment.number == start.segment && segment.is_in_use() { start.at } else { 0 };
            self.is_closed = self.replay_segment(&mut segment, at, apply)?;
            let end = Position { segment: segment.number, at: segment.bytes as u32 };
            list.push(segment);
            let has_next = self.salt(end.segment + 1).is_some();
            if self.is_closed && !has_next && self.is_durable(end)? {
                return Err(missing(end.segment + 1));
            }
            if !(self.is_closed && has_next) {
                return Ok(Segments::new(list));
            }
        }
    }

    /// Replays a segment from offset `at`, and measures it. Returns true if it is closed.
    fn replay_segment(&mut self, segment: &mut Segment, at: u32, apply: Apply<'_>) -> Result<bool, Failure> {
        if segment.bytes < at.into() {
            return Err(Failure::Damaged(format!("{} ends too early", segment.file)));
        }
        let mut reader = Reader::new(&self.files, segment, at)?;
        let mut pending = Pending::default();
        segment.bytes = at.into();
        while let Some(head) = self.next_head(&mut reader, &segment.file)? {
            if head.kind == Kind::End {
                return pending.drain(apply).map(|()| true);
            }
            pending.push(reader.position, &reader.entry(head, false)?);
            segment.work += ENTRY_WORK + u64::from(reader.skip(head));
            if head.is_last {
                segment.bytes = reader.position.at.into();
                if pending.heads.len() >= 8 * PREFETCH_KEYS {
                    pending.drain(apply)?;
                }
            }
        }
        pending.drain(apply).map(|()| false)
    }

    /// Returns the header of the reader's entry, or `None` at the end of the log.
    fn next_head(&mut self, reader: &mut Reader, file: &str) -> Result<Option<Head>, Failure> {
        let position = reader.position;
        match reader.head()? {
            // A damaged value keeps its place in the index, so that a read fails and does not return an older value.
            Some(head) if position < self.durable || head.is_damaged || reader.is_value_valid(head)? => Ok(Some(head)),
            _ if !self.is_durable(position)? => Ok(None),
            Some(head) => Ok(Some(head)),
            None => reader.corrected_head()?.map(Some).ok_or_else(|| {
                Failure::Damaged(format!("{file} has lost synced writes of unknown keys at offset {}", position.at))
            }),
        }
    }

    /// Removes all that is not part of the replayed `segments`, and makes them durable.
    pub(crate) fn finish(self, segments: Segments, segment_option: u64) -> Result<Log, Failure> {
        let (files, end) = (&self.files, segments.end());
        let mut log = Log::new(Rc::clone(files), segments, self.synced, segment_option);
        log.is_closed = self.is_closed;
        // After a crash of the process, the names that make files obsolete may not be durable yet.
        files.sync_names().map_err(sync_failed)?;
        let torn = self.found.iter().filter(|segment| segment.number > end.segment).map(|segment| &segment.file);
        self.obsolete.iter().chain(torn).try_for_each(|file| files.remove(file))?;
        // Valid entries may lie behind a torn one. They must never line up with new entries.
        log.cut(log.used_bytes())?;
        for segment in log.segments.iter().filter(|segment| segment.number >= self.durable.segment) {
            files.sync(&segment.file).map_err(sync_failed)?;
        }
        files.sync_names().map_err(sync_failed)?;
        match log.record_synced(end) {
            // A store must open on a full disk.
            Ok(()) | Err(FileError::Full) => Ok(log),
            Err(error) => Err(error.into()),
        }
    }
}

/// The entries that were read and not yet applied, without the values of puts.
#[derive(Default)]
struct Pending {
    heads: Vec<(Position, Head)>,
    bytes: Vec<u8>,
}

impl Pending {
    fn push(&mut self, start: Position, entry: &Entry<'_>) {
        self.heads.push((start, entry.head));
        self.bytes.extend_from_slice(entry.key);
        self.bytes.extend_from_slice(entry.value);
    }

    /// Applies the complete batches, and drops the rest.
    fn drain(&mut self, apply: Apply<'_>) -> Result<(), Failure> {
        self.heads.truncate(self.heads.iter().rposition(|(_, head)| head.is_last).map_or(0, |last| last + 1));
        let (mut rest, mut group) = (&self.bytes[..], Vec::with_capacity(PREFETCH_KEYS));
        for (start, head) in self.heads.drain(..) {
            let (key, value);
            (key, rest) = rest.split_at(head.key_bytes.into());
            (value, rest) = rest.split_at(if head.kind == Kind::Put { 0 } else { head.value_bytes as usize });
            group.extend(Entry { head, key, value }.change().map(|change| (change, head.pointer(start))));
            if group.len() == PREFETCH_KEYS {
                apply(&group)?;
                group.clear();
            }
        }
        apply(&group)?;
        self.bytes.clear();
        Ok(())
    }
}
