//! Asks the seed nodes (`--join`) and the members whether this node may start, before it starts Raft.

pub(crate) mod access;
pub(crate) mod new_log;
pub(crate) mod restore;

use super::codec::{decode, encode};
use super::identity::Identity;
use super::options::{Options, StartError};
use super::storage::AppliedState;
use super::wire::{Fetch, Kind, Status, WireError, request_status};
use futures_util::future::join_all;
use mks_logic::cluster::{KEEPER_WAIT_MS, State};
use mks_logic::model::id::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

const ANSWER_WAIT: Duration = Duration::from_millis(KEEPER_WAIT_MS);
/// A call that fails after this time has met silence, and no closed port or refused handshake.
const SLOW_FROM: Duration = Duration::from_secs(2);
/// The pause before the seeds that did not respond are queried again.
const PAUSE: Duration = Duration::from_millis(300);
/// While a bootstrap node waits for its seed nodes, it logs the unresponsive seeds at this interval.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A member and its address.
type Peer<'a> = (NodeId, &'a str);

/// The result of a status request to a seed address.
enum SeedStatus {
    /// The seed's node id and cluster id. That is zero if it has no cluster yet.
    Answered(Status),
    /// The seed rejected the request, with this reason.
    Refused(String),
    /// The seed node did not respond. The string describes the error.
    NoResponse(String),
}

/// Waits until every seed has reported that it belongs to no cluster. Otherwise a bootstrap node that lost its disk
/// would create a second cluster.
///
/// A silent seed can't be skipped: it may be a member that is still restarting.
///
/// # Errors
/// [`StartError::ClusterExists`] if a seed is in a cluster, or [`StartError::SeedRefused`] if a seed refuses the call.
pub(super) async fn check_no_cluster(options: &Options) -> Result<(), StartError> {
    let mut silent = others(options);
    let mut reported: Option<Instant> = None;
    loop {
        let mut why = String::new();
        for (address, seed) in query_all(options, &silent).await {
            match seed {
                SeedStatus::Answered(Status { cluster: 0, .. }) => silent.retain(|other| *other != address),
                SeedStatus::Answered(Status { cluster, .. }) => {
                    return Err(StartError::ClusterExists { address, cluster });
                }
                SeedStatus::Refused(reason) => return Err(StartError::SeedRefused { address, reason }),
                // Don't wait for a seed address that points to this node itself. This node does not serve calls yet, so
                // it can't respond.
                SeedStatus::NoResponse(_) if options.wire.is_own(&address).await => {
                    silent.retain(|other| *other != address)
                }
                SeedStatus::NoResponse(reason) => why = reason,
            }
        }
        if silent.is_empty() {
            return Ok(());
        }
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            reported = Some(Instant::now());
            let missing = silent.join(", ");
            info!(
                "before this node creates a cluster, it asks the addresses of --join whether one exists. Start {missing} \
                 as well, or remove addresses that do not exist from --join ({why})"
            );
        }
        sleep(PAUSE).await;
    }
}

/// Asks all seeds and all members of `state` whether this node may return to its cluster. Nodes that are
/// off or starting are skipped, because all nodes may start at the same time. A mark keeper among them refuses an old
/// copy later.
///
/// # Errors
/// - [`StartError::OtherCluster`] for a seed. A node with another cluster's data directory would ignore `--join`.
/// - [`StartError::StillRuns`] or [`StartError::OldCopy`] if the data directory is a copy.
/// - [`StartError::Removed`] or [`StartError::Recovered`] if the cluster was recovered meanwhile.
pub(super) async fn check_return(options: &Options, identity: &Identity, state: &State) -> Result<(), StartError> {
    let (seeds, ours) = (others(options), identity.cluster);
    let members = state.members.values().map(|member| member.addresses.peer.clone());
    let members = members.filter(|address| !address.is_empty() && *address != options.addresses.peer);
    let addresses: BTreeSet<String> = members.chain(seeds.clone()).collect();
    let living = state.members.iter().filter(|(node, _)| **node != options.node && state.has_living(**node));
    let keepers = Vec::from_iter(living.map(|(node, member)| (*node, member.addresses.peer.as_str())));
    let ask = async |address: String| {
        let seed = match keepers.iter().find(|(_, peer)| *peer == address && !options.accept_old_copy) {
            Some(keeper) => query_keeper(options, ours, *keeper, &keepers).await,
            None => query(options, &address).await,
        };
        (address, seed)
    };
    let answers = join_all(addresses.into_iter().map(ask)).await;
    if *options.marks.removal().borrow() {
        return Err(StartError::Removed(options.node));
    }
    for (address, seed) in answers {
        let SeedStatus::Answered(Status { node, cluster: theirs }) = seed else { continue };
        if theirs == ours && node == options.node {
            return Err(StartError::StillRuns { node, address });
        }
        if theirs == 0 || theirs == ours || state.generation.earlier_logs.contains(&theirs) {
            continue;
        }
        if let Some(first) = new_log::ask(options.wire.as_ref(), &address, identity).await {
            new_log::order(options.store.as_ref(), &first)?;
            return Err(StartError::Recovered);
        }
        if seeds.contains(&address) {
            return Err(StartError::OtherCluster { address, ours, theirs });
        }
    }
    options.marks.refusal().borrow().map_or(Ok(()), |old_copy| Err(old_copy.into()))
}

/// The seed addresses, without this node's own address.
fn others(options: &Options) -> Vec<String> {
    options.join.iter().filter(|address| **address != options.addresses.peer).cloned().collect()
}

async fn query_all(options: &Options, addresses: &[String]) -> Vec<(String, SeedStatus)> {
    join_all(addresses.iter().map(async |address| (address.clone(), query(options, address).await))).await
}

/// Asks a mark keeper for as long as its process is there and only slow. It may be the only one that knows an old copy.
///
/// The state of this node may be old, so the other `keepers` are asked in turn whether that one is still a member.
async fn query_keeper(options: &Options, log: u128, (node, address): Peer<'_>, keepers: &[Peer<'_>]) -> SeedStatus {
    let (mut reported, mut was_slow) = (Instant::now(), false);
    let mut others = keepers.iter().filter(|(other, _)| *other != node).cycle();
    loop {
        let began = Instant::now();
        let seed = query(options, address).await;
        // Calls share a connection, so the timeout of its handshake may end one of them early.
        let follows_slow = std::mem::replace(&mut was_slow, began.elapsed() >= SLOW_FROM);
        let is_slow = matches!(seed, SeedStatus::NoResponse(_)) && (was_slow || follows_slow);
        let is_decided = options.marks.refusal().borrow().is_some() || *options.marks.removal().borrow();
        if !is_slow || is_decided || !options.wire.is_listening(address).await {
            return seed;
        }
        if let Some((_, other)) = others.next()
            && let Some(latest) = fetch_state(options, other, log).await
            && latest.state.ends_wait_for_keeper(options.node, node)
        {
            return seed;
        }
        if reported.elapsed() >= REPORT_EVERY {
            reported = Instant::now();
            warn!(
                "this node does not start yet, because the member at {address} runs and does not answer. That member may \
                 know that this data directory is an outdated copy. Resume it, or stop its process"
            );
        }
    }
}

/// The latest state of the node at `address`, unless it follows another log than `cluster`. Zero stands for any log.
async fn fetch_state(options: &Options, address: &str, cluster: u128) -> Option<AppliedState> {
    let (status, _) = request_status(options.wire.as_ref(), address, ANSWER_WAIT).await.ok()?;
    if cluster != 0 && cluster != status.cluster {
        return None;
    }
    // This node may be no member, so it names the recipient.
    let request = Fetch { cluster: status.cluster, to: status.node, message: status.node };
    let body = encode("control message", &request).ok()?;
    let answer = options.wire.call(address, Kind::Fetch, body, ANSWER_WAIT).await.ok()?;
    AppliedState::decode(&decode::<Option<Vec<u8>>>("control answer", &answer).ok()??).ok()
}

async fn query(options: &Options, address: &str) -> SeedStatus {
    match request_status(options.wire.as_ref(), address, ANSWER_WAIT).await {
        Ok((status, _)) => SeedStatus::Answered(status),
        Err(WireError::Refused(reason)) => SeedStatus::Refused(reason),
        Err(WireError::Timeout) => SeedStatus::NoResponse(format!("{address} does not answer")),
        Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
            SeedStatus::NoResponse(error.to_string())
        }
    }
}
