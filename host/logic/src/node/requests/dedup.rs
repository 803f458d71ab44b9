//! Deduplicates retries of CRDT operations, whichever node coordinates them.
//!
//! An increment, for example, must not be applied twice. So each replica stores the operation's id with the new state,
//! as a *receipt* ([`crate::index::receipt`]). Before it applies a retry, the coordinator asks all replicas for a
//! receipt:
//! - If one has it, the coordinator only replicates that replica's state.
//! - If all answer that they have none, it applies the operation.
//! - Otherwise it waits, up to the request's deadline.
//!
//! An earlier attempt may still be in a queue, and run after this check. So the check carries a fencing timestamp, the
//! *claim*. Replicas then reject attempts with an earlier timestamp. Two coordinators can issue the same timestamp, so
//! a replica grants each claim to only one of them.
//!
//! The check skips a replica that gossip declared dead before the operation was created (a UUIDv7 request id gives that
//! time). That replica may only be paused or cut off, and may still run the first attempt later. So after a pause or a
//! reconnect, a node checks for receipts before it applies any waiting operation. If the replicas that are absent are
//! enough for a read quorum, they can apply an operation among themselves, and the check skips none of them.
//!
//! Receipts don't move with their partition. So after a ring change the coordinator asks all members, until the old
//! receipts expire. A removed member's receipts are lost, so for operations from before its removal it counts as a
//! replica that does not answer. So does a member that has lost its receipts in a rebuild.
//!
//! In a regional keyspace, the check asks the replicas of all regions. If the client names one region in all attempts,
//! only the owners there can have applied one. The check then asks only that region, so it also works during a cut.

use crate::cluster::{Keyspace, RingDigest, State};
use crate::coordinator::retry::{made_ms, plausible_made_ms};
use crate::index::receipt::{KEPT_MS, ReceiptId};
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::record::Record;
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::RETRY_WINDOW_MS;
use crate::model::version::{Lineage, Version};
use crate::node::shared::jobs::JobFor;
use crate::node::subsystems::local_store::OwnerWrite;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::port::Durability;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Apply, ApplyAction, Job, ReceiptJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// If two timer ticks are further apart than this limit, the process was paused. The limit is shorter than the time
/// that gossip takes to declare a node dead.
const PAUSE_US: MonoUs = 1_500_000;
/// After a process pause, the node treats all CRDT operations as possible retries for this long. An operation may have
/// waited in a socket buffer during the pause.
const AFTER_PAUSE_US: MonoUs = 10_000_000;
/// How often a coordinator asks a replica again whether it has already applied a retried CRDT operation.
const RETRY_INTERVAL_US: MonoUs = 100_000;
/// How many times a retried CRDT operation may try to fence off its earlier attempts. A try fails if a concurrent retry
/// has a later timestamp.
const CLAIMS_MAX: u8 = 3;

/// A retried CRDT operation, while its coordinator asks the replicas whether an earlier attempt was applied.
#[derive(Debug)]
pub(crate) struct DedupOp {
    request: Request,
    pub(super) key: Key,
    action: ApplyAction,
    /// The cluster epoch in which this node began to coordinate this retry of a CRDT operation.
    began: Epoch,
    id: ReceiptId,
    claim: Hlc,
    /// How many times this retry has sent a fencing timestamp to the replicas, to block other attempts of the same
    /// operation.
    claims: u8,
    /// The replicas that have not yet said whether they already applied this retried CRDT operation.
    unanswered: BTreeSet<NodeId>,
}

/// The result of asking the replicas about the earlier attempts of an operation.
#[derive(Clone, Debug)]
pub(crate) struct DedupResult {
    /// The timestamp with which this retry fenced off the operation's earlier attempts. The replicas have promised to
    /// apply no attempt with an earlier timestamp.
    pub(crate) claim: Hlc,
    /// The result of an earlier attempt: the dot of the version that it produced, and the current record of the replica
    /// that applied it. `None` if no replica has applied the operation.
    pub(crate) known: Option<(Dot, Record)>,
    /// The cluster epoch in which this node began to coordinate this retry of a CRDT operation.
    pub(crate) began: Epoch,
}

/// This node's state for deduplicating retries of CRDT operations.
///
/// It holds each retry's latest timestamp (*claim*), to reject earlier attempts. A full table evicts the oldest claim.
///
/// It also tracks ring and membership changes, to know which nodes to ask about earlier attempts.
#[derive(Debug)]
pub(crate) struct Claims {
    max: usize,
    /// The latest claim of each operation, and its coordinator.
    latest: BTreeMap<ReceiptId, (Hlc, NodeId)>,
    order: VecDeque<ReceiptId>,
    /// The highest claim that was evicted.
    evicted: Hlc,
    /// The current ring's digest, and when this process first saw it. A process start counts as a ring change, because
    /// the ring may have changed just before the start.
    ring: (RingDigest, MonoUs),
    /// Members that are unreachable or were removed recently, and since when.
    absent: BTreeMap<NodeId, MonoUs>,
    /// The time of the last timer tick, to detect a pause of this process.
    last_tick: MonoUs,
    /// Until this time, the node checks every CRDT operation for duplicates. It is set after this process was paused,
    /// because a client may have retried the operation on another node during the pause.
    dedup_until: MonoUs,
    /// When this node last connected to any peer.
    linked: MonoUs,
    /// Set if this node may have lost receipts that retries still need: when this process began to store them.
    receipts_since: Option<MonoUs>,
}

impl Claims {
    /// Creates an empty table that tracks the latest attempt of up to `max` retried CRDT operations. A `max` of zero is
    /// treated as one.
    pub(crate) fn new(max: usize) -> Self {
        let latest = BTreeMap::new();
        let order = VecDeque::new();
        let absent = BTreeMap::new();
        let ring = (RingDigest::default(), 0);
        Self {
            max: max.max(1),
            latest,
            order,
            evicted: Hlc::ZERO,
            ring,
            absent,
            last_tick: 0,
            dedup_until: 0,
            linked: 0,
            receipts_since: None,
        }
    }

    /// Records `claim` as the timestamp of the latest attempt of the CRDT operation `id`. Attempts with earlier
    /// timestamps are then rejected. The error is a later claim, or an equal one of another coordinator.
    fn claim(&mut self, id: ReceiptId, claim: Hlc, coordinator: NodeId) -> Result<(), Hlc> {
        match self.latest.insert(id, (claim, coordinator)) {
            Some((latest, holder)) if latest > claim || latest == claim && holder != coordinator => {
                self.latest.insert(id, (latest, holder));
                return Err(latest);
            }
            Some(_) => {}
            None => self.order.push_back(id),
        }
        if self.order.len() > self.max
            && let Some(oldest) = self.order.pop_front()
        {
            self.evicted = self.evicted.max(self.latest.remove(&oldest).map_or(Hlc::ZERO, |(claim, _)| claim));
        }
        Ok(())
    }

    /// Whether this replica may still apply an attempt of an operation. False once a later attempt has fenced it off.
    pub(crate) fn allows(&self, id: ReceiptId, claim: Hlc) -> bool {
        self.latest.get(&id).is_none_or(|(latest, _)| *latest <= claim)
    }
}

impl DedupOp {
    pub(crate) const fn began(&self) -> Epoch {
        self.began
    }

    /// Returns the timeout error of a retried CRDT operation. It lists the replicas that never said whether they had
    /// already applied the operation.
    pub(crate) fn timed_out(&self) -> OpError {
        OpError::EarlierAttempt { silent: self.unanswered.iter().copied().collect() }
    }
}

impl Node {
    /// Tracks member removals and ring changes. A former owner may have applied an operation that a client now retries.
    pub(crate) fn dedup_on_state_change(&mut self, step: &Step<'_>, before: &State) {
        // Remember removed members, which may have applied an operation that a client will retry. At startup, skip
        // those that left before the deduplication window (`KEPT_MS`).
        let starts = before.cluster == 0;
        let now = step.now;
        let now_ms = self.view.time_passed(step.now).unix_ms();
        let is_old = |node| self.view.state.left_by_ms(node).is_some_and(|left| now_ms.saturating_sub(left) > KEPT_MS);
        let gone = self.view.state.removed.keys().filter(|node| !before.removed.contains_key(node));
        for node in gone.filter(|node| !starts || !is_old(**node)) {
            self.claims.absent.entry(*node).or_insert(now.mono_us);
        }
        if starts && let Some(rebuild) = self.view.state.rebuilds.latest.get(&self.view.me) {
            let is_recent = !rebuild.waits.is_empty() || now_ms.abs_diff(rebuild.receipts_lost_ms) <= 2 * KEPT_MS;
            self.claims.receipts_since = (rebuild.receipts_lost_ms != 0 && is_recent).then_some(now.mono_us);
        }
        let ring_digest = self.view.ring_digests.of(self.view.state.epoch);
        if self.claims.ring.0 != ring_digest {
            self.claims.ring = (ring_digest, step.now.mono_us);
        }
    }

    /// Detects a pause of this process, and tracks since when each member is unreachable.
    pub(crate) fn dedup_tick(&mut self, step: &Step<'_>) {
        let now = step.now.mono_us;
        let last_tick = self.claims.last_tick;
        self.claims.last_tick = now;
        if last_tick != 0 && now > last_tick + PAUSE_US {
            self.claims.dedup_until = now + AFTER_PAUSE_US;
        }
        let is_absent =
            |node: &NodeId| *node != self.view.me && !self.view.is_alive(*node) && !self.view.is_linked(*node);
        let absent: BTreeSet<NodeId> = self.view.state.members.keys().copied().filter(is_absent).collect();
        let left = |node: &NodeId| !self.view.state.members.contains_key(node);
        self.claims.absent.retain(|node, since| absent.contains(node) || left(node) && now < *since + KEPT_MS * 1_000);
        for node in absent {
            self.claims.absent.entry(node).or_insert(now);
        }
    }

    /// Records when a peer reconnected. CRDT operations that started earlier need a duplicate check, because their
    /// clients may have retried on another node while this one was cut off.
    pub(crate) fn dedup_link(&mut self, step: &Step<'_>) {
        self.claims.linked = step.now.mono_us;
    }

    /// Whether a process pause or a lost connection may have made this node look dead to its peers since `begun`.
    fn may_have_seemed_dead(&self, step: &Step<'_>, begun: MonoUs) -> bool {
        let Claims { last_tick, dedup_until, linked, .. } = self.claims;
        let resumes = last_tick != 0 && step.now.mono_us > last_tick + PAUSE_US;
        resumes || step.now.mono_us < dedup_until || begun < linked
    }

    /// Whether the id of `request` proves that it was made in the last `age_ms` milliseconds.
    fn is_younger(&self, step: &Step<'_>, request: &Request, age_ms: u64) -> bool {
        // Allow for clock skew twice: between nodes, and between node and client.
        let now_ms = self.view.cluster_time(step.now).unix_ms();
        let margin_ms = 2 * self.view.limits.clock_offset_max_ms;
        let made_ms = request.request_id.and_then(made_ms).filter(|made_ms| *made_ms <= now_ms + margin_ms);
        made_ms.is_some_and(|made_ms| now_ms.saturating_sub(age_ms) + margin_ms < made_ms)
    }

    /// Limits the store's answer that it has no receipt to the time since this node has lost its receipts.
    pub(crate) fn limit_dedup_answer(&self, now: MonoUs, outcome: WriteOutcome) -> WriteOutcome {
        match (outcome, self.claims.receipts_since.map(|since| (now - since) / 1_000)) {
            (WriteOutcome::DedupAnswer(None), Some(known_ms @ ..KEPT_MS)) => WriteOutcome::DedupUnknown { known_ms },
            (outcome, _) => outcome,
        }
    }

    /// The nodes that may have applied the operation `request` on `key`.
    fn may_have_applied(&self, step: &Step<'_>, key: &Key, request: &Request) -> BTreeSet<NodeId> {
        let state = &self.view.state;
        let place @ (keyspace, partition) = self.view.place_of(key);
        let was_made_after = |since_us: MonoUs| self.is_younger(step, request, (step.now.mono_us - since_us) / 1_000);
        let has_new_ring = step.now.mono_us < self.claims.ring.1 + KEPT_MS * 1_000;
        // Before a change of the ring, the named region may have used the owners of another one.
        let is_local =
            matches!(request.reach, Reach::Named(_)) && (!has_new_ring || was_made_after(self.claims.ring.1));
        let owners =
            if is_local { self.view.owners(place, request.reach) } else { state.owners_of(partition, keyspace) };
        let owners = owners.all();
        let mut nodes: BTreeSet<NodeId> = owners.iter().copied().collect();
        let is_near = |node: &&NodeId| {
            let region = state.regions.of(**node);
            request.reach == Reach::Named(region) || owners.iter().any(|owner| state.regions.of(*owner) == region)
        };
        if has_new_ring {
            nodes.extend(state.members.keys().filter(|node| !is_local || is_near(node)));
        }
        nodes.extend(self.claims.absent.keys().filter(|node| !self.view.state.members.contains_key(node)));
        // A replica that failed before the client created the operation can't have applied it.
        let was_absent = |node: &NodeId| self.claims.absent.get(node).copied().is_some_and(was_made_after);
        // An operation begins with a read quorum. Owners that are only cut off may have one among themselves.
        let is_cut_off = |node: &NodeId| self.claims.absent.contains_key(node) && state.has_living(*node);
        let have_quorum = state.regions.homes().any(|home| {
            let there = state.owners_in(partition, keyspace, home);
            there.all().iter().filter(|node| owners.contains(node) && is_cut_off(node)).count() >= usize::from(there.r)
        });
        nodes.retain(|node| !was_absent(node) || have_quorum && is_cut_off(node));
        nodes
    }

    /// Returns the deduplication id of a CRDT operation, if an earlier attempt may already have applied the operation.
    pub(crate) fn needs_dedup(
        &self,
        step: &Step<'_>,
        request: &Request,
        key: &Key,
        action: &ApplyAction,
        begun: MonoUs,
    ) -> Option<ReceiptId> {
        let request_id = request.request_id?;
        let id = ReceiptId::of(request_id, key, &action.input());
        // A retry may have fenced off this attempt, with a claim that the table no longer has.
        let made_ms = plausible_made_ms(request_id, self.claims.evicted.ms());
        let may_be_fenced =
            !self.claims.allows(id, Hlc::ZERO) || made_ms.is_some_and(|made_ms| made_ms <= self.claims.evicted.ms());
        let again = request.retried || self.may_have_seemed_dead(step, begun) || may_be_fenced;
        (again && !self.request_ids.can_answer(request_id)).then_some(id)
    }

    /// Starts to ask all replicas whether an earlier attempt of the operation was applied.
    pub(crate) fn start_dedup(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
        action: ApplyAction,
        id: ReceiptId,
    ) -> Result<(), OpError> {
        let now_ms = self.check_coordinates(step.now)?.unix_ms();
        let age_ms = request.request_id.and_then(made_ms).map_or(0, |made_ms| now_ms.saturating_sub(made_ms));
        if age_ms > RETRY_WINDOW_MS {
            return Err(OpError::Forgotten);
        }
        let began = self.view.state.epoch;
        let unanswered = BTreeSet::new();
        let op = DedupOp { request, key, action, began, id, claim: Hlc::ZERO, claims: 0, unanswered };
        let tag = self.next_tag();
        let bytes = op.request.bytes();
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind: OpKind::Dedup(op) });
        self.start_claim(step, tag, Hlc::ZERO);
        Ok(())
    }

    /// Fences off the earlier attempts of a retried CRDT operation: picks a timestamp greater than `above`, and asks
    /// the replicas to reject older attempts. Late answers to a previous round are ignored.
    fn start_claim(&mut self, step: &mut Step<'_>, tag: Tag, above: Hlc) {
        let claim = self.timestamp(step.now, above);
        let Some(mut taken) = self.ops.remove(tag) else { return impossible() };
        if let OpKind::Dedup(op) = &mut taken.kind {
            op.unanswered = self.may_have_applied(step, &op.key, &op.request);
            op.claim = claim;
            op.claims += 1;
        }
        let tag = self.next_tag();
        self.ops.insert(tag, taken);
        self.send_claim(step, tag);
    }

    /// Asks replicas whether they already applied a retried CRDT operation. Skips those that have answered. A timer
    /// repeats this, as answers get lost and replicas can be busy.
    pub(crate) fn send_claim(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get(&tag) else { return };
        let key = op.key.clone();
        let id = op.id;
        let claim = op.claim;
        // Ask this node's own replica last. It may answer at once, and that answer may end the operation before the
        // other replicas were asked.
        let mut replicas: Vec<NodeId> = op.unanswered.iter().copied().collect();
        replicas.sort_by_key(|replica| *replica == self.view.me);
        self.ops.hedges.insert((step.now.mono_us + RETRY_INTERVAL_US, tag));
        for replica in replicas {
            if replica != self.view.me {
                self.send(step, replica, Message::Dedup { tag, key: key.clone(), id, claim });
            } else if let Err(outcome) = self.dedup_local(step, JobFor::Own(tag), key.clone(), id, claim) {
                self.dedup_answered(step, tag, self.view.me, &outcome);
            }
        }
    }

    /// Serves a coordinator that asks whether this replica has applied an earlier attempt of a CRDT operation.
    pub(crate) fn serve_dedup(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        tag: Tag,
        key: Key,
        id: ReceiptId,
        claim: Hlc,
    ) {
        if let Err(outcome) = self.dedup_local(step, JobFor::Peer { node: from, tag }, key, id, claim) {
            self.send(step, from, Message::Written { tag, outcome });
        }
    }

    /// Checks whether the local replica has already applied a retried CRDT operation, and fences off attempts older
    /// than `claim`. The check uses the write queue, so it sees all earlier writes.
    fn dedup_local(
        &mut self,
        step: &mut Step<'_>,
        origin: JobFor,
        key: Key,
        id: ReceiptId,
        claim: Hlc,
    ) -> Result<(), WriteOutcome> {
        let coordinator = if let JobFor::Peer { node, .. } = origin { node } else { self.view.me };
        self.claims.claim(id, claim, coordinator).map_err(|latest| WriteOutcome::StaleTimestamp { latest })?;
        self.bypass_slow_commits(step, origin, id);
        if self.disk_is_busy() {
            return Err(WriteOutcome::Refused(Refused::Busy));
        }
        // A node that does not know the keyspace yet cannot have applied the operation.
        let policy = self.view.state.keyspaces.get(&key.keyspace).map(Keyspace::policy);
        let policy = policy.ok_or(WriteOutcome::DedupAnswer(None))?;
        let dot = Dot::default();
        let epoch = self.view.state.epoch;
        let lineage = Lineage::NONE;
        let version =
            Version { dot, written: claim, epoch, expires_ms: 0, digest: 0, value: None, lineage, trail: None };
        let apply = Some(Apply::new(ApplyAction::Dedup));
        let write = OwnerWrite::plain(key, version, Context::default(), false, Durability::Os);
        self.write_local(step, origin, OwnerWrite { apply, receipt: Some(id), ..write }, policy);
        Ok(())
    }

    /// Looks for a receipt beside a slow write queue. That is safe if no queued write has the receipt, because the
    /// claim keeps earlier attempts out of the queue from now on.
    fn bypass_slow_commits(&mut self, step: &mut Step<'_>, origin: JobFor, id: ReceiptId) {
        let has_capacity = self.jobs.for_clients() < self.view.limits.disk_jobs_max + ReceiptJob::RESERVE;
        if self.view.has_slow_commits() && has_capacity && !self.jobs.may_store_receipt(id) {
            let job = self.new_job(origin);
            step.out.push(Effect::Disk(Job::Receipt(ReceiptJob { job, id })));
        }
    }

    /// Handles a replica's answer on whether it already applied a retried CRDT operation. Returns false if `tag` does
    /// not identify a retry that awaits such answers.
    pub(crate) fn dedup_answered(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        replica: NodeId,
        outcome: &WriteOutcome,
    ) -> bool {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get(&tag) else { return false };
        let outcome = match outcome {
            WriteOutcome::DedupUnknown { known_ms } if self.is_younger(step, &op.request, *known_ms) => {
                &WriteOutcome::DedupAnswer(None)
            }
            outcome => outcome,
        };
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        match outcome {
            WriteOutcome::DedupAnswer(Some(known)) => self.finish_dedup(step, tag, Some(known.clone())),
            WriteOutcome::DedupAnswer(None) => {
                op.unanswered.remove(&replica);
                if op.unanswered.is_empty() {
                    self.finish_dedup(step, tag, None);
                }
            }
            WriteOutcome::StaleTimestamp { latest } if op.claims < CLAIMS_MAX => self.start_claim(step, tag, *latest),
            WriteOutcome::StaleTimestamp { .. } => {
                self.finish(step, tag, Err(OpError::EarlierAttempt { silent: Vec::new() }));
            }
            // The answer does not show whether the replica has applied the operation. A timer will ask again.
            _ => {}
        }
        true
    }

    /// Stops asking the replicas whether they already applied a retried CRDT operation, and starts the quorum read of
    /// its key.
    fn finish_dedup(&mut self, step: &mut Step<'_>, tag: Tag, known: Option<(Dot, Record)>) {
        let Some(Op { waiter, deadline, kind: OpKind::Dedup(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let dedup = DedupResult { claim: op.claim, known, began: op.began };
        // Next, the retried CRDT operation reads the key's current state from a quorum. That read is a new operation,
        // so check the limit on running operations.
        let begun = self
            .check_capacity(1)
            .and_then(|()| self.read_for_apply(step, (waiter, deadline), op.request, op.key, op.action, Some(dedup)));
        if let Err(error) = begun {
            self.reply(step, waiter, Err(error));
        }
    }
}
