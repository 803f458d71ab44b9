//! The disk threads that only read: the reader threads and the background threads.

use super::extra_readers::{ExtraReaders, ReadTime};
use super::parts::{DiskParts, total_if_doubled};
use crate::driver::event::result_bytes;
use mks_logic::protocol::job::{Done, Job};
use mks_os::priority;
use parking_lot::Mutex;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::Receiver;
use std::time::Instant;

/// The most point reads that are sent to one reader thread together. A larger burst is spread over several readers.
pub(super) const DISPATCH_READS_MAX: usize = 16;
/// The most single-key reads whose results a reader thread sends to the event loop together.
const GROUP_READS_MAX: usize = 64;
/// Results are sent earlier once their values have this size, so that the event loop can count them against its limit.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// The number of records that the store failed to read since the start of the process.
static FAILED_READS: AtomicU64 = AtomicU64::new(0);

/// Whether a job reads a single key. Such reads are short, so a reader thread runs them in batches.
pub(super) const fn is_point_read(job: &Job) -> bool {
    matches!(job, Job::Read(_))
}

/// The main loop of a reader thread. Runs the reads that clients wait for, until the node stops.
pub(super) fn run_read_jobs(parts: &DiskParts, queue: &Mutex<Receiver<Vec<Job>>>, extra_threads_max: usize) {
    let (extra, shared) = (ExtraReaders::new(extra_threads_max), Arc::new((parts.clone(), ReadTime::default())));
    let time = &shared.1;
    while let Some(mut group) = next_group(queue) {
        if let Some(page) = group.pop_if(|job| !is_point_read(job))
            && !parts.run(page)
        {
            return;
        }
        let (mut done, mut bytes) = (Vec::with_capacity(group.len()), 0);
        for job in group {
            if time.is_slow() {
                let shared = Arc::clone(&shared);
                extra.spawn(move || {
                    shared.0.stop_at_panic(|parts| _ = report(parts, vec![read(parts, &shared.1, job)]));
                });
            } else {
                bytes += result_bytes(done.push_mut(read(parts, time, job)));
                if bytes >= GROUP_BYTES_MAX {
                    bytes = 0;
                    if !report(parts, take(&mut done)) {
                        return;
                    }
                }
            }
        }
        if !done.is_empty() && !report(parts, done) {
            return;
        }
    }
}

fn read(parts: &DiskParts, time: &ReadTime, job: Job) -> Done {
    let began = Instant::now();
    let done = parts.execute(job);
    time.observe_sized(began.elapsed(), result_bytes(&done));
    done
}

/// Returns false if the calling thread must stop.
fn report(parts: &DiskParts, done: Vec<Done>) -> bool {
    let failed = done.iter().filter(|done| done.outcome.store_failed()).count();
    if let Some(failed) = total_if_doubled(&FAILED_READS, failed as u64) {
        tracing::error!(failed, "records can't be read from the disk; this node does not serve them");
    }
    parts.report(done)
}

/// Waits for disk jobs, and collects a batch of single-key reads. Any other kind of job ends the batch.
fn next_group(queue: &Mutex<Receiver<Vec<Job>>>) -> Option<Vec<Job>> {
    let queue = queue.lock();
    let mut group = queue.recv().ok()?;
    while group.last().is_none_or(is_point_read)
        && group.len() + DISPATCH_READS_MAX <= GROUP_READS_MAX
        && let Ok(more) = queue.try_recv()
    {
        group.extend(more);
    }
    Some(group)
}

/// The main loop of a background thread. Runs disk reads at a low CPU priority, until the node stops.
pub(super) fn run_background_jobs(parts: &DiskParts, queue: &Mutex<Receiver<Job>>) {
    priority::lower();
    let next = || queue.lock().recv();
    while next().is_ok_and(|job| parts.run(job)) {}
}
