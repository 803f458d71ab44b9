//! Applies operations, puts, touches, deletes and replacements to the local record of a data type (CRDT).

use super::Ports;
use super::working_copy::WorkingCopy;
use crate::index::digest;
use crate::index::dots::Allocated;
use crate::index::receipt::{self, Receipt};
use crate::model::context::Context;
use crate::model::id::{Dot, Incarnation};
use crate::model::lineage::{self, Cutoffs};
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version, value_digest};
use crate::port::{NewState, States, StoreError, TypeError, validate_state};
use crate::protocol::job::{Apply, ApplyAction, WriteJob};
use crate::protocol::message::{Refused, WriteOutcome};
use crate::protocol::write::Write;
use crate::replica::shadow::{Called, ShadowCollector};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

/// A CRDT write, and the action that it takes on its record.
struct TypedWrite<'a> {
    job: &'a WriteJob,
    apply: &'a Apply,
    action: &'a ApplyAction,
}

/// The current value of a key that holds a CRDT, before a write is applied.
struct CurrentValue {
    /// The key's CRDT states that are neither deleted nor expired.
    states: States,
    /// The creation time and the delete cutoff that the updated state inherits. States created before the cutoff count
    /// as deleted.
    lineage: Lineage,
    /// When the value expires, in Unix milliseconds. Zero means never.
    expires_ms: u64,
    /// When the content was last changed.
    changed: Hlc,
    /// The cutoff with which this write deletes or replaces the value.
    cutoff_all: Hlc,
}

impl CurrentValue {
    /// Whether the key has had a value that was deleted or has expired.
    fn was_removed(&self) -> bool {
        self.lineage.cutoff.max(self.lineage.expired_by) > Hlc::ZERO
    }

    fn of(versions: &[Version], job: &WriteJob, apply: &Apply) -> Self {
        let cutoffs = Cutoffs::of(versions, apply.wall_ms);
        let living = lineage::living_states(versions, apply.wall_ms);
        let births = living.iter().filter_map(|state| cutoffs.birth(state));
        let now = job.write.version.written.max(cutoffs.expired);
        // As a cutoff, an expiry would also remove the states that another node has renewed.
        let cutoff = cutoffs.deleted;
        let mut expired_by = versions.iter().map(|version| version.lineage.expired_by).max().unwrap_or_default();
        if cutoffs.expired > cutoffs.deleted {
            expired_by = now.max(expired_by.next());
        }
        let born = births.clone().min().unwrap_or(now);
        let trims = cutoffs.trims && cutoff > Hlc::ZERO;
        let changed = living.iter().map(Version::changed).max();
        Self {
            states: States::of(&living),
            lineage: Lineage { born, cutoff, trims, expired_by, ..Lineage::NONE },
            changed: changed.unwrap_or_default(),
            expires_ms: lineage::expires_ms(living.iter()),
            cutoff_all: births.map(Hlc::next).fold(now, Hlc::max),
        }
    }
}

/// The content of the new version that results from a CRDT write.
struct NewContent {
    /// `None` for a tombstone.
    state: Option<Bytes>,
    lineage: Lineage,
    expires_ms: u64,
    reply: Option<Bytes>,
}

impl NewContent {
    const fn tombstone(lineage: Lineage) -> Self {
        Self { state: None, lineage: Lineage { born: Hlc::ZERO, ..lineage }, expires_ms: 0, reply: None }
    }

    const fn state(state: Bytes, lineage: Lineage, expires_ms: u64) -> Self {
        Self { state: Some(state), lineage, expires_ms, reply: None }
    }
}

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
        if matches!(action, ApplyAction::Fill(_))
            && !job.write.restores
            && let Some(state) = lineage::alive(&inputs, apply.wall_ms).next()
        {
            return WriteOutcome::HasValue(Box::new(Version { value: None, ..state.clone() }));
        }
        let state_bytes = base.states.bytes();
        let content = self.content(TypedWrite { job, apply, action }, base, dot, ports, collector);
        let NewContent { state, lineage, expires_ms, reply } = match content {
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
        let view = |question| ports.types.view(self.policy.resolver, state.as_slice(), question);
        let question = if state.is_some() { apply.question.as_ref() } else { None };
        let answer = match question.map(view).transpose() {
            Ok(answer) => answer,
            Err(error) => return WriteOutcome::NotApplied(error),
        };
        let digest = value_digest(state.as_deref());
        let version = Version { dot, digest, value: state, lineage, expires_ms, trail: None, ..*new };
        let receipt = |id| Receipt { id, dot, written: version.written, epoch: None };
        self.receipts.extend(job.write.receipt.map(receipt));
        self.count_discarded(&inputs);
        superseded.add_preceding(dot, skipped);
        self.supersede(&superseded);
        self.put(version.clone(), false);
        self.jobs.push(i);
        WriteOutcome::Applied { version: Box::new(version), superseded, reply, answer }
    }

    /// Computes the content of the new version for a CRDT write. Calls the data type plugin, unless the new version is
    /// a tombstone.
    fn content(
        &self,
        TypedWrite { job, apply, action }: TypedWrite<'_>,
        CurrentValue { states, lineage, expires_ms, changed, cutoff_all }: CurrentValue,
        dot: Dot,
        ports: Ports<'_>,
        collector: &mut ShadowCollector<'_>,
    ) -> Result<NewContent, TypeError> {
        let plugin = self.policy.resolver;
        let trims = || ports.types.trims(plugin);
        // Joining a state with itself forces the plugin to decode it.
        let validated = |state: &Bytes| {
            ports.types.join(plugin, &[state.clone(), state.clone()]).map_err(|error| match error {
                TypeError::Failed(reason) => TypeError::Refused(format!("it can't read this state: {reason}")),
                error => error,
            })
        };
        let mut operate = |operation: &Bytes| {
            let actor = lineage.actor(ports.dots.actor(dot.incarnation));
            let now = job.write.version.written;
            // A type that trims gets the timestamp as its counter, so that its dots tell old content from new. That
            // takes another actor, because a rollback may bring the lower counters back.
            let timed = Dot { incarnation: Incarnation(actor.0 ^ 1), counter: now.0, ..dot };
            let at = (if trims() { timed } else { Dot { incarnation: actor, ..dot } }, now);
            let expires_ms =
                if apply.keeps_expiry && !states.is_empty() { expires_ms } else { job.write.version.expires_ms };
            let states = states.trimmed(ports.types, plugin)?;
            let NewState { state, reply } = ports.types.apply(plugin, at, &states, operation)?;
            let (operation, made) = (operation.clone(), state.clone());
            collector.add_operation(&job.write.key, plugin, || Called::Operation { at, states, operation, made });
            Ok(NewContent { reply, ..NewContent::state(state, lineage, expires_ms) })
        };
        // The same content must not pass for newer than a concurrent delete, which would leave an empty value.
        let repeat = |expires_ms| {
            let state = ports.types.join(plugin, &states.trimmed(ports.types, plugin)?)?;
            Ok(NewContent::state(state, Lineage { changed, ..lineage }, expires_ms))
        };
        match action {
            ApplyAction::Operate(operation) => operate(operation),
            ApplyAction::Put(value) => operate(&ports.types.replacement(plugin, value)?),
            ApplyAction::Delete => {
                Ok(NewContent::tombstone(Lineage { cutoff: cutoff_all, trims: trims(), ..Lineage::NONE }))
            }
            ApplyAction::Replace(state) => {
                let cutoff = apply.closed_at.map_or(cutoff_all, |closed_at| closed_at.max(lineage.cutoff));
                // The new state may share its dots with a straddling one, which would hide its content. So this cutoff
                // does not trim.
                let trims = lineage.trims && cutoff == lineage.cutoff;
                let lineage = Lineage { born: cutoff, cutoff, trims, ..lineage };
                Ok(NewContent::state(validated(state)?, lineage, job.write.version.expires_ms))
            }
            ApplyAction::Fill(state) if states.is_empty() => {
                // An expired value with a later birth would count as a part of this one.
                let closed_at = if lineage.expired_by == Hlc::ZERO { apply.closed_at } else { None };
                let born = closed_at.map_or(lineage.born, |closed_at| closed_at.max(lineage.cutoff));
                Ok(NewContent::state(validated(state)?, Lineage { born, ..lineage }, job.write.version.expires_ms))
            }
            // A retry replicates the key's current state. Here that is a tombstone, because the value has since been
            // deleted or has expired.
            ApplyAction::Rewrite(_) | ApplyAction::Touch if states.is_empty() => Ok(NewContent::tombstone(lineage)),
            ApplyAction::Rewrite(_) | ApplyAction::Fill(_) => repeat(expires_ms),
            ApplyAction::Touch => repeat(job.write.version.expires_ms),
        }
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
