//! Commits a group of merged writes, and makes them durable at once or later.

use crate::port::{Batch, Durability, Store};
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, WriteOutcome};
use crate::replica::read::refusal;

/// When the writes of a group commit get their fsync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fsync {
    /// Before the commit returns.
    Now,
    /// When the caller calls [`sync_writes`]. It may commit further groups meanwhile. But if [`needs_fsync`] is true
    /// for a group, it must not report that group's outcomes earlier.
    Later,
}

/// Whether a stored write among `jobs` must be durable before its acknowledgement.
#[must_use]
pub fn needs_fsync(jobs: &[WriteJob], outcomes: &[WriteOutcome]) -> bool {
    jobs.iter().zip(outcomes).any(|(job, outcome)| job.write.durability == Durability::Sync && outcome.is_stored())
}

/// Makes all committed writes durable. If that fails, turns the successful `outcomes` into refusals.
pub fn sync_writes<'a>(store: &dyn Store, outcomes: impl IntoIterator<Item = &'a mut WriteOutcome>) {
    if store.apply(Batch::new(), Durability::Sync).is_err() {
        // The writes are visible already. `Refused::DiskFull` would tell the coordinator that nothing was written.
        refuse(outcomes, &WriteOutcome::Refused(Refused::Store));
    }
}

/// Commits the batch. On failure, turns all successful outcomes into refusals and returns false.
pub(super) fn commit(
    store: &dyn Store,
    jobs: &[WriteJob],
    outcomes: &mut [WriteOutcome],
    batch: Batch,
    fsync: Fsync,
) -> bool {
    let syncs = fsync == Fsync::Now && needs_fsync(jobs, outcomes);
    // Sync even an empty batch if a write requests an fsync. A superseded or duplicate write changes nothing, but its
    // acknowledgement still promises a durable record. The stored record may not have been synced yet.
    if batch.is_empty() && !syncs {
        return true;
    }
    let durability = if syncs { Durability::Sync } else { Durability::Os };
    let is_urgent = jobs.iter().all(|job| job.is_delete() || job.restates_value());
    let done = if is_urgent { store.apply_in_reserve(batch, durability) } else { store.apply(batch, durability) };
    done.inspect_err(|error| refuse(outcomes, &WriteOutcome::Refused(refusal(error)))).is_ok()
}

fn refuse<'a>(outcomes: impl IntoIterator<Item = &'a mut WriteOutcome>, refusal: &WriteOutcome) {
    outcomes.into_iter().filter(|outcome| outcome.is_stored()).for_each(|outcome| *outcome = refusal.clone());
}
