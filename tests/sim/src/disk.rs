//! A simulated disk in memory, with fault injection. A power cut discards all writes since the last fsync.

use bytes::Bytes;
use mks_logic::index::metadata::{Fingerprint, OUTLINE_BYTES, Outline, OutlineTable};
use mks_logic::model::record::Record;
use mks_logic::port::{Batch, Change, Durability, FreeSpace, Read, Store, StoreError, StoreStats, Table, Visit};
use mks_logic::protocol::job::HintId;
use mks_logic::replica::{Outlines, scrub};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The metadata cache holds only six entries, so that keys evict each other.
const OUTLINES_BYTES: usize = 6 * OUTLINE_BYTES;

/// The fault that is injected into a disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Trouble {
    #[default]
    None,
    /// Every write fails with this error and has no effect.
    Changes(StoreError),
    /// Writes and point reads fail with this error.
    Everything(StoreError),
    /// The next fsync fails, and the store stops until it is reopened. With `true`, the batch is applied despite the
    /// error.
    Sync(bool),
}

type Rows = BTreeMap<Bytes, Bytes>;

/// A simulated disk, together with the metadata cache of the process that uses it.
#[derive(Debug, Default)]
pub struct Disk {
    platter: Mutex<Platter>,
}

#[derive(Debug, Default)]
struct Platter {
    rows: [Rows; Table::ALL.len()],
    /// The synced value of each key that changed since the last fsync. A power cut restores these values.
    unsynced: [BTreeMap<Bytes, Option<Bytes>>; Table::ALL.len()],
    trouble: Trouble,
    /// The store stopped after a failed fsync.
    stopped: bool,
    /// The key of a corrupt record, and the bit that reads return flipped until the record is overwritten.
    flipped: Option<(Bytes, u64)>,
    /// The keys of all records that were ever corrupt. The disk may have lost versions of these records.
    hurt: BTreeSet<Bytes>,
    /// An fsync reports success but persists nothing.
    lies: bool,
    /// The metadata cache, which a crash of the process discards.
    outlines: Option<OutlineTable>,
    fsyncs: u64,
}

impl Platter {
    /// Returns a stored value as a read sees it, with a flipped bit if the record is corrupt.
    fn shown(&self, table: Table, key: &[u8], value: &Bytes) -> Bytes {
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
    fn platter(&self) -> MutexGuard<'_, Platter> {
        self.platter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the active fault.
    pub fn trouble(&self, trouble: Trouble) {
        self.platter().trouble = trouble;
    }

    /// The number of successful fsyncs.
    #[must_use]
    pub fn fsyncs(&self) -> u64 {
        self.platter().fsyncs
    }

    /// Whether an fsync failed, so that the process must exit.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.platter().stopped
    }

    /// Makes every later fsync report success without persisting anything.
    pub fn lie(&self) {
        self.platter().lies = true;
    }

    /// Flips a bit of one record, both chosen by `number`. Returns false if the disk has no record.
    pub fn flip(&self, number: u64) -> bool {
        let mut platter = self.platter();
        let records = &platter.rows[Table::Records as usize];
        let key = records.keys().nth(number as usize % records.len().max(1)).cloned();
        platter.hurt.extend(key.clone());
        platter.flipped = key.map(|key| (key, number));
        platter.flipped.is_some()
    }

    /// Whether a stored record is corrupt.
    #[must_use]
    pub fn is_flipped(&self) -> bool {
        let platter = self.platter();
        platter.flipped.as_ref().is_some_and(|(key, _)| platter.rows[Table::Records as usize].contains_key(key))
    }

    /// Whether no record is corrupt, and anti-entropy has compared all restored records with the other owners.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        !self.is_flipped() && scrub::unsure(self).is_ok_and(|unsure| unsure.is_empty())
    }

    /// Whether the record with this engine key was ever corrupt.
    #[must_use]
    pub fn is_hurt(&self, key: &[u8]) -> bool {
        self.platter().hurt.contains(key)
    }

    /// Ends the active fault. Corrupt records stay corrupt.
    pub fn mend(&self) {
        self.platter().trouble = Trouble::None;
    }

    /// Reopens the store for a new process, which ends the stop after a failed fsync.
    pub fn open(&self) {
        self.platter().stopped = false;
    }

    /// Discards the metadata cache, as a crash of the process does.
    pub fn forget(&self) {
        self.platter().outlines = None;
    }

    /// Discards all unsynced writes. The metadata cache stays until [`Disk::drop_cache`] is called.
    pub fn lose_power(&self) {
        let mut platter = self.platter();
        for table in Table::ALL {
            for (key, value) in std::mem::take(&mut platter.unsynced[table as usize]) {
                match value {
                    Some(value) => drop(platter.rows[table as usize].insert(key, value)),
                    None => drop(platter.rows[table as usize].remove(&key)),
                }
            }
        }
    }

    /// Returns the record with this engine key as it was written, ignoring injected faults.
    #[must_use]
    pub fn record(&self, key: &[u8]) -> Record {
        decoded(self.platter().rows[Table::Records as usize].get(key).cloned())
    }

    /// Returns the record as it would be after a power cut.
    #[must_use]
    pub fn synced_record(&self, key: &[u8]) -> Record {
        let platter = self.platter();
        let synced = platter.unsynced[Table::Records as usize].get(key).cloned();
        decoded(synced.unwrap_or_else(|| platter.rows[Table::Records as usize].get(key).cloned()))
    }

    /// Returns the stored hints. With `synced`, returns the hints that would exist after a power cut.
    #[must_use]
    pub fn hints(&self, synced: bool) -> Vec<HintId> {
        let platter = self.platter();
        let (rows, unsynced) = (&platter.rows[Table::Hints as usize], &platter.unsynced[Table::Hints as usize]);
        let lasts = |key: &&Bytes| !synced || !matches!(unsynced.get(*key), Some(None));
        // A power cut restores the hints whose deletion is not synced.
        let back = unsynced.iter().filter(|(_, before)| synced && before.is_some()).map(|(key, _)| key);
        rows.keys().filter(lasts).chain(back).filter_map(|key| HintId::from_engine_key(key)).collect()
    }

    /// The digest of a record in the metadata cache.
    #[must_use]
    pub fn remembered(&self, key: &[u8]) -> Option<u64> {
        Outlines::get(self, key).map(|outline| outline.digest)
    }
}

/// Decodes a stored record. An invalid record becomes an empty record, which an invariant then reports as lost data.
fn decoded(bytes: Option<Bytes>) -> Record {
    Record::decode(&bytes.unwrap_or_default()).unwrap_or_default()
}

fn fingerprint(key: &[u8]) -> Fingerprint {
    Fingerprint::of(&[0; 16], key)
}

impl Outlines for Disk {
    fn get(&self, key: &[u8]) -> Option<Outline> {
        self.platter().outlines.as_ref()?.get(fingerprint(key))
    }

    fn put(&self, key: &[u8], outline: Outline) {
        let mut platter = self.platter();
        platter.outlines.get_or_insert_with(|| OutlineTable::new(OUTLINES_BYTES)).put(fingerprint(key), outline);
    }

    fn forget(&self, key: &[u8]) {
        if let Some(table) = &mut self.platter().outlines {
            table.forget(fingerprint(key));
        }
    }

    fn clear(&self) {
        self.platter().outlines = None;
    }
}

impl Read for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let platter = self.platter();
        if platter.stopped {
            return Err(stopped());
        }
        if let Trouble::Everything(error) = &platter.trouble {
            return Err(error.clone());
        }
        Ok(platter.rows[table as usize].get(key).map(|value| platter.shown(table, key, value)))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let platter = self.platter();
        if platter.stopped {
            return Err(stopped());
        }
        let within = |key: &Bytes| end.is_none_or(|end| &key[..] < end);
        let from = Bytes::copy_from_slice(start);
        for (key, value) in platter.rows[table as usize].range(from..).take_while(|(key, _)| within(key)) {
            if visit(key, &platter.shown(table, key, value)).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Store for Disk {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let mut platter = self.platter();
        if platter.stopped {
            return Err(stopped());
        }
        match platter.trouble.clone() {
            Trouble::None => {}
            Trouble::Changes(error) | Trouble::Everything(error) => return Err(error),
            Trouble::Sync(_) if durability == Durability::Os => {}
            Trouble::Sync(there) => {
                if there {
                    platter.change(batch);
                }
                platter.stopped = true;
                platter.trouble = Trouble::None;
                return Err(stopped());
            }
        }
        platter.change(batch);
        platter.fsyncs += u64::from(durability == Durability::Sync);
        if durability == Durability::Sync && !platter.lies {
            platter.unsynced.iter_mut().for_each(BTreeMap::clear);
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        let rows = self.platter().rows.clone();
        Box::new(Self { platter: Mutex::new(Platter { rows, ..Platter::default() }) })
    }

    fn stats(&self) -> StoreStats {
        let platter = self.platter();
        let is_full = matches!(platter.trouble, Trouble::Changes(StoreError::Full(_)));
        let free = if is_full { FreeSpace::Low } else { FreeSpace::Enough };
        StoreStats { engine: "simulated", free, fsyncs: platter.fsyncs, ..StoreStats::default() }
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
        disk.trouble(Trouble::Sync(true));
        disk.apply(put("a", "1"), Durability::Os).unwrap();
        assert!(disk.apply(put("a", "2"), Durability::Sync).is_err() && disk.is_stopped());
        assert!(Read::get(&disk, Table::Meta, b"a").is_err() && disk.apply(put("a", "3"), Durability::Os).is_err());
        disk.open();
        assert_eq!(Read::get(&disk, Table::Meta, b"a").unwrap(), Some(Bytes::from("2")));
    }
}
