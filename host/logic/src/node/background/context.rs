//! Gives background work, such as scrub, access to the state of this node.

use super::pace::Pace;
use crate::cluster::State;
use crate::model::id::{NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::node::serial::Serial;
use crate::node::{CheckedTime, Peer, Reading};
use alloc::collections::{BTreeMap, BTreeSet};

/// The node state that a background task, such as scrub, may read. The task may change only `serial`, the counter that
/// generates ids. For every other effect, the task returns an action that the node executes.
#[derive(Debug)]
pub(crate) struct NodeContext<'a> {
    pub(crate) now: Reading,
    pub(crate) time: CheckedTime,
    pub(crate) me: NodeId,
    pub(crate) limits: &'a Limits,
    pub(crate) pace: Pace,
    pub(crate) state: &'a State,
    pub(crate) peers: &'a BTreeMap<NodeId, Peer>,
    pub(crate) serial: &'a mut Serial,
}

impl NodeContext<'_> {
    /// Whether this node has an open connection for sending messages to the peer `node`.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.linked)
    }

    /// The other owners of a partition, except those declared dead. Empty if this node is not an owner.
    pub(crate) fn other_owners(&self, partition: PartitionId) -> BTreeSet<NodeId> {
        let owners = self.state.all_owners(partition, self.state.widest());
        if !owners.contains(&self.me) {
            return BTreeSet::new();
        }
        owners.into_iter().filter(|owner| *owner != self.me && self.state.has_living(*owner)).collect()
    }
}
