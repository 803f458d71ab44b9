//! An in-memory directory for storage engines, which simulates power cuts, full disks and corruption.

use crate::random::Random;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The size in bytes of the unit that a torn write keeps or loses as a whole.
const SECTOR: usize = 64;

/// An in-memory directory that loses unsynced data in a simulated power cut. Clones share the same directory.
///
/// The file operations follow the `files` interface in `storage-engine.wit`, and the `disk` interface in
/// `engine-extensions.wit`.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<State>>);

/// The reason why a file operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskError {
    /// The file does not exist, or it ends before the requested range does.
    NotFound,
    /// A file with this name already exists.
    Exists,
    /// The write failed because the simulated disk is full. A test sets the free space with [`Disk::limit`].
    Full,
}

#[derive(Debug, Default)]
struct State {
    files: Vec<File>,
    names: BTreeMap<String, usize>,
    synced_names: BTreeMap<String, usize>,
    /// The number of bytes that can still be written, or `None` if unlimited.
    free_bytes: Option<usize>,
    /// Counts the changes of files and names, except background writes.
    ticket: u64,
    /// The value of `ticket` at the node's last sync.
    synced_ticket: u64,
    is_sync_requested: bool,
}

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced: Vec<u8>,
    /// Whether the node's next sync covers the file.
    is_dirty: bool,
    /// Whether synced bytes were overwritten since the last sync.
    is_overwritten: bool,
}

impl File {
    fn sync(&mut self) {
        self.synced.clone_from(&self.bytes);
        self.is_dirty = false;
        self.is_overwritten = false;
    }

    /// Simulates a torn write: a random prefix of the unsynced bytes reaches the disk, with some sectors zeroed. Each
    /// overwritten sector keeps its old or its new bytes.
    fn tear(&mut self, random: &mut Random) {
        if self.is_overwritten && self.bytes.len() >= self.synced.len() {
            // If sectors were always lost often, no intact entry would survive behind a torn one.
            let lost_one_in = 2 << random.below(4);
            for (old, new) in self.synced.chunks_mut(SECTOR).zip(self.bytes.chunks(SECTOR)) {
                if !random.one_in(lost_one_in) {
                    old.copy_from_slice(&new[..old.len()]);
                }
            }
        } else if !self.bytes.starts_with(&self.synced) {
            // The file was truncated after its last sync. Choose at random whether the synced or the current contents
            // survive the power cut.
            if random.one_in(2) {
                self.synced.clone_from(&self.bytes);
            }
            return;
        }
        let mut end = self.bytes.split_off(self.synced.len());
        end.truncate(random.below(end.len() as u64 + 1) as usize);
        for sector in end.chunks_mut(SECTOR) {
            if random.one_in(8) {
                sector.fill(0);
            }
        }
        self.synced.append(&mut end);
    }
}

impl State {
    fn file(&mut self, name: &str) -> Result<&mut File, DiskError> {
        let file = *self.names.get(name).ok_or(DiskError::NotFound)?;
        Ok(&mut self.files[file])
    }

    /// Returns a file for a change that the node's next sync covers.
    fn dirty_file(&mut self, name: &str) -> Result<&mut File, DiskError> {
        self.ticket += 1;
        let file = self.file(name)?;
        file.is_dirty = true;
        Ok(file)
    }

    fn sync_where(&mut self, is_covered: impl Fn(&File) -> bool) {
        self.synced_names.clone_from(&self.names);
        self.synced_ticket = self.ticket;
        self.files.iter_mut().filter(|file| is_covered(file)).for_each(File::sync);
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let offset = usize::try_from(offset).map_err(|_| DiskError::NotFound)?;
        let file = self.file(name)?;
        let old = file.bytes.get_mut(offset..).ok_or(DiskError::NotFound)?;
        let (inside, beyond) = bytes.split_at(bytes.len().min(old.len()));
        old[..inside.len()].copy_from_slice(inside);
        file.is_overwritten |= offset < file.synced.len();
        if let Some(free_bytes) = &mut self.free_bytes {
            *free_bytes = free_bytes.checked_sub(beyond.len()).ok_or(DiskError::Full)?;
        }
        self.file(name)?.bytes.extend_from_slice(beyond);
        Ok(())
    }
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        // Every plugin builds this crate, so it does without parking_lot.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs all files and the directory, as a node does to make a write batch durable. It skips files that have only
    /// background writes.
    pub fn sync_all(&self) {
        self.state().sync_where(|file| file.is_dirty);
    }

    /// Syncs everything if the engine has called [`Self::sync_later`], as a node does before it calls `maintain`.
    pub fn run_requested_sync(&self) {
        let state = &mut *self.state();
        if std::mem::take(&mut state.is_sync_requested) {
            state.sync_where(|_| true);
        }
    }

    /// Forgets the tickets and the requested sync of the previous engine instance, as the restart of a node does.
    pub fn restart(&self) {
        let state = &mut *self.state();
        state.ticket = 0;
        state.synced_ticket = 0;
        state.is_sync_requested = false;
    }

    /// Simulates a power cut, which discards all unsynced data. With `torn`, a random part of the unsynced file
    /// contents survives.
    pub fn cut_power(&self, mut torn: Option<&mut Random>) {
        let state = &mut *self.state();
        state.names.clone_from(&state.synced_names);
        for file in &mut state.files {
            if let Some(random) = torn.as_deref_mut() {
                file.tear(random);
            }
            file.bytes.clone_from(&file.synced);
            file.is_overwritten = false;
        }
    }

    /// Sets the number of bytes that can still be written. `None` removes the limit.
    pub fn limit(&self, bytes: Option<usize>) {
        self.state().free_bytes = bytes;
    }

    /// Modifies the bytes of a file directly, to simulate silent corruption.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn damage(&self, name: &str, with: impl FnOnce(&mut Vec<u8>)) {
        with(&mut self.state().dirty_file(name).expect("the file exists").bytes);
    }
}

#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in the contracts")]
impl Disk {
    pub fn names(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.state().names.keys().cloned().collect())
    }

    pub fn create(&self, name: &str) -> Result<(), DiskError> {
        let state = &mut *self.state();
        if state.names.contains_key(name) {
            return Err(DiskError::Exists);
        }
        state.names.insert(name.to_owned(), state.files.len());
        state.files.push(File::default());
        state.ticket += 1;
        Ok(())
    }

    pub fn length(&self, name: &str) -> Result<u64, DiskError> {
        Ok(self.state().file(name)?.bytes.len() as u64)
    }

    pub fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, DiskError> {
        let state = &mut *self.state();
        let offset = usize::try_from(offset).map_err(|_| DiskError::NotFound)?;
        let end = offset.checked_add(length as usize).ok_or(DiskError::NotFound)?;
        state.file(name)?.bytes.get(offset..end).map(<[u8]>::to_vec).ok_or(DiskError::NotFound)
    }

    pub fn append(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let state = &mut *self.state();
        if let Some(free_bytes) = &mut state.free_bytes {
            *free_bytes = free_bytes.checked_sub(bytes.len()).ok_or(DiskError::Full)?;
        }
        state.dirty_file(name)?.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub fn cut(&self, name: &str, length: u64) -> Result<(), DiskError> {
        self.state().dirty_file(name)?.bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        Ok(())
    }

    pub fn rename(&self, name: &str, to: &str) -> Result<(), DiskError> {
        let state = &mut *self.state();
        let file = state.names.remove(name).ok_or(DiskError::NotFound)?;
        state.names.insert(to.to_owned(), file);
        state.ticket += 1;
        Ok(())
    }

    pub fn remove(&self, name: &str) -> Result<(), DiskError> {
        let state = &mut *self.state();
        state.ticket += 1;
        state.names.remove(name).map(drop).ok_or(DiskError::NotFound)
    }

    pub fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.state().file(name).map(File::sync)
    }

    pub fn sync_names(&self) -> Result<(), DiskError> {
        let state = &mut *self.state();
        state.synced_names.clone_from(&state.names);
        Ok(())
    }

    pub fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let state = &mut *self.state();
        state.dirty_file(name)?;
        state.write_at(name, offset, bytes)
    }

    pub fn write_in_background(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.state().write_at(name, offset, bytes)
    }

    pub fn sync_later(&self) {
        self.state().is_sync_requested = true;
    }

    #[must_use]
    pub fn sync_ticket(&self) -> u64 {
        self.state().ticket
    }

    #[must_use]
    pub fn synced(&self) -> u64 {
        self.state().synced_ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn only_a_requested_sync_covers_background_writes() {
        for is_requested in [false, true] {
            let disk = Disk::default();
            disk.create("a").unwrap();
            disk.write_in_background("a", 0, b"x").unwrap();
            assert!(disk.synced() < disk.sync_ticket());
            disk.sync_all();
            assert_eq!(disk.synced(), disk.sync_ticket());
            if is_requested {
                disk.sync_later();
            }
            disk.run_requested_sync();
            disk.cut_power(None);
            assert_eq!(disk.length("a"), Ok(is_requested.into()));
        }
    }

    #[test]
    fn a_power_cut_keeps_any_subset_of_the_overwritten_sectors() {
        let survivors = |seed| {
            let disk = Disk::default();
            disk.create("a").unwrap();
            disk.append("a", &[1; 2 * SECTOR]).unwrap();
            disk.sync_all();
            disk.write_at("a", 0, &[2; 2 * SECTOR]).unwrap();
            disk.cut_power(Some(&mut Random::new(seed)));
            disk.read("a", SECTOR as u64 - 1, 2).unwrap()
        };
        let found: BTreeSet<_> = (0..200).map(survivors).collect();
        assert_eq!(Vec::from_iter(found), [[1, 1], [1, 2], [2, 1], [2, 2]]);
    }
}
