//! Coordinates a put, a delete or an operation on a data type: creates the version, and replicates it to the owners.
//!
//! [`WriteOp`] counts the acknowledgements. This module connects it to the node's clock, store and peers.

mod sloppy;
mod remote;
mod retries;

use super::dedup::{DedupResult, Retried};
use crate::cluster::{Keyspace, Nodes, REMOVALS_LEVEL};
use crate::coordinator::put::{self, ReplicaSet, WriteOp};
use crate::coordinator::quorum::QuorumOptions;
use crate::coordinator::retry::{Seen, fingerprint, touch_fingerprint};
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::erasure;
use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::kind::{Feature, KeyspaceKind};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version, value_digest};
use crate::node::shared::clocks::CheckedTime;
use crate::node::shared::context::context;
use crate::node::shared::jobs::JobFor;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::port::{Policy, ResolverHash};
use crate::protocol::error::OpError;
use crate::protocol::job::{Apply, ApplyAction, WriteJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::{Request, Turn};
use crate::protocol::write::{Write, WriteOrigin};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::repeat_n;
use xxhash_rust::xxh3::xxh3_64;

/// The change that a client's write makes to its key.
pub(crate) enum Update {
    Put(Bytes),
    Delete,
    /// Gives this version, as read from a quorum, the lifetime of the request.
    Touch(Version),
    /// A CRDT operation and its input: the key's current state, as read from a quorum.
    Apply(ApplyAction, ApplyInput),
}

/// The state to which a CRDT operation is applied, from a quorum read.
pub(crate) struct ApplyInput {
    pub(crate) versions: Vec<Version>,
    pub(crate) context: Context,
    /// The epoch in which the request began.
    pub(crate) began: Epoch,
}

impl ApplyInput {
    /// Prepares a CRDT operation for the local store: adds the states to apply it to, and returns the dots that it
    /// supersedes. `known` is the earlier attempt that an owner has applied, with that owner's record.
    fn apply(self, mut apply: Apply, known: Option<&(Dot, Record)>) -> (Apply, Context) {
        let Self { versions: mut seen, mut context, .. } = self;
        if let Some((dot, record)) = known {
            apply.action = ApplyAction::Rewrite(*dot);
            // Merge the quorum read with the record of the replica that already applied the operation. Drop the
            // versions that either side has superseded.
            let theirs = record.versions();
            let seen_there = record.context();
            let has = |versions: &[Version], dot: Dot| versions.iter().any(|version| version.dot == dot);
            let new = theirs.iter().filter(|v| !context.covers(v.dot)).cloned().collect::<Vec<_>>();
            seen.retain(|v| !seen_there.covers(v.dot) || has(theirs, v.dot));
            seen.extend(new);
            context.unite(&seen_there);
        }
        (Apply { seen, ..apply }, context)
    }
}

/// The parts of a write that depend on the kind of its [`Update`].
struct PreparedWrite {
    /// `None` for a delete or a touch, and for a CRDT operation, whose value the local store computes.
    value: Option<Bytes>,
    expires_ms: u64,
    superseded: Context,
    apply: Option<Apply>,
    receipt: Option<ReceiptId>,
    /// The epoch in which the request began.
    began: Epoch,
    /// Tells a retry from another write with the same request id.
    write_hash: u64,
}

/// When the value of a put expires, in Unix milliseconds. Zero means never.
pub(super) fn expiry_ms(request: &Request, keyspace: &Keyspace, now: CheckedTime) -> u64 {
    if !keyspace.kind().has(Feature::Ttl) && !request.origin.restores() {
        return 0;
    }
    request.expires_ms.unwrap_or_else(|| match request.ttl_ms.unwrap_or(keyspace.ttl_ms) {
        0 => 0,
        ttl_ms => now.unix_ms().saturating_add(ttl_ms),
    })
}

/// Whether an existing value keeps its expiry. An operation without a lifetime does that, and other writes on request.
pub(super) fn keeps_expiry(request: &Request, keyspace: &Keyspace) -> bool {
    let has_lifetime = request.ttl_ms.or(request.expires_ms).is_some() || keyspace.ttl_ms != 0;
    request.keeps_ttl || !has_lifetime && matches!(request.operation, Operation::Apply { .. })
}

impl Node {
    /// Starts a put, or a delete if there is no value. If it may be a retry in a causal keyspace, first asks the owners
    /// whether they have stored it.
    pub(crate) fn start_put(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: &Request,
        key: &Key,
        value: Option<Bytes>,
    ) -> Result<(), OpError> {
        let retry = self.put_receipt_input(request, value.as_ref());
        match retry.and_then(|input| self.receipt_to_find(step, request, key, &input, step.now.mono_us)) {
            Some(id) => self.start_dedup(step, client, request.clone(), key.clone(), Retried::Put(value), id),
            None => self.start_write(step, client, request, key, value.map_or(Update::Delete, Update::Put), None),
        }
    }

    /// The validator that must accept the value of a data type after `request`.
    pub(super) fn validator_of_value(&self, request: &Request, key: &Key) -> Result<Option<ResolverHash>, OpError> {
        if request.origin.restores() {
            return Ok(None);
        }
        let validator = self.view.state.validators.get(&key.keyspace);
        let usable = |validator: &ResolverHash| self.view.state.check_inspector(*validator).map(|()| *validator);
        validator.map(usable).transpose().map_err(|error| OpError::Inspector { error })
    }

    /// What tells the receipt of a put or a delete from those of others with its request id. `None` if it leaves none.
    fn put_receipt_input(&self, request: &Request, value: Option<&Bytes>) -> Option<[u8; 8]> {
        let has_receipt = self.has_receipts(request) && request.restored_dot().is_none();
        has_receipt.then(|| value_digest(value.map(|value| &value[..])).to_le_bytes())
    }

    /// Creates the version of a write and sends it to the owners. A retry continues its earlier attempt.
    pub(crate) fn start_write(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: &Request,
        key: &Key,
        update: Update,
        dedup: Option<DedupResult>,
    ) -> Result<(), OpError> {
        let now = self.check_coordinates(step.now)?;
        let fence = match request.turn {
            // A claim or a read has taken so long that a retry may have gone ahead.
            Turn::First { until_ms, .. } if now.unix_ms() > until_ms => {
                let retry = Request { retried: true, may_be_first: false, ..request.clone() };
                return self.start_plain_write(step, (waiter, deadline), retry);
            }
            Turn::First { above, .. } => Some(above),
            Turn::Free | Turn::Retry { .. } => None,
        };
        let keyspace = self.view.keyspace(key.keyspace)?;
        let policy = keyspace.policy();
        let durability = request.durability.unwrap_or(keyspace.durability);
        let replicas = self.replica_set(step.now.mono_us, key, request.sloppy, QuorumOptions::of(request))?;
        if policy.kind.is_causal() && !replicas.counted().contains(&self.view.me) {
            // This node has lost the key during a quorum read, or during the search for a receipt.
            return Err(OpError::NoDot { refused: Refused::NotOwner.to_string() });
        }
        let original = if let Update::Touch(original) = &update { Some(original.clone()) } else { None };
        let known = dedup.as_ref().and_then(|dedup| dedup.known.as_ref());
        let is_new_value = matches!(&update, Update::Apply(action, _) if action.payload().is_some()) && known.is_none();
        if is_new_value && !matches!(request.operation, Operation::PutState { .. }) {
            keyspace.require_order(step.resolve).map_err(OpError::Invalid)?;
        }
        let validator = if is_new_value { self.validator_of_value(request, key)? } else { None };
        let PreparedWrite { value, expires_ms, superseded, apply, receipt, began, write_hash } =
            self.prepare_write(now, request, keyspace, key, update, known);
        // The write follows what its session has seen. An operation also follows the states that it builds on.
        let of_session = request.session.as_ref().and_then(|session| session.latest(key));
        let of_states = apply.iter().flat_map(|apply| &apply.seen).map(|state| state.written).max();
        let mut version =
            self.new_version(step, value, expires_ms, policy, of_session.max(of_states).max(fence).unwrap_or_default());
        let restored_dot = if policy.kind.has_contexts() { request.restored_dot() } else { None };
        version.dot = restored_dot.unwrap_or(version.dot);
        let (origin, restores) = (WriteOrigin::Client, request.origin.restores());
        let write = Write { key: key.clone(), version, superseded, origin, durability, receipt, restores };
        let mut op = Box::new(WriteOp::new(write, request, replicas, policy));
        match (original, request.backdated_after) {
            (Some(original), after) => {
                let above = original.touched_at().max(fence).unwrap_or_default();
                let at = after.map_or_else(|| self.timestamp(step.now, above), Hlc::next);
                let touched = Version { expires_ms, epoch: began, ..original }.touched(key, at);
                op.resume(touched.touch_retried(self.attempts_until_ms(request.turn, now).unwrap_or(0)), true);
            }
            (None, Some(after)) => self.backdate(&mut op, after, request.turn, now)?,
            (None, None) => {}
        }
        op.apply = apply.map(|apply| Apply { until: Some(deadline), validator: validator.map(Box::new), ..apply });
        op.claim = dedup.as_ref().map_or(Hlc::ZERO, |dedup| dedup.claim);
        op.began = began;
        if !policy.kind.has_data_type()
            && let Some(stored) = known.and_then(|(_, record)| record.versions().first())
        {
            self.continue_stored(step.now, &mut op, stored)?;
        }
        self.run_write(step, (waiter, deadline), request, op, (write_hash, dedup))
    }

    /// Runs a write that has passed all checks, unless this node knows an earlier attempt that makes it needless.
    fn run_write(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: &Request,
        mut op: Box<WriteOp>,
        (write_hash, dedup): (u64, Option<DedupResult>),
    ) -> Result<(), OpError> {
        let is_causal = op.policy.kind.is_causal();
        // Each attempt of a backdated or restored version writes the same.
        let is_fixed = request.backdated_after.is_some() || is_causal && request.restored_dot().is_some();
        let request_id = request.request_id.filter(|_| !is_fixed && (is_causal || request.is_remembered()));
        let is_applied = dedup.as_ref().is_some_and(|dedup| dedup.known.is_some());
        match request_id.map_or(Seen::New, |id| self.attempts.begin(id, write_hash, dedup.is_some())) {
            Seen::Again(earlier) if is_causal && !is_applied => self.continue_attempt(step.now, &mut op, earlier),
            // That attempt has ended while this one waited for its read.
            Seen::Again(earlier) if !is_causal => {
                let unknown = Err(op.timed_out());
                request_id.into_iter().for_each(|id| self.attempts.end(id, earlier, &unknown));
                return unknown.map(drop);
            }
            Seen::New | Seen::Again(_) => {}
            Seen::Done(reply) => {
                self.reply(step, waiter, reply);
                return Ok(());
            }
            Seen::InProgress => return Err(OpError::InProgress),
            Seen::Different => {
                let text = "this request id belongs to another write. Nothing was written; choose a new id";
                return Err(OpError::Invalid(text.into()));
            }
        }
        let tag = self.next_tag();
        let bytes = op.bytes();
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind: OpKind::Write { op, request: request_id } });
        self.begin_write(step, tag);
        Ok(())
    }

    fn prepare_write(
        &self,
        now: CheckedTime,
        request: &Request,
        keyspace: &Keyspace,
        key: &Key,
        update: Update,
        known: Option<&(Dot, Record)>,
    ) -> PreparedWrite {
        let receipt_of = |input: &[u8]| request.request_id.map(|id| ReceiptId::of(id, key, input));
        let plain = |value: Option<Bytes>, expires_ms| PreparedWrite {
            write_hash: fingerprint(key, value.as_ref()),
            receipt: self.put_receipt_input(request, value.as_ref()).and_then(|input| receipt_of(&input)),
            value,
            expires_ms,
            superseded: request.context.clone().unwrap_or_default(),
            apply: None,
            began: self.view.state.epoch,
        };
        match update {
            Update::Put(value) => plain(Some(value), expiry_ms(request, keyspace, now)),
            Update::Delete => plain(None, 0),
            Update::Touch(_) => {
                PreparedWrite { write_hash: touch_fingerprint(key), ..plain(None, expiry_ms(request, keyspace, now)) }
            }
            Update::Apply(action, input) => {
                let receipt = receipt_of(&action.input());
                let write_hash =
                    fingerprint(key, Some(&action.input())) ^ request.question.as_deref().map_or(0, xxh3_64);
                let expires_ms = expiry_ms(request, keyspace, now);
                let began = input.began;
                let (apply, superseded) = input.apply(self.new_apply(now, request, keyspace, action), known);
                PreparedWrite { value: None, expires_ms, superseded, apply: Some(apply), receipt, began, write_hash }
            }
        }
    }

    /// Gives a write the timestamp directly after `after`, and makes it final.
    ///
    /// # Errors
    /// [`OpError::ConditionFailed`] if tombstone GC may have purged a later delete of the key.
    fn backdate(&self, op: &mut WriteOp, after: Hlc, turn: Turn, now: CheckedTime) -> Result<(), OpError> {
        if after < self.gc.timestamp_lower_bound(&self.view, self.view.place_of(&op.write.key).1) {
            return Err(OpError::ConditionFailed { current: None });
        }
        let mut version = op.write.version.clone().backdated(&op.write.key, after);
        if let Some(until_ms) = self.attempts_until_ms(turn, now) {
            version = version.retried(&op.write.key, until_ms);
        }
        op.resume(version, true);
        Ok(())
    }

    /// For a retry: a Unix time in milliseconds that is above the timestamps of its earlier attempts.
    fn attempts_until_ms(&self, turn: Turn, now: CheckedTime) -> Option<u64> {
        matches!(turn, Turn::Retry { .. }).then(|| now.unix_ms().max(self.clock.latest().ms() + 1))
    }

    /// Builds the request that tells the local store to apply a CRDT operation. The key's current CRDT states, read
    /// from a quorum, are added to this request later.
    fn new_apply(&self, now: CheckedTime, request: &Request, keyspace: &Keyspace, action: ApplyAction) -> Apply {
        let key = request.operation.key();
        let restore = key.and_then(|key| self.view.state.backups.restores.get(&key.keyspace));
        Apply {
            question: request.question.clone(),
            connection: request.connection,
            wall_ms: now.unix_ms(),
            keeps_expiry: keeps_expiry(request, keyspace),
            closed_at: restore.map(|restore| Hlc::from_ms(restore.since_ms)),
            keeps_removals: self.view.state.level >= REMOVALS_LEVEL,
            stable: key.map_or(Hlc::ZERO, |key| self.view.state.stable(self.view.place_of(key).1)),
            ..Apply::new(action)
        }
    }

    /// Sends a new or restarted write to its owners. A sloppy write also starts its timer for turning to fallback
    /// nodes.
    fn begin_write(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.ring_digest = self.view.ring_digests.of(op.write.quorum_epoch().unwrap_or_else(impossible));
        if op.is_sloppy() {
            self.ops.hedges.insert((step.now.mono_us + self.view.limits.fallback_after_ms * 1_000, tag));
        }
        self.send_write(step, tag, None);
        self.call_fallbacks(step, tag);
    }

    /// Creates a version with a timestamp greater than `above`. In a causal keyspace, the version's dot gets the
    /// placeholder counter zero. The local store allocates the real counter later.
    fn new_version(
        &mut self,
        step: &Step<'_>,
        value: Option<Bytes>,
        expires_ms: u64,
        policy: Policy,
        above: Hlc,
    ) -> Version {
        let written = self.timestamp(step.now, above);
        let digest = value_digest(value.as_deref());
        let unallocated = Dot { node: self.view.me, incarnation: self.view.dot_incarnation(), counter: 0 };
        let dot = if policy.kind.is_causal() { unallocated } else { self.next_dot() };
        let lineage = if policy.kind == KeyspaceKind::ErasingResolver {
            erasure::lineage_of_write(self.view.cluster_time(step.now).unix_ms(), Hlc::ZERO)
        } else {
            Lineage::NONE
        };
        Version { dot, written, epoch: self.view.state.epoch, expires_ms, digest, value, lineage, trail: None }
    }

    /// Sends a write to all owners that have not answered, or only to the given owner.
    ///
    /// A write without a dot goes only to the local store, which allocates one. It is not resent until then.
    pub(crate) fn send_write(&mut self, step: &mut Step<'_>, tag: Tag, only: Option<NodeId>) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let me = self.view.me;
        let has_memory = self.jobs.has_memory(&self.view.limits, op.write.version.value_bytes());
        let own_refusal = self.store_refusal(self.view.place_of(&op.write.key));
        let own_refusal = own_refusal.or((!has_memory).then_some(Refused::Busy));
        let Some(Op { kind: OpKind::Write { op, .. }, waiter, .. }) = self.ops.get_mut(&tag) else {
            return impossible();
        };
        // Since the first attempt, the epoch may have advanced, and this node may have lost the key.
        let is_resent = only.is_some() || op.write.is_repeat();
        let only = if op.lacks_dot() {
            if only.is_some() {
                return;
            }
            let allowed = |id| self.claims.allows(id, op.claim);
            if !op.is_already_applied() && !op.write.receipt.is_none_or(allowed) {
                return self.finish(step, tag, Err(OpError::EarlierAttempt { silent: Vec::new() }));
            }
            if own_refusal.is_none() {
                op.start_allocating_dot();
            }
            Some(me)
        } else {
            only
        };
        let policy = op.policy;
        let ring_digest = op.ring_digest;
        let is_due = |owner: &NodeId| only.is_none_or(|only| only == *owner);
        let (write, owners): (Write, Nodes) = if *waiter == Waiter::Replied {
            (op.as_repair(), op.unanswered().filter(is_due).collect())
        } else {
            (
                op.for_owner(),
                op.awaited().filter(|owner| is_due(owner) && !op.deferred_owners().contains(owner)).collect(),
            )
        };
        let mut apply = op.apply.clone();
        let mut refusal = None;
        for (write, owner) in repeat_n(write, owners.len()).zip(owners) {
            if owner != me {
                self.send(step, owner, Message::Write { tag, ring_digest, write });
            } else if own_refusal.is_some() {
                refusal = own_refusal.map(WriteOutcome::Refused);
            } else if is_resent && let Err(outcome) = self.admit_write(step, me, &write) {
                refusal = Some(outcome);
            } else {
                let job = WriteJob::new(self.new_job(JobFor::Own(tag)), write, policy);
                self.write_local(step, WriteJob { apply: apply.take(), ..job });
            }
        }
        // Count the local store's refusal only after sending to the peers. Otherwise it could end the operation before
        // they get the write.
        if let Some(outcome) = refusal {
            self.on_written(step, tag, me, &outcome);
        }
    }

    /// Handles the answer of an owner or a fallback node to a write. Replies to the client once the quorum is decided.
    ///
    /// The same message also answers hint deliveries, read repairs, and lookups of receipts. This function passes those
    /// answers to their handlers.
    pub(crate) fn on_written(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: &WriteOutcome) {
        let Some(Op { kind: OpKind::Write { op, .. }, waiter, .. }) = self.ops.get_mut(&tag) else {
            if !self.dedup_answered(step, tag, owner, outcome)
                && !self.hints.on_answer(&mut context!(self, step), tag, owner, outcome)
            {
                self.repair_answered(tag);
            }
            return;
        };
        if *waiter == Waiter::Replied {
            self.written_late(step, tag, owner, outcome);
            return;
        }
        // A stored timestamp of `Hlc::LAST` or more is corrupt, and no retry could exceed it. So treat the refusal as
        // final.
        let refused = WriteOutcome::Refused(Refused::TimestampFromFuture);
        let outcome = match outcome {
            WriteOutcome::StaleTimestamp { latest } if *latest >= Hlc::LAST => &refused,
            outcome => outcome,
        };
        let deferred = Nodes::from(op.deferred_owners());
        let next = op.answered(owner, outcome);
        if op.is_ordered() {
            deferred.into_iter().for_each(|owner| self.send_write(step, tag, Some(owner)));
        }
        if let WriteOutcome::DotAllocated { siblings_bytes, .. } = outcome {
            self.note_found(tag, *siblings_bytes);
        }
        if let WriteOutcome::DotAllocated { .. } | WriteOutcome::Applied { .. } = outcome {
            // The local store has allocated the dot, so the write can go to the other owners.
            self.send_write(step, tag, None);
        }
        match next {
            put::WriteStep::Wait => {
                self.call_fallbacks(step, tag);
                self.end_if_hopeless(step, tag);
            }
            put::WriteStep::Merge => self.send_write(step, tag, Some(owner)),
            put::WriteStep::Retimestamp { above } => self.retimestamp(step, tag, above),
            put::WriteStep::AwaitEpoch { epoch } if epoch > self.view.state.epoch => {
                self.ops.awaiting_epoch.insert(tag, epoch);
            }
            put::WriteStep::AwaitEpoch { .. } => self.retimestamp(step, tag, Hlc::ZERO),
            // The key's owners changed during the write, so the acknowledgements may be from former owners. Restart the
            // write.
            put::WriteStep::Done(_) if self.is_outdated(tag) => self.retimestamp(step, tag, Hlc::ZERO),
            // The data type was not called, because too many calls wait or run.
            put::WriteStep::Done(Err(OpError::NoDot { .. })) if matches!(outcome, WriteOutcome::NotApplied(_)) => {
                self.reject_busy(step, tag);
            }
            put::WriteStep::Done(reply) => self.finish(step, tag, reply),
        }
        self.inform_owners(step, tag);
    }

    /// Sends a put again to the owners that have judged it without knowing of a delete.
    pub(crate) fn inform_owners(&mut self, step: &mut Step<'_>, tag: Tag) {
        if let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) {
            op.take_uninformed().into_iter().for_each(|owner| self.send_write(step, tag, Some(owner)));
        }
    }

    /// Restarts a write in the current epoch, with a timestamp greater than `above`. Late answers to the first attempt
    /// are ignored.
    ///
    /// The version gets a new dot, except in a causal keyspace. There a client may already have overwritten this write,
    /// and a new dot would bring the value back as a sibling.
    pub(crate) fn retimestamp(&mut self, step: &mut Step<'_>, tag: Tag, above: Hlc) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let is_in_time = |until_ms| self.view.check_clock(step.now).is_ok_and(|now| now.unix_ms() <= until_ms);
        let keeps_timestamp = op.write.version.is_touched();
        if op.write.version.is_backdated() || !keeps_timestamp && !op.until_ms.is_none_or(is_in_time) {
            // With a later timestamp, it could replace a write that has followed a restore or a retry.
            return self.finish(step, tag, Err(op.timed_out()));
        }
        let replicas = self.replica_set(step.now.mono_us, &op.write.key, op.sloppy, op.options);
        // Only an owner can allocate a dot. So a write that still needs its dot requires this node to be an owner.
        let can_proceed = |replicas: &ReplicaSet| !op.lacks_dot() || replicas.counted().contains(&self.view.me);
        let replicas = match replicas {
            Ok(replicas) if can_proceed(&replicas) => replicas,
            // The keyspace was dropped, so any copy of this write that an owner stored is deleted too. Report a
            // definite failure, not an unknown outcome.
            Err(error @ OpError::UnknownKeyspace(id)) if self.view.state.is_dropped(id) => {
                return self.finish(step, tag, Err(error));
            }
            // Owners may have stored the earlier attempt of this write. So report an unknown outcome, whatever the
            // error is.
            _ if !op.lacks_dot() || op.is_already_applied() => return self.finish(step, tag, Err(op.timed_out())),
            Ok(_) => return self.finish(step, tag, Err(OpError::NoDot { refused: Refused::NotOwner.to_string() })),
            Err(error) => return self.finish(step, tag, Err(error)),
        };
        let Some(mut taken) = self.ops.remove(tag) else { return impossible() };
        let OpKind::Write { op, .. } = &mut taken.kind else { return impossible() };
        if op.write.is_repeat() {
            op.write.origin = WriteOrigin::Repeat { epoch: self.view.state.epoch };
            op.restart(op.write.version.clone(), replicas);
        } else if keeps_timestamp {
            // With a later timestamp, a touch could bring back a replaced value.
            op.restart(op.write.version.clone().resent_in(&op.write.key, self.view.state.epoch), replicas);
        } else {
            let Version { value, expires_ms, .. } = op.write.version.clone();
            // The new timestamp must also exceed the previous attempt's timestamp. That timestamp may be ahead of
            // this node's clock.
            let mut version = self.new_version(step, value, expires_ms, op.policy, above.max(op.write.version.written));
            if op.policy.kind.is_causal() {
                version.dot = op.write.version.dot;
                version.lineage = op.write.version.lineage;
            }
            op.restart(version, replicas);
        }
        self.stats.retimestamps += 1;
        let tag = self.next_tag();
        self.ops.insert(tag, taken);
        self.begin_write(step, tag);
    }
}
