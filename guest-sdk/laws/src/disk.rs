//! An in-memory directory for storage engines, which simulates power cuts, full disks and corruption.

use crate::random::Random;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The size in bytes of the unit that a torn write keeps or loses as a whole.
const SECTOR: usize = 64;

/// An in-memory directory that loses unsynced data in a simulated power cut. Clones share the same directory.
///
/// The file operations follow the `files` interface in `storage-engine.wit`.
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
}

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced: Vec<u8>,
}

impl File {
    /// Simulates a torn write: a random prefix of the unsynced bytes reaches the disk, with some sectors zeroed.
    fn tear(&mut self, random: &mut Random) {
        if !self.bytes.starts_with(&self.synced) {
            // The file was truncated after its last sync. Choose at random whether the synced or the current contents
            // survive the power cut.
            if random.one_in(2) {
                self.synced.clone_from(&self.bytes);
            }
            return;
        }
        let mut end = self.bytes.split_off(self.synced.len());
        end.truncate(random.below(end.len() as u64 + 1) as usize);
        end.chunks_mut(SECTOR).filter(|_| random.one_in(8)).for_each(|sector| sector.fill(0));
        self.synced.append(&mut end);
    }
}

impl State {
    fn file(&mut self, name: &str) -> Result<&mut File, DiskError> {
        let file = *self.names.get(name).ok_or(DiskError::NotFound)?;
        Ok(&mut self.files[file])
    }
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        // Every plugin builds this crate, so it does without parking_lot.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs all files and the directory, as a node does to make a write batch durable.
    pub fn sync_all(&self) {
        let state = &mut *self.state();
        state.synced_names.clone_from(&state.names);
        state.files.iter_mut().for_each(|file| file.synced.clone_from(&file.bytes));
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
        with(&mut self.state().file(name).expect("the file exists").bytes);
    }
}

#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in storage-engine.wit")]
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
        state.file(name)?.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub fn cut(&self, name: &str, length: u64) -> Result<(), DiskError> {
        self.state().file(name)?.bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        Ok(())
    }

    pub fn rename(&self, name: &str, to: &str) -> Result<(), DiskError> {
        let state = &mut *self.state();
        let file = state.names.remove(name).ok_or(DiskError::NotFound)?;
        state.names.insert(to.to_owned(), file);
        Ok(())
    }

    pub fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.state().names.remove(name).map(drop).ok_or(DiskError::NotFound)
    }

    pub fn sync(&self, name: &str) -> Result<(), DiskError> {
        let state = &mut *self.state();
        let file = state.file(name)?;
        file.synced.clone_from(&file.bytes);
        Ok(())
    }

    pub fn sync_names(&self) -> Result<(), DiskError> {
        let state = &mut *self.state();
        state.synced_names.clone_from(&state.names);
        Ok(())
    }
}
