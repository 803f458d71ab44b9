//! The Raft leader's reconciliation loop. It forms the cluster, and then manages its members, voters, ring and epochs.
//!
//! Each iteration makes one change toward the desired state, so a new leader simply continues the work. No change is
//! made twice, because the state machine rejects outdated entries.

use super::contact::ReachabilityLog;
use super::election::both_majorities_can_follow;
use crate::propose::has_majority;
use crate::shared::{SharedLog, wait_for_change};
use mks_logic::cluster::access::{AccessChange, Credential};
use mks_logic::cluster::{ChangeRequest, Entry, Member, MemberState, SERVING_LEVEL, State};
use mks_logic::model::id::{Epoch, NodeId};
use mks_os::clock::wall_ms;
use mks_pacing::Backoff;
use openraft::{BasicNode, ChangeMembers, Membership, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// The leader checks at least this often whether the cluster's configuration needs a change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a change of Raft's membership.
const CHANGE_WAIT: Duration = Duration::from_secs(5);
/// The initial and maximum delay of the exponential backoff after a Raft membership change fails.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A new Raft leader waits this long before it changes the set of voters. The wait gives every live voter time to
/// respond, so that none is mistaken for down.
const ANSWERS_WAIT: Duration = Duration::from_secs(2);
/// A learner may become a voter only if it lags by at most this many log entries. A voter with so little lag can help
/// to commit new entries at once.
const VOTER_LAG_MAX: u64 = 64;
/// How long the leader of a new cluster waits for learners to become voters before it assigns partitions anyway.
const VOTERS_WAIT: Duration = Duration::from_secs(15);
/// Requests to change the membership that arrive within this time of each other are combined into one ring change. Each
/// ring change moves data, so fewer changes are cheaper.
const CHANGE_DEBOUNCE: Duration = Duration::from_millis(500);
/// The shortest and longest time that a removed node stays a Raft learner. The delay lets the node receive the log
/// entry that removed it.
const REMOVAL_WAIT_MIN: Duration = Duration::from_secs(2);
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(30);

/// Repeatedly moves the cluster's configuration towards the desired one, until the task is aborted. Makes changes only
/// while this node is the Raft leader.
pub(crate) async fn run(core: Arc<SharedLog>) {
    let mut state = core.state.clone();
    let begin = Instant::now();
    let (epoch, asked) = ((Epoch(0), begin), (0, begin));
    let mut seen = LeaderObservations {
        epoch,
        asked,
        complete: None,
        departed: BTreeMap::new(),
        leads: None,
        backoffs: Backoffs::default(),
    };
    let mut contact = ReachabilityLog::default();
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        seen.update(&now);
        if core.is_leader() {
            if let Some(entry) = next_entry(&core, &now, &seen).await {
                propose(&core, entry).await;
            }
            seen.leads.get_or_insert_with(Instant::now);
            reconcile_members(&core, &now, &mut seen).await;
        } else {
            seen.leads = None;
            seen.backoffs = Backoffs::default();
        }
        contact.check(&core, &now, seen.leads);
        wait_for_change(&mut state, Instant::now() + POLL_INTERVAL).await;
    }
}

/// The times at which this node first saw certain cluster events, such as a new epoch. The leader's timeouts count from
/// these times.
struct LeaderObservations {
    epoch: (Epoch, Instant),
    /// How many ring changes were requested so far, and when that count last changed. The leader waits for a pause in
    /// the requests before it computes a new ring.
    asked: (u64, Instant),
    /// When this node saw that all expected members had joined a new cluster.
    complete: Option<Instant>,
    /// Nodes that have left the cluster but are still Raft learners.
    departed: BTreeMap<u64, Instant>,
    /// When this node became the leader.
    leads: Option<Instant>,
    backoffs: Backoffs,
}

impl LeaderObservations {
    /// Whether this node has been the Raft leader long enough that every live voter has had time to respond.
    fn knows_who_answers(&self, voters: usize) -> bool {
        voters == 1 || self.leads.is_some_and(|since| since.elapsed() >= ANSWERS_WAIT)
    }

    fn update(&mut self, state: &State) {
        if self.epoch.0 != state.epoch {
            self.epoch = (state.epoch, Instant::now());
        }
        if self.asked.0 != state.requested_changes {
            self.asked = (state.requested_changes, Instant::now());
        }
        let complete = state.forming().is_some_and(|(joined, expected)| state.cluster != 0 && joined >= expected);
        self.complete = complete.then(|| self.complete.unwrap_or_else(Instant::now));
    }
}

/// Returns the next entry that the leader should propose to the epoch log, if any.
async fn next_entry(core: &SharedLog, state: &Arc<State>, seen: &LeaderObservations) -> Option<Entry> {
    let options = &core.options;
    if state.cluster == 0 {
        let (resolver, resolver_hash) = options.resolver.clone();
        let partition_bits = options.partition_bits;
        let expect = options.expect;
        return Some(Entry::Found { cluster: *core.cluster.borrow(), partition_bits, expect, resolver, resolver_hash });
    }
    if state.ring.is_none() {
        // Before creating the first ring, wait until Raft has its full set of voters. The cluster serves requests once
        // the ring exists, and Raft must then survive the loss of one node.
        let complete = seen.complete?;
        if !has_all_voters(core.metrics().membership_config.membership(), state) && complete.elapsed() < VOTERS_WAIT {
            return None;
        }
        // The level rises at once to the highest that all members support.
        if state.level < SERVING_LEVEL {
            return None;
        }
        if options.users && state.access.revision == 0 {
            return Some(Entry::Access { author: Credential::Root, change: Box::new(AccessChange::Initialize) });
        }
        let state = Arc::clone(state);
        return tokio::task::spawn_blocking(move || state.form_entry()).await.ok()?;
    }
    let joining = state.members.iter().find(|(_, member)| member.state == MemberState::Joining);
    // Only an operator knows the region of a new node.
    if let Some((&node, _)) = joining
        && options.auto_accept
        && !state.regions.exist()
    {
        return Some(Entry::Change { request: ChangeRequest::Accept { node }, seen: None });
    }
    if state.has_due() && seen.asked.1.elapsed() >= CHANGE_DEBOUNCE {
        let state = Arc::clone(state);
        return tokio::task::spawn_blocking(move || state.due()).await.ok()?;
    }
    (seen.epoch.1.elapsed() >= options.epoch_period).then_some(Entry::Advance)
}

async fn propose(core: &SharedLog, entry: Entry) {
    let what = match &entry {
        Entry::Found { .. } => "creating the cluster",
        Entry::Access { .. } => "turning on access control",
        Entry::Form { .. } => "forming the ring",
        Entry::Change { .. } => "accepting a node that has joined",
        Entry::Begin { .. } => "starting to move partitions",
        Entry::BeginCopies { .. } => "starting to change the number of copies",
        _ => "advancing the epoch",
    };
    match core.write(entry.signed(core.options.node.to_string(), wall_ms())).await {
        Ok((Ok(_), _)) => info!(epoch = core.state.borrow().epoch.0, "{what}: done"),
        Ok((Err(refusal), _)) => warn!("{what}: refused: {refusal}"),
        Err(_) => warn!("{what}: not confirmed yet, trying again"),
    }
}

/// Makes the next change of Raft's membership: adds a member as a learner, changes the voters, or removes nodes that
/// left.
async fn reconcile_members(core: &SharedLog, state: &State, seen: &mut LeaderObservations) {
    let metrics = core.metrics();
    let change = next_change(core, &metrics, state, seen);
    let Some((change, what)) = change.filter(|(_, what)| seen.backoffs.is_due(what, Instant::now())) else { return };
    // A voter needs seconds to notice that its disk has stalled. Only a stored entry shows that it works.
    let has_caught_up = |voter: u64| matched_index(&core.metrics(), voter) >= metrics.last_log_index;
    // A voter may have died since its last answer. Raft can't take back a change, and commits nothing until it ends.
    if let ChangeMembers::ReplaceAllVoters(next) = &change
        && !both_majorities_can_follow(core, next, has_caught_up).await
    {
        return seen.backoffs.record(what, Err("too few voters answer and can write".to_owned()), Instant::now());
    }
    let changed = match timeout(CHANGE_WAIT, core.raft.change_membership(change, true)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no majority confirmed it in time".to_owned()),
    };
    seen.backoffs.record(what, changed, Instant::now());
}

/// Returns the next Raft membership change, with a human-readable description. Returns `None` if no change is needed,
/// or if too few voters are available to commit a change.
fn next_change(
    core: &SharedLog,
    metrics: &RaftMetrics<u64, BasicNode>,
    state: &State,
    seen: &mut LeaderObservations,
) -> Option<(ChangeMembers<u64, BasicNode>, String)> {
    if !has_majority(metrics) {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let left_out = |(node, _): &(&NodeId, &Member)| membership.get_node(&node.0).is_none();
    // Don't add Raft learners while a join request is being handled. The join handler itself adds the joining node as a
    // learner.
    let none_joins = core.admissions.try_lock().is_ok();
    if none_joins && let Some((node, member)) = state.members.iter().find(left_out) {
        let learner = BTreeMap::from([(node.0, BasicNode::new(&member.addresses.peer))]);
        return Some((ChangeMembers::AddNodes(learner), format!("{node} follows the epoch log")));
    }
    // A new cluster serves only when it has all voters. So it does not wait for answers that it already has.
    let answers = |node: NodeId| node == core.options.node || core.last_contact.is_recent(node);
    let forms_with_all = state.ring.is_none() && state.members.keys().copied().all(answers);
    let voters = match &membership.get_joint_config()[..] {
        [voting] if forms_with_all || seen.knows_who_answers(voting.len()) => {
            let last = metrics.last_log_index.unwrap_or(0);
            let follows = |node: NodeId| matched_index(metrics, node.0).is_some_and(|log| log + VOTER_LAG_MAX >= last);
            let voting = voting.iter().copied().map(NodeId).collect();
            let voters = state.next_voters(&voting, follows, answers);
            voters.map(|voters| voters.into_iter().map(|node| node.0).collect::<BTreeSet<u64>>())
        }
        [_] => None,
        // A previous leader left a change of voters unfinished (Raft's joint consensus). Finish that change first.
        [.., next] => Some(next.clone()),
        [] => None,
    };
    if let Some(voters) = voters {
        let what = format!("the voters of the epoch log are {voters:?}");
        return Some((ChangeMembers::ReplaceAllVoters(voters), what));
    }
    let gone = departed_members(metrics, state, seen);
    let what = format!("nodes that left no longer follow the epoch log: {gone:?}");
    (!gone.is_empty()).then_some((ChangeMembers::RemoveNodes(gone), what))
}

/// The exponential backoff of each Raft membership change that has failed, keyed by the change's description. Only the
/// first failure of each change is logged.
#[derive(Default)]
struct Backoffs(BTreeMap<String, (Instant, Backoff)>);

impl Backoffs {
    fn is_due(&self, what: &str, now: Instant) -> bool {
        self.0.get(what).is_none_or(|(next, _)| now >= *next)
    }

    fn record(&mut self, what: String, changed: Result<(), String>, now: Instant) {
        let Err(error) = changed else {
            info!("{what}");
            return self.0.clear();
        };
        if !self.0.contains_key(&what) {
            warn!(%error, "not done yet, trying again: {what}");
        }
        let (retry_at, backoff) = self.0.entry(what).or_insert((now, Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX)));
        *retry_at = now + backoff.next_pause();
    }
}

/// The index of the last entry that `node` is known to have replicated.
fn matched_index(metrics: &RaftMetrics<u64, BasicNode>, node: u64) -> Option<u64> {
    metrics.replication.as_ref()?.get(&node).copied().flatten().map(|matched| matched.index)
}

/// Returns the former members that Raft can drop as learners: those that have learned of their removal, or have timed
/// out.
fn departed_members(
    metrics: &RaftMetrics<u64, BasicNode>,
    state: &State,
    seen: &mut LeaderObservations,
) -> BTreeSet<u64> {
    let membership = metrics.membership_config.membership();
    let left = |node: &u64| state.removed.contains_key(&NodeId(*node));
    let left: BTreeSet<u64> = membership.learner_ids().filter(left).collect();
    seen.departed.retain(|node, _| left.contains(node));
    let caught_up = |node: u64| matched_index(metrics, node) >= metrics.last_log_index;
    let is_due = |node: &u64| {
        let since = seen.departed.entry(*node).or_insert_with(Instant::now).elapsed();
        since >= REMOVAL_WAIT_MAX || (since >= REMOVAL_WAIT_MIN && caught_up(*node))
    };
    left.into_iter().filter(is_due).collect()
}

/// Whether Raft already has its ideal voters: those that the leader would pick if every member were up and caught up.
fn has_all_voters(membership: &Membership<u64, BasicNode>, state: &State) -> bool {
    let [voting] = &membership.get_joint_config()[..] else { return false };
    let voting = voting.iter().copied().map(NodeId).collect();
    state.voters(&voting, |_| true, |_| true) == voting
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(zones: &[&str]) -> State {
        let member = |zone: &&str| Member {
            directory: 1,
            boot_id: 1,
            incarnation: mks_logic::model::id::Incarnation(1),
            addresses: mks_logic::cluster::Addresses::default(),
            zone: (*zone).to_owned(),
            weight: 100,
            state: mks_logic::cluster::MemberState::Up,
        };
        let members = zones.iter().zip(1..).map(|(zone, id)| (NodeId(id), member(zone))).collect();
        State { members, ..State::default() }
    }

    fn membership(configs: &[&[u64]], all: u64) -> Membership<u64, BasicNode> {
        let configs = configs.iter().map(|voters| voters.iter().copied().collect()).collect();
        Membership::new(configs, (1..=all).map(|id| (id, BasicNode::new(""))).collect::<BTreeMap<_, _>>())
    }

    #[test]
    fn the_ring_waits_until_all_expected_members_vote() {
        let state = state(&["", "", ""]);
        for (configs, expected) in
            [(&[&[1][..]][..], false), (&[&[1, 2]], false), (&[&[1], &[1, 2, 3]], false), (&[&[1, 2, 3]], true)]
        {
            assert_eq!(has_all_voters(&membership(configs, 3), &state), expected, "{configs:?}");
        }
    }

    #[test]
    fn a_failed_change_is_retried_with_exponential_backoff() {
        let (mut backoffs, mut now) = (Backoffs::default(), Instant::now());
        let mut pauses = Vec::new();
        for _ in 0..8 {
            backoffs.record("a".to_owned(), Err("no majority".to_owned()), now);
            let refused = now;
            while !backoffs.is_due("a", now) {
                now += RETRY_PAUSE / 4;
            }
            assert!(backoffs.is_due("b", refused), "another change need not wait");
            pauses.push(now - refused);
        }
        assert!(pauses.is_sorted() && pauses[0] == RETRY_PAUSE && pauses[7] == RETRY_PAUSE_MAX, "{pauses:?}");
        backoffs.record("b".to_owned(), Ok(()), now);
        assert!(backoffs.is_due("a", now), "a successful change resets all backoffs");
    }
}
