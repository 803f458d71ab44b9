//! Disk jobs: the asynchronous work that a node's state machine starts on the local store or on plugins.
//!
//! The state machine emits a [`Job`]. The server queues the job by [`Job::queue`], calls [`Job::run`], and passes a
//! [`Done`] back. So a new kind of job needs no change in the server.

mod gc;
mod hint;
mod moves;
mod pack;
mod paxos;
mod plugin;
mod record;
mod scrub;

pub use gc::{GcJob, GcOutcome, GcWork, Purge};
pub use hint::{Hint, HintCount, HintId, HintJob, HintOutcome, HintWork};
pub use moves::{KeyspaceFilter, MoveJob, MoveOutcome, MoveWork};
pub use pack::{PackJob, PackOutcome};
pub use paxos::{Action, Blocker, BoundJob, Command, DecideJob, Decided, Decision, Draft, Sight};
pub use plugin::{PluginInput, PluginJob, PluginOutput};
pub use record::{Apply, ApplyAction, CompareJob, ListJob, ReadJob, ReceiptJob, WriteJob};
pub use scrub::{Checked, Pass, Scanned, ScrubJob, ScrubOutcome, ScrubProgress, ScrubWork, WideKey};

use crate::model::id::Key;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::protocol::exchange::Found;
use crate::protocol::message::{PageOutcome, ReadOutcome, Refused, WriteOutcome};
use crate::protocol::page::Row;
use alloc::boxed::Box;

/// Identifies a disk job within one process. A later job has a greater id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct JobId(pub u64);

/// Work on this node's store or plugins. Each job ends with exactly one [`Done`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Job {
    /// Merges a version into a record.
    Write(Box<WriteJob>),
    /// Reads a record or its digest.
    Read(ReadJob),
    /// Looks for the receipt of a write that a client retries. Its outcome is a [`WriteOutcome::DedupAnswer`].
    Receipt(ReceiptJob),
    /// Reads one page of records for a range or a scan.
    List(ListJob),
    /// A job that runs a keyspace's plugin to answer a client's read: it merges siblings, or queries a CRDT.
    Plugin(PluginJob),
    /// Stores, loads or removes hints.
    Hint(HintJob),
    /// Reads digests or records for anti-entropy.
    Compare(CompareJob),
    /// Verifies records against their checksums and digests, or restores a damaged record.
    Scrub(ScrubJob),
    /// Fsyncs, lists or removes local data for a partition that moves between nodes.
    Move(MoveJob),
    /// A job that runs one step of tombstone GC, such as checking for undelivered hints or purging tombstones.
    Gc(GcJob),
    /// Loads or raises the stored upper bound of this node's Paxos promises.
    Bound(BoundJob),
    /// Calls a data type plugin to compute the next version of a key in a linearizable keyspace.
    Decide(Box<DecideJob>),
    /// Reads digests or records for a backup.
    Pack(Box<PackJob>),
}

/// The queue in which a disk job runs. All jobs that change the store share one thread, so merges of a key never
/// overlap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    /// The queue for record writes and hint operations, which join the writer thread's next group commit. Hint
    /// operations run in the order in which they were queued.
    Commit,
    /// The queue for disk operations that run on the writer thread, between two group commits. Record writes and hint
    /// operations that were queued earlier finish first. Only [`MoveWork::Flush`] and a job that raises the Paxos bound
    /// may overtake them.
    Maintenance,
    /// The queue for store reads that a client waits for. They run on a reader thread.
    Read,
    /// The queue for background reads of the store. They run on low-priority threads, so they never delay a client's
    /// read.
    Background,
    /// The queue for the plugin calls that clients' reads need. These calls have their own threads.
    Plugin,
}

/// The result of a disk job. Each kind of [`Job`] has one variant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Written(WriteOutcome),
    Found(ReadOutcome),
    Listed(PageOutcome),
    Called(PluginOutput),
    Hinted(HintOutcome),
    Compared(Found),
    Scrubbed(ScrubOutcome),
    Moved(MoveOutcome),
    Gc(GcOutcome),
    /// The upper bound of Paxos promises that is now on disk. `None` if the store failed.
    Bound(Option<Hlc>),
    Decided(Box<Decision>),
    Packed(Box<PackOutcome>),
    /// The job was cancelled before it began.
    Cancelled,
}

/// A finished disk job, with its outcome and the key that the job changed. [`Job::done`] is the only constructor, and
/// always fills in that key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Done {
    pub job: JobId,
    pub outcome: Outcome,
    /// The key whose visible state this disk operation may have changed. The node notifies the clients that watch it.
    pub changed: Option<Key>,
    /// A key whose stored record failed its checksum during this disk operation. The node restores the record from
    /// other owners.
    pub damaged: Option<Key>,
}

impl Job {
    #[must_use]
    pub const fn id(&self) -> JobId {
        match self {
            Self::Read(ReadJob { job, .. })
            | Self::Receipt(ReceiptJob { job, .. })
            | Self::List(ListJob { job, .. })
            | Self::Plugin(PluginJob { job, .. })
            | Self::Hint(HintJob { job, .. })
            | Self::Compare(CompareJob { job, .. })
            | Self::Scrub(ScrubJob { job, .. })
            | Self::Move(MoveJob { job, .. })
            | Self::Gc(GcJob { job, .. })
            | Self::Bound(BoundJob { job, .. }) => *job,
            Self::Write(write) => write.job,
            Self::Decide(decide) => decide.job,
            Self::Pack(pack) => pack.job,
        }
    }

    #[must_use]
    pub const fn queue(&self) -> Queue {
        match self {
            Self::Write(_) | Self::Hint(_) => Queue::Commit,
            Self::List(job) if job.ask.scans => Queue::Background,
            Self::Read(_) | Self::Receipt(_) | Self::List(_) => Queue::Read,
            Self::Plugin(_) | Self::Decide(_) => Queue::Plugin,
            Self::Compare(_) => Queue::Background,
            Self::Pack(job) if job.is_exclusive => Queue::Maintenance,
            Self::Pack(_) => Queue::Background,
            Self::Scrub(job) => match job.work {
                ScrubWork::Scan { .. } => Queue::Background,
                ScrubWork::Check { .. } | ScrubWork::Restore { .. } | ScrubWork::Trust { .. } | ScrubWork::Save(_) => {
                    Queue::Maintenance
                }
            },
            Self::Move(job) => match job.work {
                // These jobs must not delay writes, and listing partitions can be slow after a large delete.
                MoveWork::Survey | MoveWork::CheckSpace | MoveWork::ReadWithheld { .. } => Queue::Background,
                MoveWork::DiscardWithheld { .. } => Queue::Maintenance,
                MoveWork::Flush | MoveWork::Drop { .. } | MoveWork::Sweep { .. } => Queue::Maintenance,
            },
            Self::Gc(_) | Self::Bound(_) => Queue::Maintenance,
        }
    }

    /// Builds the completion event that the node's state machine receives for this disk job. Besides `outcome`, the
    /// event names the key that the job changed or found corrupt.
    #[must_use]
    pub fn done(self, outcome: Outcome) -> Done {
        match (self, outcome) {
            (Self::Write(job), Outcome::Written(written)) => job.done(written),
            (job, outcome) => {
                let (id, damaged) = (job.id(), job.damaged_key(&outcome));
                Done { job: id, outcome, changed: job.changed_key(), damaged }
            }
        }
    }

    fn damaged_key(&self, outcome: &Outcome) -> Option<Key> {
        match (self, outcome) {
            (_, Outcome::Compared(Found::Damaged(key))) => Some(key.clone()),
            (Self::Read(ReadJob { key, .. }) | Self::Receipt(ReceiptJob { key, .. }), _) => {
                (outcome.refusal() == Some(Refused::DamagedRecord)).then(|| key.clone())
            }
            _ => None,
        }
    }

    /// Returns the key whose value this disk operation may have changed. The `match` lists every kind of `Job`, so
    /// that the compiler flags a new kind.
    fn changed_key(self) -> Option<Key> {
        match self {
            Self::Write(job) => Some(job.write.key),
            Self::Scrub(job) => match job.work {
                ScrubWork::Restore { key, .. } => Some(key),
                ScrubWork::Scan { .. } | ScrubWork::Check { .. } | ScrubWork::Trust { .. } | ScrubWork::Save(_) => None,
            },
            Self::Move(job) => match job.work {
                // Report no changed keys when deleting the data of a dropped partition or keyspace. Clients' watches on
                // those keys have already ended.
                MoveWork::Drop { .. } | MoveWork::Sweep { .. } => None,
                MoveWork::Flush | MoveWork::Survey | MoveWork::CheckSpace => None,
                MoveWork::ReadWithheld { .. } | MoveWork::DiscardWithheld { .. } => None,
            },
            Self::Gc(job) => match job.work {
                // Purging a tombstone changes nothing for readers: the key is absent before and after.
                GcWork::Purge(_) => None,
                GcWork::Watermarks | GcWork::Drain { .. } | GcWork::Flush | GcWork::Receipts { .. } => None,
            },
            Self::Read(_) | Self::List(_) | Self::Plugin(_) | Self::Hint(_) | Self::Compare(_) => None,
            Self::Receipt(_) | Self::Bound(_) | Self::Decide(_) | Self::Pack(_) => None,
        }
    }
}

impl WriteJob {
    /// Pairs this job with its outcome.
    #[must_use]
    pub fn done(self, written: WriteOutcome) -> Done {
        if written == WriteOutcome::StoredUnseen {
            return Done {
                job: self.job,
                outcome: Outcome::Written(WriteOutcome::Stored),
                changed: None,
                damaged: None,
            };
        }
        // Report the key as changed even if the write failed. Despite a store error, readers may see the write.
        let may_have_changed = written.is_stored() || matches!(written, WriteOutcome::Refused(_));
        let damaged = matches!(written, WriteOutcome::Refused(Refused::DamagedRecord)).then(|| self.write.key.clone());
        let changed = may_have_changed.then_some(self.write.key);
        Done { job: self.job, outcome: Outcome::Written(written), changed, damaged }
    }
}

impl Outcome {
    /// The records that the job has read for a client or for another owner.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        let (single, rows, compared): (_, &[Row], &[(Key, Record)]) = match self {
            Self::Found(ReadOutcome::Record(record)) | Self::Written(WriteOutcome::DedupAnswer(Some((_, record)))) => {
                (Some(record), &[], &[])
            }
            Self::Listed(PageOutcome::Page(page)) => (None, &page.rows, &[]),
            Self::Compared(Found::Differences { records, .. } | Found::Records { records, .. }) => (None, &[], records),
            _ => (None, &[], &[]),
        };
        single.into_iter().chain(rows.iter().map(|row| &row.record)).chain(compared.iter().map(|(_, record)| record))
    }

    /// Replaces an outcome with [records](Self::records) by a failure of the store.
    pub(crate) fn into_failure(self) -> Self {
        match self {
            Self::Found(_) => Self::Found(ReadOutcome::Refused(Refused::Store)),
            Self::Written(_) => Self::Written(WriteOutcome::Refused(Refused::Store)),
            Self::Listed(_) => Self::Listed(PageOutcome::Refused(Refused::Store)),
            Self::Compared(_) => Self::Compared(Found::Failed),
            other => other,
        }
    }

    /// Why a job on records or hints was refused.
    #[must_use]
    pub const fn refusal(&self) -> Option<Refused> {
        match self {
            Self::Written(WriteOutcome::Refused(refused))
            | Self::Found(ReadOutcome::Refused(refused))
            | Self::Listed(PageOutcome::Refused(refused))
            | Self::Hinted(HintOutcome::Refused(refused)) => Some(*refused),
            _ => None,
        }
    }

    /// Whether the store returned an error. The server then checks whether the store has stopped permanently.
    #[must_use]
    pub fn store_failed(&self) -> bool {
        match self {
            Self::Written(_) | Self::Found(_) | Self::Listed(_) | Self::Hinted(_) => {
                self.refusal() == Some(Refused::Store)
            }
            Self::Called(_) | Self::Decided(_) | Self::Cancelled => false,
            Self::Bound(bound) => bound.is_none(),
            Self::Packed(outcome) => matches!(**outcome, PackOutcome::Failed),
            Self::Compared(found) => matches!(found, Found::Damaged(_) | Found::Failed),
            Self::Scrubbed(outcome) => matches!(outcome, ScrubOutcome::Failed),
            Self::Moved(outcome) => matches!(outcome, MoveOutcome::Failed),
            Self::Gc(outcome) => matches!(outcome, GcOutcome::Failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{job, key, version};

    #[test]
    fn a_job_reports_its_key_as_changed_unless_it_is_certainly_unchanged() {
        let write = || Job::Write(job(&key("k"), version(1, 1, Hlc(1), Some("v"))).into());
        let changed = |outcome| write().done(Outcome::Written(outcome)).changed;
        assert_eq!(changed(WriteOutcome::Stored), Some(key("k")));
        assert_eq!(changed(WriteOutcome::Refused(Refused::Store)), Some(key("k")));
        assert_eq!(changed(WriteOutcome::StaleTimestamp { latest: Hlc(2) }), None);
        let work = ScrubWork::Restore { key: key("k"), record: Record::default() };
        let restored = Job::Scrub(ScrubJob { job: JobId(1), work }).done(Outcome::Scrubbed(ScrubOutcome::Restored));
        assert_eq!(restored.changed, Some(key("k")));
    }
}
