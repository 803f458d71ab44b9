//! A log-structured storage engine modelled on Bitcask. Batches are appended to a log, and an in-memory index maps each
//! key to the location of its value.
//!
//! See Sheehy and Smith, "Bitcask: A Log-Structured Hash Table for Fast Key/Value Data", 2010. Unlike in the paper, the
//! index is sorted, to support scans.
//!
//! A write costs one append and a read costs one file read, regardless of the size of the store. In exchange, each key
//! takes about 60 bytes of memory plus its length, and startup replays the log.
//!
//! Compaction copies the live entries of the oldest segment to the end of the log, then deletes the segment. It can
//! drop delete entries, because no older entry exists that could reappear. Compaction starts when more than half of the
//! log is dead, so each byte is written about twice at most. It starts earlier if the host calls it urgent: on a
//! nearly full disk, after many deletes, and at an operator's request.

mod entry;
mod index;
mod log;

use entry::{HEAD_BYTES, Kind};
use index::{Index, Location};
use log::{Log, Step};
use mks_guest_sdk::adapter::OptionDoc;
use mks_guest_sdk::engine::{Batch, Change, Failure, Figures, Opening, Page, Range, StorageEngine};
use std::collections::VecDeque;
use std::rc::Rc;

/// The default size at which a segment is closed and a new segment starts.
const SEGMENT_BYTES: u64 = 64 << 20;
/// The index may use 1/`INDEX_SHARE` of the memory budget. The remainder is for batches, and for index leaves that are
/// copied while views are open.
const INDEX_SHARE: u64 = 3;
/// The index's memory is divided into this many parts, to set a limit per table.
const PARTS: usize = 16;
/// The number of keys that a range delete collects and removes at a time.
const RANGE_KEYS: usize = 1_000;

/// The `bitcask` storage engine: an append-only log with an in-memory index.
pub struct Bitcask {
    log: Log,
    tables: Vec<Index>,
    /// The combined size of the log entries that the index refers to.
    live_bytes: u64,
    index_bytes_max: usize,
    segment_bytes: u64,
    /// One reference count per compacted segment at the front of the log, held by the views that may still read the
    /// segment. Segments are deleted in order, each once no view holds its count.
    retired: VecDeque<Rc<()>>,
    /// The reference count that new views hold. It moves to `retired` when the next segment is fully compacted.
    pin: Rc<()>,
    /// The offset that compaction has reached in the oldest segment that is not retired.
    compacted_bytes: u64,
    /// True if the last compaction step failed or had no disk space. The engine then reports no backpressure, because
    /// waiting would not help writers.
    is_stuck: bool,
}

impl std::fmt::Debug for Bitcask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bitcask").field("segments", &self.log.len()).finish_non_exhaustive()
    }
}

/// A snapshot of the index of every table. It prevents the deletion of the segments that it refers to.
pub struct View {
    tables: Vec<Index>,
    _pin: Rc<()>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("View")
    }
}

/// Returns how many of the `PARTS` of the index's memory may be in use when a table adds a key. `config.tables` in
/// `storage-engine.wit` explains the priorities.
const fn parts(table: u8) -> usize {
    match table {
        0 | 3 => 14,
        4 => 15,
        _ => PARTS,
    }
}

/// Returns the size of the log entry of a put.
fn entry_bytes(key: &[u8], location: Location) -> u64 {
    (HEAD_BYTES + key.len()) as u64 + u64::from(location.value_bytes)
}

/// Applies a change to the index. Returns the number of log bytes that became live, and the number that became dead.
fn apply(tables: &mut [Index], change: &Change<'_>, location: Location) -> (u64, u64) {
    let dead = |key: &[u8], location: Option<Location>| location.map_or(0, |location| entry_bytes(key, location));
    match *change {
        Change::Put { table, key, .. } => {
            let before = tables[usize::from(table)].insert(key, location);
            (entry_bytes(key, location), dead(key, before))
        }
        Change::Delete { table, key } => (0, dead(key, tables[usize::from(table)].remove(key))),
        Change::DeleteRange { table, start, end } => {
            let (table, mut bytes) = (&mut tables[usize::from(table)], 0);
            loop {
                let inside = table.starting_at(start).take_while(|(key, _)| *key < end).take(RANGE_KEYS);
                let keys: Vec<Vec<u8>> = inside.map(|(key, _)| key.to_vec()).collect();
                bytes += keys.iter().map(|key| dead(key, table.remove(key))).sum::<u64>();
                if keys.len() < RANGE_KEYS {
                    return (0, bytes);
                }
            }
        }
    }
}

impl Bitcask {
    fn apply(&mut self, change: &Change<'_>, location: Location) {
        let (added, dead) = apply(&mut self.tables, change, location);
        self.live_bytes = self.live_bytes + added - dead;
    }

    /// Rejects a batch whose new keys exceed the memory limit of the index. The last parts of the memory are reserved
    /// for the node's internal tables. Deleting records, which frees memory, adds keys to those tables.
    fn check_capacity(&self, batch: &Batch) -> Result<(), Failure> {
        let puts = || {
            batch.iter().filter_map(|change| match change {
                Change::Put { table, key, .. } => Some((table, key)),
                _ => None,
            })
        };
        let taken = self.tables.iter().map(Index::bytes).sum::<usize>();
        let part = self.index_bytes_max / PARTS;
        if taken + puts().map(|(_, key)| Index::cost(key)).sum::<usize>() <= part * parts(0) {
            return Ok(());
        }
        let new = || puts().filter(|(table, key)| self.tables[usize::from(*table)].get(key).is_none());
        let needed = new().map(|(_, key)| Index::cost(key)).sum::<usize>();
        let max = part * new().map(|(table, _)| parts(table)).min().unwrap_or(PARTS);
        if needed == 0 || taken + needed <= max {
            return Ok(());
        }
        let keys: usize = self.tables.iter().map(Index::len).sum();
        Err(Failure::Full(format!("bitcask keeps all keys in memory, and {keys} keys use all {max} bytes")))
    }

    /// Returns the number of log bytes that compaction could reclaim.
    fn dead_bytes(&self) -> u64 {
        self.log.bytes_without(self.retired.len()).saturating_sub(self.live_bytes)
    }

    /// Returns the number of dead bytes above which compaction starts. The urgent threshold is lower, at the cost of
    /// writing each byte up to 16 times.
    fn dead_bytes_max(&self, is_urgent: bool) -> u64 {
        if is_urgent {
            self.live_bytes / 16 + self.segment_bytes / 256
        } else {
            self.live_bytes + self.segment_bytes / 2
        }
    }

    /// Compacts about `bytes` bytes of the oldest segment that is not retired, by copying its live entries to the end
    /// of the log.
    fn compact(&mut self, bytes: u32) -> Result<(), Failure> {
        let segment = self.log.first() + self.retired.len() as u32;
        // Only a closed segment can be compacted, and an idle store would never fill its last segment.
        if self.log.len() == self.retired.len() + 1 {
            self.log.close_last()?;
        }
        let mut reader = self.log.reader(segment, self.compacted_bytes)?;
        let (mut copies, mut keys, mut is_ended) = (Vec::new(), Vec::new(), false);
        while !is_ended && reader.at - self.compacted_bytes < u64::from(bytes) {
            let Step::Entry(entry) = reader.next(true)? else {
                return Err(Failure::Damaged(format!("segment {segment} can't be read to its end, and stays")));
            };
            is_ended = entry.head.kind == Kind::End;
            let key = &entry.bytes[HEAD_BYTES..entry.head.value_at()];
            let table = usize::from(entry.head.table);
            if entry.head.kind == Kind::Put && self.tables[table].get(key) == Some(entry.location) {
                keys.push((table, key.to_vec()));
                copies.push((entry.head, entry.bytes.to_vec()));
            }
        }
        let compacted = reader.at;
        if !copies.is_empty() {
            let locations = self.log.append_copies(&copies)?;
            for ((table, key), location) in keys.iter().zip(locations) {
                self.tables[*table].insert(key, location);
            }
        }
        self.compacted_bytes = compacted;
        if is_ended {
            self.log.sync()?;
            self.retired.push_back(std::mem::take(&mut self.pin));
            self.compacted_bytes = 0;
        }
        Ok(())
    }
}

impl StorageEngine for Bitcask {
    const NAME: &'static str = "bitcask";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const OPTIONS: &'static [OptionDoc] = &[OptionDoc {
        name: "segment",
        help: "a file of the log gets no further batch at this size, 1 KiB to 1 GiB; 64 MiB by default. Two of them have to \
               fit into storage.reserve_bytes, or a full disk may stay full",
    }];
    type View = View;

    fn open(Opening { config, tables, is_new, files }: Opening) -> Result<Self, Failure> {
        let segment_bytes = config.size("segment", 1 << 10..=1 << 30)?.unwrap_or(SEGMENT_BYTES);
        let mut log =
            if is_new { Log::create(files, segment_bytes as u32)? } else { Log::open(files, segment_bytes as u32)? };
        let mut tables = vec![Index::default(); usize::from(tables)];
        let mut live_bytes = 0;
        log.replay(|change, location| {
            let (added, dead) = apply(&mut tables, change, location);
            live_bytes = live_bytes + added - dead;
        })?;
        let index_bytes_max = usize::try_from(config.memory_budget() / INDEX_SHARE).unwrap_or(usize::MAX);
        let (retired, pin) = (VecDeque::new(), Rc::new(()));
        let compacted_bytes = 0;
        Ok(Self {
            log,
            tables,
            live_bytes,
            index_bytes_max,
            segment_bytes,
            retired,
            pin,
            compacted_bytes,
            is_stuck: false,
        })
    }

    fn write(&mut self, batch: &Batch) -> Result<(), Failure> {
        if batch.iter().next().is_none() {
            return Ok(());
        }
        self.check_capacity(batch)?;
        let locations = self.log.append(batch.iter())?;
        batch.iter().zip(locations).for_each(|(change, location)| self.apply(&change, location));
        Ok(())
    }

    fn view(&mut self) -> View {
        View { tables: self.tables.clone(), _pin: Rc::clone(&self.pin) }
    }

    fn get(&mut self, view: Option<&View>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let tables = view.map_or(&self.tables, |view| &view.tables);
        let Some(location) = tables[usize::from(table)].get(key) else { return Ok(None) };
        let (mut entry, value_at) = self.log.read(key, location)?;
        Ok(Some(entry.split_off(value_at)))
    }

    fn scan(&mut self, view: &View, range: Range<'_>, page: &mut Page) -> Result<(), Failure> {
        let entries = view.tables[usize::from(range.table)].starting_at(range.start);
        for (key, location) in entries.take_while(|(key, _)| range.holds(key)) {
            let (entry, value_at) = self.log.read(key, location)?;
            if !page.push(key, &entry[value_at..]) {
                break;
            }
        }
        Ok(())
    }

    fn figures(&self) -> Figures {
        let (dead, max) = (self.dead_bytes(), self.live_bytes + 2 * self.segment_bytes);
        // Writers are throttled when the dead bytes reach the live bytes plus two segments, and blocked at twice that.
        let pressure = if self.is_stuck { 0.0 } else { dead.saturating_sub(max) as f32 / max as f32 };
        Figures { entries: self.tables.iter().map(|table| table.len() as u64).collect(), pressure }
    }

    fn maintain(&mut self, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        if self.retired.front().is_some_and(|pin| Rc::strong_count(pin) == 1) {
            self.log.remove_first()?;
            self.retired.pop_front();
        }
        if self.compacted_bytes > 0 || self.dead_bytes() > self.dead_bytes_max(is_urgent) {
            if bytes == 0 {
                // Compaction needs disk space for copies. Do not block writers while it cannot make progress.
                self.is_stuck = true;
                return Ok(false);
            }
            let compacted = self.compact(bytes);
            self.is_stuck = compacted.is_err();
            return compacted.map(|()| true);
        }
        Ok(self.retired.front().is_some_and(|pin| Rc::strong_count(pin) == 1))
    }
}

mks_guest_sdk::export_storage_engine!(Bitcask);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::testing::{Disk, Opened, assert_engine};

    const SMALL: &[(&str, &str)] = &[("segment", "1 KiB")];

    fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Change<'a> {
        Change::Put { table: 0, key, value }
    }

    fn open(disk: &Disk) -> Result<Opened<Bitcask>, Failure> {
        Opened::open(disk, SMALL)
    }

    fn bytes(disk: &Disk) -> u64 {
        let names = disk.names().expect("a list");
        names.iter().map(|name| disk.length(name).expect("a file")).sum()
    }

    #[test]
    fn it_behaves_like_a_map_across_restarts_and_power_cuts() {
        assert_engine::<Bitcask>(SMALL);
    }

    #[test]
    fn overwritten_entries_are_reclaimed_once_no_view_needs_them() {
        let disk = Disk::default();
        let mut engine = open(&disk).expect("a new store");
        engine.write(&[put(b"old", &[1; 100])]).expect("written");
        let view = engine.open_view();
        for n in 0..200_u8 {
            engine.write(&[put(b"key", &[n; 100])]).expect("written");
            while engine.maintain(500, false).expect("maintained") {}
        }
        assert!(bytes(&disk) > 20_000, "{} bytes: the view needs them", bytes(&disk));
        assert_eq!(engine.get(Some(view), 0, b"old"), Ok(Some(vec![1; 100])));
        assert_eq!(engine.get(Some(view), 0, b"key"), Ok(None));
        engine.close_view(view);
        while engine.maintain(500, false).expect("maintained") {}
        assert!(bytes(&disk) < 5_000, "{} bytes for two entries", bytes(&disk));
        let mut engine = open(&disk).expect("reopened");
        assert_eq!(engine.get(None, 0, b"old"), Ok(Some(vec![1; 100])));
        assert_eq!(engine.get(None, 0, b"key"), Ok(Some(vec![199; 100])));
    }

    #[test]
    fn compaction_starts_earlier_if_the_disk_is_nearly_full() {
        let disk = Disk::default();
        let mut engine = open(&disk).expect("a new store");
        for n in 0..150_u8 {
            engine.write(&[put(&[n % 100], &[n; 100])]).expect("written");
        }
        while engine.maintain(500, false).expect("maintained") {}
        let before = bytes(&disk);
        assert_eq!((engine.maintain(0, true), bytes(&disk)), (Ok(false), before), "no space for copies");
        while engine.maintain(500, true).expect("maintained") {}
        assert!(before > 17_000 && bytes(&disk) < 16_000, "{before} and then {} bytes", bytes(&disk));
        for n in 0..100_u8 {
            assert!(engine.get(None, 0, &[n]).is_ok_and(|value| value.is_some()), "{n}");
        }
    }

    #[test]
    fn deleted_data_in_the_last_segment_is_reclaimed_without_further_writes() {
        let disk = Disk::default();
        let mut engine = Opened::<Bitcask>::open(&disk, &[("segment", "1 MiB")]).expect("a new store");
        for n in 0..100_u8 {
            engine.write(&[put(&[n], &[n; 1_000])]).expect("written");
        }
        for n in 1..100_u8 {
            engine.write(&[Change::Delete { table: 0, key: &[n] }]).expect("written");
        }
        while engine.maintain(500, true).expect("maintained") {}
        assert!(bytes(&disk) < 1_100, "{} bytes for one entry", bytes(&disk));
        let mut engine = open(&disk).expect("reopened");
        assert_eq!((engine.get(None, 0, &[0]), engine.get(None, 0, &[1])), (Ok(Some(vec![0; 1_000])), Ok(None)));
    }

    #[test]
    fn backpressure_rises_without_compaction() {
        let disk = Disk::default();
        let mut engine = open(&disk).expect("a new store");
        let mut pressure = 0.0;
        for n in 0..60 {
            engine.write(&[put(b"key", &[n; 100])]).expect("written");
            assert!(engine.figures().pressure >= pressure);
            pressure = engine.figures().pressure;
        }
        assert!(pressure > 1.0, "{pressure}");
        while engine.maintain(500, false).expect("maintained") {}
        assert!(engine.figures().pressure == 0.0);
    }

    #[test]
    fn corruption_fails_in_a_closed_segment_and_truncates_the_last_segment() {
        let filled = || {
            let disk = Disk::default();
            let mut engine = open(&disk).expect("a new store");
            for n in 0..30_u8 {
                engine.write(&[put(&[n], &[n; 100])]).expect("written");
            }
            disk
        };
        let disk = filled();
        disk.damage("0000000002.log", |bytes| bytes[4] ^= 1);
        assert!(matches!(open(&disk), Err(Failure::Damaged(_))), "a corrupt header");
        let disk = filled();
        disk.damage("0000000002.log", |bytes| bytes[HEAD_BYTES + 1] ^= 1);
        let mut engine = open(&disk).expect("values are verified on read, not on open");
        assert!(matches!(engine.get(None, 0, &[9]), Err(Failure::Damaged(_))));
        assert_eq!(engine.get(None, 0, &[10]), Ok(Some(vec![10; 100])));
        let disk = filled();
        disk.remove("0000000002.log").expect("a file");
        assert!(matches!(open(&disk), Err(Failure::Damaged(_))), "a segment in the middle");
        let disk = filled();
        disk.damage("0000000004.log", |bytes| bytes[4] ^= 1);
        let mut engine = open(&disk).expect("a corrupt tail counts as a torn write");
        assert_eq!(engine.get(None, 0, &[26]), Ok(Some(vec![26; 100])));
        assert_eq!(engine.get(None, 0, &[29]), Ok(None));
    }

    #[test]
    fn copying_a_corrupt_value_does_not_lose_later_entries() {
        let disk = Disk::default();
        let mut engine = open(&disk).expect("a new store");
        engine.write(&[put(b"old", &[1; 100])]).expect("written");
        disk.damage("0000000001.log", |bytes| bytes[HEAD_BYTES + 3] ^= 1);
        let mut n = 0;
        // Write until compaction copies the first segment to the end of the log.
        while !engine.maintain(2_000, false).expect("maintained") {
            n += 1;
            engine.write(&[put(b"key", &[n; 100])]).expect("written");
        }
        engine.write(&[put(b"new", &[2; 100])]).expect("written");
        let mut engine = open(&disk).expect("reopened");
        assert_eq!(engine.get(None, 0, b"new"), Ok(Some(vec![2; 100])), "written after the copy");
        assert_eq!(engine.get(None, 0, b"key"), Ok(Some(vec![n; 100])));
        assert!(matches!(engine.get(None, 0, b"old"), Err(Failure::Damaged(_))), "corruption is still reported");
    }

    #[test]
    fn a_full_index_rejects_only_new_keys() {
        let files: Rc<dyn mks_guest_sdk::engine::Files> = Rc::new(Disk::default());
        let config = mks_guest_sdk::adapter::Config::default();
        let mut engine = Bitcask::open(Opening { config, tables: 5, is_new: true, files }).expect("created");
        engine.index_bytes_max = Index::cost(&[0; 3]) * PARTS;
        let mut write = |batch: &[Change<'_>]| engine.write(&batch.iter().copied().collect());
        let note = |table, key| Change::Put { table, key, value: b"" };
        for n in 0..14 {
            assert_eq!(write(&[put(&[0, 0, n], b"1")]), Ok(()));
        }
        assert!(matches!(write(&[put(b"one", b"1")]), Err(Failure::Full(_))));
        assert!(matches!(write(&[note(3, b"one")]), Err(Failure::Full(_))), "a hint");
        assert_eq!(write(&[put(&[0; 3], b"2"), note(4, b"sum")]), Ok(()), "memory is reserved for digests");
        assert!(matches!(write(&[note(4, b"two")]), Err(Failure::Full(_))));
        assert_eq!(write(&[note(1, b"log")]), Ok(()), "memory is reserved for the epoch log");
        assert_eq!(write(&[Change::Delete { table: 0, key: &[0; 3] }]), Ok(()));
        assert!(matches!(write(&[put(b"one", b"1")]), Err(Failure::Full(_))));
        assert_eq!(
            write(&[Change::Delete { table: 1, key: b"log" }, Change::Delete { table: 4, key: b"sum" }]),
            Ok(())
        );
        assert_eq!(write(&[put(b"one", b"1")]), Ok(()));
    }

    #[test]
    fn a_missing_retired_segment_does_not_cause_data_loss() {
        let disk = Disk::default();
        let mut engine = open(&disk).expect("a new store");
        engine.write(&[put(b"old", &[1; 100])]).expect("written");
        let view = engine.open_view();
        for n in 0..200_u8 {
            engine.write(&[put(b"key", &[n; 100]), put(&[n], &[n; 10])]).expect("written");
            while engine.maintain(500, false).expect("maintained") {}
        }
        disk.remove("0000000001.log").expect("the segment exists");
        engine.close_view(view);
        while engine.maintain(500, false).expect("maintained") {}
        for n in 0..200_u8 {
            assert_eq!(engine.get(None, 0, &[n]), Ok(Some(vec![n; 10])), "{n}");
        }
        assert_eq!(engine.get(None, 0, b"old"), Ok(Some(vec![1; 100])));
    }
}
