//! A directory in memory that can show what a crash would leave after each single file operation.
//!
//! It is harsher than the SDK's disk: unsynced names survive in any combination, and so do all versions of a sector.

use mks_guest_sdk::Random;
use mks_guest_sdk::engine::{FileError, Files};
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

const SECTOR: usize = 64;

/// The contents of a directory.
pub(crate) type Image = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Default)]
pub(crate) struct Disk(Rc<RefCell<State>>);

#[derive(Clone, Default)]
pub(crate) struct State {
    files: Vec<File>,
    ticket: u64,
    synced: u64,
    is_sync_requested: bool,
    /// If set, each change adds a copy of the state after it.
    pub(crate) history: Option<Vec<State>>,
    /// The number of writes, creations and renames that succeed before one finds the disk full.
    pub(crate) full_after: Option<u64>,
    /// The part of a file that the disk fails to read.
    pub(crate) unreadable: Option<(String, Range<u64>)>,
    pub(crate) counts: Counts,
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) log_bytes_read: usize,
    /// The bytes of existing files that the node would read in order to prefetch them.
    pub(crate) bytes_prefetched: usize,
    /// The bytes that were written to the log, without the zeros at the end of each write.
    pub(crate) log_bytes_written: usize,
    pub(crate) log_bytes_grown: usize,
    pub(crate) blocking_syncs: usize,
}

/// Each list starts with the durable version, and ends with the current one.
#[derive(Clone)]
struct File {
    names: Vec<Option<String>>,
    contents: Vec<Rc<Vec<u8>>>,
    is_background: bool,
}

fn keep_last<T>(versions: &mut Vec<T>) {
    versions.drain(..versions.len() - 1);
}

impl File {
    fn name(&self) -> Option<&str> {
        self.names.last().unwrap().as_deref()
    }

    fn bytes(&self) -> &[u8] {
        self.contents.last().unwrap()
    }

    fn torn(&self, random: &mut Random) -> Vec<u8> {
        let mut bytes = random.pick(&self.contents).unwrap().to_vec();
        let one_in = 1 << random.below(6);
        for (i, sector) in bytes.chunks_mut(SECTOR).enumerate() {
            if self.contents.len() > 1 && random.one_in(one_in) {
                let other = random.pick(&self.contents).unwrap().get(i * SECTOR..).unwrap_or_default();
                let length = other.len().min(sector.len());
                sector.fill(0);
                sector[..length].copy_from_slice(&other[..length]);
            }
        }
        bytes
    }
}

impl State {
    fn file(&mut self, name: &str) -> Result<&mut File, FileError> {
        self.files.iter_mut().find(|file| file.name() == Some(name)).ok_or(FileError::NotFound)
    }

    fn take_space(&mut self) -> Result<(), FileError> {
        let is_full = self.full_after == Some(0);
        self.full_after = self.full_after.and_then(|count| count.checked_sub(1));
        if is_full { Err(FileError::Full) } else { Ok(()) }
    }

    fn sync_names(&mut self) {
        self.files.retain(|file| file.name().is_some());
        self.files.iter_mut().for_each(|file| keep_last(&mut file.names));
    }

    fn write(&mut self, name: &str, offset: usize, bytes: &[u8], is_background: bool) -> Result<(), FileError> {
        let space = self.take_space();
        let file = self.file(name)?;
        let (mut new, before) = (file.bytes().to_vec(), file.bytes().len());
        let (inside, beyond) = bytes.split_at(bytes.len().min(before - offset));
        new[offset..][..inside.len()].copy_from_slice(inside);
        new.extend_from_slice(if space.is_ok() { beyond } else { &[] });
        file.contents.push(Rc::new(new));
        file.is_background = is_background;
        if !is_background {
            self.counts.log_bytes_written += bytes
                .chunks(SECTOR)
                .rposition(|part| *part != [0; SECTOR][..part.len()])
                .map_or(0, |last| bytes.len().min((last + 1) * SECTOR));
            self.counts.log_bytes_grown += beyond.len();
        }
        space
    }

    /// Returns the disk after a crash of the process.
    pub(crate) fn killed(&self) -> Disk {
        Disk(Rc::new(RefCell::new(Self { files: self.files.clone(), ..Self::default() })))
    }

    /// Returns one of the disks that a power cut may leave.
    pub(crate) fn without_power(&self, random: &mut Random) -> Disk {
        let survivor = |file: &File| Some((random.pick(&file.names)?.clone()?, file.torn(random)));
        Disk::of(self.files.iter().filter_map(survivor).collect())
    }
}

impl Disk {
    pub(crate) fn of(image: Image) -> Self {
        let file =
            |(name, bytes)| File { names: vec![Some(name)], contents: vec![Rc::new(bytes)], is_background: false };
        Self(Rc::new(RefCell::new(State { files: image.into_iter().map(file).collect(), ..State::default() })))
    }

    /// Returns a new store as the releases of format 1 create it.
    pub(crate) fn of_format_1() -> Self {
        Self::of(["0000000001.first", "0000000001.log"].map(|name| (name.to_owned(), Vec::new())).into())
    }

    pub(crate) fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    pub(crate) fn image(&self) -> Image {
        self.state().files.iter().filter_map(|file| Some((file.name()?.to_owned(), file.bytes().to_vec()))).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state().files.iter().filter(|file| file.name().is_some()).map(|file| file.bytes().len()).sum()
    }

    pub(crate) fn named(&self, suffix: &str) -> Vec<String> {
        self.names().unwrap().into_iter().filter(|name| name.ends_with(suffix)).collect()
    }

    pub(crate) fn damage(&self, name: &str, with: impl FnOnce(&mut Vec<u8>)) {
        with(Rc::make_mut(self.state().file(name).unwrap().contents.last_mut().unwrap()));
    }

    /// Runs the node's sync for clients, or the one that the engine has requested.
    pub(crate) fn sync_all(&self, is_on_request: bool) {
        let state = &mut *self.state();
        if !is_on_request || std::mem::take(&mut state.is_sync_requested) {
            state.sync_names();
            state.synced = state.ticket;
            let covered = state.files.iter_mut().filter(|file| is_on_request || !file.is_background);
            covered.for_each(|file| keep_last(&mut file.contents));
        }
    }

    fn change(&self, change: impl FnOnce(&mut State) -> Result<(), FileError>) -> Result<(), FileError> {
        let state = &mut *self.state();
        let result = change(state);
        state.ticket += 1;
        if let Some(history) = &mut state.history {
            history.push(State { files: state.files.clone(), ..State::default() });
        }
        result
    }
}

impl Files for Disk {
    fn prefetch(&self, name: &str, offset: u64, length: u32) {
        let end = self.length(name).unwrap().min(offset + u64::from(length));
        self.state().counts.bytes_prefetched += end.saturating_sub(offset) as usize;
    }

    fn names(&self) -> Result<Vec<String>, FileError> {
        let mut names: Vec<_> = self.state().files.iter().filter_map(File::name).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        self.change(|state| {
            assert!(state.file(name).is_err(), "{name} exists");
            let file =
                File { names: vec![None, Some(name.into())], contents: vec![Rc::default()], is_background: false };
            state.take_space().map(|()| state.files.push(file))
        })
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        Ok(self.state().file(name)?.bytes().len() as u64)
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        let (state, end) = (&mut *self.state(), offset + u64::from(length));
        if state.unreadable.as_ref().is_some_and(|(file, bad)| file == name && offset < bad.end && bad.start < end) {
            return Err(FileError::Failed);
        }
        state.counts.log_bytes_read += if name == "checkpoint" { 0 } else { length as usize };
        state.file(name)?.bytes().get(offset as usize..end as usize).map(<[u8]>::to_vec).ok_or(FileError::NotFound)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        self.write_at(name, self.length(name)?, bytes)
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        self.change(|state| {
            state.file(name).map(|file| file.contents.push(Rc::new(file.bytes()[..length as usize].to_vec())))
        })
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        self.change(|state| {
            state.take_space()?;
            if let Ok(replaced) = state.file(to) {
                replaced.names.push(None);
            }
            state.file(name).map(|file| file.names.push(Some(to.into())))
        })
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        self.length(name)?;
        self.change(|state| state.file(name).map(|file| file.names.push(None)))
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        self.state().counts.blocking_syncs += 1;
        self.state().file(name).map(|file| keep_last(&mut file.contents))
    }

    fn sync_names(&self) -> Result<(), FileError> {
        self.state().counts.blocking_syncs += 1;
        self.state().sync_names();
        Ok(())
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.change(|state| state.write(name, offset as usize, bytes, false))
    }

    fn write_in_background(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.change(|state| state.write(name, offset as usize, bytes, true))
    }

    fn sync_later(&self) {
        self.state().is_sync_requested = true;
    }

    fn sync_ticket(&self) -> u64 {
        self.state().ticket
    }

    fn synced(&self) -> u64 {
        self.state().synced
    }

    fn warn(&self, text: &str) {
        self.state().warnings.push(text.into());
    }
}
