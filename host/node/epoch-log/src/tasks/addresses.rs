//! Address discovery: finds members whose addresses in the epoch log are outdated.
//!
//! After a restart, every node may have a new address, or one that another member had, as with pods or DHCP leases.
//! With the old addresses, no leader could be elected to write the new ones to the log. So a node that waits to join or
//! rejoin the cluster probes every address that it knows.
//!
//! **An address belongs to the member that responds there.** The cluster key authenticates the member, and the response
//! names its node and its cluster.

use crate::network::discovered::PROBES_MAX;
use crate::shared::SharedLog;
use crate::wire::{Join, Process, Status, WireError, request_status};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mks_logic::cluster::{Member, Refusal, State};
use mks_logic::model::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The timeout of a status request that probes which node listens at a peer address.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// To find the cluster, this node probes several addresses at once. This is how long it waits for the remaining probes
/// after the first response.
const LATER_WAIT: Duration = Duration::from_millis(500);

/// How long a member has to answer before another process may take its place. It delays a node that has moved.
const ORIGINAL_WAIT: Duration = Duration::from_secs(1);

type ProbeResult = Result<(Status, Process), WireError>;

/// Probes addresses in this order of preference: the leader, the seed nodes, addresses reported by other nodes, and the
/// members. Returns the responding addresses in that order, and the last error.
pub(super) async fn discover(core: &SharedLog, reported: &mut BTreeSet<String>) -> (Vec<String>, Option<String>) {
    let state = core.state.borrow().clone();
    let leader = core.leader_address().map(|(_, leader)| leader);
    let found = state.members.keys().filter_map(|node| core.discovered.address(&state, *node));
    let logged = state.members.values().map(|member| member.addresses.peer.clone());
    let mut known = BTreeSet::from([core.options.addresses.peer.clone(), String::new()]);
    let seeds = core.options.join.iter().cloned();
    let addresses: Vec<String> = leader
        .into_iter()
        .chain(seeds)
        .chain(std::mem::take(reported))
        .chain(found)
        .chain(logged)
        .filter(|address| known.insert(address.clone()))
        .take(PROBES_MAX)
        .collect();
    let start_probe = |(position, address)| probe(core, position, address);
    let mut answers: FuturesUnordered<_> = addresses.into_iter().enumerate().map(start_probe).collect();
    let mut reachable = BTreeMap::new();
    let mut last_error = None;
    let mut deadline = Instant::now() + ANSWER_WAIT;
    while let Ok(Some((position, address, answer))) = timeout_at(deadline, answers.next()).await {
        match answer {
            // The log from before a recovery has no say, even if its majority is back.
            Ok((status, _)) if state.generation.earlier_logs.contains(&status.cluster) => {}
            Ok((status, process)) => {
                if status.cluster == state.log_id() && status.cluster != 0 {
                    core.discovered.record(&state, status.node, &address);
                }
                reported.extend(process.others);
                reachable.insert(position, address);
                deadline = deadline.min(Instant::now() + LATER_WAIT);
            }
            Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
                last_error = Some(error.to_string())
            }
            Err(error) => last_error = Some(format!("{address}: {error}")),
        }
    }
    (reachable.into_values().collect(), last_error)
}

async fn probe(core: &SharedLog, position: usize, address: String) -> (usize, String, ProbeResult) {
    let answer = request_status(core.options.wire.as_ref(), &address, ANSWER_WAIT).await;
    (position, address, answer)
}

/// Checks whether a joining node may use an address that is registered to another member. The Raft leader checks this
/// before it writes the joining node's addresses to the epoch log.
///
/// # Errors
/// If the other member still runs with that address, or the joining node does not respond at its own address.
pub(super) async fn check_addresses(core: &SharedLog, state: &State, join: &Join) -> Result<(), AddressConflict> {
    let others = state.sharing(join.node, &join.addresses);
    if others.is_empty() {
        return Ok(());
    }
    let wire = core.options.wire.as_ref();
    let node = join.node;
    let address = &join.addresses.peer;
    let holders = others.into_iter().map(|(other, address)| held_by(core, state, join, other, address));
    let (held, own) = tokio::join!(join_all(holders), request_status(wire, address, ANSWER_WAIT));
    if let Some(refusal) = held.into_iter().flatten().next() {
        return Err(AddressConflict::InUse(refusal));
    }
    match own {
        Ok((_, process)) if process.release.boot_id == join.boot_id => Ok(()),
        Ok((status, _)) => Err(AddressConflict::Unproven(format!("{} answers at {address}, not {node}", status.node))),
        Err(error) => Err(AddressConflict::Unproven(format!("{node} does not answer at {address} yet: {error}"))),
    }
}

/// Whether the member that `join` is for still runs as another process. The joining process is then a clone.
pub(super) async fn original_runs(core: &SharedLog, join: &Join) -> bool {
    let member = core.state.borrow().members.get(&join.node).cloned();
    match member.filter(|member| member.directory == join.directory && member.boot_id != join.boot_id) {
        Some(member) => still_runs(core, &member).await,
        None => false,
    }
}

/// Whether the admitted process of a member answers.
pub(super) async fn still_runs(core: &SharedLog, member: &Member) -> bool {
    let answer = request_status(core.options.wire.as_ref(), &member.addresses.peer, ORIGINAL_WAIT).await;
    answer.is_ok_and(|(_, process)| process.release.boot_id == member.boot_id)
}

/// Refuses the join if the joining node wants an `address` that the member `other` is still using.
async fn held_by(core: &SharedLog, state: &State, join: &Join, other: NodeId, address: &str) -> Option<Refusal> {
    let member = state.members.get(&other)?;
    let boot_id = if other == core.options.node {
        core.boot_id
    } else {
        let recorded = &member.addresses.peer;
        let (status, process) = request_status(core.options.wire.as_ref(), recorded, ANSWER_WAIT).await.ok()?;
        if status.node == other { process.release.boot_id } else { 0 }
    };
    (boot_id == member.boot_id).then(|| Refusal::address_taken(join.node, address, other))
}

/// Why the leader does not accept the addresses that a joining node advertises.
pub(super) enum AddressConflict {
    /// Another running member uses an address that the joining node advertises.
    InUse(Refusal),
    /// The joining process has not responded at its peer address yet.
    Unproven(String),
}
