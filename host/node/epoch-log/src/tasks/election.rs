//! Probes the voters to decide when one begins an election (Raft's pre-vote), when a leader gives way (check quorum),
//! and when the voters may change.
//!
//! openraft 0.9 has none of these checks, so its own election timer is off. Nothing here can break Raft's safety: it
//! only delays elections, messages and changes.

use crate::shared::SharedLog;
use crate::wire::{PROBE_WAIT, Probed};
use futures_util::stream::{FuturesUnordered, StreamExt};
use mks_logic::cluster::{Duty, VOTERS_MAX};
use mks_logic::model::id::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// The pause between two checks of the timers, and between two probes of one voter.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader probes the voters when no majority has acknowledged it for this long.
const PROBE_AFTER_MS: u64 = 1_000;
/// The pause between two checks of whether Raft's task is blocked.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the timers of a leader or a voter, until the task is aborted.
pub(crate) async fn run(core: Arc<SharedLog>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let reason = reason_to_give_way(&core).await;
        match (core.leadership.gives_way.send_replace(reason.is_some()), reason) {
            (false, Some(reason)) => warn!("this node is giving up the leadership of the epoch log: {reason}"),
            (true, None) if core.leader() == Some(core.options.node) => {
                info!("this node is no longer giving up the leadership of the epoch log")
            }
            _ => {}
        }
        if is_election_due(&core) {
            campaign(&core).await;
        }
    }
}

/// Measures how long Raft's task is blocked, until Raft stops.
pub(crate) async fn ping_raft(core: Arc<SharedLog>) {
    loop {
        *core.leadership.raft_asked.lock() = Some(Instant::now());
        let answer = core.raft.with_raft_state(|_| ()).await;
        *core.leadership.raft_asked.lock() = None;
        if answer.is_err() {
            return;
        }
        sleep(PING_INTERVAL).await;
    }
}

async fn reason_to_give_way(core: &SharedLog) -> Option<&'static str> {
    if !core.is_leader() || core.membership().voter_ids().eq([core.options.node.0]) {
        return None;
    }
    if core.is_stalled() {
        return Some("its disk is stalled or full");
    }
    let is_unconfirmed = || {
        let silence_ms = core.raft.metrics().borrow().millis_since_quorum_ack;
        core.is_leader() && silence_ms.is_none_or(|silence_ms| silence_ms > PROBE_AFTER_MS)
    };
    let has_majority = majority_agrees(core, can_follow, is_unconfirmed).await || !is_unconfirmed();
    (!has_majority).then_some("no majority of the voters answers")
}

fn can_follow(probed: &Probed) -> bool {
    probed.view.is_none_or(|view| !view.is_stalled)
}

fn is_election_due(core: &SharedLog) -> bool {
    let timing = core.options.timing;
    let Some(rank) = core.membership().voter_ids().position(|voter| voter == core.options.node.0) else { return false };
    let random_ms = (core.boot_id as u64).checked_rem(timing.election_window_ms).unwrap_or(0);
    let timeout_ms = timing.election_ms + timing.stagger_ms * (rank % VOTERS_MAX) as u64 + random_ms;
    let may_stand = !core.is_stalled() && core.voter_status().may(Duty::Elect);
    !core.is_leader() && may_stand && core.silence() > Duration::from_millis(timeout_ms)
}

/// Begins an election if a majority would vote for this node. Otherwise the term stays, so that a voter that was cut
/// off deposes no leader when it returns.
async fn campaign(core: &SharedLog) {
    let last_log = core.last_log();
    let voters_since = *core.membership().log_id();
    let would_vote = |probed: &Probed| {
        let is_free = match probed.view {
            Some(view) => !view.has_leader && !view.is_stalled,
            // A voter from before 0.3.0 becomes a candidate when its leader is silent, if it knows that it votes.
            None => !probed.raft.vote.is_committed() || probed.raft.last_log_id < voters_since,
        };
        is_free && probed.raft.last_log_id <= last_log
    };
    if !majority_agrees(core, would_vote, || is_election_due(core)).await {
        return;
    }
    // An election must not wait in Raft's queue behind a slow disk: there may be a leader by then.
    if core.raft.with_raft_state(|_| ()).await.is_err() || !is_election_due(core) {
        return;
    }
    info!(
        "this node starts an election, because a majority of the voters has no contact with a leader of the epoch log"
    );
    // Both calls fail only if Raft has stopped, which fences this node. The second returns when the vote is stored.
    drop(core.raft.trigger().elect().await);
    drop(core.raft.with_raft_state(|_| ()).await);
    *core.leadership.campaigned.lock() = Instant::now();
}

/// Probes the other voters until a majority `agrees`, this node included. Gives up after [`PROBE_WAIT`], or when the
/// answer no longer `matters`.
async fn majority_agrees(core: &SharedLog, agrees: impl Fn(&Probed) -> bool, matters: impl Fn() -> bool) -> bool {
    let membership = core.membership();
    let counted = probe_majorities(core, membership.membership().get_joint_config(), |_, probed| agrees(probed));
    let obsolete = async {
        while matters() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = obsolete => false,
        counted = timeout(PROBE_WAIT, counted) => counted.is_ok(),
    }
}

/// Whether majorities of the present voters and of the `next` ones catch up and report a working disk, within
/// [`PROBE_WAIT`].
pub(super) async fn both_majorities_can_follow(
    core: &SharedLog,
    next: &BTreeSet<u64>,
    has_caught_up: impl Fn(u64) -> bool,
) -> bool {
    let mut voter_sets = core.membership().membership().get_joint_config().clone();
    voter_sets.push(next.clone());
    let is_ready = |voter: u64, probed: &Probed| has_caught_up(voter) && can_follow(probed);
    timeout(PROBE_WAIT, probe_majorities(core, &voter_sets, is_ready)).await.is_ok()
}

/// Probes voters until a majority of each set `agrees`. While the voters change, there are two sets.
async fn probe_majorities(core: &SharedLog, voter_sets: &[BTreeSet<u64>], agrees: impl Fn(u64, &Probed) -> bool) {
    let me = core.options.node.0;
    let others: BTreeSet<u64> = voter_sets.iter().flatten().copied().filter(|voter| *voter != me).collect();
    let mut answers: FuturesUnordered<_> = others.into_iter().map(|voter| probe_until(core, voter, &agrees)).collect();
    let mut agreed = BTreeSet::from([me]);
    while !is_majority(voter_sets, &agreed)
        && let Some(voter) = answers.next().await
    {
        agreed.insert(voter);
    }
}

async fn probe_until(core: &SharedLog, voter: u64, agrees: &impl Fn(u64, &Probed) -> bool) -> u64 {
    while !core.probe(NodeId(voter)).await.is_some_and(|probed| agrees(voter, &probed)) {
        sleep(POLL_INTERVAL).await;
    }
    voter
}

fn is_majority(voter_sets: &[BTreeSet<u64>], nodes: &BTreeSet<u64>) -> bool {
    voter_sets.iter().all(|voters| 2 * voters.intersection(nodes).count() > voters.len())
}
