//! Deduplicates the retries of writes in causal keyspaces, whichever node coordinates them.
//!
//! An increment must not count twice, and a put must not leave two siblings. So each replica stores the write's id with
//! the new version, as a *receipt* ([`crate::index::receipt`]). Before it applies a retry, the coordinator asks all
//! replicas for a receipt:
//! - If one has it, the coordinator only replicates what that replica has stored.
//! - If all answer that they have none, it applies the write.
//! - Otherwise it waits, up to the request's deadline.
//!
//! An earlier attempt may still be in a queue, and run after this check. So the check carries a fencing timestamp, the
//! *claim*. Replicas then reject attempts with an earlier timestamp. Two coordinators can issue the same timestamp, so
//! a replica grants each claim to only one of them.
//!
//! The check skips a replica that gossip declared dead before the write was created (a UUIDv7 request id gives that
//! time). That replica may only be paused or cut off, and may still run the first attempt later. So after a pause, a
//! reconnect, or while it hears too few owners, a node checks first attempts too. If the replicas that are absent are
//! enough to apply a write among themselves, the check skips none of them.
//!
//! So among that many owners, a retry has left its claim with at least one. A first attempt therefore needs only their
//! answers. It asks with the claim zero, which such an owner refuses; its next claim then waits for all.
//!
//! Receipts don't move with their partition. So after a ring change the coordinator asks all members, until the old
//! receipts expire. A removed member's receipts are lost, so for operations from before its removal it counts as a
//! replica that does not answer. So does a member that has lost its receipts in a rebuild, and for a write without
//! an fsync one whose store was not closed in order.
//!
//! A coordinator that lags behind the epoch log does not know all owners. So a replica that knows a later ring refuses
//! to answer, and the check starts again once the coordinator has caught up. There is such a replica, because a new
//! owner coordinates no causal write until it has fetched the partition from old owners that know of the move.
//!
//! In a regional keyspace, the check asks the replicas of all regions. If the client names one region in all attempts,
//! only the owners there can have applied one. The check then asks only that region, so it also works during a cut.

mod claims;
mod suspects;
mod serve;

pub(crate) use claims::Claims;
pub(crate) use serve::DedupAsk;

use crate::cluster::DEDUP_EPOCH_LEVEL;
use crate::coordinator::retry::made_ms;
use crate::index::receipt::ReceiptId;
use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::record::Record;
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::RETRY_WINDOW_MS;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::port::Durability;
use crate::protocol::error::OpError;
use crate::protocol::job::ApplyAction;
use crate::protocol::message::{Message, Tag, WriteOutcome};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

/// How often a coordinator asks a replica again for a receipt.
const RETRY_INTERVAL_US: MonoUs = 100_000;
/// How often a retry may try to fence off its earlier attempts. A try fails if a concurrent retry has a later claim.
const CLAIMS_MAX: u8 = 3;

/// The write that follows the check.
#[derive(Debug)]
pub(crate) enum Retried {
    /// `None` for a delete.
    Put(Option<Bytes>),
    Apply(ApplyAction),
}

/// A write whose coordinator asks the replicas whether an earlier attempt was applied.
#[derive(Debug)]
pub(crate) struct DedupOp {
    request: Request,
    pub(crate) key: Key,
    write: Retried,
    /// The epoch in which the request began.
    pub(crate) began: Epoch,
    id: ReceiptId,
    claim: Hlc,
    /// How many claims this request has made.
    claims: u8,
    /// The epoch in which the replicas were chosen.
    epoch: Epoch,
    unanswered: BTreeSet<NodeId>,
    /// How many owners have no trace of another attempt.
    clear_owners: usize,
    /// Whether a replica has the receipt of a put, but no trace of its version. It was purged, moved or lost there.
    is_gone: bool,
}

/// The result of asking the replicas about the earlier attempts of a write.
#[derive(Clone, Debug)]
pub(crate) struct DedupResult {
    /// The replicas have promised to apply no attempt with an earlier claim.
    pub(crate) claim: Hlc,
    /// The [answer](WriteOutcome::DedupAnswer) of a replica that has applied an earlier attempt.
    pub(crate) known: Option<(Dot, Record)>,
    /// The epoch in which the request began.
    pub(crate) began: Epoch,
}

impl DedupOp {
    /// Whether this is a first attempt that waits only for nodes which are away. A retry waits for their return.
    pub(crate) fn is_hopeless(&self, view: &NodeView, now_us: MonoUs) -> bool {
        !self.request.retried && view.are_away(now_us, self.unanswered.iter().copied())
    }
}

impl Node {
    /// Starts to ask all replicas whether an earlier attempt of the write was applied.
    pub(crate) fn start_dedup(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
        write: Retried,
        id: ReceiptId,
    ) -> Result<(), OpError> {
        let now_ms = self.check_coordinates(step.now)?.unix_ms();
        let age_ms = request.request_id.and_then(made_ms).map_or(0, |made_ms| now_ms.saturating_sub(made_ms));
        if age_ms > RETRY_WINDOW_MS {
            return Err(OpError::Forgotten);
        }
        let (began, unanswered) = (self.view.state.epoch, BTreeSet::new());
        let op = DedupOp {
            request,
            key,
            write,
            began,
            id,
            claim: Hlc::ZERO,
            claims: 0,
            epoch: began,
            unanswered,
            clear_owners: 0,
            is_gone: false,
        };
        let tag = self.next_tag();
        let bytes = op.request.bytes();
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind: OpKind::Dedup(Box::new(op)) });
        self.start_claim(step, tag, Hlc::ZERO);
        Ok(())
    }

    /// Asks the replicas with a new claim, which is greater than `above`. Late answers to an earlier one are ignored.
    fn start_claim(&mut self, step: &mut Step<'_>, tag: Tag, above: Hlc) {
        let claim = self.timestamp(step.now, above);
        let Some(mut taken) = self.ops.remove(tag) else { return impossible() };
        if let OpKind::Dedup(op) = &mut taken.kind {
            op.epoch = self.view.state.epoch;
            op.unanswered = self.may_have_applied(step, &op.key, &op.request);
            op.clear_owners = 0;
            let is_first = op.claims == 0 && !op.request.retried && !self.may_be_fenced(&op.request, op.id);
            op.claim = if is_first { Hlc::ZERO } else { claim };
            op.claims += 1;
        }
        let tag = self.next_tag();
        self.ops.insert(tag, taken);
        self.send_claim(step, tag);
    }

    /// Starts the check again with the replicas of the current ring. That does not count towards [`CLAIMS_MAX`].
    pub(crate) fn restart_dedup(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.claims -= 1;
        let above = op.claim;
        self.start_claim(step, tag, above);
    }

    /// Whether a first attempt may go on without the replicas that have not answered.
    fn has_heard_enough(&self, now_us: MonoUs, op: &DedupOp) -> bool {
        let owners = self.view.owners(self.view.place_of(&op.key), op.request.reach);
        let is_silent = |node: &NodeId| !self.view.hears(now_us, *node) || self.view.is_away(now_us, *node);
        op.claim == Hlc::ZERO
            && op.clear_owners >= self.owners_to_apply(&op.key, &op.request, owners)
            && op.unanswered.iter().all(is_silent)
    }

    /// Asks the replicas that have not answered. A timer repeats this, as answers get lost and replicas can be busy.
    pub(crate) fn send_claim(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get(&tag) else { return };
        if !op.is_gone && self.has_heard_enough(step.now.mono_us, op) {
            return self.finish_dedup(step, tag, None);
        }
        let (key, id, claim, epoch) = (op.key.clone(), op.id, op.claim, op.epoch);
        // Ask this node's own replica last. It may answer at once, and that answer may end the operation before the
        // other replicas were asked.
        let mut replicas: Vec<NodeId> = op.unanswered.iter().copied().collect();
        replicas.sort_by_key(|replica| *replica == self.view.me);
        self.ops.hedges.insert((step.now.mono_us + RETRY_INTERVAL_US, tag));
        for replica in replicas {
            let key = key.clone();
            let epoch = self.view.supports(replica, DEDUP_EPOCH_LEVEL).then_some(epoch);
            if replica != self.view.me {
                self.send(step, replica, Message::Dedup { tag, key, id, claim, epoch });
            } else if let Err(outcome) = self.dedup_local(step, JobFor::Own(tag), DedupAsk { key, id, claim, epoch }) {
                self.dedup_answered(step, tag, self.view.me, &outcome);
            }
        }
    }

    /// Handles a replica's answer. Returns false if no check with this `tag` runs.
    pub(crate) fn dedup_answered(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        replica: NodeId,
        outcome: &WriteOutcome,
    ) -> bool {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get(&tag) else { return false };
        // A client that has read its earlier put overwrites it now, and only reuses the request id.
        let is_overwritten = |dot: &Dot| op.request.context.as_ref().is_some_and(|context| context.covers(*dot));
        let is_gone = match outcome {
            WriteOutcome::DedupAnswer(None) => false,
            WriteOutcome::DedupUnknown { has_synced: true, .. } if !self.may_follow_unsynced_attempt(op) => false,
            WriteOutcome::DedupUnknown { known_ms, .. } if self.is_younger(step, &op.request, *known_ms) => false,
            WriteOutcome::DedupAnswer(Some((dot, _))) if is_overwritten(dot) => false,
            WriteOutcome::DedupAnswer(Some((_, record)))
                if record.is_empty() && matches!(op.write, Retried::Put(_)) =>
            {
                true
            }
            outcome => {
                match outcome {
                    WriteOutcome::DedupAnswer(known) => self.finish_dedup(step, tag, known.clone()),
                    WriteOutcome::StaleTimestamp { latest } if op.claims < CLAIMS_MAX => {
                        self.start_claim(step, tag, *latest);
                    }
                    WriteOutcome::StaleTimestamp { .. } => {
                        self.finish(step, tag, Err(OpError::EarlierAttempt { silent: Vec::new() }));
                    }
                    WriteOutcome::StaleEpoch { current } if *current > self.view.state.epoch => {
                        self.ops.awaiting_epoch.insert(tag, *current);
                    }
                    WriteOutcome::StaleEpoch { .. } => self.restart_dedup(step, tag),
                    // The answer does not show whether the replica has applied the write. A timer will ask again.
                    _ => {}
                }
                return true;
            }
        };
        self.count_without_version(step, tag, replica, is_gone);
        true
    }

    fn may_follow_unsynced_attempt(&self, op: &DedupOp) -> bool {
        let default = self.view.keyspace(op.key.keyspace).ok().map(|keyspace| keyspace.durability);
        op.request.retried && op.request.durability.or(default) == Some(Durability::Os)
    }

    /// Counts a replica that has no version of an earlier attempt.
    fn count_without_version(&mut self, step: &mut Step<'_>, tag: Tag, replica: NodeId, is_gone: bool) {
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        let is_owner = self.view.owners(self.view.place_of(&op.key), op.request.reach).has(replica);
        op.clear_owners += usize::from(op.unanswered.remove(&replica) && is_owner);
        op.is_gone |= is_gone;
        let Some(Op { kind: OpKind::Dedup(op), .. }) = self.ops.get(&tag) else { return impossible() };
        match (op.unanswered.is_empty() || self.has_heard_enough(step.now.mono_us, op), op.is_gone) {
            (true, true) => self.finish(step, tag, Err(OpError::Forgotten)),
            (true, false) => self.finish_dedup(step, tag, None),
            (false, _) => self.end_if_hopeless(step, tag),
        }
    }

    /// The error for a write that reaches its deadline while replicas are silent.
    pub(crate) fn dedup_timed_out(&self, op: &DedupOp) -> OpError {
        match op.write {
            Retried::Put(_) if !op.request.retried => self.unknown_outcome(&op.request),
            _ => OpError::EarlierAttempt { silent: op.unanswered.iter().copied().collect() },
        }
    }

    /// Ends the check, and starts the write. That of a data type first reads its key from a quorum.
    fn finish_dedup(&mut self, step: &mut Step<'_>, tag: Tag, known: Option<(Dot, Record)>) {
        let Some(Op { waiter, deadline, kind: OpKind::Dedup(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let DedupOp { request, key, write, claim, began, .. } = *op;
        let result = DedupResult { claim, known, began };
        if let Err(error) = self.start_checked_write(step, (waiter, deadline), request, key, write, result) {
            self.reply(step, waiter, Err(error));
        }
    }
}
