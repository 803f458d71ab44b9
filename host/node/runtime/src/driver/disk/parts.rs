//! What all disk threads share: the store, the plugins, and the channel to the event loop.

use super::cancelled::CancelledJobs;
use super::scrub;
use super::timing::StoreTimers;
use crate::driver::event::{Event, EventSender};
use crate::observe::metrics::Metrics;
use mks_logic::index::digest::Digests;
use mks_logic::index::dots::DotAllocator;
use mks_logic::model::id::NodeId;
use mks_logic::port::{DataTypes, Inspectors, Resolve, Store, StoreError, Table};
use mks_logic::protocol::job::{Done, Job, Outcome};
use mks_logic::replica::{MetaCache, Ports};
use mks_os::clock::NodeClock;
use mks_registry::Shadows;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The dependencies of the disk threads. Each thread has a clone.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "made of trait objects")]
pub struct DiskParts {
    pub me: NodeId,
    pub store: Arc<dyn Store>,
    /// Times the store calls that clients wait for.
    pub timers: Arc<StoreTimers>,
    /// Calls the resolver plugins.
    pub resolve: Arc<dyn Resolve>,
    /// Calls the plugins that implement CRDTs (data types).
    pub types: Arc<dyn DataTypes>,
    /// Calls validators and filters.
    pub inspectors: Arc<dyn Inspectors>,
    /// The cluster has 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// Records the size of each group commit.
    pub metrics: Arc<Metrics>,
    pub meta_cache: Arc<dyn MetaCache>,
    /// The digests of the stored records, for anti-entropy.
    pub digests: Arc<dyn Digests>,
    /// Allocates a dot (a unique version id) for each new write in a keyspace that tracks causality.
    pub dots: Arc<DotAllocator>,
    /// The shadow resolvers. Each replays the conflicts that its keyspace's active resolver has
    /// resolved.
    pub shadows: Arc<Shadows>,
    /// The node's clock, for the deadlines of plugin calls.
    pub clock: Arc<NodeClock>,
    /// The jobs that must not begin any more.
    pub cancelled: Arc<CancelledJobs>,
    /// Carries job results to the event loop.
    pub events: EventSender,
}

impl DiskParts {
    /// A clone whose store calls count as the disk's read delay.
    pub(super) fn for_reader(&self) -> Self {
        Self { store: self.timers.for_reader(&self.store), ..self.clone() }
    }

    /// A clone whose store calls count as the disk's write delay.
    pub(super) fn for_writer(&self) -> Self {
        Self { store: self.timers.for_writer(&self.store), ..self.clone() }
    }

    pub(super) fn ports(&self) -> Ports<'_> {
        Ports {
            store: &*self.store,
            meta_cache: &*self.meta_cache,
            digests: &*self.digests,
            dots: &self.dots,
            resolve: &*self.resolve,
            types: &*self.types,
            inspectors: &*self.inspectors,
            partition_bits: self.partition_bits,
        }
    }

    /// Runs `work`. If it panics, the node stops, because its jobs would never complete.
    pub(super) fn stop_at_panic(&self, work: impl FnOnce(&Self)) {
        if catch_unwind(AssertUnwindSafe(|| work(self))).is_err() {
            let thread = std::thread::current();
            let why =
                format!("the thread {} panicked; this is a bug of my-key-store", thread.name().unwrap_or_default());
            drop(self.events.blocking_send(Event::StoreBroken(why)));
        }
    }

    /// Runs a job on the calling thread, unless it was cancelled.
    pub(super) fn execute(&self, job: Job) -> Done {
        if self.cancelled.contains(job.id()) { job.done(Outcome::Cancelled) } else { job.run(self.ports()) }
    }

    /// Runs one job and sends its result to the event loop. Returns false if the calling thread must stop.
    pub(super) fn run(&self, job: Job) -> bool {
        let scrub = if let Job::Scrub(job) = &job { Some(job.work.clone()) } else { None };
        let done = self.execute(job);
        if let (Some(work), Outcome::Scrubbed(outcome)) = (scrub, &done.outcome) {
            scrub::log_findings(self.partition_bits, &work, outcome);
        }
        self.report(vec![done])
    }

    /// Sends finished jobs to the event loop, and stops the node if the store has failed permanently. Returns false if
    /// the calling thread must stop.
    pub(super) fn report(&self, jobs: Vec<Done>) -> bool {
        let broken = jobs.iter().any(|done| done.outcome.store_failed()).then(|| fatal_error(&*self.store)).flatten();
        if self.events.blocking_send(Event::Done(jobs)).is_err() {
            return false;
        }
        let Some(reason) = broken else { return true };
        drop(self.events.blocking_send(Event::StoreBroken(reason)));
        false
    }
}

/// The error of a store that has failed permanently.
fn fatal_error(store: &dyn Store) -> Option<String> {
    match store.get(Table::Meta, b"alive") {
        Err(error @ StoreError::Fatal(_)) => Some(error.to_string()),
        _ => None,
    }
}

/// Adds `more` to `counter`, and returns the total only when it reaches the next power of two. Callers use this to log
/// less and less often.
pub(super) fn total_if_doubled(counter: &AtomicU64, more: u64) -> Option<u64> {
    let before = counter.fetch_add(more, Relaxed);
    let total = before + more;
    (total.checked_ilog2() > before.checked_ilog2()).then_some(total)
}
