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
            "{node} was asked to rebuild its store. It begins when it runs; `mks doctor` says what else it waits for"
        ),
        RebuildStage::Copying => {
            format!("{node} copies what is readable into a new store, and serves nothing meanwhile")
        }
        RebuildStage::Fetching { partitions, left } if state.rebuilds.has_begun(node, state.log_id()) => format!(
            "{node} merges its copies with those of the other survivors: until then, it counts in no quorum of {left} \
             of {partitions} partitions"
        ),
        RebuildStage::Fetching { partitions, left } => format!(
            "{node} rebuilds its store: it counts in no quorum of {left} of {partitions} partitions until it has \
             fetched them"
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
    let is_whole = |peer: &PeerView| (peer.alive || peer.linked) && state.rebuilds.stage(peer.node).is_none();
    // Just after a start, no peer is linked yet.
    let is_needed = others().any(|peer| peer.linked) && !others().any(is_whole);
    (!is_needed).then(|| rebuilding(&state, handle.node, stage))
}

pub(in crate::service::status) fn warning(handle: &Handle) -> Option<Warning> {
    handle.lifecycle.rebuild_held.load_full().map(|why| Code::RebuildWaits.warn_on(handle.node, why.as_str(), SHOW_LOG))
}
