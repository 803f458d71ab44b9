//! Warnings about rebuilds, and about the data that they could not bring back.

use crate::service::handle::Handle;
use crate::service::view::PeerView;
use mks_format::warning::{Code, SHOW_LOG, Warning};
use mks_logic::cluster::{Loss, RebuildStage, State};
use mks_logic::model::id::NodeId;

/// One warning for each member whose rebuild is requested or has not ended.
pub(in crate::service::status) fn progress(state: &State) -> impl Iterator<Item = Warning> {
    state.members.keys().filter_map(|node| Some(rebuilding(*node, state.rebuilds.stage(*node)?)))
}

fn rebuilding(node: NodeId, stage: RebuildStage) -> Warning {
    let text = match stage {
        RebuildStage::Requested => format!(
            "{node} was asked to rebuild its store. It begins when it runs; `mks doctor` says what else it waits for"
        ),
        RebuildStage::Copying => {
            format!("{node} copies what is readable into a new store, and serves nothing meanwhile")
        }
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
    (!is_needed).then(|| rebuilding(handle.node, stage))
}

pub(in crate::service::status) fn warnings(handle: &Handle, state: &State) -> Vec<Warning> {
    let held = handle.lifecycle.rebuild_held.load_full();
    let held = held.map(|why| Code::RebuildWaits.warn_on(handle.node, why.as_str(), SHOW_LOG));
    let lost = state.rebuilds.losses.iter().filter_map(|(id, loss)| Some(lost(&state.keyspaces.get(id)?.name, loss)));
    held.into_iter().chain(lost).collect()
}

fn lost(keyspace: &str, Loss { partitions, nodes, .. }: &Loss) -> Warning {
    let owners = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ");
    let text = format!(
        "keyspace {keyspace:?} may have lost acknowledged writes and deletes in {} partitions: a whole write quorum \
         had damage there. The damaged stores are kept on {owners}",
        partitions.len()
    );
    let accept =
        |node: &NodeId| format!("Then let {node} delete its damaged store: mks node rebuild {} --accept-loss", node.0);
    let restore = "Check the data, and restore what is missing from a backup: mks restore --help".to_owned();
    Warning {
        steps: [restore].into_iter().chain(nodes.iter().map(accept)).collect(),
        ..Code::DataLost.warn(text, "mks epoch")
    }
}
