//! A simulated disk in memory, with fault injection. A power cut discards all writes since the last fsync.

use bytes::Bytes;
use mks_logic::index::gaps::GapTable;
use mks_logic::index::metadata::{Fingerprint, META_BYTES, MetaTable, RecordMeta};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::port::{Batch, Change, Durability, FreeSpace, Read, Store, StoreError, StoreStats, Table, Visit};
use mks_logic::protocol::job::HintId;
use mks_logic::protocol::message::{Refused, Want};
use mks_logic::replica::{MetaCache, ReadRecord, scrub};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};

/// The simulated cache of record metadata holds only six entries, so that evictions are frequent.
const META_CACHE_BYTES: usize = 6 * META_BYTES;
/// The further memory of a cache that also holds whole records. About four of them fit.
const RECORD_CACHE_BYTES: usize = 1_000;

/// The fault that is injected into a disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum DiskFault {
    #[default]
    None,
    /// Every write fails with this error and has no effect.
    Writes(StoreError),
    /// Writes and point reads fail with this error.
    ReadsAndWrites(StoreError),
    /// The next fsync fails, and the store stops until it is reopened. If the flag is true, the writes being synced
    /// take effect despite the error.
    Fsync(bool),
}

/// The memory for cached gaps. It holds four of them, so that runs reach eviction.
const GAP_BYTES: usize = 1_500;

type Rows = BTreeMap<Bytes, Bytes>;

/// A simulated disk, together with the node's in-memory cache of record metadata.
#[derive(Debug, Default)]
pub struct Disk {
    state: Mutex<DiskState>,
}

#[derive(Debug, Default)]
struct DiskState {
    rows: [Rows; Table::ALL.len()],
    /// For each key that changed since the last fsync, the value that the key had at that fsync. A power cut restores
    /// these values.
    unsynced: [BTreeMap<Bytes, Option<Bytes>>; Table::ALL.len()],
    fault: DiskFault,
    /// The store stopped after a failed fsync.
    stopped: bool,
    /// The key of a corrupt record, and a random number that selects the flipped bit. Reads return the corrupt value
    /// until the record is overwritten.
    flipped: Option<(Bytes, u64)>,
    /// The keys of all records that were ever corrupt. The disk may have lost versions of these records.
    corrupted: BTreeSet<Bytes>,
    /// Injected bug: an fsync reports success but persists nothing.
    skips_fsync: bool,
    /// The in-memory cache of record metadata, which a crash of the node discards.
    meta_cache: Option<MetaTable>,
    /// Whether the cache also holds whole records. Such a record hides a later fault of the disk from reads.
    caches_records: bool,
    /// Injected bug: the records in this cache stay there when their keys change.
    stale_records: Option<Rows>,
    /// The cached gaps, which a crash of the node discards.
    gaps: Option<GapTable>,
    /// Injected bug: the running job does not reach the cached gaps.
    hides_gaps: bool,
    fsyncs: u64,
}

impl DiskState {
    fn cache(&mut self) -> &mut MetaTable {
        let records = if self.caches_records { RECORD_CACHE_BYTES } else { 0 };
        self.meta_cache.get_or_insert_with(|| MetaTable::new(META_CACHE_BYTES + records).with_records(records))
    }

    /// Returns a stored value as a read sees it, with a flipped bit if the record is corrupt.
    fn read_back(&self, table: Table, key: &[u8], value: &Bytes) -> Bytes {
        match &self.flipped {
            Some((flipped, number)) if flipped[..] == *key && table == Table::Records && !value.is_empty() => {
                let mut bytes = value.to_vec();
                let bit = *number as usize % (8 * bytes.len());
                bytes[bit / 8] ^= 1 << (bit % 8);
                bytes.into()
            }
            _ => value.clone(),
        }
    }

    fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        if self.flipped.as_ref().is_some_and(|(flipped, _)| *flipped == key) {
            self.flipped = None;
        }
        let rows = &mut self.rows[table as usize];
        let before = match value {
            Some(value) => rows.insert(key.clone(), value),
            None => rows.remove(&key),
        };
        self.unsynced[table as usize].entry(key).or_insert(before);
    }

    fn change(&mut self, batch: Batch) {
        for change in batch {
            match change {
                Change::Put { table, key, value } => self.set(table, key, Some(value)),
                Change::Delete { table, key } => self.set(table, key, None),
                Change::DeleteRange { table, start, end } => {
                    let gone: Vec<Bytes> =
                        self.rows[table as usize].range(start..end).map(|(k, _)| k.clone()).collect();
                    gone.into_iter().for_each(|key| self.set(table, key, None));
                }
            }
        }
    }
}

fn stopped() -> StoreError {
    StoreError::Fatal("an fsync failed".into())
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }

    /// Sets the fault that this simulated disk injects, replacing any earlier fault.
    pub fn fault(&self, fault: DiskFault) {
        self.state().fault = fault;
    }

    /// The number of successful fsyncs.
    #[must_use]
    pub fn fsyncs(&self) -> u64 {
        self.state().fsyncs
    }

    /// Whether an fsync failed, so that the process must exit.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.state().stopped
    }

    /// Stops the store, as a failed fsync does.
    pub fn stop(&self) {
        self.state().stopped = true;
    }

    /// Lets the cache hold whole records. With `stay_stale`, it keeps them when their keys change.
    pub fn cache_records(&self, stay_stale: bool) {
        let mut state = self.state();
        state.caches_records = true;
        state.stale_records = stay_stale.then(Rows::new);
    }

    /// Makes every later fsync report success without persisting anything.
    pub fn skip_fsyncs(&self) {
        self.state().skips_fsync = true;
    }

    /// Corrupts the disk by flipping one bit of one record, both chosen by the random `number`. Returns false if the
    /// disk has no record.
    pub fn flip(&self, number: u64) -> bool {
        let mut state = self.state();
        let records = &state.rows[Table::Records as usize];
        let key = records.keys().nth(number as usize % records.len().max(1)).cloned();
        state.corrupted.extend(key.clone());
        state.flipped = key.map(|key| (key, number));
        state.flipped.is_some()
    }

    /// Whether a stored record is corrupt.
    #[must_use]
    pub fn is_flipped(&self) -> bool {
        let state = self.state();
        state.flipped.as_ref().is_some_and(|(key, _)| state.rows[Table::Records as usize].contains_key(key))
    }

    /// Whether this simulated disk is free of corruption. A corrupt record that was restored from other replicas counts
    /// as intact only after anti-entropy has compared it with their copies.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        !self.is_flipped() && scrub::unsure(self).is_ok_and(|unsure| unsure.is_empty())
    }

    /// Whether the simulator has ever corrupted the record with this storage key.
    #[must_use]
    pub fn was_corrupted(&self, key: &[u8]) -> bool {
        self.state().corrupted.contains(key)
    }

    /// Stops injecting I/O errors. Corrupt records stay corrupt.
    pub fn heal(&self) {
        self.state().fault = DiskFault::None;
    }

    /// Reopens the store when the node restarts. A failed fsync stops the store until this call.
    pub fn open(&self) {
        self.state().stopped = false;
    }

    /// Discards the in-memory cache of record metadata, as a crash of the node does.
    pub fn drop_cache(&self) {
        self.state().meta_cache = None;
        self.state().gaps = None;
    }

    /// Sets whether jobs run as if the node cached no gaps.
    pub fn hide_gaps(&self, hides: bool) {
        self.state().hides_gaps = hides;
    }

    /// Simulates a power cut: discards all unsynced writes. Does not clear the in-memory cache of record metadata;
    /// [`Disk::drop_cache`] does that.
    pub fn lose_power(&self) {
        let mut state = self.state();
        for table in Table::ALL {
            for (key, value) in std::mem::take(&mut state.unsynced[table as usize]) {
                match value {
                    Some(value) => drop(state.rows[table as usize].insert(key, value)),
                    None => drop(state.rows[table as usize].remove(&key)),
                }
            }
        }
    }

    /// A snapshot of the disk, with its unsynced writes.
    #[must_use]
    pub fn copy(&self) -> Self {
        let state = self.state();
        Self { state: Mutex::new(DiskState { rows: state.rows.clone(), fsyncs: state.fsyncs, ..DiskState::default() }) }
    }

    /// Replaces all data by those of a snapshot.
    pub fn roll_back_to(&self, copy: &Self) {
        let mut state = self.state();
        state.rows = copy.state().rows.clone();
        state.unsynced = Default::default();
    }

    /// Replaces all data by those of a salvage, which may lack the records `lost`, and those that it does not have.
    pub(crate) fn replace_by_salvage(&self, salvage: &Self, lost: &BTreeSet<Bytes>) {
        let before = self.state().rows[Table::Records as usize].clone();
        self.roll_back_to(salvage);
        let after = self.state().rows[Table::Records as usize].clone();
        let changed = before.into_iter().filter(|(key, value)| after.get(key) != Some(value)).map(|(key, _)| key);
        self.state().corrupted.extend(changed.chain(lost.iter().cloned()));
    }

    /// Returns a record as it was written, without injected I/O errors or corruption.
    #[must_use]
    pub fn record(&self, key: &[u8]) -> Record {
        decoded(self.state().rows[Table::Records as usize].get(key).cloned())
    }

    /// Returns the record as it would be after a power cut.
    #[must_use]
    pub fn synced_record(&self, key: &[u8]) -> Record {
        let state = self.state();
        let synced = state.unsynced[Table::Records as usize].get(key).cloned();
        decoded(synced.unwrap_or_else(|| state.rows[Table::Records as usize].get(key).cloned()))
    }

    /// Returns the bound of Paxos promises as it would be after a power cut.
    #[must_use]
    pub fn synced_bound(&self) -> Hlc {
        let (state, key) = (self.state(), &b"paxos-bound"[..]);
        let synced = state.unsynced[Table::Meta as usize].get(key).cloned();
        let stored = synced.unwrap_or_else(|| state.rows[Table::Meta as usize].get(key).cloned());
        Hlc(stored.and_then(|bytes| bytes[..].try_into().ok()).map_or(0, u64::from_be_bytes))
    }

    /// Returns the stored hints. With `synced`, returns the hints that would exist after a power cut.
    #[must_use]
    pub fn hints(&self, synced: bool) -> Vec<HintId> {
        let state = self.state();
        let rows = &state.rows[Table::Hints as usize];
        let unsynced = &state.unsynced[Table::Hints as usize];
        let lasts = |key: &&Bytes| !synced || !matches!(unsynced.get(*key), Some(None));
        // A deleted hint reappears after a power cut if the deletion was not fsynced.
        let back = unsynced.iter().filter(|(_, before)| synced && before.is_some()).map(|(key, _)| key);
        rows.keys().filter(lasts).chain(back).filter_map(|key| HintId::from_engine_key(key)).collect()
    }
}

/// Decodes a stored record. An invalid record becomes an empty record, which an invariant then reports as lost data.
fn decoded(bytes: Option<Bytes>) -> Record {
    Record::decode(&bytes.unwrap_or_default()).unwrap_or_default()
}

fn fingerprint(key: &[u8]) -> Fingerprint {
    Fingerprint::of(&[0; 16], key)
}

impl MetaCache for Disk {
    fn get(&self, key: &[u8]) -> Option<RecordMeta> {
        self.state().meta_cache.as_ref()?.get(fingerprint(key))
    }

    fn put(&self, key: &[u8], meta: RecordMeta) {
        self.state().cache().put(fingerprint(key), meta);
    }

    fn refresh(&self, key: &[u8], meta: RecordMeta, encoded: &[u8]) {
        self.state().cache().refresh(fingerprint(key), meta, encoded);
    }

    fn forget(&self, key: &[u8]) {
        if let Some(table) = &mut self.state().meta_cache {
            table.forget(fingerprint(key));
        }
    }

    fn clear(&self) {
        self.state().meta_cache = None;
    }

    fn record(&self, key: &[u8]) -> Option<Bytes> {
        let mut state = self.state();
        let stale = state.stale_records.as_ref().and_then(|records| records.get(key).cloned());
        stale.or_else(|| state.meta_cache.as_mut()?.record(fingerprint(key)))
    }

    fn load(&self, key: &[u8], want: Want, read: ReadRecord<'_>) -> Result<Record, Refused> {
        let (record, encoded) = read()?;
        let mut state = self.state();
        if state.caches_records {
            state.cache().offer(fingerprint(key), &record, (want == Want::Record).then_some(&encoded));
        }
        if !record.is_empty()
            && let Some(records) = &mut state.stale_records
        {
            records.insert(Bytes::copy_from_slice(key), encoded);
        }
        Ok(record)
    }

    fn gaps(&self, work: &mut dyn FnMut(&mut GapTable)) {
        let mut state = self.state();
        if !state.hides_gaps {
            work(state.gaps.get_or_insert_with(|| GapTable::new(GAP_BYTES, 1)));
        }
    }
}

impl Read for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        if let DiskFault::ReadsAndWrites(error) = &state.fault {
            return Err(error.clone());
        }
        Ok(state.rows[table as usize].get(key).map(|value| state.read_back(table, key, value)))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        let within = |key: &Bytes| end.is_none_or(|end| &key[..] < end);
        let from = Bytes::copy_from_slice(start);
        for (key, value) in state.rows[table as usize].range(from..).take_while(|(key, _)| within(key)) {
            if visit(key, &state.read_back(table, key, value)).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Store for Disk {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let mut state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        match state.fault.clone() {
            DiskFault::None => {}
            DiskFault::Writes(error) | DiskFault::ReadsAndWrites(error) => return Err(error),
            DiskFault::Fsync(_) if durability == Durability::Os => {}
            DiskFault::Fsync(there) => {
                if there {
                    state.change(batch);
                }
                state.stopped = true;
                state.fault = DiskFault::None;
                return Err(stopped());
            }
        }
        state.change(batch);
        state.fsyncs += u64::from(durability == Durability::Sync);
        if durability == Durability::Sync && !state.skips_fsync {
            state.unsynced.iter_mut().for_each(BTreeMap::clear);
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        Box::new(self.copy())
    }

    fn stats(&self) -> StoreStats {
        let state = self.state();
        let is_full = matches!(state.fault, DiskFault::Writes(StoreError::Full(_)));
        let free = if is_full { FreeSpace::Low } else { FreeSpace::Enough };
        StoreStats { engine: "simulated", free, fsyncs: state.fsyncs, ..StoreStats::default() }
    }
}

/// A disk whose scans fail at the records with these keys.
pub(crate) struct Unreadable<'a> {
    pub(crate) disk: &'a Disk,
    pub(crate) keys: BTreeSet<Bytes>,
}

impl Read for Unreadable<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Read::get(self.disk, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit(table, start, end, visit, |_| ())
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit(table, start, end, visit, <[_]>::reverse)
    }
}

impl Unreadable<'_> {
    fn visit(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        visit: Visit<'_>,
        order: fn(&mut [(Bytes, Bytes)]),
    ) -> Result<(), StoreError> {
        let is_within = |(key, _): &(Bytes, Bytes)| &key[..] >= start && end.is_none_or(|end| &key[..] < end);
        let mut rows: Vec<_> = self.disk.state().rows[table as usize].clone().into_iter().filter(is_within).collect();
        order(&mut rows);
        for (key, value) in rows {
            if table == Table::Records && self.keys.contains(&key) {
                return Err(StoreError::Corrupt("injected fault".into()));
            }
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Batch {
        vec![Change::Put { table: Table::Meta, key: Bytes::from(key), value: Bytes::from(value) }]
    }

    #[test]
    fn a_power_cut_discards_unsynced_writes() {
        let disk = Disk::default();
        let get = |key: &str| Read::get(&disk, Table::Meta, key.as_bytes()).unwrap();
        disk.apply(put("a", "1"), Durability::Os).unwrap();
        disk.apply(put("b", "1"), Durability::Sync).unwrap();
        disk.apply(put("a", "2"), Durability::Os).unwrap();
        disk.apply(put("a", "3"), Durability::Os).unwrap();
        disk.apply(put("c", "1"), Durability::Os).unwrap();
        assert_eq!(get("a"), Some(Bytes::from("3")));
        disk.lose_power();
        assert_eq!((get("a"), get("b"), get("c")), (Some(Bytes::from("1")), Some(Bytes::from("1")), None));
    }

    #[test]
    fn a_failed_fsync_stops_the_store_until_it_is_reopened() {
        let disk = Disk::default();
        disk.fault(DiskFault::Fsync(true));
        disk.apply(put("a", "1"), Durability::Os).unwrap();
        assert!(disk.apply(put("a", "2"), Durability::Sync).is_err() && disk.is_stopped());
        assert!(Read::get(&disk, Table::Meta, b"a").is_err() && disk.apply(put("a", "3"), Durability::Os).is_err());
        disk.open();
        assert_eq!(Read::get(&disk, Table::Meta, b"a").unwrap(), Some(Bytes::from("2")));
    }
}
