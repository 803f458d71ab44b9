//! Applies operations, puts, touches, deletes and replacements to the local record of a data type (CRDT).

mod content;

use super::Ports;
use super::working_copy::WorkingCopy;
use crate::index::digest;
use crate::index::dots::Allocated;
use crate::index::receipt::{self, Receipt};
use crate::model::context::Context;
use crate::model::id::Dot;
use crate::model::lineage;
use crate::model::version::{Version, value_digest};
use crate::port::{StoreError, TypeError, validate_state};
use crate::protocol::job::{Apply, ApplyAction, WriteJob};
use crate::protocol::message::{Refused, WriteOutcome};
use crate::protocol::write::Write;
use crate::replica::shadow::ShadowCollector;
use alloc::boxed::Box;
use alloc::vec::Vec;
use content::{CurrentValue, NewContent, TypedWrite};

/// Turns the retry of a write that is `known` to be applied into a rewrite of the current state.
fn action_to_take(
    action: &ApplyAction,
    known: Option<Receipt>,
    superseded: &Context,
    base: &CurrentValue,
) -> Result<ApplyAction, Refused> {
    match (action, known) {
        // This node applied the retried write earlier, but the write is missing from the stored record. So the
        // local disk has lost data.
        (ApplyAction::Rewrite(dot), _) if !superseded.covers(*dot) || base.states.is_empty() && !base.was_removed() => {
            Err(Refused::DamagedRecord)
        }
        (action @ ApplyAction::Rewrite(_), _) | (action, None) => Ok(action.clone()),
        (_, Some(known)) if superseded.covers(known.dot) => Ok(ApplyAction::Rewrite(known.dot)),
        // This replica remembers applying the write, but the record no longer includes it: the record was dropped,
        // purged or lost.
        (_, Some(_)) => Err(Refused::Store),
    }
}

impl WorkingCopy {
    /// Applies a write to the join of the local CRDT states and those from the quorum read. One new version supersedes
    /// them all. If the plugin fails, the record is unchanged.
    ///
    /// A retry of an applied write stores only the join.
    pub(super) fn apply(
        &mut self,
        i: usize,
        job: &WriteJob,
        apply: &Apply,
        ports: Ports<'_>,
        collector: &mut ShadowCollector<'_>,
    ) -> WriteOutcome {
        let Write { key, version: new, origin, .. } = &job.write;
        let Ok(known) = self.receipt(job, ports) else { return WriteOutcome::Refused(Refused::Store) };
        if self.failed.is_some() {
            // This `Stored` is a placeholder. The record has already failed in this group commit, so the commit
            // replaces the outcome with that error.
            self.jobs.push(i);
            return WriteOutcome::Stored;
        }
        if origin.is_tentative()
            && let Some(latest) = self.latest_except(new.dot).filter(|at| *at >= new.written)
        {
            return WriteOutcome::StaleTimestamp { latest };
        }
        let held = match self.versions(ports, &key.engine_key(ports.partition_bits)) {
            Ok(held) => held,
            Err(refused) => return WriteOutcome::Refused(refused),
        };
        let mut superseded = self.superseded.clone();
        superseded.unite(&job.write.superseded);
        held.iter().for_each(|version| superseded.add(version.dot));
        let inputs = self.inputs(held, job, apply);
        let base = CurrentValue::of(&inputs, job, apply);
        let Dot { node, incarnation, .. } = new.dot;
        let clock = job.allocate_dot.unwrap_or(new.written.0);
        let Some(Allocated { counter, skipped }) = ports.dots.next(superseded.highest(node, incarnation), clock) else {
            return WriteOutcome::Refused(Refused::Damaged);
        };
        let dot = Dot { node, incarnation, counter };
        let action = &match action_to_take(&apply.action, known, &superseded, &base) {
            Ok(action) => action,
            Err(refused) => return WriteOutcome::Refused(refused),
        };
        let state_bytes = base.states.bytes();
        let write = TypedWrite { job, apply, base, dot, plugin: self.policy.resolver, ports };
        if let ApplyAction::Fill(filled) = action
            && !job.write.restores
            && let Some(state) = lineage::alive(&inputs, apply.wall_ms).next()
            && !write.has_value_of(filled)
        {
            return WriteOutcome::HasValue(Box::new(Version { value: None, ..state.clone() }));
        }
        let NewContent { state, lineage, expires_ms, reply } = match write.content(action, collector) {
            Ok(content) if content.state.as_ref().is_none_or(|state| u32::try_from(state.len()).is_ok()) => content,
            Ok(_) => return WriteOutcome::NotApplied(TypeError::Failed("the new state is too large".into())),
            Err(error) => {
                self.blame(job, apply, state_bytes, &error, ports);
                return WriteOutcome::NotApplied(error);
            }
        };
        if let (Some(validator), Some(state), Some(_)) = (apply.validator.as_deref().copied(), &state, action.payload())
            && let Err(error) =
                validate_state((ports.types, self.policy.resolver), (ports.inspectors, validator), key, state)
        {
            return WriteOutcome::NotApplied(error);
        }
        let digest = value_digest(state.as_deref());
        let version = Version { dot, digest, value: state, lineage, expires_ms, trail: None, ..*new };
        let view = |question| ports.types.view(self.policy.resolver, version.value.as_slice(), question);
        let question = apply.question.as_ref().filter(|_| !version.is_tombstone() && !version.is_remains());
        let answer = match question.map(view).transpose() {
            Ok(answer) => answer,
            Err(error) => return WriteOutcome::NotApplied(error),
        };
        let receipt = |id| Receipt { id, dot, written: version.written, epoch: None };
        self.receipts.extend(job.write.receipt.map(receipt));
        self.count_discarded(&inputs);
        superseded.add_preceding(dot, skipped);
        self.supersede(&superseded);
        self.put(version.clone(), false);
        self.jobs.push(i);
        WriteOutcome::Applied { version: Box::new(version), superseded, reply, answer }
    }

    /// Records that the data type plugin failed on an operation. Repeated failures put the plugin in quarantine.
    fn blame(&self, job: &WriteJob, apply: &Apply, state_bytes: usize, error: &TypeError, ports: Ports<'_>) {
        if let (TypeError::Failed(reason), ApplyAction::Operate(operation) | ApplyAction::Put(operation)) =
            (error, &apply.action)
        {
            let key = digest::key_hash(&job.write.key.engine_key(ports.partition_bits));
            ports.types.blame(self.policy.resolver, key, apply.connection, state_bytes + operation.len(), reason);
        }
    }

    /// Returns the receipt of the CRDT operation in `job` if it was already applied, in this group commit or earlier.
    fn receipt(&self, job: &WriteJob, ports: Ports<'_>) -> Result<Option<Receipt>, StoreError> {
        let Some(id) = job.write.receipt else { return Ok(None) };
        let new = self.receipts.iter().find(|receipt| receipt.id == id).copied();
        if new.is_some() { Ok(new) } else { receipt::find(ports.store, id) }
    }

    /// Merges the local versions with those from the coordinator's quorum read, as the input of a CRDT write. Omits
    /// versions that either side has superseded.
    fn inputs(&self, mut held: Vec<Version>, job: &WriteJob, Apply { seen, .. }: &Apply) -> Vec<Version> {
        let has = |versions: &[Version], dot: Dot| versions.iter().any(|version| version.dot == dot);
        let theirs = seen.iter().filter(|v| !self.superseded.covers(v.dot) && !has(&held, v.dot));
        let theirs: Vec<Version> = theirs.cloned().collect();
        held.retain(|v| !job.write.superseded.covers(v.dot) || has(seen, v.dot));
        held.extend(theirs);
        held
    }
}
