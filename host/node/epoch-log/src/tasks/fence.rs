//! Fencing: stops this process when the cluster has removed or replaced it, or when Raft has failed.

use crate::interface::Fence;
use crate::shared::SharedLog;
use mks_logic::cluster::{MemberState, Refusal, State};
use mks_logic::model::id::NodeId;
use openraft::error::Fatal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a leaving node that hears of its removal waits for the entry, which says whether it has left as asked.
const LEFT_WAIT: Duration = Duration::from_secs(5);

/// Stops this node if it has left the cluster, if another process uses its identity, if a mark keeper refuses its data
/// directory, or if Raft has failed.
pub(crate) async fn watch_fences(core: Arc<SharedLog>) {
    let mut state = core.state.clone();
    let mut metrics = core.raft.metrics();
    let mut refusal = core.options.marks.refusal();
    let mut removal = core.options.marks.removal();
    let (mut granted, mut leaving) = (false, false);
    loop {
        let is_removed = *removal.borrow_and_update();
        if is_removed && leaving {
            drop(timeout(LEFT_WAIT, state.wait_for(|state| state.removed.contains_key(&core.options.node))).await);
        }
        let fence = fence_by(&core, &state.borrow_and_update(), &mut granted, &mut leaving);
        if let Some(fence) = fence {
            core.fence(fence);
        }
        if is_removed {
            core.fence(Fence::MustStop(Refusal::Removed { node: core.options.node }.to_string()));
        }
        if let Some(old_copy) = *refusal.borrow_and_update() {
            core.fence(Fence::OldCopy(old_copy));
        }
        if let Err(fatal) = &metrics.borrow_and_update().running_state {
            core.fence(Fence::MustStop(format!("the epoch log can't continue: {fatal}")));
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { break },
            changed = refusal.changed() => if changed.is_err() { break },
            changed = removal.changed() => if changed.is_err() { break },
            changed = metrics.changed() => if changed.is_err() { break },
        }
    }
    // A panic ends Raft's task without a report in its metrics.
    if let Err(fatal @ Fatal::Panicked) = core.raft.with_raft_state(|_| ()).await {
        core.fence(Fence::MustStop(format!("the epoch log can't continue: {fatal}")));
    }
}

/// Returns the reason why this process must stop, if the cluster state contains one.
///
/// This function updates two flags, which the caller must keep between calls. `granted` records that the cluster has
/// admitted this process. `leaving` records that this node was asked to leave the cluster.
fn fence_by(core: &SharedLog, state: &State, granted: &mut bool, leaving: &mut bool) -> Option<Fence> {
    let node = core.options.node;
    let supported = core.options.level;
    if state.level > supported {
        return Some(Fence::MustStop(old_release(node, state.level, supported)));
    }
    let Some(member) = state.members.get(&node) else {
        let removed = state.removed.contains_key(&node);
        let as_asked = *granted && *leaving;
        let fence =
            || if as_asked { Fence::Left(node) } else { Fence::MustStop(Refusal::Removed { node }.to_string()) };
        return removed.then(fence);
    };
    let fence = if member.directory != core.identity().directory {
        Some(Refusal::IdTaken { node })
    } else if *granted && member.boot_id != core.boot_id {
        Some(Refusal::Superseded { node })
    } else {
        None
    };
    *granted |= member.boot_id == core.boot_id;
    *leaving = member.state == MemberState::Leaving;
    fence.map(|refusal| Fence::MustStop(refusal.to_string()))
}

/// The error message for a node whose release does not support the cluster's feature level.
pub(super) fn old_release(node: NodeId, level: u32, supported: u32) -> String {
    format!(
        "{node} runs a release that supports feature levels up to {supported}, but the cluster is at level {level}. \
         Nothing was changed. Start {node} with the release of the other members"
    )
}
