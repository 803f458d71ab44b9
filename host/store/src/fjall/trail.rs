//! Writes the journal back while it grows, and syncs it for those who wait.
//!
//! fjall syncs its journal with its writers shut out, at each flush of a memtable and when it begins a new journal.
//! After many writes without a sync of their own that is all that they wrote, and a disk takes a tenth of a second for
//! it. Here a thread follows the newest journal through a descriptor of its own, where it holds up nobody, so that
//! little is left to sync. What RocksDB does with `wal_bytes_per_sync`.
//!
//! Linux tells each open file once that something written to it was lost. On fjall's own a thread of fjall's may be the
//! one to hear it, and it stops the database only after it has let go of the journal: a sync of fjall's that waited for
//! it would end well, and what that was for would be gone. So whoever waits is served through a file of ours, which
//! hears it as well.

use super::journal;
use crate::failure::Failure;
use crate::mutex::lock;
use mks_logic::port::StoreError;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

/// Bytes in the journal, not synced by anybody, from which on the disk is asked to take them.
const UNSYNCED_MAX: u64 = 2 << 20;

/// See the module.
pub(super) struct Trail {
    directory: PathBuf,
    /// What was the newest journal at the last sync. Held while it is synced: of two at once only one would hear that
    /// something was lost.
    newest: Mutex<Option<(PathBuf, File)>>,
    unsynced: AtomicU64,
    failure: Failure,
    /// `None` only while it is dropped.
    wake: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Trail {
    /// Follows the journals in `directory`.
    pub(super) fn start(directory: &Path, failure: Failure) -> io::Result<Self> {
        let mut newest = None;
        turn(directory, &mut newest)?;
        let (wake, asked) = sync_channel(1);
        let followed = directory.to_owned();
        let thread = failure.spawn("journal-trail", move || follow(&followed, &asked))?;
        Ok(Self {
            directory: directory.to_owned(),
            newest: Mutex::new(newest),
            unsynced: AtomicU64::new(0),
            failure,
            wake: Some(wake),
            thread: Some(thread),
        })
    }

    /// So many bytes were written. An error of an earlier write-back ends the store as one of a sync does: the kernel
    /// may have thrown away what it could not write.
    pub(super) fn wrote(&self, bytes: u64) -> Result<(), StoreError> {
        if self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes >= UNSYNCED_MAX {
            self.unsynced.store(0, Ordering::Relaxed);
            // A full channel: one is about to begin, and takes these bytes along.
            let _ = self.wake.as_ref().map(|wake| wake.try_send(()));
        }
        self.failure.check()
    }

    /// Brings all that was written to the disk. Any error is the end of the store.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        let mut newest = lock(&self.newest);
        let synced = turn(&self.directory, &mut newest)
            .and_then(|()| newest.as_ref().map_or(Ok(()), |(_, journal)| journal.sync_data()));
        if let Err(e) = synced {
            self.failure.set(not_written(&e));
        }
        self.unsynced.store(0, Ordering::Relaxed);
        self.failure.check()
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        self.wake = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn follow(directory: &Path, asked: &Receiver<()>) -> Result<(), String> {
    asked.iter().try_for_each(|()| write_back(directory)).map_err(|e| not_written(&e))
}

fn not_written(error: &io::Error) -> String {
    format!("fjall's journal could not be written back: {error}")
}

/// Syncs the newest journal. Those before it were synced when it was begun.
fn write_back(directory: &Path) -> io::Result<()> {
    let Some((_, newest)) = journal::list(directory)?.pop() else { return Ok(()) };
    open(&newest)?.map_or(Ok(()), |journal| journal.sync_data())
}

/// Turns to the newest journal. fjall synced the one before when it began this one, but may have heard earlier that
/// something of it was lost: so it is asked for once more.
fn turn(directory: &Path, newest: &mut Option<(PathBuf, File)>) -> io::Result<()> {
    let Some((_, path)) = journal::list(directory)?.pop() else { return Ok(()) };
    if newest.as_ref().is_some_and(|(known, _)| *known == path) {
        return Ok(());
    }
    if let Some((_, before)) = newest {
        before.sync_data()?;
    }
    *newest = open(&path)?.map(|journal| (path, journal));
    Ok(())
}

/// None when it was removed in this moment: what it held lies in tables, and a later one is there.
fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(journal) => Ok(Some(journal)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_journal_is_written_back_and_an_error_ends_the_store() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(write_back(directory.path()).is_ok(), "no journal yet");
        std::fs::write(directory.path().join("1.jnl"), "older").expect("a file");
        let trail = Trail::start(directory.path(), Failure::default()).expect("a thread");
        trail.wrote(UNSYNCED_MAX - 1).expect("nothing to do");
        trail.sync().expect("a file");
        trail.wrote(UNSYNCED_MAX - 1).expect("nothing to do: it was synced");
        // What is no file can't be synced.
        std::os::unix::net::UnixListener::bind(directory.path().join("2.jnl")).expect("a socket");
        // It asks for it, and may be told at once.
        let _ = trail.wrote(1);
        let begin = std::time::Instant::now();
        while trail.wrote(0).is_ok() {
            assert!(begin.elapsed().as_secs() < 30, "the newest journal was never looked at");
            std::thread::yield_now();
        }
        assert!(matches!(trail.wrote(0), Err(StoreError::Fatal(why)) if why.contains("written back")));
        std::fs::remove_file(directory.path().join("2.jnl")).expect("a socket");
        assert!(trail.sync().is_err(), "what was lost is not there again");
    }
}
