//! Finds the survivors of a lost majority, and lets them begin a new epoch log (`docs/design/recovery.md`).
//!
//! The survivor with the lowest id begins, and only once. The others notice that, and follow it.

use super::catch_up::members_after;
use crate::codec::decode;
use crate::identity::random_id;
use crate::interface::{Fence, RecoveryRequest, Survey};
use crate::seeds::new_log::{self, STATE_WAIT};
use crate::shared::SharedLog;
use crate::storage::{AppliedState, LogId, Membership, blocking, voter_sets, with_later_entries};
use crate::wire::{Envelope, Kind, PROBE_WAIT, RecoveryCall, request_status};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{LEVEL, Obstacle, RebuildScope, SURVIVOR_REBUILD_LEVEL, State, Survivor, Survivors};
use mks_logic::model::id::NodeId;
use mks_logic::port::StoreError;
use mks_logic::salvage::Salvage;
use mks_os::clock::wall_ms;
use openraft::{BasicNode, CommittedLeaderId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tracing::warn;

/// The pause between two rounds in which a node without a leader asks for a later log.
const PAUSE: Duration = Duration::from_millis(500);

/// The position of a survivor's last entry.
type Last = Option<LogId>;

/// Follows a recovery that another survivor has begun, until the task is aborted.
pub(crate) async fn follow(core: Arc<SharedLog>) {
    let mut last_asked = core.options.node;
    loop {
        sleep(PAUSE).await;
        if core.leader().is_some() || core.state.borrow().ring.is_none() {
            continue;
        }
        let members = members_after(&core, last_asked);
        last_asked = members.last().copied().unwrap_or(last_asked);
        let mut answers: FuturesUnordered<_> = members.into_iter().map(|node| later_log(&core, node)).collect();
        while let Some(answer) = answers.next().await {
            let Some(first) = answer else { continue };
            if let Err(error) = begin(&core, first).await {
                warn!(%error, "this node can't follow the recovery of its cluster yet");
            }
        }
    }
}

async fn later_log(core: &SharedLog, node: NodeId) -> Option<AppliedState> {
    let (wire, address) = (core.options.wire.as_ref(), core.address_of(node)?);
    let (status, _) = request_status(wire, &address, PROBE_WAIT).await.ok()?;
    let identity = Some(core.identity()).filter(|identity| identity.cluster != status.cluster)?;
    new_log::ask(wire, &address, &identity).await
}

/// Orders the next process to start from `first`, and ends this one. A second order changes nothing.
pub(crate) async fn begin(core: &SharedLog, first: AppliedState) -> Result<(), StoreError> {
    let _one_at_a_time = core.admissions.lock().await;
    let me = core.identity();
    if core.fenced.borrow().is_none() && new_log::waits_for(&first.state, me.cluster, me.node, me.directory) {
        blocking(&core.options.store, move |store| new_log::order(store, &first)).await?;
        core.fence(Fence::Recovered);
    }
    Ok(())
}

/// The latest state that this node can compute. An entry of its log may be committed, although it has not heard so.
pub(crate) async fn last_state(core: &SharedLog) -> Result<AppliedState, StoreError> {
    let (image, adopted) = (core.machine.image(), core.machine.latest());
    let own = blocking(&core.options.store, move |store| with_later_entries(store, image)).await?;
    Ok(if adopted.applied > own.applied { adopted } else { own })
}

/// What the store of this node lacks, if the epoch log has not recorded its rebuild yet.
pub(crate) async fn lacks(core: &SharedLog) -> Result<Option<RebuildScope>, StoreError> {
    Ok(blocking(&core.options.store, |store| Salvage::read(store)).await?.map(|salvage| salvage.scope))
}

fn later(why: impl std::fmt::Display) -> Fault {
    Fault::new(Reason::Busy, format!("{why}. Nothing was changed; try again"))
}

/// Returns `None` if the member does not answer.
async fn ask(core: &SharedLog, known: &State, node: NodeId) -> Result<Option<(NodeId, Survivor<Last>)>, Fault> {
    let Some(address) = core.discovered.address(known, node) else { return Ok(None) };
    let answer = request_status(core.options.wire.as_ref(), &address, PROBE_WAIT).await;
    let Some((status, process)) = answer.ok().filter(|(status, _)| status.node == node && status.cluster != 0) else {
        return Ok(None);
    };
    if status.cluster != known.log_id() && !known.generation.earlier_logs.contains(&status.cluster) {
        return Err(later(format!("{node} follows another epoch log, maybe that of a recovery")));
    }
    let probed = core.probe(node).await;
    let view = probed.as_ref().and_then(|probed| probed.view);
    let last = probed.and_then(|probed| probed.raft.last_log_id).max(view.and_then(|view| view.applied));
    let hears_leader = view.is_some_and(|view| view.has_leader);
    let level = process.release.level;
    let mut lacks = None;
    if level >= SURVIVOR_REBUILD_LEVEL && !hears_leader {
        let bytes = call(core, known, node, RecoveryCall::Lacks(envelope(core, node, ()))).await?;
        lacks = bytes.map(|bytes| decode("control answer", &bytes)).transpose().map_err(later)?;
    }
    Ok(Some((node, Survivor { last, hears_leader, level, lacks })))
}

async fn call(core: &SharedLog, known: &State, to: NodeId, call: RecoveryCall) -> Result<Option<Vec<u8>>, Fault> {
    let address = core.discovered.address(known, to).ok_or_else(|| later(format!("{to} has no address")))?;
    let answer = core.call(&address, Kind::Recovery, &call, STATE_WAIT).await;
    answer.map_err(|error| Fault::new(Reason::Busy, format!("{to} has failed: {error}. Repeat the command")))
}

fn envelope<T>(core: &SharedLog, to: NodeId, message: T) -> Envelope<T> {
    Envelope { cluster: *core.cluster.borrow(), to, message }
}

/// Returns the members that answer, and the latest state of any of them.
async fn find_survivors(core: &SharedLog) -> Result<(AppliedState, Survivors<Last>), Fault> {
    let me = core.options.node;
    let mut latest = last_state(core).await.map_err(later)?;
    let (mut asked, mut read, mut survivors) = (BTreeSet::from([me]), BTreeSet::new(), Survivors(BTreeMap::new()));
    // A later state may have further members.
    loop {
        let known = Arc::clone(&latest.state);
        let new = known.members.keys().filter(|node| known.has_living(**node) && asked.insert(**node));
        for answer in join_all(new.map(|node| ask(core, &known, *node))).await {
            survivors.0.extend(answer?);
        }
        let Some(node) = survivors.ahead_of(latest.applied, &read) else { break };
        let bytes = call(core, &known, node, RecoveryCall::LastState(envelope(core, node, ()))).await?;
        let fetched = AppliedState::decode(&bytes.unwrap_or_default()).map_err(later)?;
        read.insert(node);
        if fetched.applied > latest.applied {
            latest = fetched;
        }
    }
    let (last, lacks) = (latest.applied.max(core.lost_up_to), lacks(core).await.map_err(later)?);
    survivors.0.insert(me, Survivor { last, hears_leader: core.leader().is_some(), level: LEVEL, lacks });
    Ok((latest, survivors))
}

/// The first state of a new log, whose voters are survivors.
fn first_of_new_log(latest: &AppliedState, state: Arc<State>) -> AppliedState {
    let last = latest.applied.unwrap_or_default();
    let applied = Some(LogId::new(CommittedLeaderId::new(last.leader_id.term + 1, 0), last.index + 1));
    let voters = state.voters(&BTreeSet::new(), |_| true, |_| true).into_iter().map(|voter| voter.0).collect();
    let nodes = state.members.iter().map(|(node, member)| (node.0, BasicNode::new(&member.addresses.peer)));
    let membership = openraft::Membership::new(vec![voters], nodes.collect::<BTreeMap<_, _>>());
    AppliedState { applied, membership: Membership::new(applied, membership), state }
}

pub(crate) async fn recover(
    core: &SharedLog,
    RecoveryRequest { who, clock, lost }: RecoveryRequest,
) -> Result<Survey, Fault> {
    let (latest, survivors) = find_survivors(core).await?;
    let state = Arc::clone(&latest.state);
    let silent = survivors.silent(&state);
    match survivors.need_recovery(&voter_sets(&latest.membership), latest.applied) {
        Ok(true) => {}
        Ok(false) => return Ok(Survey { state, silent, recovered: None }),
        Err(old @ Obstacle::OldRelease(_)) => {
            return Err(Fault::invalid(format!("{old}. Nothing was changed; upgrade it")));
        }
        Err(obstacle @ Obstacle::HearsLeader(_)) => return Err(later(obstacle)),
    }
    let (mut recovered, entry) = survivors.recovery(&state, random_id().map_err(later)?, clock);
    let state = Arc::new(recovered.clone());
    let applied =
        tokio::task::spawn_blocking(move || recovered.apply(&entry.signed(who, wall_ms())).map(|_| recovered));
    let recovered = Arc::new(applied.await.map_err(later)??);
    if let Some(lost) = lost {
        if lost != silent {
            let text = "the set of reachable members has changed since the plan was made. Nothing was changed; review \
                        a new plan";
            return Err(Fault::new(Reason::StalePlan, text));
        }
        let first = first_of_new_log(&latest, Arc::clone(&recovered));
        if let Some(other) = survivors.first(&state).filter(|first| *first != core.options.node) {
            let order = RecoveryCall::Begin(envelope(core, other, first.encode().map_err(later)?));
            call(core, &state, other, order).await?;
        } else {
            begin(core, first).await.map_err(later)?;
        }
    }
    Ok(Survey { state, silent, recovered: Some(recovered) })
}
