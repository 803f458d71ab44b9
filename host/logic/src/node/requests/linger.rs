//! Keeps an operation for a short time after its reply, to collect the answers of slow owners.
//!
//! The late answers decide which owners need a hint or a read repair. A write lingers until all owners have answered,
//! and a read until all owners that it asked have. Lingering operations stay in `Node::ops`, but have their own limits.

pub(crate) mod read_repair;

use crate::model::id::NodeId;
use crate::model::impossible::impossible;
use crate::node::shared::context::context;
use crate::node::shared::stats::HintDropped;
use crate::node::subsystems::hints::HintWaiter;
use crate::node::{Node, Op, OpKind, Step};
use crate::port::Durability;
use crate::protocol::answer::Reply;
use crate::protocol::error::OpError;
use crate::protocol::job::Hint;
use crate::protocol::message::{ReadOutcome, Tag, WriteOutcome};
use alloc::vec::Vec;

/// How an operation ended. The ending decides the follow-up work: waiting for slow owners, read repair and storing
/// hints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Success,
    /// The operation timed out, so an owner that has not answered may have stored a write.
    Deadline,
    /// The operation failed with an error other than a timeout.
    Failure,
}

impl Ending {
    pub(crate) fn of(reply: &Reply) -> Self {
        match reply {
            Ok(_) => Self::Success,
            Err(OpError::Timeout { .. }) => Self::Deadline,
            Err(_) => Self::Failure,
        }
    }
}

impl Node {
    /// Called after the client got its reply. Ends the operation, or keeps it open to collect late answers from owners.
    pub(crate) fn linger(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        let Some(op) = self.ops.get(&tag) else { return };
        let (stays, stay_us, bytes) = match &op.kind {
            OpKind::Write { op, .. } => {
                // Wait for late acknowledgements only if an owner that has not answered is connected. If a disconnected
                // owner reconnects during the wait, it gets the write too.
                let late = |o: NodeId| o == self.view.me || self.view.is_linked(o);
                let awaits_answers = match ending {
                    // Overloaded owners are only late. Hints for them would double the work of each such write.
                    Ending::Deadline => self.view.overload_latency_us() > 0 && !op.write.is_repeat() && !op.lacks_dot(),
                    Ending::Success | Ending::Failure => op.holders() > 0,
                };
                let stays = awaits_answers && op.unanswered().any(late);
                // The local store assigns the write's dot as part of its disk write. Keep the operation open until that
                // write ends, because hints and retries need the dot.
                let stays = stays || op.is_allocating_dot();
                let remote_us = self.remote_delay_us(step.now.mono_us, op.remote_owners());
                (stays, self.view.limits.hint_after_ms * 1_000 + remote_us, None)
            }
            OpKind::Read(op) if ending == Ending::Success => {
                let stays = op.unanswered().next().is_some();
                (stays, self.view.limits.repair_after_ms * 1_000, stays.then(|| op.bytes()))
            }
            _ => (false, 0, None),
        };
        let bytes = bytes.unwrap_or(op.bytes);
        let full = self.ops.lingering() >= self.view.limits.lingering_max
            || self.ops.lingering_bytes() + bytes > self.view.limits.lingering_bytes_max;
        // Always keep a write whose dot the local store is still allocating; the limit on disk jobs bounds those.
        // Without the dot, a retry would apply an operation twice, or store a second sibling.
        let must = matches!(&op.kind, OpKind::Write { op, .. } if op.is_allocating_dot());
        self.read_repair(step, tag, ending);
        if must || stays && !full {
            self.ops.start_lingering(tag, step.now.mono_us + stay_us, bytes);
            self.send_to_other_regions(step, tag);
        } else {
            self.end_op(step, tag, ending);
        }
    }

    /// Removes a finished operation. For a write, stores hints for the owners that missed it.
    pub(crate) fn end_op(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        if let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag)
            && op.is_allocating_dot()
        {
            self.remember_unknown(tag);
        }
        self.create_hints(step, tag, ending);
        self.remove_op(step, tag);
    }

    /// Marks the request id of a write as "outcome unknown", so that a retry resumes the same write.
    fn remember_unknown(&mut self, tag: Tag) {
        if let Some(Op { kind: OpKind::Write { op, request: Some(request) }, .. }) = self.ops.get(&tag) {
            self.attempts.end(*request, op.identity(), &Err(op.timed_out()));
        }
    }

    /// Extends the deadline of a write for as long as the local store is allocating its dot. Returns whether the
    /// deadline was extended.
    pub(crate) fn waits_for_dot(&mut self, step: &Step<'_>, tag: Tag) -> bool {
        let until = step.now.mono_us + self.view.limits.hint_after_ms * 1_000;
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return false };
        let waits = op.is_allocating_dot();
        if waits {
            self.ops.set_deadline(tag, until);
        }
        waits
    }

    /// Handles an owner's answer to a write, when the answer arrives after the coordinator has replied to the client.
    pub(crate) fn written_late(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: &WriteOutcome) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) else { return impossible() };
        if op.lacks_dot() {
            // The client got a timeout while the local store was still assigning the write's dot. If the store has
            // since succeeded, the write exists on this node only, so store hints for the other owners.
            op.answered_late(owner, outcome);
            self.remember_unknown(tag);
            self.end_op(step, tag, Ending::Deadline);
        } else if op.answered_late(owner, outcome) {
            self.send_write(step, tag, Some(owner));
        } else if op.unanswered().next().is_none() {
            self.end_op(step, tag, Ending::Success);
        } else {
            self.inform_owners(step, tag);
        }
    }

    /// Handles an owner's answer to a read whose client already has its reply.
    pub(crate) fn found_late(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: ReadOutcome) {
        let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.answered_late(owner, outcome);
        let done = op.unanswered().next().is_none();
        self.read_repair(step, tag, Ending::Success);
        if done {
            self.end_op(step, tag, Ending::Success);
        }
    }

    /// Stores a hint for each owner that neither acknowledged a finished write nor refused it permanently.
    pub(crate) fn create_hints(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        // Store hints only if at least one node acknowledged the write, or if the write timed out. A write that timed
        // out may still have been stored.
        let unacked = op.holders() == 0 && ending != Ending::Deadline;
        // The hint of a repeated version would be in an epoch that this node has already drained.
        if unacked || op.lacks_dot() || op.write.is_repeat() || op.owners_needing_hints().next().is_none() {
            return;
        }
        let key = op.write.key.clone();
        let version = op.write.version.clone();
        let superseded = op.write.superseded.clone();
        // If this node is an owner and its local write is still pending, it needs no hint. The local write will still
        // complete.
        let still = op.unanswered().any(|o| o == self.view.me);
        // Store no hint for a removed member. This node may already have deleted that member's hints, so a new hint
        // would stay on disk.
        let needs_hint = |o: &NodeId| self.view.state.members.contains_key(o) && (*o != self.view.me || !still);
        let missing: Vec<NodeId> = op.owners_needing_hints().filter(needs_hint).collect();
        for owner in missing {
            let id = self.view.hint_id(owner, &key, &version);
            let hint =
                Hint { id, key: key.clone(), version: version.clone(), superseded: superseded.clone(), counted: false };
            if owner == self.view.me {
                self.hints.note_dropped(&mut context!(self, step), &id, HintDropped::Store);
            } else if self.hints.store(&mut context!(self, step), hint, Durability::Os, HintWaiter::None).is_err() {
                self.hints.note_dropped(&mut context!(self, step), &id, HintDropped::NoSpace);
            }
        }
    }
}
