//! The sync thread, which makes group commits durable while the writer thread prepares the next ones.
//!
//! A node with few cores has none. There, the writer's wait for the disk leaves its core to other threads, and makes
//! the next group larger.

use super::parts::DiskParts;
use mks_logic::protocol::job::WriteJob;
use mks_logic::protocol::message::WriteOutcome;
use mks_logic::replica;
use std::sync::mpsc::Receiver;

/// A group of writes that the store has applied.
pub(super) struct CommittedGroup {
    pub(super) jobs: Vec<WriteJob>,
    pub(super) outcomes: Vec<WriteOutcome>,
}

impl CommittedGroup {
    /// Sends the outcomes to the event loop. Returns false if the calling thread must stop.
    pub(super) fn report(self, parts: &DiskParts) -> bool {
        let done = |(job, outcome)| WriteJob::done(job, outcome);
        parts.report(self.jobs.into_iter().zip(self.outcomes).map(done).collect())
    }

    /// Makes the writes durable, and then [reports](Self::report) them.
    pub(super) fn sync_and_report(mut self, parts: &DiskParts) -> bool {
        replica::sync_writes(&*parts.store, &mut self.outcomes);
        self.report(parts)
    }
}

/// The main loop of the sync thread. One fsync covers all groups that are waiting. Runs until the writer has stopped.
pub(super) fn sync_commits(parts: &DiskParts, queue: &Receiver<CommittedGroup>) {
    while let Ok(mut waiting) = queue.recv() {
        for CommittedGroup { jobs, outcomes } in queue.try_iter() {
            waiting.jobs.extend(jobs);
            waiting.outcomes.extend(outcomes);
        }
        if !waiting.sync_and_report(parts) {
            return;
        }
    }
}
