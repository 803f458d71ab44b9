//! Deletes the local records of dropped keyspaces in the background, one batch at a time.

use super::{JobPurpose, Moves};
use crate::model::id::KeyspaceId;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::protocol::job::{MoveOutcome, MoveWork};
use bytes::Bytes;
use core::mem::take;

/// The progress of deleting the records of dropped keyspaces.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Number of dropped keyspaces that this node knows of. When the cluster's count is higher, this node schedules the
    /// deletion of their records.
    dropped: u32,
    /// When to delete the next batch of records of dropped keyspaces; `None`: no deletion is scheduled.
    at: Option<MonoUs>,
    /// Whether a disk job is deleting a batch of records of a dropped keyspace.
    is_running: bool,
    /// The key at which the deletion of dropped keyspaces continues.
    from: Bytes,
}

impl Sweep {
    pub(super) fn wake(&self) -> Option<MonoUs> {
        if self.is_running { None } else { self.at }
    }
}

impl Moves {
    /// Schedules the deletion of a dropped keyspace's local records, and this node's acknowledgement of the drop. After
    /// a restart, the deletion runs again for all dropped keyspaces, in case records remain.
    pub(super) fn schedule_sweep(&mut self, view: &NodeView, now: MonoUs) {
        let unreported = view.state.unreported_drop(view.me);
        if unreported > self.unreported_drop {
            self.propose_at = now;
        }
        self.unreported_drop = unreported;
        let dropped = view.state.dropped_keyspaces();
        if dropped > self.sweep.dropped {
            self.sweep.dropped = dropped;
            self.sweep.at = Some(now);
        }
    }

    pub(super) fn sweep_tick(&mut self, cx: &mut NodeContext<'_>) {
        let sweep = &mut self.sweep;
        if sweep.wake().is_some_and(|at| at <= cx.now.mono_us) {
            sweep.at = None;
            sweep.is_running = true;
            let next = KeyspaceId(cx.view.state.keyspace_next);
            let from = take(&mut sweep.from);
            self.start_job(cx, JobPurpose::Sweep, MoveWork::Sweep { next, from });
        }
    }

    /// Handles the outcome of deleting one batch of records of dropped keyspaces. Schedules the next batch, or a retry
    /// after an error.
    pub(super) fn on_swept(&mut self, view: &NodeView, now: MonoUs, outcome: MoveOutcome) {
        let retry_us = view.limits.move_retry_ms * 1_000;
        let sweep = &mut self.sweep;
        sweep.is_running = false;
        match outcome {
            MoveOutcome::Swept { next: None, .. } => {}
            MoveOutcome::Swept { next: Some(from), .. } => (sweep.from, sweep.at) = (from, Some(now)),
            _ => sweep.at = Some(now + retry_us),
        }
    }
}
