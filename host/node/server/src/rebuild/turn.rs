//! Lets one running node at a time stop for a rebuild, and only while the others can serve without it.

use super::brakes::Brake;
use mks_format::warning::Code;
use mks_logic::cluster::{Entry, RebuildChange, State};
use mks_logic::model::id::NodeId;
use mks_runtime::service::handle::Handle;
use std::time::{Duration, Instant};

/// Another rebuild counts as stuck when it has fetched no partition for this long: if it reports failures, and in any
/// case.
const FAILING_MAX: Duration = Duration::from_secs(5);
const SILENT_MAX: Duration = Duration::from_secs(600);

/// Whether scrub has a damaged record for which the rebuilds of other owners wait, and which it can't repair.
pub(super) fn blocks_rebuilds(handle: &Handle) -> bool {
    handle.view.load().scrub.stats.needs_rebuild
}

#[derive(Default)]
pub(super) struct Turn {
    /// The node for whose rebuild this one waits, the partitions that it still lacks, and since when it lacks these.
    awaited: Option<(NodeId, usize, Instant)>,
}

impl Turn {
    pub(super) async fn take(&mut self, handle: &Handle, state: &State, is_requested: bool) -> Result<(), Brake> {
        let node = handle.node;
        if state.rebuilds.turns.contains(&node) {
            return Ok(());
        }
        let other = state.rebuilds.others_at_work(node).next();
        if let Some(other) = other
            && !self.is_stuck(handle, state, other).await
        {
            return Err(Brake::OtherRebuild(other));
        }
        let view = handle.view.load_full();
        let down = view.peers.iter().find(|peer| state.has_living(peer.node) && !(peer.alive && peer.linked));
        if let Some(down) = down
            && !is_requested
        {
            return Err(Brake::MemberDown { node, down: down.node });
        }
        let change = RebuildChange::TakeTurn { node, is_stuck: other.is_some() };
        handle.epoch_log.propose(Entry::Rebuild { change }).await.map(drop).map_err(Brake::NoTurn)
    }

    /// Whether the rebuild of `other` makes no progress. It may need records that this node can't read.
    async fn is_stuck(&mut self, handle: &Handle, state: &State, other: NodeId) -> bool {
        if state.rebuilds.turns.contains(&other) {
            return false;
        }
        let Some(rebuild) = state.rebuilds.running(other) else { return false };
        if blocks_rebuilds(handle) {
            return true;
        }
        let left = rebuild.waits.len();
        let earlier = self.awaited.filter(|(node, then, _)| (*node, *then) == (other, left));
        let waited = self.awaited.insert(earlier.unwrap_or((other, left, Instant::now()))).2.elapsed();
        if waited < FAILING_MAX {
            return false;
        }
        let Some(member) = state.members.get(&other) else { return false };
        let warnings = handle.reports.report(&member.addresses.peer).await.map(|report| report.warnings);
        waited >= SILENT_MAX || warnings.iter().flatten().any(|warning| warning.code == Code::MoveFails.word())
    }
}
