//! Warnings about rebuilds.

use crate::service::handle::Handle;
use crate::service::view::PeerView;
use mks_format::warning::{Code, SHOW_LOG, Warning};
use mks_logic::cluster::{RebuildStage, State};
use mks_logic::model::id::NodeId;

/// One warning for each member whose rebuild is requested or has not ended.
pub(in crate::service::status) fn progress(state: &State) -> impl Iterator<Item = Warning> {
    state.members.keys().filter_map(|node| Some(rebuilding(state, *node, state.rebuilds.stage(*node)?)))
}

fn rebuilding(state: &State, node: NodeId, stage: RebuildStage) -> Warning {
    let text = match stage {
        RebuildStage::Requested => format!(
            "{node} was asked to rebuild its store. The rebuild can begin only while the node is running; `mks doctor` \
             shows anything else that delays it"
        ),
        RebuildStage::Copying => {
            format!("{node} is copying its readable records into a new store, and serves no requests meanwhile")
        }
        RebuildStage::Fetching { partitions, left } if state.rebuilds.has_begun(node, state.log_id()) => format!(
            "{node} is merging its data with the other survivors of the recovery. Until it has finished, it does not \
             count toward quorums in {left} of {partitions} partitions"
        ),
        RebuildStage::Fetching { partitions, left } => format!(
            "{node} is rebuilding its store: it still has to fetch {left} of {partitions} partitions, and does not \
             count toward their quorums until then"
        ),
    };
    Code::Rebuilding.warn(text, "mks moves --watch")
}

/// The warning about this node's rebuild, unless all members that could take its clients are rebuilt too.
///
/// A rolling restart waits for `/ready`, and must not stop another owner while this one counts in no quorum.
pub(in crate::service::status) fn not_ready(handle: &Handle) -> Option<Warning> {
    let (state, view) = (handle.state.load(), handle.view.load());
    let stage = state.rebuilds.stage(handle.node).filter(|stage| *stage != RebuildStage::Requested)?;
    let others = || view.peers.iter().filter(|peer| state.has_living(peer.node));
    let is_complete = |peer: &PeerView| (peer.alive || peer.linked) && state.rebuilds.stage(peer.node).is_none();
    // Just after a start, no peer is linked yet.
    let is_needed = others().any(|peer| peer.linked) && !others().any(is_complete);
    (!is_needed).then(|| rebuilding(&state, handle.node, stage))
}

pub(in crate::service::status) fn warning(handle: &Handle) -> Option<Warning> {
    handle.lifecycle.rebuild_held.load_full().map(|why| Code::RebuildWaits.warn_on(handle.node, why.as_str(), SHOW_LOG))
}
