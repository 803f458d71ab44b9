//! Applies operations on data types (CRDTs) to the local record.

use super::{Ports, Slot};
use crate::index::digest;
use crate::index::receipt::{self, Receipt};
use crate::model::id::Dot;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::{NewState, StoreError, TypeError};
use crate::protocol::job::{Apply, ApplyAction, WriteJob};
use crate::protocol::message::{Refused, WriteOutcome};
use crate::replica::shadow::{Called, TrialCollector};
use alloc::vec::Vec;
use bytes::Bytes;

impl Slot {
    /// Joins the local CRDT states with those that the coordinator read, and applies the operation to the result. One
    /// new version supersedes all of these states. If the plugin fails, the record is unchanged.
    ///
    /// If this replica has already stored the operation, the joined state is written without applying it again.
    pub(super) fn apply(
        &mut self,
        i: usize,
        job: &WriteJob,
        apply: &Apply,
        ports: Ports<'_>,
        collector: &mut TrialCollector<'_>,
    ) -> WriteOutcome {
        let Ok(known) = self.receipt(job, ports) else { return WriteOutcome::Refused(Refused::Store) };
        if apply.action == ApplyAction::Dedup && known.is_none() {
            return WriteOutcome::DedupAnswer(None);
        }
        if self.failed.is_some() {
            // An earlier error, such as a failed read, means that all writes to this record will be refused. `Stored`
            // is only a placeholder here: the function `merge_group` replaces it with the refusal.
            self.jobs.push(i);
            return WriteOutcome::Stored;
        }
        if let (ApplyAction::Dedup, Some(known)) = (&apply.action, known) {
            self.jobs.push(i);
            return self.dedup(job, known, ports);
        }
        if let Some(latest) = self.latest_except(job.version.dot).filter(|at| job.fresh && *at >= job.version.written) {
            return WriteOutcome::StaleTimestamp { latest };
        }
        let held = match self.versions(ports, &job.key.engine_key(ports.partition_bits)) {
            Ok(held) => held,
            Err(refused) => return WriteOutcome::Refused(refused),
        };
        let mut superseded = self.superseded.clone();
        superseded.unite(&job.superseded);
        held.iter().for_each(|version| superseded.add(version.dot));
        let states = self.states(&held, job, apply);
        let Dot { node, incarnation, .. } = job.version.dot;
        let clock = job.allocate_dot.unwrap_or(job.version.written.0);
        let Some(counter) = ports.dots.next(superseded.highest(node, incarnation), clock) else {
            return WriteOutcome::Refused(Refused::Damaged);
        };
        let made = match &apply.action {
            // A deduplication entry shows that this replica applied the operation. The local record no longer includes
            // the result, because the record was dropped or lost since.
            ApplyAction::Operate(_) if known.is_some_and(|known| !superseded.covers(known.dot)) => {
                return WriteOutcome::Refused(Refused::Store);
            }
            ApplyAction::Operate(operation) if known.is_none() => {
                let at = (Dot { node, incarnation: ports.dots.actor(incarnation), counter }, job.version.written);
                let made = ports.types.apply(self.policy.resolver, at, &states, operation);
                if let Ok(NewState { state, .. }) = &made {
                    let (operation, made) = (operation.clone(), state.clone());
                    let called = || Called::Operation { at, states, operation, made };
                    collector.add_operation(&job.key, self.policy.resolver, called);
                }
                made
            }
            // The local disk has lost data: this node applied the operation earlier, but the stored record lacks the
            // result.
            ApplyAction::Rewrite(dot) if !superseded.covers(*dot) || states.is_empty() => {
                return WriteOutcome::Refused(Refused::DamagedRecord);
            }
            ApplyAction::Dedup | ApplyAction::Operate(_) | ApplyAction::Rewrite(_) => {
                ports.types.join(self.policy.resolver, &states).map(|state| NewState { state, reply: None })
            }
        };
        let NewState { state, reply } = match made {
            Ok(made) if u32::try_from(made.state.len()).is_ok() => made,
            Ok(_) => return WriteOutcome::NotApplied(TypeError::Failed("the new state is too large".into())),
            Err(error) => {
                self.blame(job, apply, &error, ports);
                return WriteOutcome::NotApplied(error);
            }
        };
        let version = Version {
            dot: Dot { node, incarnation, counter },
            digest: value_digest(Some(&state)),
            value: Some(state.clone()),
            ..job.version.clone()
        };
        let receipt = |id| Receipt { id, dot: version.dot, written: version.written };
        self.receipts.extend(job.receipt.map(receipt));
        self.supersede(&superseded);
        self.put(version, false);
        self.jobs.push(i);
        WriteOutcome::Applied { counter, state, superseded, reply }
    }

    /// Counts a failed operation towards the quarantine of its data type.
    fn blame(&self, job: &WriteJob, apply: &Apply, error: &TypeError, ports: Ports<'_>) {
        if let (TypeError::Failed(reason), ApplyAction::Operate(_)) = (error, &apply.action) {
            let key = digest::key_hash(&job.key.engine_key(ports.partition_bits));
            ports.types.blame(self.policy.resolver, key, apply.connection, reason);
        }
    }

    /// Looks up the deduplication entry that shows that the job's data type operation was already applied. Searches the
    /// current group commit first, and then the store.
    fn receipt(&self, job: &WriteJob, ports: Ports<'_>) -> Result<Option<Receipt>, StoreError> {
        let Some(id) = job.receipt else { return Ok(None) };
        let new = self.receipts.iter().find(|receipt| receipt.id == id).copied();
        if new.is_some() { Ok(new) } else { receipt::find(ports.store, id) }
    }

    /// Answers a deduplication query for an operation that this replica has stored. The answer includes the record.
    fn dedup(&mut self, job: &WriteJob, Receipt { dot, .. }: Receipt, ports: Ports<'_>) -> WriteOutcome {
        match self.versions(ports, &job.key.engine_key(ports.partition_bits)) {
            Ok(versions) => {
                let mut record = Record::default();
                versions.into_iter().for_each(|version| record.insert(version));
                WriteOutcome::DedupAnswer(Some((dot, record.with_superseded(&self.superseded))))
            }
            Err(refused) => WriteOutcome::Refused(refused),
        }
    }

    /// Collects the CRDT states to which an operation is applied. The states come from the local record and from the
    /// coordinator's quorum read.
    ///
    /// Omits a local state if the read's causal context covers it and the read did not return it. Omits a state from
    /// the read if the local record already has it or supersedes it.
    fn states(&self, held: &[Version], job: &WriteJob, Apply { seen, .. }: &Apply) -> Vec<Bytes> {
        let has = |versions: &[Version], dot: Dot| versions.iter().any(|version| version.dot == dot);
        let ours = held.iter().filter(|v| !job.superseded.covers(v.dot) || has(seen, v.dot));
        let theirs = seen.iter().filter(|v| !self.superseded.covers(v.dot) && !has(held, v.dot));
        ours.chain(theirs).filter_map(|version| version.value.clone()).collect()
    }
}
