//! Cleans one segment in small steps, by copying its live values to the end of the log.

use super::deletes::DeletesFile;
use crate::entry::{Entry, Head, Kind, Pointer, Position};
use crate::index::{Bookmark, Index, PREFETCH_KEYS};
use crate::log::{Appender, DeadValues, Name, Reader};
use crate::store::Store;
use mks_guest_sdk::engine::{Change, Failure, FileError};

/// The bytes that a step counts at least for an entry, because its lookup in the index takes time too.
pub(super) const LOOKUP_BYTES: u32 = 512;
/// The bytes that a step counts for each key that a search of the index passes.
const KEY_BYTES: u32 = 16;

pub(super) struct Job {
    number: u32,
    source: Source,
    deletes: Option<DeletesFile>,
}

/// Where a job finds the live values of its segment.
enum Source {
    /// In the segment's entries.
    Entries(Reader),
    /// In the whole index, because the entries are damaged.
    Index(Bookmark),
}

/// The outcome of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Unfinished,
    Finished,
    /// The segment's entries can't be read to their end. The job goes on without them.
    Damaged,
}

/// The limits of a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) bytes: u32,
    /// The least that an entry counts towards `bytes`.
    pub(super) entry_bytes: u32,
    /// Whether bytes that the disk fails to read count as damaged. Otherwise the step fails.
    pub(super) skips_unreadable: bool,
}

/// Keys, and pointers to their values.
#[derive(Default)]
struct Values {
    keys: Vec<u8>,
    rows: Vec<(u8, std::ops::Range<usize>, Pointer)>,
}

impl Values {
    fn push(&mut self, table: u8, key: &[u8], pointer: Pointer) {
        self.rows.push((table, self.keys.len()..self.keys.len() + key.len(), pointer));
        self.keys.extend_from_slice(key);
    }

    fn iter(&self) -> impl Iterator<Item = (u8, &[u8], Pointer)> {
        self.rows.iter().map(|(table, key, pointer)| (*table, &self.keys[key.clone()], *pointer))
    }
}

impl Job {
    pub(super) fn new(Store { log, views, .. }: &Store, number: u32) -> Result<Self, Failure> {
        let segment = log.segments.get(number);
        let mut reader = match Reader::new(&log.files, segment, 0) {
            Err(Failure::Damaged(_)) => {
                return Ok(Self { number, source: Source::Index(Bookmark::default()), deletes: None });
            }
            reader => reader?,
        };
        reader.prefetch();
        let mut older = log.segments.iter().take_while(|older| older.number < number);
        let keeps_deletes = !log.is_format_1() && older.any(|older| older.is_in_use() || views.read(older));
        let deletes = keeps_deletes.then(|| DeletesFile::create(log, segment)).transpose()?;
        Ok(Self { number, source: Source::Entries(reader), deletes })
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    /// Runs one step. After an error, the job must be abandoned.
    pub(super) fn step(&mut self, store: &mut Store, step: Step) -> Result<Progress, Failure> {
        let number = self.number;
        let progress = match &mut self.source {
            Source::Entries(reader) => copy_entries(store, reader, self.deletes.as_mut(), step)?,
            Source::Index(next) => copy_from_index(store, number, next, step).map(|()| Progress::Unfinished)?,
        };
        let deletes_bytes = self.deletes.as_mut().map(|deletes| deletes.flush(&*store.log.files)).transpose()?;
        let segment = store.log.segments.get(number);
        if segment.live_bytes == 0 && (progress == Progress::Finished || self.deletes.is_none()) {
            return store.log.set_cleaned(number, deletes_bytes).map(|()| Progress::Finished);
        }
        if progress == Progress::Unfinished {
            return Ok(progress);
        }
        let warning =
            format!("{} is damaged. Its values are copied as far as they are intact. Check the disk", segment.file);
        store.log.files.warn(&warning);
        // Its deletes are unknown, so the segment stays until all older ones have gone.
        self.abandon_deletes(store);
        self.source = Source::Index(Bookmark::default());
        Ok(Progress::Damaged)
    }

    pub(super) fn abandon_deletes(&mut self, store: &Store) {
        if self.deletes.take().is_some() {
            store.log.remove(&Name::NewDeletes(self.number).to_string());
        }
    }
}

fn copy_entries(
    store: &mut Store,
    reader: &mut Reader,
    mut deletes: Option<&mut DeletesFile>,
    step: Step,
) -> Result<Progress, Failure> {
    let (mut copies, mut progress, mut bytes) = (Values::default(), Progress::Unfinished, 0);
    let dead = store.log.segments.get(reader.position.segment).dead_values.clone();
    let mut lookups = Lookups { index: &store.index, dead, prefetched: 0 };
    store.log.append(|out| {
        while bytes < step.bytes && progress == Progress::Unfinished {
            let (entry, is_live) = match lookups.next_entry(reader) {
                Ok(Some(found)) => found,
                Err(failure @ Failure::Refused(_)) if !step.skips_unreadable => return Err(failure),
                Ok(None) | Err(_) => {
                    progress = Progress::Damaged;
                    break;
                }
            };
            let head = entry.head;
            if is_live {
                copies.push(head.table, entry.key, copy(out, head.table, entry.key, entry.value, head.checksum)?);
            }
            if let (Some(deletes), Kind::Delete | Kind::DeleteRange | Kind::End) = (&mut deletes, head.kind) {
                deletes.push(entry);
            }
            if head.kind == Kind::End {
                progress = Progress::Finished;
            }
            bytes = bytes.saturating_add(reader.skip(head).max(step.entry_bytes));
        }
        Ok(())
    })?;
    copies.iter().for_each(|(table, key, pointer)| store.apply(Change::Put { table, key, value: &[] }, pointer));
    reader.prefetch();
    Ok(progress)
}

/// Finds out which entries of a segment are live.
struct Lookups<'a> {
    index: &'a Index,
    dead: DeadValues,
    /// The number of coming lookups whose paths are in the CPU's cache.
    prefetched: usize,
}

impl Lookups<'_> {
    fn may_be_live(&self, head: Head, start: Position) -> bool {
        head.kind == Kind::Put && !self.dead.contains(head.pointer(start).position.at)
    }

    /// Returns the reader's entry, and whether the index points to its value. Returns `None` if it is damaged.
    fn next_entry<'a>(&mut self, reader: &'a mut Reader) -> Result<Option<(Entry<'a>, bool)>, Failure> {
        let head = match reader.head()? {
            None => reader.corrected_head()?,
            head => head,
        };
        let Some(head) = head else { return Ok(None) };
        let is_live = self.may_be_live(head, reader.position) && {
            self.prefetch(reader);
            let pointer = head.pointer(reader.position);
            self.index.get(head.table, reader.entry(head, false)?.key) == Some(pointer)
        };
        Ok(Some((reader.entry(head, is_live)?, is_live)))
    }

    fn prefetch(&mut self, reader: &Reader) {
        if self.prefetched == 0 {
            let unsure = reader.entries_ahead().filter(|(head, _, start)| self.may_be_live(*head, *start));
            self.index.prefetch(unsure.map(|(head, key, _)| (head.table, key)));
            self.prefetched = PREFETCH_KEYS;
        }
        self.prefetched -= 1;
    }
}

fn copy(out: &mut Appender<'_>, table: u8, key: &[u8], value: &[u8], checksum: u32) -> Result<Pointer, Failure> {
    out.push(&Entry::copy(table, key, value, checksum))
}

/// Searches a slice of the index for values in segment `number`, and copies them.
fn copy_from_index(store: &mut Store, number: u32, next: &mut Bookmark, step: Step) -> Result<(), Failure> {
    let (mut found, mut bytes, mut stopped_at) = (Values::default(), 0_u32, None);
    store.index.visit(next.table, &next.key, |key, pointer| {
        if bytes >= step.bytes {
            stopped_at = Some(key.to_vec());
        } else if pointer.position.segment == number {
            found.push(next.table, key, pointer);
            bytes = bytes.saturating_add(LOOKUP_BYTES + pointer.entry_bytes(key.len()) as u32);
        }
        bytes = bytes.saturating_add(KEY_BYTES);
        stopped_at.is_none()
    });
    for (table, key, mut pointer) in found.iter() {
        // A lost value becomes an empty one with the old checksum, so reads of its key keep failing.
        let can_open = || store.log.files.length(&store.log.segments.get(number).file).is_ok();
        let value = match store.log.read_unverified(pointer) {
            Err(FileError::NotFound) => Vec::new(),
            Err(_) if step.skips_unreadable && can_open() => Vec::new(),
            read => read?,
        };
        store.log.append(|out| copy(out, table, key, &value, pointer.checksum).map(|copied| pointer = copied))?;
        store.apply(Change::Put { table, key, value: &[] }, pointer);
    }
    next.advance(stopped_at);
    Ok(())
}
