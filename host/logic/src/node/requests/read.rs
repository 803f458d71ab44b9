//! Coordinates the quorum read of one key. [`crate::coordinator::get`] decides which owners to ask.

use crate::coordinator::get;
use crate::coordinator::quorum::QuorumOptions;
use crate::model::id::{Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::message::{Message, ReadOutcome, Refused, Tag, Want};
use smallvec::SmallVec;

/// The interval between retries of a read with a session token. The read is retried while the owners return only
/// versions older than the one that the session has seen.
const RETRY_INTERVAL_US: u64 = 100_000;

impl Node {
    pub(crate) fn start_read(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        key: Key,
        quorum: QuorumOptions,
        timestamp_min: Hlc,
    ) -> Result<(), OpError> {
        let timestamp_min = self.above_watermark(&key, timestamp_min);
        let op = self
            .read_op(step.now.mono_us, key, quorum)?
            .at_least(timestamp_min)
            .began((step.now.mono_us, self.view.state.epoch));
        self.begin_read(step, Op { waiter, deadline, bytes: 0, kind: OpKind::Read(op) });
        Ok(())
    }

    /// The minimum timestamp that a session read must find: `timestamp_min`, or zero if the tombstone GC watermark has
    /// reached it.
    ///
    /// All owners have every write up to the watermark. And if the session saw a tombstone that is now purged, the read
    /// could never find its timestamp.
    pub(crate) fn above_watermark(&self, key: &Key, timestamp_min: Hlc) -> Hlc {
        if timestamp_min > Hlc::ZERO && timestamp_min > self.view.state.watermark(self.view.place_of(key).1).clock {
            timestamp_min
        } else {
            Hlc::ZERO
        }
    }

    /// Asks more owners, because the answers to a read are slow, or older than a version that the client has seen.
    pub(crate) fn hedge_read(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Read(op), deadline, .. }) = self.ops.get(&tag) else { return impossible() };
        let again_at = step.now.mono_us + RETRY_INTERVAL_US;
        if op.timestamp_min() > Hlc::ZERO && again_at < *deadline {
            if op.is_behind() && !op.unanswered().any(|(owner, _)| self.view.is_reachable(owner)) {
                return self.reread(step, tag);
            }
            self.ops.hedges.insert((again_at, tag));
        }
        let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        let next = op.hedge();
        self.stats.hedges += 1;
        self.advance_read(step, tag, next);
    }

    pub(crate) fn begin_read(&mut self, step: &mut Step<'_>, op: Op) {
        let OpKind::Read(read) = &op.kind else { return impossible() };
        let (key, asks): (Key, SmallVec<_, 4>) = (read.key.clone(), read.unanswered().collect());
        let is_repeated = read.timestamp_min() > Hlc::ZERO && read.begun().0 < step.now.mono_us;
        let hedge_after_us = if is_repeated { RETRY_INTERVAL_US } else { read.hedge_after_us };
        let tag = self.next_tag();
        self.ops.insert(tag, op);
        self.ops.hedges.insert((step.now.mono_us + hedge_after_us, tag));
        for (owner, want) in asks {
            self.read_from(step, tag, owner, key.clone(), want);
        }
    }

    pub(crate) fn read_from(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, key: Key, want: Want) {
        // A node that was declared dead must not answer reads. A partition may have moved without that node, so the
        // node's data may be stale.
        let dead = !self.view.state.has_living(self.view.me);
        let is_outdated = || (dead || self.scrub.may_lack_writes(&key)).then_some(Refused::Busy);
        if owner == self.view.me
            && let Some(refused) = self.store_refusal(self.view.place_of(&key)).or_else(is_outdated)
        {
            self.on_found(step, tag, owner, ReadOutcome::Refused(refused));
        } else if owner == self.view.me {
            self.read_local(step, tag, key, want);
        } else {
            let epoch = self.view.state.epoch;
            let ring_digest = self.view.ring_digests.of(epoch);
            self.send(step, owner, Message::Read { tag, key, epoch, ring_digest, want });
        }
    }

    /// Handles an owner's answer to a read.
    pub(crate) fn on_found(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: ReadOutcome) {
        let expired_ms = self.view.time_passed(step.now).unix_ms();
        let Some(Op { kind: OpKind::Read(op), waiter, .. }) = self.ops.get_mut(&tag) else { return };
        if *waiter == Waiter::Replied {
            self.found_late(step, tag, owner, outcome);
            return;
        }
        if let ReadOutcome::StaleEpoch { current } = outcome {
            // If this owner is in a later epoch, restart the read once this node reaches that epoch. Keep the read
            // running until then, because owners in this node's epoch may still complete the quorum.
            if current > self.view.state.epoch {
                self.ops.awaiting_epoch.insert(tag, current);
            } else {
                self.reread(step, tag);
            }
            return;
        }
        let next = op.answered(owner, outcome, step.resolve, expired_ms);
        let held = op.bytes();
        if self.reserve_bytes(tag, held) || matches!(next, get::ReadStep::Done(_)) {
            self.advance_read(step, tag, next);
            self.end_if_hopeless(step, tag);
        } else {
            self.reject_busy(step, tag);
        }
    }

    /// Advances a quorum read: asks more owners, replies, or restarts the read if the owners have changed.
    pub(crate) fn advance_read(&mut self, step: &mut Step<'_>, tag: Tag, next: get::ReadStep) {
        match next {
            get::ReadStep::Wait => {}
            // The key's owners changed during the read, so the answers may be from former owners. Restart the read.
            get::ReadStep::Done(_) if self.is_outdated(tag) => self.reread(step, tag),
            get::ReadStep::Done(reply) => self.finish(step, tag, reply),
            get::ReadStep::Ask(asks) => {
                let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get(&tag) else { return impossible() };
                let key = op.key.clone();
                for (owner, want) in asks {
                    self.stats.records_fetched += u64::from(want == Want::Record);
                    self.read_from(step, tag, owner, key.clone(), want);
                }
            }
        }
    }
}
