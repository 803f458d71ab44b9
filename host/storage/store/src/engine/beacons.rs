//! Detects at startup that the disk has lost synced writes, by means of numbered marker records (beacons).
//!
//! An LSM engine replays its journal up to the first invalid record, and treats the rest as a torn write. That is
//! correct after a power cut. But after a bit flip in the middle of the journal, the engine silently drops acknowledged
//! writes.
//!
//! So about once a second, the store adds a *beacon* with the next number to every table. After the next fsync, it
//! saves that number in a separate file, `floor`. At startup, every table must have a beacon with at least the saved
//! number. Otherwise the store reports corruption. Beacons go with writes, and the store adds one after its last write.
//!
//! A store that closes in order repeats the number in the file. A start erases that. If the store
//! was opened after a crash only a few minutes before, it adds the number a third time: nodes must still reckon with
//! the writes that the crash may have lost.

use super::KEYS_END;
use crate::files;
use bytes::Bytes;
use mks_logic::index::receipt::KEPT_MS;
use mks_logic::port::{Change, Read, StoreError, Table};
use mks_logic::salvage::floor;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};
use xxhash_rust::xxh3::xxh3_64;

/// Interval between beacons, the marker records that detect lost writes. The loss of writes that are newer than the
/// last synced beacon is not detected.
pub(crate) const BEACON_EVERY: Duration = Duration::from_secs(1);

/// Size in bytes of an entry of the file `floor`: a beacon's number and its hash. A disk writes it atomically.
const ENTRY_BYTES: usize = 16;

/// Tracks beacons, the numbered marker records that detect lost writes. Keeps the last synced number in a file.
#[derive(Debug)]
pub(crate) struct Beacons {
    file: File,
    /// The directory of the file, if the file had no number. That is right only before the first beacon.
    unnumbered_in: Option<PathBuf>,
    /// Number of the newest beacon (a marker record that detects lost writes) that was written to the storage engine.
    written: AtomicU64,
    /// Number of the newest beacon (a marker record that detects lost writes) that an fsync has made durable.
    synced: AtomicU64,
    synced_before_crash: Option<SystemTime>,
    /// When the store was opened, if it may lack recent writes that were not synced.
    lacking_since: Option<Instant>,
}

impl Beacons {
    /// Name of the file that holds the number of the last synced beacon (a marker record that detects lost writes).
    pub(crate) const FILE: &str = "floor";

    /// Opens the file that records how far the store was synced, which startup uses to detect lost writes.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let is_new = !path.try_exists()?;
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let (synced, closed) = (read_entry(&file, 0)?, read_entry(&file, ENTRY_BYTES as u64)?);
        let modified = if synced.is_some() { file.metadata()?.modified()? } else { SystemTime::UNIX_EPOCH };
        let unnumbered_in = path.parent().filter(|_| synced.is_none()).map(Path::to_owned);
        let synced = synced.unwrap_or(0);
        let synced_before_crash = (closed != Some(synced)).then_some(modified);
        let has_crashed_recently = read_entry(&file, 2 * ENTRY_BYTES as u64)?.is_some();
        let lacking_since = (!is_new && closed != Some(synced) || has_crashed_recently).then(Instant::now);
        if closed.is_some() {
            // After a power cut, the file must not say that the store was closed in order.
            file.set_len(ENTRY_BYTES as u64)?;
            file.sync_all()?;
        }
        let (written, synced) = (AtomicU64::new(synced), AtomicU64::new(synced));
        Ok(Self { file, unnumbered_in, written, synced, synced_before_crash, lacking_since })
    }

    /// When the last process of this store has last synced a beacon. `None` if it has closed the store in order.
    pub(crate) const fn synced_before_crash(&self) -> Option<SystemTime> {
        self.synced_before_crash
    }

    /// See [`mks_logic::port::StoreStats::may_lack_unsynced`].
    pub(crate) const fn may_lack_unsynced(&self) -> bool {
        self.lacking_since.is_some()
    }

    /// Records that all writes are durable, and that no more follow. Without that, the next start assumes a crash.
    pub(crate) fn mark_closed(&self) {
        let has_crashed_recently = self.lacking_since.is_some_and(|since| since.elapsed().as_millis() < KEPT_MS.into());
        let entries = encode(self.synced.load(Ordering::Acquire)).repeat(1 + usize::from(has_crashed_recently));
        drop(self.file.write_all_at(&entries, ENTRY_BYTES as u64));
    }

    /// Detects lost writes: every table must contain the last synced marker record (beacon) or a newer one.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a table has lost synced data, or may have. Also the error of a failed read or write.
    pub(crate) fn check(&self, tables: &dyn Read) -> Result<(), StoreError> {
        let floor = self.unnumbered_in.is_none().then(|| self.synced.load(Ordering::Acquire));
        for table in Table::ALL {
            let stored = tables.get(table, KEYS_END)?;
            let found = stored.and_then(|value| value.as_ref().try_into().ok()).map_or(0, u64::from_le_bytes);
            let shortfall = floor::check(found, floor).err();
            shortfall.map_or(Ok(()), |why| Err(StoreError::Corrupt(format!("{why} (table {})", table.name()))))?;
            self.written.fetch_max(found, Ordering::AcqRel);
        }
        // The first number is durable before any beacon, so that no power cut leaves a store without it.
        let Some(directory) = &self.unnumbered_in else { return Ok(()) };
        let written = self.file.write_all_at(&encode(0), 0).and_then(|()| self.file.sync_all());
        written
            .and_then(|()| files::sync_directory(directory))
            .map_err(|error| StoreError::Io(format!("the file `floor` can't be written: {error}")))
    }

    /// Returns the number of the next beacon (a marker record that detects lost writes), and the changes that write it
    /// to every table. Call [`Self::mark_written`] after applying them.
    pub(crate) fn next(&self) -> (u64, impl Iterator<Item = Change>) {
        let next = self.written.load(Ordering::Acquire) + 1;
        let value = Bytes::copy_from_slice(&next.to_le_bytes());
        let key = Bytes::from_static(KEYS_END);
        let changes =
            Table::ALL.into_iter().map(move |table| Change::Put { table, key: key.clone(), value: value.clone() });
        (next, changes)
    }

    /// Records that beacon `number` has been written. A beacon is a marker record that detects lost writes.
    pub(crate) fn mark_written(&self, number: u64) {
        self.written.fetch_max(number, Ordering::AcqRel);
    }

    /// Returns the number of the last written beacon (a marker record that detects lost writes). An fsync that starts
    /// now makes that beacon durable.
    pub(crate) fn covered_by_sync(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Saves `number` to a file as the newest durable beacon (a marker record that detects lost writes). Calls must not
    /// overlap.
    pub(crate) fn mark_synced(&self, number: u64) {
        if self.synced.fetch_max(number, Ordering::AcqRel) >= number {
            return;
        }
        // If the file can't be updated, log the error and continue. The file then understates how much was synced. So
        // the next startup may overlook lost writes, but it never raises a false alarm.
        if let Err(e) = self.file.write_all_at(&encode(number), 0) {
            tracing::warn!("the file `floor` can't be written, so a damaged journal may go unnoticed: {e}");
        }
    }
}

fn read_entry(file: &File, offset: u64) -> io::Result<Option<u64>> {
    let mut stored = [0; ENTRY_BYTES];
    match file.read_exact_at(&mut stored, offset) {
        Ok(()) => Ok(decode(stored)),
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(e) => Err(e),
    }
}

fn encode(number: u64) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes[8..].copy_from_slice(&xxh3_64(&number.to_le_bytes()).to_le_bytes());
    bytes
}

fn decode(bytes: [u8; ENTRY_BYTES]) -> Option<u64> {
    let (number, _) = bytes.split_first_chunk()?;
    let number = u64::from_le_bytes(*number);
    (encode(number) == bytes).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens the file as a new process does. Returns whether the store may lack writes, and closes it if `closes`.
    fn may_lack_unsynced(path: &Path, closes: bool) -> bool {
        let beacons = Beacons::open(path).unwrap();
        beacons.mark_synced(7);
        if closes {
            beacons.mark_closed();
        }
        beacons.may_lack_unsynced()
    }

    #[test]
    fn a_crash_is_remembered_across_a_quick_orderly_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(Beacons::FILE);
        let answers = [true, false, true, true].map(|closes| may_lack_unsynced(&path, closes));
        assert_eq!(answers, [false, false, true, true]);
    }

    /// Later releases must still read these files.
    #[test]
    fn the_number_of_entries_tells_how_the_store_was_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(Beacons::FILE);
        let answers = [1, 2, 3].map(|entries| {
            std::fs::write(&path, encode(7).repeat(entries)).unwrap();
            may_lack_unsynced(&path, false)
        });
        assert_eq!(answers, [true, false, true]);
    }
}
