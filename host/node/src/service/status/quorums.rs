//! Warnings about missing quorums: of replicas for this node's requests, and of Raft voters for configuration changes.

use crate::format::warning::{Code, Warning};
use crate::service::handle::Handle;
use mks_logic::cluster::State;
use mks_logic::model::id::{NodeId, PartitionId};
use mks_proto::v1::PartitionCounts;
use std::collections::{BTreeMap, BTreeSet};

/// The most keyspaces that one warning lists.
const NAMED_MAX: usize = 3;

/// Returns the warnings about lost quorums. Unreachable peers are ignored until this node is ready, because it may
/// still be connecting to them.
pub(super) fn warnings(handle: &Handle, state: &State, is_ready: bool) -> Vec<Warning> {
    let reached = reachable_members(handle, state);
    let log = handle.epoch_log.status();
    // Check that this node reaches a majority of the Raft voters. A leader keeps its role even after losing the
    // majority.
    let is_alone =
        is_ready && log.voters.iter().filter(|voter| reached.contains(voter)).count() * 2 <= log.voters.len();
    // Warn about a missing Raft leader only after this node has loaded its epoch log. Until then, the voters are
    // unknown.
    let no_leader = state.cluster != 0 && log.leader.is_none_or(|leader| leader == handle.node && is_alone);
    let text = "the epoch log has no leader: the configuration of the cluster can't change until a majority of the \
                voters is up. Requests for data need no leader";
    let missing = is_ready.then(|| missing_owners_warning(state, &reached)).flatten();
    missing.into_iter().chain(no_leader.then(|| Code::NoLeader.warn(text, "mks node list"))).collect()
}

/// Counts the partitions by how many of their owners this node reaches. `None` until this node serves requests.
pub(crate) fn partition_counts(handle: &Handle) -> Option<PartitionCounts> {
    let state = handle.state.load();
    if state.ring.is_none() || !handle.lifecycle.is_running() {
        return None;
    }
    let reached = reachable_members(handle, &state);
    let mut counts = PartitionCounts::default();
    let quorums: BTreeSet<_> =
        state.keyspaces.values().map(|keyspace| (keyspace.n, keyspace.r.max(keyspace.w))).collect();
    let widest = quorums.last().map_or(0, |(n, _)| *n);
    for partition in state.partitions() {
        let lacks = |&(n, quorum): &_| lacks_owners(&state, &reached, partition, n, quorum);
        if !lacks(&(widest, widest)) {
            counts.whole += 1;
        } else if quorums.iter().any(lacks) {
            counts.unavailable += 1;
        } else {
            counts.degraded += 1;
        }
    }
    Some(counts)
}

/// This node, and the members that it is connected to.
fn reachable_members(handle: &Handle, state: &State) -> BTreeSet<NodeId> {
    let view = handle.view.load();
    let peers = view.peers.iter().filter(|peer| peer.is_reachable() && state.has_living(peer.node));
    peers.map(|peer| peer.node).chain([handle.node]).collect()
}

/// Whether fewer than `quorum` of the first `n` owners of a partition are reached.
fn lacks_owners(state: &State, reached: &BTreeSet<NodeId>, partition: PartitionId, n: u8, quorum: u8) -> bool {
    let owners = state.owners(partition, n);
    owners.iter().filter(|owner| reached.contains(owner)).count() < owners.len().min(quorum.into())
}

/// The warning about partitions that have fewer reachable owners than the R or W of a keyspace.
fn missing_owners_warning(state: &State, reached: &BTreeSet<NodeId>) -> Option<Warning> {
    let mut names_by_quorum: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for keyspace in state.keyspaces.values() {
        names_by_quorum.entry((keyspace.n, keyspace.r.max(keyspace.w))).or_default().push(&keyspace.name);
    }
    let mut partitions = BTreeSet::new();
    let mut names = Vec::new();
    for ((n, quorum), of_quorum) in names_by_quorum {
        let lacks = |partition: &_| lacks_owners(state, reached, *partition, n, quorum);
        let mut lacking = state.partitions().filter(lacks).peekable();
        names.extend(lacking.peek().map(|_| of_quorum).unwrap_or_default());
        partitions.extend(lacking);
    }
    let more = names.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| {
        let text = format!(
            "requests fail: {} of {} partitions have too few owners up for the R or W of these keyspaces: {}{more}. \
             Bring the missing nodes back",
            partitions.len(),
            state.partitions().count(),
            names[..names.len().min(NAMED_MAX)].join(", ")
        );
        Code::QuorumMissing.warn(text, "mks node list")
    })
}
