//! Decides when the log is cleaned, and which segment is next.

mod deletes;
mod job;

use crate::checkpoint::Checkpoints;
use crate::entry::Position;
use crate::log::{Log, Segment};
use crate::store::Store;
use job::{Job, LOOKUP_BYTES, Progress, Step};
use mks_guest_sdk::engine::Failure;

/// The files of deletes that may pile up for each segment in use. Cold data is copied that much less often.
const DELETES_FILES_PER_SEGMENT: usize = 8;
/// A segment with fewer dead thousandths is cleaned only as the oldest. It is less than a compaction leaves.
const DEAD_SHARE_MIN: u64 = 50;
/// A directory has a limit of files.
const DELETES_FILES_MAX: usize = 2_048;
/// After this many failures of the disk, unreadable bytes count as damaged. The node retries once a second.
const ATTEMPTS: u32 = 60;

#[derive(Default)]
pub(crate) struct Cleaner {
    job: Option<Job>,
    /// Whether the last segment was chosen only because it was the oldest.
    took_oldest: bool,
    /// The failures of the disk since a segment was last finished.
    failures: u32,
    /// The dead bytes of the job's segment when it began.
    gain: u64,
    /// The bytes that writers have added beyond the limit of dead bytes, and that cleaning has not made up for.
    backlog: u64,
}

/// Returns the dead bytes above which cleaning starts. They share their allowance with the checkpoints, so that the
/// directory has about twice the size of the live data.
fn dead_bytes_max(Store { log, index, .. }: &Store) -> u64 {
    let live = log.segments.live_bytes();
    // A checkpoint has about three quarters of the index's size. The old one stays until the new one is complete.
    let checkpoints = index.bytes() / 2 * 3;
    // Up to four segments come on top. They are a quarter of a small store, and little of a large one.
    let allowance = (live / 8 * 9).saturating_sub(4 * log.segment_bytes()).max(live / 8 * 7);
    allowance.saturating_sub(checkpoints).max(live / 3) + log.segment_bytes() / 2
}

/// Returns the dead bytes that call for backpressure. They start one segment above the limit, which copies may add.
fn excess(store: &Store) -> u64 {
    store.log.segments.dead_bytes().saturating_sub(dead_bytes_max(store) + store.log.segment_bytes())
}

/// Returns the dead share of a segment in thousandths.
fn dead_share(segment: &Segment) -> u64 {
    (1_000 * segment.dead_bytes()).checked_div(segment.bytes).unwrap_or(1_000)
}

/// Returns how much cleaning a segment gains for its cost. Values of a young segment may soon die without any copy.
fn benefit(segment: &Segment, age: u32) -> u64 {
    let dead = dead_share(segment);
    // Even a dead segment must be read, for its deletes.
    let cost = 1_000 - dead + 30;
    1_000 * dead * u64::from(age) / cost
}

/// Returns the closed segments that are in use, oldest first.
fn candidates(log: &Log) -> impl Iterator<Item = &Segment> {
    log.segments.iter().filter(|segment| segment.is_in_use() && segment.number < log.segments.active().number)
}

impl Cleaner {
    /// Counts the bytes of a batch. Only they cause backpressure, so a large range delete does not slow writers down.
    pub(crate) fn note_written(&mut self, store: &Store, bytes: u64) {
        self.backlog = (self.backlog + bytes).min(excess(store));
    }

    pub(crate) fn pressure(&self, store: &Store) -> f32 {
        let backlog_max = store.log.segments.live_bytes() / 4 + 2 * store.log.segment_bytes();
        self.backlog.min(excess(store)) as f32 / backlog_max as f32
    }

    pub(crate) fn is_due(&self, store: &Store, is_urgent: bool) -> bool {
        let log = &store.log;
        let urgent_max = log.segments.live_bytes() / 16 + log.segment_option / 256;
        let dead = log.segments.dead_bytes();
        self.job.is_some() || dead > dead_bytes_max(store) || (is_urgent && dead > urgent_max)
    }

    /// Frees the oldest segments while they have no live values, which needs neither reads nor space. Returns true if
    /// there was one.
    pub(crate) fn free_dead(&self, Store { log, views, .. }: &mut Store) -> Result<bool, Failure> {
        // Behind a segment that a view holds, only a file of deletes lets a segment go.
        if log.segments.iter().any(|segment| views.read(segment)) {
            return Ok(false);
        }
        let running = self.job.as_ref().map(Job::number);
        let dead = candidates(log).take_while(|segment| segment.live_bytes == 0 && Some(segment.number) != running);
        let numbers: Vec<u32> = dead.map(|segment| segment.number).take(16).collect();
        numbers.iter().try_for_each(|number| log.set_cleaned(*number, None))?;
        Ok(!numbers.is_empty())
    }

    /// Cleans about `bytes` bytes of a segment.
    pub(crate) fn step(
        &mut self,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        bytes: u32,
        is_urgent: bool,
    ) -> Result<(), Failure> {
        let Some(mut job) = self.job.take() else {
            // The job reads nothing before the next step, so that the node can prefetch it.
            let number = self.choose(excess(store) > 0, &mut store.log)?;
            self.gain = store.log.segments.get(number).dead_bytes();
            self.job = Some(Job::new(store, number)?);
            return Ok(());
        };
        // The node measures the progress of a compaction in steps, so urgent steps have their full size.
        let entry_bytes = if is_urgent { 0 } else { LOOKUP_BYTES.min(bytes / 16) };
        match job.step(store, Step { bytes, entry_bytes, skips_unreadable: self.failures >= ATTEMPTS }) {
            Ok(Progress::Finished) => {
                self.failures = 0;
                // The other half shrinks the excess.
                self.backlog = self.backlog.saturating_sub(self.gain / 2);
            }
            Ok(Progress::Unfinished) => self.job = Some(job),
            Ok(Progress::Damaged) => {
                checkpoints.note_damage(Position { segment: job.number() + 1, at: 0 });
                self.job = Some(job);
            }
            Err(failure) => {
                self.failures += u32::from(matches!(failure, Failure::Refused(_)));
                job.abandon_deletes(store);
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Returns the number of the segment to clean next.
    fn choose(&mut self, is_lagging: bool, log: &mut Log) -> Result<u32, Failure> {
        // Only a closed segment can be cleaned, and an idle store would never fill its active one.
        if log.segments.active().dead_bytes() > log.segments.dead_bytes() / 2 || candidates(log).next().is_none() {
            log.start_segment()?;
        }
        let oldest = candidates(log).next().expect("a segment was closed if none was");
        let active = log.segments.active().number;
        let best = candidates(log)
            .filter(|segment| dead_share(segment) >= DEAD_SHARE_MIN)
            .max_by_key(|segment| benefit(segment, active - segment.number))
            .unwrap_or(oldest);
        // The oldest segment needs no file of deletes, and frees those behind it.
        let is_as_good = dead_share(oldest) >= dead_share(best) / 4 * 3;
        let waiting = || log.segments.remaining().filter(|segment| !segment.is_in_use());
        let files_max = (DELETES_FILES_PER_SEGMENT * candidates(log).count()).min(DELETES_FILES_MAX);
        let is_in_the_way = waiting().count() > files_max
            || waiting().map(|segment| segment.bytes).sum::<u64>() > log.segments.dead_bytes() / 4;
        // Cold data moves in one go, so that it does not mix with new values. But that frees nothing at first.
        self.took_oldest = is_in_the_way && !(self.took_oldest && is_lagging);
        Ok(if is_as_good || self.took_oldest || log.is_format_1() { oldest.number } else { best.number })
    }
}
