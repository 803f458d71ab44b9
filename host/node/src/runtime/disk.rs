//! The threads that wait for the disk, so that nothing else does.
//!
//! One writer takes whatever jobs lie there, merges them ([`replica::absorb`]) and commits them as one batch with at
//! most one fsync: group commit without a timer. Because it is alone, one key never has two merges in flight. Readers
//! take what lies there as well. Results go back to the pump in groups.
//!
//! Code of keyspaces that may take its time runs here and not on the pump, which it would hold up: operations on data
//! types on the writer's thread, between the record that it reads and the one that it writes, and what is asked for
//! readers, questions to data types and siblings to be merged, on a thread of its own.

mod digests;
mod outlines;
mod scrub;
mod parts;
mod readers;
mod turns;
mod writer;

pub use digests::SharedDigests;
pub use outlines::{OutlineUsage, SharedOutlines};
pub use parts::DiskParts;

use crate::runtime::event::Event;
use mks_logic::protocol::job::{Done, Job, Outcome, Queue, ReadJob};
use mks_logic::protocol::message::Want;
use mks_logic::replica::{self, Outlines};
use readers::{HANDED_READS_MAX, is_point_read, run_background_jobs, run_plugin_jobs, run_read_jobs};
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use writer::write_jobs;

/// The queues in front of the threads. The pump bounds what it puts in: see `disk_jobs_max`.
///
/// Jobs gather until [`Disk::hand_over`]: a thread that is woken for each one costs more than the job.
#[expect(missing_debug_implementations, reason = "made of trait objects")]
pub struct Disk {
    outlines: Arc<dyn Outlines>,
    partition_bits: u8,
    gathered: Vec<Job>,
    gathered_reads: Vec<Job>,
    writes: Sender<Vec<Job>>,
    reads: Sender<Vec<Job>>,
    background: Sender<Job>,
    plugin_calls: Sender<Job>,
    threads: Vec<JoinHandle<()>>,
}

/// Starts a thread whose panic stops the node: the jobs of its queue would never be answered.
fn spawn(name: &str, parts: &DiskParts, work: impl FnOnce(&DiskParts) + Send + 'static) -> io::Result<JoinHandle<()>> {
    let (parts, why) = (parts.clone(), format!("the thread {name} panicked; this is a bug of my-key-store"));
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(|| work(&parts))).is_err() {
            drop(parts.events.blocking_send(Event::StoreBroken(why)));
        }
    })
}

impl Disk {
    /// Starts one writer, `readers` readers, one more reader for comparisons with other owners and for scrubbing, and a
    /// thread that asks code for readers.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn start(parts: &DiskParts, readers: usize) -> io::Result<Self> {
        let (writes, write_queue) = channel();
        let (reads, read_queue) = channel();
        let mut threads = vec![spawn("mks-writer", parts, move |parts| write_jobs(parts, &write_queue))?];
        let read_queue = Arc::new(Mutex::new(read_queue));
        for i in 0..readers.max(1) {
            let queue = Arc::clone(&read_queue);
            threads.push(spawn(&format!("mks-reader-{i}"), parts, move |parts| run_read_jobs(parts, &queue))?);
        }
        let ((background, background_queue), (plugin_calls, plugin_queue)) = (channel(), channel());
        threads.push(spawn("mks-comparer", parts, move |parts| run_background_jobs(parts, &background_queue))?);
        threads.push(spawn("mks-asker", parts, move |parts| run_plugin_jobs(parts, &plugin_queue))?);
        let (outlines, partition_bits) = (Arc::clone(&parts.outlines), parts.partition_bits);
        let (gathered, gathered_reads) = (Vec::new(), Vec::new());
        Ok(Self {
            outlines,
            partition_bits,
            gathered,
            gathered_reads,
            writes,
            reads,
            background,
            plugin_calls,
            threads,
        })
    }

    /// Queues a job. A digest read that the metadata cache can answer ends at once, and wakes no thread.
    #[must_use]
    pub fn submit(&mut self, job: Job) -> Option<Done> {
        if let Job::Read(ReadJob { key, want: Want::Digest, .. }) = &job
            && let Some(outcome) = replica::remembered(&*self.outlines, key, self.partition_bits)
        {
            return Some(job.done(Outcome::Found(outcome)));
        }
        // A send fails only when its thread has ended, and then the node stops.
        match job.queue() {
            Queue::Commit | Queue::Maintenance => self.gathered.push(job),
            Queue::Read if is_point_read(&job) => self.gathered_reads.push(job),
            Queue::Read => drop(self.reads.send(vec![job])),
            Queue::Background => drop(self.background.send(job)),
            Queue::Plugin => drop(self.plugin_calls.send(job)),
        }
        None
    }

    /// Passes the jobs that have gathered to the writer and the readers.
    pub fn hand_over(&mut self) {
        if !self.gathered.is_empty() {
            drop(self.writes.send(mem::take(&mut self.gathered)));
        }
        while !self.gathered_reads.is_empty() {
            let rest = self.gathered_reads.split_off(self.gathered_reads.len().min(HANDED_READS_MAX));
            drop(self.reads.send(mem::replace(&mut self.gathered_reads, rest)));
        }
    }

    /// Closes the queues, and blocks until the threads have finished all queued jobs.
    pub fn stop(mut self) {
        self.hand_over();
        let threads = mem::take(&mut self.threads);
        drop(self);
        for thread in threads {
            drop(thread.join());
        }
    }
}
