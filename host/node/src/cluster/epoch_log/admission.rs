//! Bringing a node in: for the first time, or again after a restart, which asks for a new incarnation.

use super::addresses::{Taken, look_around, may_take};
use super::fence::old_release;
use super::identity::keep_opening;
use super::interface::Fence;
use super::propose::WriteError;
use super::shared::{Core, changed};
use super::storage::blocking;
use super::wire::{Join, Joined, Kind, Refused, Release, WireError};
use crate::os::clock::wall_ms;
use mks_logic::cluster::{ADDRESSES_MOVE_LEVEL, Applied, Entry, Refusal, State};
use openraft::BasicNode;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// How long one node may take to answer a request to join.
const ANSWER_WAIT: Duration = Duration::from_secs(8);
/// Pause after a round in which nobody let us in: it doubles up to the longer one.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Between two lines in the log that say why we still wait.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// How long the log may take to bring us the entry that let us in, before we ask again.
const ARRIVAL_WAIT: Duration = Duration::from_secs(10);
/// How long a change of Raft's membership may take before the steward takes over.
const LEARNER_WAIT: Duration = Duration::from_secs(3);

/// Asks until this opening has its incarnation in the state, or is refused for good.
pub(super) async fn join(core: Arc<Core>) {
    let started = Instant::now();
    let mut reported = started - REPORT_EVERY;
    let mut pause = PAUSE_FIRST;
    let mut state = core.state.clone();
    let mut heard_of = BTreeSet::new();
    while !is_granted(&core, &state.borrow_and_update()) {
        match ask_around(&core, &mut heard_of).await {
            Ok(()) => {
                let deadline = Instant::now() + ARRIVAL_WAIT;
                while Instant::now() < deadline && !is_granted(&core, &state.borrow_and_update()) {
                    changed(&mut state, deadline).await;
                }
                continue;
            }
            Err(Answer::Refused(refused)) => return core.fence(Fence::MustStop(refused.to_string())),
            Err(Answer::Broken(reason)) => return core.fence(Fence::MustStop(reason)),
            Err(Answer::Later(reason)) => {
                if reported.elapsed() >= REPORT_EVERY {
                    reported = Instant::now();
                    let waited_s = started.elapsed().as_secs();
                    info!(waited_s, "waiting for the cluster to admit this node: {reason}");
                }
            }
        }
        changed(&mut state, Instant::now() + pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
    let opening = core.opening;
    let kept = blocking(&core.options.store, move |store| keep_opening(store, opening)).await;
    let _ = kept.inspect_err(|error| warn!(%error, "the data directory still lists earlier starts of this node"));
    let member = state.borrow().members.get(&core.options.node).map(|member| member.incarnation);
    info!(incarnation = member.map_or(0, |incarnation| incarnation.0), "the cluster has admitted this node");
    keep_addresses(&core).await;
}

/// Another member can get an address of this node in the log while no other node reaches this one. Then this node says
/// again where it listens.
async fn keep_addresses(core: &Arc<Core>) {
    let mut state = core.state.clone();
    let (mut heard_of, mut reported) = (BTreeSet::new(), false);
    loop {
        let member = state.borrow_and_update().members.get(&core.options.node).cloned();
        let lost = member.is_some_and(|m| m.opening == core.opening && m.addresses != core.options.addresses);
        if !lost {
            reported = false;
            if state.changed().await.is_err() {
                return;
            }
            continue;
        }
        if let Err(Answer::Refused(refused)) = ask_around(core, &mut heard_of).await
            && !std::mem::replace(&mut reported, true)
        {
            warn!("the epoch log has other addresses for this node, and refuses its current ones: {refused}");
        }
        changed(&mut state, Instant::now() + PAUSE_MAX).await;
    }
}

fn is_granted(core: &Core, state: &State) -> bool {
    state.members.get(&core.options.node).is_some_and(|member| member.opening == core.opening)
}

/// Why a round brought nothing.
enum Answer {
    Refused(Refused),
    /// Our own store failed.
    Broken(String),
    Later(String),
}

/// One round: this node if it leads, then every node that answers, until one lets us in. `heard_of`: where other nodes
/// have found members.
async fn ask_around(core: &Arc<Core>, heard_of: &mut BTreeSet<String>) -> Result<(), Answer> {
    let options = &core.options;
    let join = Join {
        cluster: *core.cluster.borrow(),
        node: options.node,
        directory: core.identity().directory,
        opening: core.opening,
        addresses: options.addresses.clone(),
        zone: options.zone.clone(),
        weight: options.weight,
        handed_on: false,
        openings: core.openings.clone(),
    };
    let mut reason = "no other node is known yet".to_owned();
    if core.is_leader() {
        match accept(core, take_in(core, &join, core.release()).await).await {
            Err(Answer::Later(why)) => reason = why,
            done => return done,
        }
    }
    let (there, silence) = look_around(core, heard_of).await;
    reason = silence.unwrap_or(reason);
    for address in there {
        let answer = match core.call(&address, Kind::Join, &(&join, core.release()), ANSWER_WAIT).await {
            Ok(joined) => accept(core, joined).await,
            Err(error @ (WireError::Unreachable { .. } | WireError::Broken { .. })) => {
                Err(Answer::Later(error.to_string()))
            }
            Err(error) => Err(Answer::Later(format!("{address}: {error}"))),
        };
        match answer {
            Err(Answer::Later(why)) => reason = why,
            done => return done,
        }
    }
    Err(Answer::Later(reason))
}

/// What an answer means to the node that asked.
async fn accept(core: &Arc<Core>, joined: Joined) -> Result<(), Answer> {
    match joined {
        Joined::In { cluster, .. } if *core.cluster.borrow() == 0 => {
            core.adopt(cluster).await.map_err(|error| Answer::Broken(error.to_string()))
        }
        Joined::In { .. } => Ok(()),
        Joined::Refused(refused) => Err(Answer::Refused(refused)),
        Joined::Later(reason) => Err(Answer::Later(reason)),
    }
}

/// Answers a node that wants in: as the leader, or by asking the leader.
pub(super) async fn receive(core: &Arc<Core>, join: Join, release: Release) -> Joined {
    let me = core.options.node;
    if core.is_leader() {
        return take_in(core, &join, release).await;
    }
    // A node that has just started may take a node for the leader that leads no more.
    core.found.note_join(&core.state.borrow(), &join);
    let Some((_, leader)) = core.leader_address() else {
        return Joined::Later(format!("{me} knows no leader yet"));
    };
    if join.handed_on {
        return Joined::Later(format!("{me} is no longer the leader"));
    }
    let handed_on = Join { handed_on: true, ..join };
    match core.call(&leader, Kind::Join, &(handed_on, release), ANSWER_WAIT).await {
        Ok(joined) => joined,
        Err(error) => Joined::Later(format!("{me} asked the leader at {leader}: {error}")),
    }
}

/// The leader's part: one node at a time gets an entry in the log and a place among Raft's learners.
async fn take_in(core: &Arc<Core>, join: &Join, release: Release) -> Joined {
    let Ok(_one_at_a_time) = timeout(ANSWER_WAIT, core.admissions.lock()).await else {
        return Joined::Later("many nodes are joining".to_owned());
    };
    let ours = core.state.borrow().cluster;
    if ours == 0 {
        return Joined::Later("the cluster is being created".to_owned());
    }
    if join.cluster != 0 && join.cluster != ours {
        return Joined::Refused(Refused::OtherCluster { ours, theirs: join.cluster });
    }
    // The level may rise while the entry below is on its way. A node that does not support it can't read the log up to
    // its own entry then, and asks again: so it never takes part.
    let level = core.state.borrow().level;
    if release.level < level {
        return Joined::Refused(Refusal::Invalid(old_release(join.node, level, release.level)).into());
    }
    if level >= ADDRESSES_MOVE_LEVEL {
        let state = core.state.borrow().clone();
        match may_take(core, &state, join).await {
            Ok(()) => {}
            Err(Taken::By(refusal)) => return Joined::Refused(refusal.into()),
            Err(Taken::Unproven(reason)) => return Joined::Later(reason),
        }
    }
    let entry = Entry::Open {
        node: join.node,
        directory: join.directory,
        opening: join.opening,
        addresses: join.addresses.clone(),
        zone: join.zone.clone(),
        weight: join.weight,
        openings: join.openings.clone(),
    };
    match core.write(entry.signed(join.node.to_string(), wall_ms())).await {
        Ok((Ok(Applied::Opened(incarnation)), _)) => {
            add_learner(core, join.node.0, &join.addresses.peer).await;
            Joined::In { cluster: ours, incarnation }
        }
        Ok((Ok(other), _)) => Joined::Later(format!("the epoch log answered {other:?} to a request to join")),
        Ok((Err(refusal), _)) => Joined::Refused(refusal.into()),
        Err(WriteError::NotNow) => Joined::Later("the leader has no majority".to_owned()),
        Err(WriteError::Unconfirmed) => Joined::Later("the leader could not confirm it in time".to_owned()),
    }
}

/// Lets a member follow the log. Should it fail, the steward tries again.
pub(super) async fn add_learner(core: &Core, node: u64, address: &str) {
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
