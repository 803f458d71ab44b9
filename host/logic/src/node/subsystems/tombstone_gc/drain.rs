//! Finds out when this node has no writes or hints left from an old epoch, so that the cluster can close that epoch.

use super::{Drain, JobPurpose, Task, TombstoneGc, Undrained};
use crate::cluster::{Entry, Watermark};
use crate::model::id::Epoch;
use crate::model::time::{Hlc, MonoUs};
use crate::node::op_table::OpTable;
use crate::node::shared::clocks::ClockReading;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::agenda::Due;
use crate::node::{Op, OpKind, SHORT_RETRY_DIVISOR};
use crate::protocol::job::{GcOutcome, GcWork};

/// The oldest epoch from which `op` may still write data, or `None` if it writes nothing. Tombstone GC can't pass that
/// epoch until the operation ends.
///
/// A causal write that restarts in a later epoch keeps its dot, so it still counts for its first epoch.
fn oldest_epoch(op: &Op) -> Option<Epoch> {
    match &op.kind {
        OpKind::Write { op, .. } if op.policy.kind.is_causal() => Some(op.began.min(op.write.version.epoch)),
        OpKind::Write { op, .. } => Some(op.write.version.epoch),
        OpKind::Plugin(op) => op.write_began(),
        OpKind::Dedup(op) => Some(op.began),
        OpKind::Read(_) | OpKind::List(_) | OpKind::Watch(_) | OpKind::Batch(_) | OpKind::Forward { .. } => None,
        // A put gets its epoch only after its validation, and when its turn has come.
        OpKind::Pack(_) | OpKind::Validation(_) | OpKind::Held(_) => None,
        // A Paxos round never carries a version into a later epoch, and owners refuse the rounds of old epochs.
        OpKind::Peek(_) | OpKind::Queued(_) => None,
    }
}

impl TombstoneGc {
    /// The old epoch for which this node must next report "all writes and hints are finished", if any. Tombstone GC
    /// waits for that report. In epoch 7, for example, the report is for epoch 5.
    pub(super) fn drain_target(view: &NodeView) -> Option<Epoch> {
        let member = view.state.has_living(view.me) && view.state.ring.is_some();
        let epoch = Epoch(view.state.epoch.0.checked_sub(2).filter(|epoch| *epoch > 0)?);
        (member && view.state.drained(view.me).epoch < epoch).then_some(epoch)
    }

    /// Returns why this process can never report `epoch` as finished to tombstone GC, if so: GC is off, or the process
    /// started after that epoch.
    pub(super) fn never_drained(&self, view: &NodeView, epoch: Epoch) -> Option<Undrained> {
        if !view.limits.tombstone_gc {
            return Some(Undrained::Off);
        }
        let knows_it = self.granted.is_some_and(|granted| granted <= epoch);
        (!knows_it).then_some(Undrained::RecentlyStarted)
    }

    pub(super) fn next_drain(&self, view: &NodeView) -> Option<Due<Task>> {
        let Drain::Idle(at) = self.drain else { return None };
        let epoch = Self::drain_target(view).filter(|epoch| self.never_drained(view, *epoch).is_none())?;
        let clock = self.clocks_after(epoch)?.hybrid;
        Some(Due { at, task: Task::Drain(Watermark { epoch, clock }) })
    }

    /// Checks whether this node still has writes or hints from the epoch of `watermark` or earlier. Tombstone GC must
    /// wait for such writes and hints.
    pub(super) fn drain(&mut self, cx: &mut NodeContext<'_>, ops: &OpTable, watermark: Watermark) {
        if ops.any(|op| oldest_epoch(op).is_some_and(|epoch| epoch <= watermark.epoch)) {
            self.undrained_reason = Undrained::Writes;
            self.drain = Drain::Idle(cx.now.mono_us + cx.view.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
            return;
        }
        // An old hint that arrives during the search could be missed. So first start refusing hints up to
        // `watermark.clock`.
        self.promised_clock = self.promised_clock.max(watermark.clock);
        self.drain = Drain::Checking;
        self.start_job(cx, JobPurpose::Drain(watermark), GcWork::Drain { epoch: watermark.epoch });
    }

    pub(super) fn on_drain_checked(&mut self, view: &NodeView, now: MonoUs, watermark: Watermark, outcome: &GcOutcome) {
        let pause = view.limits.hint_retry_ms * 1_000;
        (self.drain, self.undrained_reason) = match outcome {
            GcOutcome::Drained { least } => {
                // Keep the reported GC watermark below the timestamps of all stored hints. Even a hint from a later
                // epoch can have a low timestamp, if its coordinator's clock is slow.
                let below = least.map_or(watermark.clock, |least| watermark.clock.min(Hlc(least.0.saturating_sub(1))));
                self.propose_soon(view, now);
                (Drain::Done(Watermark { clock: below, ..watermark }), Undrained::Proposed)
            }
            GcOutcome::HintPending(owner) => (Drain::Idle(now + pause), Undrained::Hints(*owner)),
            _ => (Drain::Idle(now + pause), Undrained::Store),
        };
    }

    /// Builds the Raft entry which reports that this node has no in-flight writes and no stored hints up to
    /// `watermark`.
    pub(super) fn drained_entry(&self, view: &NodeView, watermark: Watermark, now: ClockReading) -> Entry {
        let node = view.me;
        let incarnation = view.incarnation;
        // A wall clock that jumps forward could make GC purge values before they expire. So report the lower of two
        // readings: now, and at the end of `watermark.epoch`. A jump that lasts less than an epoch can't affect both.
        let earlier = self.clocks_after(watermark.epoch).map_or(0, |clocks| clocks.wall_ms);
        Entry::DrainedAt { node, incarnation, watermark, wall_ms: earlier.min(view.time_passed(now).unix_ms()) }
    }
}
