//! The disk threads. They run all storage jobs and slow plugin calls, so that the event loop never blocks on them.
//!
//! - The writer thread merges all queued writes with the stored records ([`replica::merge_writes`]), and commits them
//!   with at most one fsync. There is only one writer, so merges of a key never race.
//! - On a machine with many cores, the sync thread does that fsync, while the writer merges the next group.
//! - The reader threads serve the reads that clients wait for.
//! - While reads are slow, the writer thread and the reader threads hand them to many further threads.
//! - The background threads read at a low priority, for anti-entropy, scrubs and scans.
//! - The plugin threads call plugins for reads, for linearizable operations, and ahead of slow writes.

mod cancelled;
mod digests;
mod meta_cache;
mod extra_readers;
mod scrub;
mod timing;
mod parts;
mod fair_queue;
mod plugin_calls;
mod plugin_pool;
mod readers;
mod scheduler;
mod shares;
mod syncer;
mod writer;

pub use cancelled::CancelledJobs;
pub use digests::SharedDigests;
pub use meta_cache::{MetaCacheUsage, SharedMetaCache};
pub use parts::DiskParts;
pub use timing::StoreTimers;

use fair_queue::QueueLimit;
use mks_logic::model::limits::Limits;
use mks_logic::protocol::job::{Done, Job, JobId, Outcome, Queue, ReadJob};
use mks_logic::protocol::timing::DiskDelay;
use mks_logic::replica;
use mks_os::threads::Threads;
use parking_lot::Mutex;
use plugin_pool::PluginPool;
use readers::{DISPATCH_READS_MAX, is_point_read, run_background_jobs, run_read_jobs};
use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use syncer::sync_commits;
use writer::{Writer, WriterInput};

/// The job queues of the disk threads. The node's state machine limits its outstanding jobs to `disk_jobs_max`. Jobs
/// that wait for a plugin also have a limit for each keyspace.
///
/// Writes and single-key reads are buffered until [`Disk::dispatch`]. Waking a thread for each job would cost more than
/// running the job.
#[expect(missing_debug_implementations, reason = "made of trait objects")]
pub struct Disk {
    parts: DiskParts,
    /// A reused buffer for the storage key of a read.
    engine_key: Vec<u8>,
    /// Jobs for the writer thread that are buffered until the next [`Disk::dispatch`].
    pending_writes: Vec<Job>,
    /// Single-key reads that are buffered until the next [`Disk::dispatch`].
    pending_reads: Vec<Job>,
    writes: Sender<WriterInput>,
    reads: Sender<Vec<Job>>,
    background: Sender<Job>,
    plugins: Arc<PluginPool>,
    threads: Vec<JoinHandle<()>>,
}

fn spawn(name: &str, parts: &DiskParts, work: impl FnOnce(&DiskParts) + Send + 'static) -> io::Result<JoinHandle<()>> {
    let parts = parts.clone();
    thread::Builder::new().name(name.to_owned()).spawn(move || parts.stop_at_panic(work))
}

impl Disk {
    /// Starts the disk threads that `plan` asks for.
    ///
    /// # Errors
    /// If the operating system can't create a thread.
    pub fn start(parts: &DiskParts, plan: Threads, limits: &Limits) -> io::Result<Self> {
        let (writes, write_queue) = channel();
        let (reads, read_queue) = channel();
        let (syncer, sync_queue) = plan.syncs_apart.then(channel).unzip();
        let plugins = Arc::new(PluginPool::new(QueueLimit::of(limits)));
        let writer = Writer::new(limits, Arc::clone(&plugins), writes.clone(), syncer);
        let mut threads = vec![spawn("mks-writer", &parts.for_writer(), move |parts| writer.run(parts, &write_queue))?];
        if let Some(queue) = sync_queue {
            threads.push(spawn("mks-syncer", &parts.for_writer(), move |parts| sync_commits(parts, &queue))?);
        }
        let read_queue = Arc::new(Mutex::new(read_queue));
        for i in 0..plan.readers {
            let queue = Arc::clone(&read_queue);
            let timed = parts.for_reader();
            threads.push(spawn(&format!("mks-reader-{i}"), &timed, move |parts| {
                run_read_jobs(parts, &queue, parts.timers.extra_readers.div_ceil(plan.readers));
            })?);
        }
        let (background, background_queue) = channel();
        let background_queue = Arc::new(Mutex::new(background_queue));
        for _ in 0..plan.background {
            let queue = Arc::clone(&background_queue);
            threads.push(spawn("mks-background", parts, move |parts| run_background_jobs(parts, &queue))?);
        }
        for i in 0..fair_queue::THREADS {
            let plugins = Arc::clone(&plugins);
            threads.push(spawn(&format!("mks-plugin-{i}"), parts, move |parts| plugins.serve(parts))?);
        }
        let pending_writes = Vec::new();
        let pending_reads = Vec::new();
        Ok(Self {
            parts: parts.clone(),
            engine_key: Vec::new(),
            pending_writes,
            pending_reads,
            writes,
            reads,
            background,
            plugins,
            threads,
        })
    }

    /// Queues a disk job. Returns its result at once instead if the cache has it, or if the job's queue is full.
    #[must_use]
    pub fn submit(&mut self, job: Job) -> Option<Done> {
        if let Job::Read(ReadJob { key, want, .. }) = &job {
            self.engine_key.clear();
            key.append_engine_key(self.parts.partition_bits, &mut self.engine_key);
            if let Some(outcome) = replica::find_cached(&*self.parts.meta_cache, &self.engine_key, *want) {
                return Some(job.done(Outcome::Found(outcome)));
            }
        }
        // A send fails only if the receiving thread has exited, and in that case the node is stopping.
        match job.queue() {
            Queue::Commit | Queue::Maintenance => self.pending_writes.push(job),
            Queue::Read if is_point_read(&job) => self.pending_reads.push(job),
            Queue::Read => drop(self.reads.send(vec![job])),
            Queue::Background => drop(self.background.send(job)),
            Queue::Plugin => return self.plugins.submit(&self.parts, job),
        }
        None
    }

    /// Lets a queued job end without running. A job that has begun ends as usual.
    pub fn cancel(&self, job: JobId) {
        self.parts.cancelled.insert(job);
    }

    /// Must be called with the result of each job.
    pub fn note_done(&self, job: JobId) {
        self.parts.cancelled.remove(job);
    }

    /// The number of jobs that wait for [`Disk::dispatch`].
    #[must_use]
    pub const fn buffered(&self) -> usize {
        self.pending_writes.len() + self.pending_reads.len()
    }

    /// The longest store calls that are running, or have ended since the previous reading.
    #[must_use]
    pub fn take_delay(&self) -> DiskDelay {
        self.parts.timers.take_delay()
    }

    /// Slows the store's compactions that free space to `percent` of their rate.
    pub fn set_background_percent(&self, percent: u8) {
        self.parts.store.set_background_percent(percent);
    }

    /// Sends the buffered jobs to the writer thread and the reader threads.
    pub fn dispatch(&mut self) {
        if !self.pending_writes.is_empty() {
            // The next batch is probably as large as this one.
            let next = Vec::with_capacity(self.pending_writes.len());
            drop(self.writes.send(WriterInput::Jobs(mem::replace(&mut self.pending_writes, next))));
        }
        while !self.pending_reads.is_empty() {
            let rest = self.pending_reads.split_off(self.pending_reads.len().min(DISPATCH_READS_MAX));
            drop(self.reads.send(mem::replace(&mut self.pending_reads, rest)));
        }
    }

    /// Closes the queues, and blocks until the threads have finished all queued jobs on the store.
    pub fn stop(mut self) {
        self.dispatch();
        let threads = mem::take(&mut self.threads);
        drop(self);
        for thread in threads {
            drop(thread.join());
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.writes.send(WriterInput::Stop));
        self.plugins.close();
    }
}

#[cfg(test)]
mod tests;
