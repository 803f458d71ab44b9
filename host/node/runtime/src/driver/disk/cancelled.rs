//! The queued disk jobs that the logic has cancelled. A thread skips them instead of searching its queue for them.

use mks_logic::protocol::job::JobId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// The cancelled jobs that have not ended yet. Only the event loop changes the set.
#[derive(Debug, Default)]
pub struct CancelledJobs {
    jobs: Mutex<BTreeSet<JobId>>,
    /// Spares the threads the lock while no job is cancelled, which is nearly always.
    has_any: AtomicBool,
}

impl CancelledJobs {
    pub(super) fn insert(&self, job: JobId) {
        self.jobs.lock().insert(job);
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub(super) fn contains(&self, job: JobId) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.jobs.lock().contains(&job)
    }

    pub(super) fn remove(&self, job: JobId) {
        if self.has_any.load(Ordering::Relaxed) {
            let mut jobs = self.jobs.lock();
            jobs.remove(&job);
            self.has_any.store(!jobs.is_empty(), Ordering::Relaxed);
        }
    }
}
