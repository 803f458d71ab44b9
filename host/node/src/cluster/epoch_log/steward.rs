//! What the leader does unasked: found, form, let members follow and vote, accept them where the config says so, begin
//! the change of the ring, or of a number of copies, that is asked for, let those go that left, and end each epoch when
//! its time is over.
//!
//! Every step looks at the state as it is and does the one thing that is missing, so a new leader goes on where the
//! old one stopped, and nothing is done twice: an entry that came too late is refused by the state.

use super::contact::Contact;
use super::propose::has_majority;
use super::shared::{Core, changed};
use crate::os::clock::wall_ms;
use mks_logic::cluster::access::{AccessChange, Credential};
use mks_logic::cluster::{ACCESS_LEVEL, Entry, Member, Standing, State, Wish};
use mks_logic::model::id::{Epoch, NodeId};
use openraft::{BasicNode, ChangeMembers, Membership, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a change of Raft's membership may take before it is looked at again.
const CHANGE_WAIT: Duration = Duration::from_secs(5);
/// A refused change is tried again after this long, and then after twice the time before, up to the longer one.
const TRY_PAUSE: Duration = Duration::from_secs(1);
const TRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A new leader knows after this long which voters answer.
const ANSWERS_WAIT: Duration = Duration::from_secs(2);
/// A learner this many entries behind may become a voter: it takes part in the next majority at once.
const VOTER_LAG_MAX: u64 = 64;
/// The ring is made when the log is on all disks that it shall be on; so long is waited for one that does not follow.
const SPREAD_WAIT: Duration = Duration::from_secs(15);
/// A cluster has its level before it serves; one with members of an older release is formed after this long without.
const LEVEL_WAIT: Duration = Duration::from_secs(2);
/// Wishes that come so soon after each other are fulfilled by one change: each one moves data.
const WISHES_SETTLE: Duration = Duration::from_millis(500);
/// A node that left gets this long to hear it, at least and at most, before the log forgets it.
const GOODBYE_MIN: Duration = Duration::from_secs(2);
const GOODBYE_MAX: Duration = Duration::from_secs(30);

/// Runs for ever; works only while this node leads.
pub(super) async fn run(core: Arc<Core>) {
    let mut state = core.state.clone();
    let begin = Instant::now();
    let (epoch, asked) = ((Epoch(0), begin), (0, begin));
    let mut seen =
        Seen { epoch, asked, complete: None, departed: BTreeMap::new(), leads: None, tries: Tries::default() };
    let mut contact = Contact::default();
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        seen.note(&now);
        if core.is_leader() {
            if let Some(entry) = next_entry(&core, &now, &seen).await {
                propose(&core, entry).await;
            }
            seen.leads.get_or_insert_with(Instant::now);
            tend_members(&core, &now, &mut seen).await;
        } else {
            (seen.leads, seen.tries) = (None, Tries::default());
        }
        contact.look(&core, &now, seen.leads);
        changed(&mut state, Instant::now() + LOOK_EVERY).await;
    }
}

/// What there is, and since when this node has seen it so.
struct Seen {
    epoch: (Epoch, Instant),
    /// [`State::asked`].
    asked: (u64, Instant),
    /// Since when all have joined that the ring waits for.
    complete: Option<Instant>,
    /// Nodes that left and that Raft still knows.
    departed: BTreeMap<u64, Instant>,
    /// Since when this node leads.
    leads: Option<Instant>,
    tries: Tries,
}

impl Seen {
    /// Whether this node has led for long enough to tell silent voters from those that it has not heard yet.
    fn knows_who_answers(&self, voters: usize) -> bool {
        voters == 1 || self.leads.is_some_and(|since| since.elapsed() >= ANSWERS_WAIT)
    }

    fn note(&mut self, state: &State) {
        if self.epoch.0 != state.epoch {
            self.epoch = (state.epoch, Instant::now());
        }
        if self.asked.0 != state.asked {
            self.asked = (state.asked, Instant::now());
        }
        let complete = state.forming().is_some_and(|(joined, expected)| state.cluster != 0 && joined >= expected);
        self.complete = complete.then(|| self.complete.unwrap_or_else(Instant::now));
    }
}

/// The entry that is due, if any.
async fn next_entry(core: &Core, state: &Arc<State>, seen: &Seen) -> Option<Entry> {
    let options = &core.options;
    if state.cluster == 0 {
        let (resolver, resolver_hash) = options.resolver.clone();
        let (partition_bits, expect) = (options.partition_bits, options.expect);
        return Some(Entry::Found { cluster: *core.cluster.borrow(), partition_bits, expect, resolver, resolver_hash });
    }
    if state.ring.is_none() {
        // Whoever is told that the cluster serves may count on it that one lost node does not take the log along.
        let complete = seen.complete?;
        if !is_spread(core.metrics().membership_config.membership(), state) && complete.elapsed() < SPREAD_WAIT {
            return None;
        }
        if state.level < options.level && complete.elapsed() < LEVEL_WAIT {
            return None;
        }
        if options.users && state.access.revision == 0 {
            let entry = Entry::Access { author: Credential::Root, change: Box::new(AccessChange::Initialize) };
            return (state.level >= ACCESS_LEVEL).then_some(entry);
        }
        let state = Arc::clone(state);
        return tokio::task::spawn_blocking(move || state.form_entry()).await.ok()?;
    }
    let joining = state.members.iter().find(|(_, member)| member.standing == Standing::Joining);
    if let Some((&node, _)) = joining.filter(|_| options.auto_accept) {
        return Some(Entry::Change { wish: Wish::Accept { node }, seen: None });
    }
    if state.has_due() && seen.asked.1.elapsed() >= WISHES_SETTLE {
        let state = Arc::clone(state);
        return tokio::task::spawn_blocking(move || state.due()).await.ok()?;
    }
    (seen.epoch.1.elapsed() >= options.epoch_period).then_some(Entry::Advance)
}

async fn propose(core: &Core, entry: Entry) {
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

/// Lets every member follow the log, the right ones vote, and those go that left.
async fn tend_members(core: &Core, state: &State, seen: &mut Seen) {
    let metrics = core.metrics();
    let change = next_change(core, &metrics, state, seen);
    let Some((change, what)) = change.filter(|(_, what)| seen.tries.may(what, Instant::now())) else { return };
    let changed = match timeout(CHANGE_WAIT, core.raft.change_membership(change, true)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no majority confirmed it in time".to_owned()),
    };
    seen.tries.note(what, changed, Instant::now());
}

/// The next change of Raft's membership, in words as well. It needs a majority of the voters, so none is begun without.
fn next_change(
    core: &Core,
    metrics: &RaftMetrics<u64, BasicNode>,
    state: &State,
    seen: &mut Seen,
) -> Option<(ChangeMembers<u64, BasicNode>, String)> {
    if !has_majority(metrics) {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let left_out = |(node, _): &(&NodeId, &Member)| membership.get_node(&node.0).is_none();
    // A node that is being let in is about to follow.
    let none_joins = core.admissions.try_lock().is_ok();
    if let Some((node, member)) = state.members.iter().find(left_out).filter(|_| none_joins) {
        let learner = BTreeMap::from([(node.0, BasicNode::new(&member.addresses.peer))]);
        return Some((ChangeMembers::AddNodes(learner), format!("{node} follows the epoch log")));
    }
    let voters = match &membership.get_joint_config()[..] {
        [voting] if seen.knows_who_answers(voting.len()) => {
            let last = metrics.last_log_index.unwrap_or(0);
            let follows = |node: NodeId| matched(metrics, node.0).is_some_and(|log| log + VOTER_LAG_MAX >= last);
            let answers = |node: NodeId| node == core.options.node || core.heard.lately(node);
            let voting = voting.iter().copied().map(NodeId).collect();
            let voters = state.next_voters(&voting, follows, answers);
            voters.map(|voters| voters.into_iter().map(|node| node.0).collect::<BTreeSet<u64>>())
        }
        [_] => None,
        // A change that another leader left half done is finished first.
        [.., next] => Some(next.clone()),
        [] => None,
    };
    if let Some(voters) = voters {
        let what = format!("the voters of the epoch log are {voters:?}");
        return Some((ChangeMembers::ReplaceAllVoters(voters), what));
    }
    let gone = departed(metrics, state, seen);
    let what = format!("nodes that left no longer follow the epoch log: {gone:?}");
    (!gone.is_empty()).then_some((ChangeMembers::RemoveNodes(gone), what))
}

/// Changes that were refused or not confirmed. Each is tried again after a pause that grows, and told once.
#[derive(Default)]
struct Tries(BTreeMap<String, (Instant, Duration)>);

impl Tries {
    fn may(&self, what: &str, now: Instant) -> bool {
        self.0.get(what).is_none_or(|(next, _)| now >= *next)
    }

    fn note(&mut self, what: String, changed: Result<(), String>, now: Instant) {
        let Err(error) = changed else {
            info!("{what}");
            return self.0.clear();
        };
        let pause = self.0.get(&what).map_or(TRY_PAUSE, |(_, pause)| (*pause * 2).min(TRY_PAUSE_MAX));
        if self.0.insert(what.clone(), (now + pause, pause)).is_none() {
            warn!(%error, "not done yet, trying again: {what}");
        }
    }
}

/// The last entry that a node is known to have.
fn matched(metrics: &RaftMetrics<u64, BasicNode>, node: u64) -> Option<u64> {
    metrics.replication.as_ref()?.get(&node).copied().flatten().map(|matched| matched.index)
}

/// Learners that left the cluster, and have heard so or had their time to.
fn departed(metrics: &RaftMetrics<u64, BasicNode>, state: &State, seen: &mut Seen) -> BTreeSet<u64> {
    let membership = metrics.membership_config.membership();
    let left = |node: &u64| state.removed.contains_key(&NodeId(*node));
    let left: BTreeSet<u64> = membership.learner_ids().filter(left).collect();
    seen.departed.retain(|node, _| left.contains(node));
    let heard = |node: u64| matched(metrics, node) >= metrics.last_log_index;
    let ripe = |node: &u64| {
        let since = seen.departed.entry(*node).or_insert_with(Instant::now).elapsed();
        since >= GOODBYE_MAX || (since >= GOODBYE_MIN && heard(*node))
    };
    left.into_iter().filter(ripe).collect()
}

/// Whether all vote that shall, were all of them ready.
fn is_spread(membership: &Membership<u64, BasicNode>, state: &State) -> bool {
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
            opening: 1,
            incarnation: mks_logic::model::id::Incarnation(1),
            addresses: mks_logic::cluster::Addresses::default(),
            zone: (*zone).to_owned(),
            weight: 100,
            standing: mks_logic::cluster::Standing::Up,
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
        for (configs, spread) in
            [(&[&[1][..]][..], false), (&[&[1, 2]], false), (&[&[1], &[1, 2, 3]], false), (&[&[1, 2, 3]], true)]
        {
            assert_eq!(is_spread(&membership(configs, 3), &state), spread, "{configs:?}");
        }
    }

    #[test]
    fn a_refused_change_is_tried_again_after_a_pause_that_grows() {
        let (mut tries, mut now) = (Tries::default(), Instant::now());
        let mut pauses = Vec::new();
        for _ in 0..8 {
            tries.note("a".to_owned(), Err("no majority".to_owned()), now);
            let refused = now;
            while !tries.may("a", now) {
                now += TRY_PAUSE / 4;
            }
            assert!(tries.may("b", refused), "another change need not wait");
            pauses.push(now - refused);
        }
        assert!(pauses.is_sorted() && pauses[0] == TRY_PAUSE && pauses[7] == TRY_PAUSE_MAX, "{pauses:?}");
        tries.note("b".to_owned(), Ok(()), now);
        assert!(tries.may("a", now), "the membership is another one now");
    }
}
