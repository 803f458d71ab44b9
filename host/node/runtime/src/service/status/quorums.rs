//! Explains missing quorums: of replicas for this node's requests, and of Raft voters for configuration changes.

use super::regions::{failure_causes, lacks_majority, reachable_members};
use crate::service::handle::Handle;
use mks_format::fault::{Fault, Reason};
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{Copies, State};
use mks_logic::coordinator::availability::Availability;
use mks_logic::model::id::{KeyspaceId, NodeId, PartitionId};
use mks_logic::protocol::error::OpError;
use mks_proto::v1::PartitionCounts;
use std::collections::{BTreeMap, BTreeSet};

/// The most keyspaces that one warning lists.
const NAMED_MAX: usize = 3;

/// Converts the error of a client's request. If owners were missing, adds the causes that this node can see.
pub(crate) fn request_fault(handle: &Handle, error: OpError) -> Fault {
    if matches!(error, OpError::Busy { .. }) && handle.calls.is_closed() {
        return Fault::stopping();
    }
    let mut fault = Fault::from(error);
    if !matches!(fault.reason, Reason::QuorumLost | Reason::Timeout | Reason::NoOwner) {
        return fault;
    }
    for cause in failure_causes(handle, &handle.state.load()) {
        fault.message = format!("{}. {cause}", fault.message);
    }
    fault
}

/// Returns the warnings about lost quorums. Unreachable peers are ignored until this node is ready, because it may
/// still be connecting to them.
pub(super) fn warnings(handle: &Handle, state: &State, is_ready: bool) -> Vec<Warning> {
    let reached = reachable_members(handle, state);
    let log = handle.epoch_log.status();
    // Check that this node reaches a majority of the Raft voters. A leader keeps its role even after losing the
    // majority.
    let is_alone = is_ready && lacks_majority(handle, &reached);
    // Warn about a missing Raft leader only after this node has loaded its epoch log. Until then, the voters are
    // unknown.
    let no_leader = state.cluster != 0 && log.leader.is_none_or(|leader| leader == handle.node && is_alone);
    let text = "the epoch log has no leader: the configuration of the cluster can't change until a majority of the \
                voters is up. Requests for data need no leader";
    let missing = is_ready.then(|| missing_owners_warning(state, handle.node, &reached)).flatten();
    let steps = vec![
        "Start the voters that are down. If most are lost for good, or have lost their epoch log: mks recover --plan"
            .to_owned(),
    ];
    missing
        .into_iter()
        .chain(no_leader.then(|| Warning { steps, ..Code::NoLeader.warn(text, "mks node list") }))
        .collect()
}

/// The steps of these warnings change the configuration. Without a majority, only that of `NO_LEADER` works.
pub(super) fn drop_steps_that_need_a_leader(handle: &Handle, state: &State, warnings: &mut [Warning]) {
    const NEED_LEADER: [Code; 5] =
        [Code::NodeDown, Code::RegionCut, Code::QuorumMissing, Code::CopiesLowered, Code::RegionHoldsMajority];
    let has_no_leader = warnings.iter().any(|warning| warning.code == Code::NoLeader.word());
    if has_no_leader && lacks_majority(handle, &reachable_members(handle, state)) {
        let needs_leader = |warning: &&mut Warning| NEED_LEADER.iter().any(|code| code.word() == warning.code);
        warnings.iter_mut().filter(needs_leader).for_each(|warning| warning.steps.clear());
    }
}

/// Counts the partitions by how many of their owners this node reaches, and are not being rebuilt.
/// `None` until this node serves requests.
pub fn partition_counts(handle: &Handle) -> Option<PartitionCounts> {
    let state = handle.state.load();
    if state.ring.is_none() || !handle.lifecycle.is_running() {
        return None;
    }
    let reached = reachable_members(handle, &state);
    let mut counts = PartitionCounts::default();
    let failing =
        failing_partitions(&Availability { home: state.regions.of(handle.node), reached: &reached }.outages(&state));
    let widest = state.keyspaces.values().map(|keyspace| keyspace.n).max().unwrap_or(0);
    let is_whole = |owner: &NodeId, partition| {
        reached.contains(owner) && state.is_complete(*owner, partition) && !state.rebuilds.turns.contains(owner)
    };
    for partition in state.partitions() {
        if failing.contains(&partition) {
            counts.unavailable += 1;
        } else if state.owners(partition, widest).iter().all(|owner| is_whole(owner, partition)) {
            counts.whole += 1;
        } else {
            counts.degraded += 1;
        }
    }
    Some(counts)
}

fn failing_partitions(outages: &BTreeMap<KeyspaceId, BTreeSet<PartitionId>>) -> BTreeSet<PartitionId> {
    outages.values().flatten().copied().collect()
}

/// The step that takes back the running change of a keyspace's N, R or W.
fn take_back_step(state: &State, id: KeyspaceId) -> Option<String> {
    let can_return = state.change.as_ref()?.closing.is_none();
    let (Copies { n, r, w }, _) = state.copies(id).filter(|(now, next)| can_return && now != next)?;
    let name = &state.keyspaces.get(&id)?.name;
    Some(format!("Or undo the change in progress: mks keyspace alter {name} --n {n} --r {r} --w {w}"))
}

/// The warning about partitions that lack a quorum for the requests of `me`.
fn missing_owners_warning(state: &State, me: NodeId, reached: &BTreeSet<NodeId>) -> Option<Warning> {
    let home = state.regions.of(me);
    let outages = Availability { home, reached }.outages(state);
    let partitions = failing_partitions(&outages);
    let names: Vec<&str> = outages.keys().map(|id| state.keyspaces[id].name.as_str()).collect();
    let place = state.regions.get(home).map(|region| format!(" in region {:?}", region.name)).unwrap_or_default();
    let more = names.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| {
        let text = format!(
            "requests fail{place}: {} of {} partitions have too few owners up for the R or W of these keyspaces: {}{more}. \
             Bring the missing nodes back",
            partitions.len(),
            state.partitions().count(),
            names[..names.len().min(NAMED_MAX)].join(", ")
        );
        let steps = outages.keys().filter_map(|id| take_back_step(state, *id)).take(NAMED_MAX).collect();
        Warning { steps, ..Code::QuorumMissing.warn(text, "mks node list") }
    })
}
