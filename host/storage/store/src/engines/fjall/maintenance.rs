//! Helper threads for fjall. They spread its bursts of disk I/O over time ([`super::write_back`], [`Trash`]),
//! and run overdue compactions ([`super::compactor`]).

use super::compactor;
use super::journal;
use super::write_back::WriteBack;
use crate::engines::failure::BackgroundFailure;
use crate::engines::trash::Trash;
use fjall::{AbstractTree as _, Database, Keyspace};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Polling interval of the helper threads while they have work (`BUSY`), and while they have none (`IDLE`).
const BUSY_PERIOD: Duration = Duration::from_millis(2);
const IDLE_PERIOD: Duration = Duration::from_millis(250);

/// A message to the thread that frees deleted files.
enum TrashTask {
    /// Asks the thread to open an SSTable or journal that fjall has just created. When fjall later deletes the file,
    /// the open handle lets the thread free its space gradually.
    Hold(PathBuf),
    /// Asks the thread to check now which of its open files fjall has deleted, and to start freeing their space.
    Collect,
}

/// Owns the helper threads of one fjall database. Dropping it stops and joins them.
pub(super) struct Maintenance {
    keyspaces: Vec<Keyspace>,
    /// The number of SSTables that fjall had created, including unfinished ones, when the last write batch was
    /// committed.
    begun: AtomicU64,
    /// All files that fjall deleted before this time have had their disk space freed.
    trash_emptied: Arc<Mutex<Instant>>,
    /// The reference count tracks how many space-freeing merges are running: each holds a clone.
    merges: Arc<()>,
    /// Dropping these senders stops the threads. They are `None` only during `drop`.
    trash: Option<Sender<TrashTask>>,
    wake: Option<SyncSender<()>>,
    running: Option<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Maintenance {
    pub(super) fn start(
        directory: &Path,
        database: &Database,
        keyspaces: Vec<Keyspace>,
        files: Arc<WriteBack>,
        failure: &BackgroundFailure,
    ) -> io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let (hold, tasks) = channel();
        let (running, stopped) = channel();
        let next = keyspaces.iter().map(|keyspace| (keyspace.clone(), keyspace.tree.next_table_id())).collect();
        let directory = directory.to_owned();
        let database = database.clone();
        let trees = keyspaces.clone();
        let trash_emptied = Arc::new(Mutex::new(Instant::now()));
        let merges = Arc::new(());
        let emptied = Arc::clone(&trash_emptied);
        let merging = Arc::downgrade(&merges);
        let is_merging = move || merging.strong_count() > 1;
        let trash = Some(hold.clone());
        let threads = vec![
            failure.spawn("table-trail", move || {
                follow_tables(next, &files, &woken, &hold);
                io::Result::Ok(())
            })?,
            failure.spawn("trash", move || empty_trash(&directory, &tasks, &emptied))?,
            failure.spawn(compactor::THREAD, move || compactor::run(&database, &trees, &is_merging, &stopped))?,
        ];
        let wake = Some(wake);
        let running = Some(running);
        Ok(Self { keyspaces, begun: AtomicU64::new(0), trash_emptied, merges, trash, wake, running, threads })
    }

    /// Asks the background thread to free the space of deleted fjall files, which it still holds open. Pass the result
    /// to [`Self::has_emptied_trash_since`] to check for completion.
    pub(super) fn collect_trash(&self) -> Instant {
        let now = Instant::now();
        let _ = self.trash.as_ref().map(|trash| trash.send(TrashTask::Collect));
        now
    }

    /// Makes the background thread free the space of a file gradually, once fjall has deleted it.
    pub(super) fn hold(&self, path: PathBuf) {
        let _ = self.trash.as_ref().map(|trash| trash.send(TrashTask::Hold(path)));
    }

    /// Whether the space of all files that fjall deleted before `time` is free.
    pub(super) fn has_emptied_trash_since(&self, time: Instant) -> bool {
        *self.trash_emptied.lock() >= time
    }

    /// Returns a guard to hold during a long merge. While it is held, the background compactor knows that the deeper
    /// LSM levels may be busy.
    pub(super) fn merging(&self) -> Arc<()> {
        Arc::clone(&self.merges)
    }

    /// Called after each commit. If fjall has begun a new SSTable, wakes the thread that writes SSTables back to disk.
    pub(super) fn committed(&self) {
        let begun = self.keyspaces.iter().map(|keyspace| keyspace.tree.next_table_id()).sum();
        if self.begun.swap(begun, Ordering::Relaxed) != begun {
            // If the channel is full, a wake-up is already pending.
            let _ = self.wake.as_ref().map(|wake| wake.try_send(()));
        }
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.trash = None;
        self.wake = None;
        self.running = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Writes new SSTables from the page cache to disk as they grow, and reports them to the cleanup thread. `next` holds
/// each keyspace's next expected SSTable id.
fn follow_tables(mut next: Vec<(Keyspace, u64)>, files: &WriteBack, woken: &Receiver<()>, hold: &Sender<TrashTask>) {
    let mut period = IDLE_PERIOD;
    while woken.recv_timeout(period) != Err(RecvTimeoutError::Disconnected) {
        for (keyspace, next) in &mut next {
            let end = keyspace.tree.next_table_id();
            if end > *next && keyspace.is_kv_separated() {
                files.follow_blob_files(keyspace);
            }
            for number in std::mem::replace(next, end)..end {
                let path = keyspace.path().join("tables").join(number.to_string());
                files.follow(path.clone());
                let _ = hold.send(TrashTask::Hold(path));
            }
        }
        period = if files.catch_up() { BUSY_PERIOD } else { IDLE_PERIOD };
    }
}

fn empty_trash(directory: &Path, tasks: &Receiver<TrashTask>, emptied: &Mutex<Instant>) -> io::Result<()> {
    let mut trash = Trash::default();
    let mut new = Vec::new();
    let mut collected = Instant::now();
    let mut pause = IDLE_PERIOD;
    loop {
        let mut is_requested = false;
        match tasks.recv_timeout(pause) {
            Ok(TrashTask::Hold(path)) => new.push((Instant::now(), path)),
            Ok(TrashTask::Collect) => is_requested = true,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if is_requested || collected.elapsed() >= IDLE_PERIOD {
            // Wait one polling interval before opening a new SSTable, because fjall assigns its id before it creates
            // the file.
            new.extract_if(.., |(seen, _)| *seen < collected).for_each(|(_, path)| trash.hold(&path));
            journal::list(directory).into_iter().flatten().for_each(|(_, path)| trash.hold(&path));
            collected = Instant::now();
            trash.collect()?;
        }
        // Truncate a deleted file by one step, and then pause for as long as that took. So other I/O gets half of the
        // disk's time.
        let begun = Instant::now();
        pause = if trash.free_piece() {
            begun.elapsed().max(BUSY_PERIOD)
        } else {
            *emptied.lock() = collected;
            IDLE_PERIOD
        };
    }
}
