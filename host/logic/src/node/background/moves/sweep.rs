//! What this node holds of dropped keyspaces: it removes that in the background, a part at a time.

use super::For;
use crate::model::id::KeyspaceId;
use crate::model::time::MonoUs;
use crate::node::{Node, Step};
use crate::protocol::job::{MoveOutcome, MoveWork};
use bytes::Bytes;
use core::mem::take;

/// How far it is.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Keyspaces that were dropped when the latest pass was due.
    dropped: u32,
    /// When a pass begins or goes on; `None`: all is removed.
    at: Option<MonoUs>,
    /// The disk removes a part now.
    runs: bool,
    /// Where the part before ended.
    from: Bytes,
}

impl Sweep {
    pub(super) fn wake(&self) -> Option<MonoUs> {
        self.at.filter(|_| !self.runs)
    }
}

impl Node {
    /// A keyspace may have been dropped. After a start the disk may still hold some of those that were dropped before.
    pub(super) fn sweep_cluster(&mut self, now: MonoUs) {
        let unreported = self.state.unreported_drop(self.me);
        if unreported > self.moves.unreported_drop {
            self.moves.ask_at = now;
        }
        self.moves.unreported_drop = unreported;
        let dropped = self.state.dropped_keyspaces();
        if dropped > self.moves.sweep.dropped {
            (self.moves.sweep.dropped, self.moves.sweep.at) = (dropped, Some(now));
        }
    }

    pub(super) fn sweep_tick(&mut self, step: &mut Step<'_>) {
        let sweep = &mut self.moves.sweep;
        if sweep.wake().is_some_and(|at| at <= step.now.mono_us) {
            (sweep.at, sweep.runs) = (None, true);
            let (next, from) = (KeyspaceId(self.state.keyspace_next), take(&mut sweep.from));
            self.move_job(step, For::Sweep, MoveWork::Sweep { next, from });
        }
    }

    /// The disk has removed a part, or could not.
    pub(super) fn swept(&mut self, now: MonoUs, outcome: MoveOutcome) {
        let retry_us = self.limits.move_retry_ms * 1_000;
        let sweep = &mut self.moves.sweep;
        sweep.runs = false;
        match outcome {
            MoveOutcome::Swept { next: None, .. } => {}
            MoveOutcome::Swept { next: Some(from), .. } => (sweep.from, sweep.at) = (from, Some(now)),
            _ => sweep.at = Some(now + retry_us),
        }
    }
}
