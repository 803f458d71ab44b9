//! Gives a node that has lost its epoch log an identity, a state and a vote again, before Raft starts.
//!
//! The node needs a bound on what it has acknowledged: from another member, or else its [`OwnBound`].

use crate::codec::{decode, encode};
use crate::identity::{Identity, member_file};
use crate::options::{Options, StartError};
use crate::storage::{Acknowledged, AppliedState, LogCopy, LogId, Vote, forget_vote};
use crate::wire::{Kind, PROBE_WAIT, Permit, RebuildCall, Wire};
use anyhow::Context as _;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use mks_logic::cluster::{OwnBound, State, WithoutLeader};
use mks_logic::model::id::NodeId;
use mks_os::clock::wall_ms;
use openraft::CommittedLeaderId;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// How long a node waits for a leader before it relies on its own files. Those may be of an old copy.
const LEADER_WAIT: Duration = Duration::from_secs(8);
const ANSWER_WAIT: Duration = Duration::from_secs(12);
const PAUSE: Duration = Duration::from_millis(300);
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Replaces the epoch log in the store. Returns the last entry that this node may have acknowledged.
pub(crate) async fn restore(options: &Options) -> Result<Option<LogId>, StartError> {
    let node = options.node;
    let known = options.directory.as_deref().and_then(member_file::read);
    if let Some((identity, _)) = known.as_ref().filter(|(identity, _)| identity.node != node) {
        return Err(StartError::OtherNode { directory_of: identity.node, node });
    }
    let own_vote = if known.is_some() { options.directory.as_deref().and_then(Acknowledged::read) } else { None };
    let mut addresses = peers(node, &options.join, known.as_ref().map(|(_, applied)| &*applied.state));
    addresses.remove(&options.addresses.peer);
    let known =
        known.zip(options.directory.as_deref()).map(|((_, applied), directory)| LogCopy::of(applied, directory));
    let cluster = known.as_ref().map(|known| known.applied.state.log_id());
    let alone = known.and_then(|known| without_leader(node, known, own_vote));
    let (copy, acknowledged) = match alone {
        None if addresses.is_empty() => return Err(StartError::NoCluster),
        None => ask_leader(options, addresses, cluster).await?,
        Some(alone) if addresses.is_empty() => alone,
        Some(alone) => timeout(LEADER_WAIT, ask_leader(options, addresses, cluster)).await.unwrap_or(Ok(alone))?,
    };
    // After a recovery, the votes and the entries of the old log bind nobody.
    let own_vote = own_vote.filter(|_| cluster == Some(copy.applied.state.log_id()));
    let Acknowledged { vote, last_log } = acknowledged.merged(own_vote.unwrap_or_default());
    // With a committed vote for itself, the node would go on as the leader of that term.
    copy.restore(options.store.as_ref(), Vote { committed: false, ..vote })?;
    let applied = copy.applied;
    let directory = applied.state.members.get(&node).map_or(0, |member| member.directory);
    Identity { node, directory, cluster: applied.state.log_id(), founder: false }.save(options.store.as_ref())?;
    Ok(last_log)
}

/// The addresses of the `seeds` and of the members in `state`, without that of `node`.
fn peers(node: NodeId, seeds: &[String], state: Option<&State>) -> BTreeSet<String> {
    let members = state.into_iter().flat_map(|state| state.members.values()).map(|member| &member.addresses.peer);
    let own = state.and_then(|state| state.members.get(&node)).map(|member| &member.addresses.peer);
    members.chain(seeds).filter(|address| !address.is_empty() && Some(*address) != own).cloned().collect()
}

/// What a node can start from without a leader. The only voter gives up the entries that it has lost.
fn without_leader(node: NodeId, copy: LogCopy, acknowledged: Option<Acknowledged>) -> Option<(LogCopy, Acknowledged)> {
    let bound = acknowledged.map_or(OwnBound::Unknown, |own| match own.last_log {
        Some(last) if own.last_log > copy.last_log() => OwnBound::Beyond(last.index),
        _ => OwnBound::Reached,
    });
    let is_only_voter = copy.applied.membership.voter_ids().eq([node.0]);
    let lost = match bound.without_leader(copy.applied.applied.map_or(0, |last| last.index), is_only_voter) {
        WithoutLeader::Wait => return None,
        WithoutLeader::Resume => return Some((copy, acknowledged?)),
        WithoutLeader::Skip(lost) => lost,
    };
    let mut known = copy.applied;
    let applied = known.applied?;
    let last = acknowledged.and_then(|own| own.last_log).unwrap_or(LogId { index: applied.index + lost, ..applied });
    warn!("this node is the only voter, and may have lost the latest configuration changes. See `mks epoch`");
    Arc::make_mut(&mut known.state).skip_lost_entries(node, lost);
    // No learner has an entry with this index, so each gets a snapshot.
    known.applied = Some(LogId { index: last.index + 1, ..last });
    let acknowledged = Acknowledged { vote: Vote::new(last.leader_id.term + lost, node.0), last_log: known.applied };
    Some((LogCopy { applied: known, entries: Vec::new() }, acknowledged))
}

/// Lets a stopped node that has lost its file with the vote start without a leader, so that it can be recovered.
///
/// # Errors
/// If the data directory does not have the cluster state, or can't be written.
pub fn assume_vote(directory: &Path) -> anyhow::Result<()> {
    let (Identity { node, .. }, known) = member_file::read(directory).context(
        "no copy of the cluster state is left on this disk, so this node can't be a survivor. Nothing was changed; \
         recover the other nodes, or restore a backup",
    )?;
    if Acknowledged::read(directory).is_none() {
        let applied = known.applied.unwrap_or_default();
        let (term, index) = OwnBound::assumed(applied.leader_id.term, applied.index, wall_ms());
        let last_log = Some(LogId::new(CommittedLeaderId::new(term, node.0), index));
        let assumed = Acknowledged { vote: Vote::new(term, node.0), last_log };
        forget_vote(directory).and_then(|()| assumed.write(directory, &[])).context("can't write the file `vote`")?;
    }
    Ok(())
}

/// Asks until a node of the log `cluster`, or of a later one, gives a permit.
async fn ask_leader(
    options: &Options,
    mut addresses: BTreeSet<String>,
    cluster: Option<u128>,
) -> Result<(LogCopy, Acknowledged), StartError> {
    let request = RebuildCall::Permit(options.node);
    let ask = async |address: String, pause| {
        sleep(pause).await;
        (call(options.wire.as_ref(), &address, request, ANSWER_WAIT).await, address)
    };
    let mut answers: FuturesUnordered<_> =
        addresses.iter().map(|address| ask(address.clone(), Duration::ZERO)).collect();
    let mut reported = Instant::now();
    loop {
        let (answer, address) = answers.next().await.ok_or(StartError::NoCluster)?;
        let why = match answer {
            Ok(Permit::Given { state, acknowledged }) => {
                let applied = AppliedState::decode(&state).map_err(|error| StartError::Raft(error.to_string()))?;
                return match (cluster, applied.state.log_id()) {
                    (Some(ours), theirs)
                        if ours != theirs && !applied.state.generation.earlier_logs.contains(&ours) =>
                    {
                        Err(StartError::OtherCluster { address, ours, theirs })
                    }
                    _ => Ok((LogCopy { applied, entries: Vec::new() }, acknowledged)),
                };
            }
            Ok(Permit::Refused(reason)) => return Err(StartError::NoRebuild(reason)),
            Ok(Permit::Later { leader }) => {
                let new = leader.filter(|leader| addresses.insert(leader.clone()));
                answers.extend(new.map(|leader| ask(leader, Duration::ZERO)));
                format!("{address} is not a leader that a majority follows")
            }
            Err(why) => why,
        };
        if reported.elapsed() >= REPORT_EVERY {
            reported = Instant::now();
            info!(
                "this node has lost its epoch log, and waits for a majority of the other voters: {why}. If they will \
                 never return, stop it, and run `mks storage rebuild --lost-majority` before `mks recover`"
            );
        }
        answers.push(ask(address, PAUSE));
    }
}

/// Whether one of the `seeds` or of the members in `state` knows that an operator has asked to rebuild `node`.
pub async fn is_rebuild_requested(wire: &dyn Wire, node: NodeId, seeds: &[String], state: Option<&State>) -> bool {
    let addresses = peers(node, seeds, state);
    let ask = |address| call(wire, address, RebuildCall::IsRequested(node), PROBE_WAIT);
    join_all(addresses.iter().map(String::as_str).map(ask)).await.contains(&Ok(true))
}

async fn call<A: DeserializeOwned>(
    wire: &dyn Wire,
    address: &str,
    request: RebuildCall,
    limit: Duration,
) -> Result<A, String> {
    let body = encode("control message", &request).map_err(|error| error.to_string())?;
    let answer = wire.call(address, Kind::Rebuild, body, limit).await.map_err(|error| format!("{address}: {error}"))?;
    decode("control answer", &answer).map_err(|error| error.to_string())
}
