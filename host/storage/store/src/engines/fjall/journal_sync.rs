//! Syncs fjall's journal (write-ahead log) through this module's own file descriptors, for two reasons.
//!
//! The first is latency. fjall syncs the journal at each memtable flush and each journal rotation, and blocks writers
//! meanwhile. After many unsynced writes, that takes about 100 ms. So a background thread syncs the journal as it
//! grows, without blocking writers. RocksDB does the same with `wal_bytes_per_sync`.
//!
//! The second is safety. Linux reports a write-back error to only one fsync per open file. If a worker thread of fjall
//! gets that error, it unlocks the journal before it marks the database as failed. In between, another fsync on fjall's
//! descriptor would succeed although data was lost. So durable writes sync a separate descriptor, on which Linux
//! reports the error too.

use super::journal;
use crate::engines::failure::BackgroundFailure;
use mks_logic::port::StoreError;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

/// Unsynced bytes in the journal at which a background sync starts.
const UNSYNCED_MAX: u64 = 2 << 20;

/// Syncs fjall's newest journal without taking fjall's journal lock.
pub(super) struct JournalSync {
    directory: PathBuf,
    /// The journal file that was the newest one at the last fsync. The mutex serializes fsyncs. If two ran at once,
    /// Linux would report a write error to only one of them.
    newest: Mutex<Option<Journal>>,
    unsynced: AtomicU64,
    failure: BackgroundFailure,
    /// Wakes the background thread. `None` only during `drop`.
    wake: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// An open journal file.
struct Journal {
    file: File,
    path: PathBuf,
    /// The path of the journal that fjall creates next.
    next: PathBuf,
}

impl Journal {
    /// Whether fjall still writes to this journal. The check costs much less than a listing of the directory.
    ///
    /// fjall deletes its journals oldest first. So if the next one is missing, and this one exists after that, the next
    /// one was never created.
    fn is_newest(&self) -> io::Result<bool> {
        Ok(!self.next.try_exists()? && self.path.try_exists()?)
    }
}

impl JournalSync {
    /// Starts the thread that syncs the journals in `directory` in the background.
    pub(super) fn start(directory: &Path, failure: BackgroundFailure) -> io::Result<Self> {
        let mut newest = None;
        switch_to_newest(directory, &mut newest)?;
        let (wake, woken) = sync_channel(1);
        let followed = directory.to_owned();
        let thread = failure.spawn("journal-trail", move || follow(&followed, &woken))?;
        Ok(Self {
            directory: directory.to_owned(),
            newest: Mutex::new(newest),
            unsynced: AtomicU64::new(0),
            failure,
            wake: Some(wake),
            thread: Some(thread),
        })
    }

    /// Counts `bytes` as written, and starts a background sync when enough have accumulated.
    ///
    /// Returns a fatal error if an earlier background sync has failed, because the kernel may have dropped the dirty
    /// pages.
    pub(super) fn wrote(&self, bytes: u64) -> Result<(), StoreError> {
        if self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes >= UNSYNCED_MAX {
            self.unsynced.store(0, Ordering::Relaxed);
            // Wake the fsync thread. If its channel is full, an fsync is already pending and will cover this write.
            let _ = self.wake.as_ref().map(|wake| wake.try_send(()));
        }
        self.failure.check()
    }

    /// Makes all earlier writes to the journal durable. Any error stops the store.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        let mut newest = self.newest.lock();
        let synced = switch_to_newest(&self.directory, &mut newest)
            .and_then(|()| newest.as_ref().map_or(Ok(()), |journal| journal.file.sync_data()));
        if let Err(e) = synced {
            self.failure.set(not_written(&e));
        }
        self.unsynced.store(0, Ordering::Relaxed);
        self.failure.check()
    }
}

impl Drop for JournalSync {
    fn drop(&mut self) {
        self.wake = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn follow(directory: &Path, woken: &Receiver<()>) -> Result<(), String> {
    woken.iter().try_for_each(|()| write_back(directory)).map_err(|e| not_written(&e))
}

fn not_written(error: &io::Error) -> String {
    format!("fjall's journal could not be written back: {error}")
}

/// Syncs the newest journal. fjall has synced the older journals when it rotated them.
fn write_back(directory: &Path) -> io::Result<()> {
    let Some((_, newest)) = journal::list(directory)?.pop() else { return Ok(()) };
    open(&newest)?.map_or(Ok(()), |journal| journal.sync_data())
}

/// Points `newest` at the newest journal file. Syncs the previous file before closing it, so that a write error pending
/// on our descriptor is not lost.
fn switch_to_newest(directory: &Path, newest: &mut Option<Journal>) -> io::Result<()> {
    if let Some(known) = newest {
        if known.is_newest()? {
            return Ok(());
        }
        known.file.sync_data()?;
    }
    let Some((number, path)) = journal::list(directory)?.pop() else { return Ok(()) };
    let next = directory.join(format!("{}.jnl", number + 1));
    *newest = open(&path)?.map(|file| Journal { file, path, next });
    Ok(())
}

/// Opens a journal. Returns `None` if fjall has just deleted the file. In that case, the journal's entries are already
/// flushed, and a newer journal exists.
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
    fn the_newest_journal_is_synced_in_the_background_and_an_error_is_fatal() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(write_back(directory.path()).is_ok(), "no journal yet");
        std::fs::write(directory.path().join("1.jnl"), "older").expect("a file");
        let trail = JournalSync::start(directory.path(), BackgroundFailure::default()).expect("a thread");
        trail.wrote(UNSYNCED_MAX - 1).expect("below the threshold");
        trail.sync().expect("the journal can be synced");
        trail.wrote(UNSYNCED_MAX - 1).expect("below the threshold again after the sync");
        // Make the fsync fail, by putting a socket where a journal file is expected.
        std::os::unix::net::UnixListener::bind(directory.path().join("2.jnl")).expect("a socket");
        // Writing one more byte triggers the background fsync. Ignore the result: depending on timing, `wrote` may or
        // may not see the failure yet.
        let _ = trail.wrote(1);
        let begin = std::time::Instant::now();
        while trail.wrote(0).is_ok() {
            assert!(begin.elapsed().as_secs() < 180, "the newest journal was never synced");
            std::thread::yield_now();
        }
        assert!(matches!(trail.wrote(0), Err(StoreError::Fatal(why)) if why.contains("written back")));
        std::fs::remove_file(directory.path().join("2.jnl")).expect("a socket");
        assert!(trail.sync().is_err(), "the failure is permanent");
    }

    #[test]
    fn a_sync_follows_a_rotation_even_if_the_next_journal_is_gone_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, mut newest) = (|number: u64| directory.path().join(format!("{number}.jnl")), None);
        let mut after = |created: u64, deleted: &[u64]| {
            std::fs::write(path(created), "").expect("a file");
            deleted.iter().for_each(|number| std::fs::remove_file(path(*number)).expect("a file"));
            switch_to_newest(directory.path(), &mut newest).expect("a journal");
            newest.as_ref().map(|journal| journal.path.clone())
        };
        assert_eq!([after(1, &[]), after(1, &[]), after(2, &[])], [1, 1, 2].map(|number| Some(path(number))));
        assert_eq!(after(4, &[1, 2]), Some(path(4)));
    }
}
