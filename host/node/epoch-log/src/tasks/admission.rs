//! Admits a node to the cluster, at its first start and after each restart. Each time, the cluster gives the node a new
//! incarnation number.

use super::addresses::{AddressConflict, check_addresses, discover, original_runs};
use super::fence::old_release;
use crate::identity::confirm_boot_id;
use crate::interface::Fence;
use crate::propose::WriteError;
use crate::seeds::access::lacks_access_control;
use crate::seeds::new_log::waits_for;
use crate::shared::{SharedLog, wait_for_change};
use crate::storage::blocking;
use crate::wire::{Join, Joined, Kind, Refused, Release, WireError};
use mks_logic::cluster::{ADDRESSES_MOVE_LEVEL, Applied, Entry, Refusal, State};
use mks_os::clock::wall_ms;
use mks_pacing::Backoff;
use openraft::BasicNode;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// The timeout of a join request.
const ANSWER_WAIT: Duration = Duration::from_secs(8);
/// The initial and maximum delay of the exponential backoff between rounds of join requests.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The time between two log lines that report why this node is still waiting to join the cluster.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// After the leader accepts this node's join request, the node waits this long for the join entry to reach its local
/// epoch log. On a timeout, the node sends another join request.
const ARRIVAL_WAIT: Duration = Duration::from_secs(10);
/// The timeout for adding a Raft learner. After a timeout, the leader's reconciliation loop retries.
const LEARNER_WAIT: Duration = Duration::from_secs(3);

/// Sends join requests until the cluster has admitted this node's current process, or has rejected the node
/// permanently.
pub(crate) async fn join(core: Arc<SharedLog>) {
    let started = Instant::now();
    let mut reported = started - REPORT_EVERY;
    let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
    let mut state = core.state.clone();
    let mut reported_addresses = BTreeSet::new();
    while !is_granted(&core, &state.borrow_and_update()) {
        match try_join(&core, &mut reported_addresses).await {
            Ok(()) => {
                let deadline = Instant::now() + ARRIVAL_WAIT;
                while Instant::now() < deadline && !is_granted(&core, &state.borrow_and_update()) {
                    wait_for_change(&mut state, deadline).await;
                }
                continue;
            }
            Err(JoinError::Refused(refused)) => return core.fence(Fence::MustStop(refused.to_string())),
            Err(JoinError::Broken(reason)) => return core.fence(Fence::MustStop(reason)),
            Err(JoinError::Later(reason)) => {
                if reported.elapsed() >= REPORT_EVERY {
                    reported = Instant::now();
                    let waited_s = started.elapsed().as_secs();
                    info!(waited_s, "waiting for the cluster to admit this node: {reason}");
                }
            }
        }
        wait_for_change(&mut state, Instant::now() + backoff.next_pause()).await;
    }
    let boot_id = core.boot_id;
    let kept = blocking(&core.options.store, move |store| confirm_boot_id(store, boot_id)).await;
    let _ = kept.inspect_err(
        |error| warn!(%error, "can't remove the ids of this node's earlier starts from the data directory"),
    );
    let member = state.borrow().members.get(&core.options.node).map(|member| member.incarnation);
    info!(incarnation = member.map_or(0, |incarnation| incarnation.0), "the cluster has admitted this node");
    keep_addresses(&core).await;
}

/// Sends a new join request whenever the epoch log lists the wrong addresses for this node. That happens if another
/// member took over one of the addresses while this node was unreachable.
async fn keep_addresses(core: &Arc<SharedLog>) {
    let mut state = core.state.clone();
    let mut reported_addresses = BTreeSet::new();
    let mut reported = false;
    loop {
        let member = state.borrow_and_update().members.get(&core.options.node).cloned();
        let lost = member.is_some_and(|m| m.boot_id == core.boot_id && m.addresses != core.options.addresses);
        if !lost {
            reported = false;
            if state.changed().await.is_err() {
                return;
            }
            continue;
        }
        if let Err(JoinError::Refused(refused)) = try_join(core, &mut reported_addresses).await
            && !std::mem::replace(&mut reported, true)
        {
            warn!("the epoch log has other addresses for this node, and refuses its current ones: {refused}");
        }
        wait_for_change(&mut state, Instant::now() + PAUSE_MAX).await;
    }
}

/// Repeats the check of access control with the first state that is surely current. Before Raft started, the cluster
/// may not have formed yet, or no other node may have answered.
pub(crate) async fn check_access_control(core: Arc<SharedLog>) {
    let mut states = core.state.clone();
    let current = states.wait_for(|state| is_granted(&core, state) && state.ring.is_some()).await;
    if current.is_ok_and(|state| core.options.needs_access_control && lacks_access_control(&state)) {
        core.fence(Fence::NoAccessControl);
    }
}

/// Whether `state` has admitted this process.
pub(super) fn is_granted(core: &SharedLog, state: &State) -> bool {
    state.members.get(&core.options.node).is_some_and(|member| member.boot_id == core.boot_id)
}

/// Why a round of join requests did not admit this node.
enum JoinError {
    Refused(Refused),
    /// This node's own store failed.
    Broken(String),
    Later(String),
}

/// Asks each reachable node in turn to admit this node, until one accepts or refuses. A Raft leader asks itself first.
/// Collects the member addresses that it learns in `reported_addresses`.
async fn try_join(core: &Arc<SharedLog>, reported_addresses: &mut BTreeSet<String>) -> Result<(), JoinError> {
    let options = &core.options;
    let join = Join {
        cluster: *core.cluster.borrow(),
        node: options.node,
        directory: core.identity().directory,
        boot_id: core.boot_id,
        addresses: options.addresses.clone(),
        zone: options.zone.clone(),
        weight: options.weight,
        forwarded: false,
        boot_ids: core.boot_ids.clone(),
    };
    let mut reason = "no other node is known yet".to_owned();
    if core.is_leader() {
        match accept(core, admit(core, &join, core.release()).await).await {
            Err(JoinError::Later(why)) => reason = why,
            done => return done,
        }
    }
    let (reachable, last_error) = discover(core, reported_addresses).await;
    reason = last_error.unwrap_or(reason);
    for address in reachable {
        let answer = match core.call(&address, Kind::Join, &(&join, core.release()), ANSWER_WAIT).await {
            Ok(joined) => accept(core, joined).await,
            Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
                Err(JoinError::Later(error.to_string()))
            }
            Err(error) => Err(JoinError::Later(format!("{address}: {error}"))),
        };
        match answer {
            Err(JoinError::Later(why)) => reason = why,
            done => return done,
        }
    }
    Err(JoinError::Later(reason))
}

/// Handles the response to a join request. Stores the cluster id if this node has joined for the first time.
async fn accept(core: &Arc<SharedLog>, joined: Joined) -> Result<(), JoinError> {
    match joined {
        Joined::Admitted { cluster, .. } if *core.cluster.borrow() == 0 => {
            core.adopt(cluster).await.map_err(|error| JoinError::Broken(error.to_string()))
        }
        Joined::Admitted { .. } => Ok(()),
        Joined::Refused(refused) => Err(JoinError::Refused(refused)),
        Joined::Later(reason) => Err(JoinError::Later(reason)),
    }
}

/// Serves a join request: the leader admits the sender, and any other node forwards the request to the leader.
pub(crate) async fn receive(core: &Arc<SharedLog>, join: Join, release: Release) -> Joined {
    let me = core.options.node;
    let state = core.state.borrow().clone();
    if state.generation.earlier_logs.contains(&join.cluster) {
        return match waits_for(&state, join.cluster, join.node, join.directory) {
            true => Joined::Later(format!("{me} follows the epoch log of a recovery")),
            false if state.has_living(join.node) => Joined::Refused(Refusal::RolledBack { node: join.node }.into()),
            false => Joined::Refused(Refusal::Removed { node: join.node }.into()),
        };
    }
    if original_runs(core, &join).await {
        return Joined::Refused(Refusal::RolledBack { node: join.node }.into());
    }
    // Record the joining node's address first, as it may be new. The leader may need that node's vote to admit it, and
    // a follower's last known leader may be that node.
    core.discovered.record_join(&state, &join);
    if core.is_leader() {
        return admit(core, &join, release).await;
    }
    let Some((_, leader)) = core.leader_address() else {
        return Joined::Later(format!("{me} knows no leader yet"));
    };
    if join.forwarded {
        return Joined::Later(format!("{me} is no longer the leader"));
    }
    let forwarded = Join { forwarded: true, ..join };
    match core.call(&leader, Kind::Join, &(forwarded, release), ANSWER_WAIT).await {
        Ok(joined) => joined,
        Err(error) => Joined::Later(format!("{me} asked the leader at {leader}: {error}")),
    }
}

/// Admits a joining node: commits the join to the epoch log, and adds the node as a Raft learner. Runs on the leader,
/// for one join at a time.
async fn admit(core: &Arc<SharedLog>, join: &Join, release: Release) -> Joined {
    let Ok(_one_at_a_time) = timeout(ANSWER_WAIT, core.admissions.lock()).await else {
        return Joined::Later("many nodes are joining".to_owned());
    };
    let ours = core.state.borrow().log_id();
    if ours == 0 {
        return Joined::Later("the cluster is being created".to_owned());
    }
    if join.cluster != 0 && join.cluster != ours {
        return Joined::Refused(Refused::OtherCluster { ours, theirs: join.cluster });
    }
    // Reject a node whose release is too old for the cluster's protocol version.
    //
    // If the version rises just after this check, the node can't apply the epoch log. It then asks to join again, and
    // is rejected.
    let level = core.state.borrow().level;
    if release.level < level {
        return Joined::Refused(Refusal::Invalid(old_release(join.node, level, release.level)).into());
    }
    if level >= ADDRESSES_MOVE_LEVEL {
        let state = core.state.borrow().clone();
        match check_addresses(core, &state, join).await {
            Ok(()) => {}
            Err(AddressConflict::InUse(refusal)) => return Joined::Refused(refusal.into()),
            Err(AddressConflict::Unproven(reason)) => return Joined::Later(reason),
        }
    }
    let entry = Entry::Open {
        node: join.node,
        directory: join.directory,
        boot_id: join.boot_id,
        addresses: join.addresses.clone(),
        zone: join.zone.clone(),
        weight: join.weight,
        boot_ids: join.boot_ids.clone(),
    };
    match core.write(entry.signed(join.node.to_string(), wall_ms())).await {
        Ok((Ok(Applied::Opened(incarnation)), _)) => {
            add_learner(core, join.node.0, &join.addresses.peer).await;
            Joined::Admitted { cluster: ours, incarnation }
        }
        Ok((Ok(other), _)) => Joined::Later(format!("the epoch log answered {other:?} to a request to join")),
        Ok((Err(refusal), _)) => Joined::Refused(refusal.into()),
        Err(WriteError::NotNow) => Joined::Later("the leader has no majority".to_owned()),
        Err(WriteError::Unconfirmed) => Joined::Later("the leader could not confirm it in time".to_owned()),
    }
}

/// Adds a member as a Raft learner. If that fails, the reconciliation loop retries.
pub(super) async fn add_learner(core: &SharedLog, node: u64, address: &str) {
    if core.metrics().membership_config.membership().get_node(&node).is_some() {
        return;
    }
    let learner = BasicNode::new(address);
    match timeout(LEARNER_WAIT, core.raft.add_learner(node, learner, false)).await {
        Ok(Ok(_)) => info!(node, "a node follows the epoch log"),
        Ok(Err(error)) => warn!(node, %error, "a node can't follow the epoch log yet"),
        Err(_) => warn!(node, "a node can't follow the epoch log yet: no majority confirmed it in time"),
    }
}
