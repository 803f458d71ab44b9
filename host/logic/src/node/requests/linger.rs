//! Keeps an operation for a short time after its reply, to collect the answers of slow owners.
//!
//! The late answers decide which owners need a hint or a read repair. A write lingers until all owners have answered,
//! and a read until all owners that it asked have. Lingering operations stay in `Node::ops`, but have their own limits.

use crate::model::id::NodeId;
use crate::model::impossible::impossible;
use crate::node::{Kind, Node, Op, Step, Waiter};
use crate::protocol::answer::Reply;
use crate::protocol::error::OpError;
use crate::protocol::message::{ReadOutcome, Tag, WriteOutcome};

/// How an operation ended. The ending decides the follow-up work: waiting for slow owners, read repair and storing
/// hints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Success,
    /// The operation timed out. The coordinator does not keep it open for late answers from owners.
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
        let (stays, stay_ms, bytes) = match &op.kind {
            Kind::Write { op, .. } => {
                // Wait for late acknowledgements only if an owner that has not answered is connected. If a disconnected
                // owner reconnects during the wait, it gets the write too.
                let late = |o: NodeId| o == self.me || self.is_linked(o);
                let stays = ending != Ending::Deadline && op.holders() > 0 && op.unanswered().any(late);
                // The local store assigns the write's dot as part of its disk write. Keep the operation open until that
                // write ends, because hints and retries need the dot.
                let stays = stays || op.is_allocating_dot();
                (stays, self.limits.hint_after_ms, None)
            }
            Kind::Read(op) if ending == Ending::Success => {
                let stays = op.unanswered().next().is_some();
                (stays, self.limits.repair_after_ms, stays.then(|| op.bytes()))
            }
            _ => (false, 0, None),
        };
        let bytes = bytes.unwrap_or(op.bytes);
        let full = self.lingering >= self.limits.lingering_max
            || self.lingering_bytes + bytes > self.limits.lingering_bytes_max;
        // Always keep a CRDT operation that the local store is still applying, even if too many operations are kept
        // already. If the node forgot the operation, a retry would apply it a second time.
        let must = matches!(&op.kind, Kind::Write { op, .. } if op.is_allocating_dot() && op.apply.is_some());
        self.read_repair(step, tag, ending);
        if must || stays && !full {
            self.start_lingering(tag, step.now.mono_us + stay_ms * 1_000, bytes);
        } else {
            self.end_op(step, tag, ending);
        }
    }

    fn start_lingering(&mut self, tag: Tag, until: u64, bytes: usize) {
        let Some(op) = self.ops.get_mut(&tag) else { return };
        self.deadlines.remove(&(op.deadline, tag));
        self.deadlines.insert((until, tag));
        self.awaiting_epoch.remove(&tag);
        self.ops_bytes -= op.bytes;
        self.awaited -= usize::from(op.keeps_client_waiting());
        self.lingering += 1;
        self.lingering_bytes += bytes;
        (op.deadline, op.bytes, op.waiter) = (until, bytes, Waiter::Replied);
    }

    /// Removes a finished operation. For a write, stores hints for the owners that missed it.
    pub(crate) fn end_op(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        if let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get(&tag)
            && op.is_allocating_dot()
        {
            self.remember_unknown(tag);
        }
        self.create_hints(step, tag, ending);
        self.remove_op(tag);
    }

    /// Marks the request id of a write as "outcome unknown", so that a retry resumes the same write.
    fn remember_unknown(&mut self, tag: Tag) {
        if let Some(Op { kind: Kind::Write { op, request: Some(request) }, .. }) = self.ops.get(&tag) {
            self.request_ids.end(*request, op.identity(), &Err(op.timed_out()));
        }
    }

    /// Extends the deadline of a write for as long as the local store is allocating its dot. Returns whether the
    /// deadline was extended.
    pub(crate) fn waits_for_dot(&mut self, step: &Step<'_>, tag: Tag) -> bool {
        let until = step.now.mono_us + self.limits.hint_after_ms * 1_000;
        let Some(Op { kind: Kind::Write { op, .. }, deadline, .. }) = self.ops.get_mut(&tag) else { return false };
        if op.is_allocating_dot() {
            self.deadlines.remove(&(*deadline, tag));
            self.deadlines.insert((until, tag));
            *deadline = until;
        }
        op.is_allocating_dot()
    }

    /// Handles an owner's answer to a write, when the answer arrives after the coordinator has replied to the client.
    pub(crate) fn written_late(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: &WriteOutcome) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) else { return impossible() };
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
        }
    }

    /// Handles an owner's answer to a read whose client already has its reply.
    pub(crate) fn found_late(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: ReadOutcome) {
        let Some(Op { kind: Kind::Read(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.answered_late(owner, outcome);
        let done = op.unanswered().next().is_none();
        self.read_repair(step, tag, Ending::Success);
        if done {
            self.end_op(step, tag, Ending::Success);
        }
    }
}
