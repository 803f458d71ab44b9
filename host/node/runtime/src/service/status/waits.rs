//! Reports what a membership change, tombstone GC or a transaction is waiting for, and on which nodes.

pub(super) mod gc;
pub(crate) mod transactions;

use super::nodes::advice_if_lost;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::ring::RING_WIDTH_MAX;
use mks_logic::cluster::{Change, Copies, Member, MemberState, Region, State};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::replica::moves::{MoveDirection, MoveError, Phase};
use std::collections::BTreeMap;

/// The maximum number of warnings about stuck partition transfers. A few are enough, because stuck transfers usually
/// share one cause.
const STUCK_SHOWN_MAX: usize = 3;

/// Describes the membership changes and rebuilds in progress, and what each waits for.
#[must_use]
pub fn waits(handle: &Handle, state: &State) -> Vec<Warning> {
    if state.ring.is_none() {
        return Vec::new();
    }
    let view = handle.view.load();
    let is_down = |node: NodeId| handle.is_alive(node) == Some(false);
    let mut waits = Vec::new();
    match &state.change {
        Some(change) => {
            waits.push(of_change(state, change, &is_down));
            if state.has_pending_requests() {
                waits.push(format!("newer membership requests are queued behind change {}", change.id));
            }
        }
        None if state.has_pending_requests() => waits
            .push("a membership change is about to begin: the leader of the epoch log computes the new owners".into()),
        None => {}
    }
    waits.extend(state.wanted.iter().filter_map(|(id, wanted)| of_copies(state, *id, *wanted)));
    let mut waits: Vec<_> = waits.into_iter().map(moving).collect();
    waits.extend(state.members.iter().filter_map(|(&node, member)| of_member(state, node, member, &is_down)));
    waits.extend(handle.epoch_log.status().voters.into_iter().filter_map(|voter| of_voter(state, voter)));
    waits.extend(super::disk::rebuilds::progress(state));
    let stuck = view.moves.iter().filter(|one| one.phase == Phase::Waiting);
    // A move keeps its last error until its next attempt.
    let is_linked = |node| view.peers.iter().any(|peer| peer.node == node && peer.is_reachable());
    let is_current = |error: &MoveError| !matches!(error, MoveError::Unreachable(node) if is_linked(*node));
    let stuck = stuck.filter_map(|one| one.error.filter(is_current).map(|error| (one, error)));
    waits.extend(stuck.take(STUCK_SHOWN_MAX).map(|(one, error)| {
        let way = match one.way {
            MoveDirection::In => "has not been fetched by this node",
            MoveDirection::Out => "has not been handed over by this node",
        };
        let dead = match error {
            MoveError::Unreachable(node) if is_down(node) => format!(": {}", describe_member(state, node, &is_down)),
            _ => String::new(),
        };
        Code::MoveFails.warn(format!("partition {} {way} yet: {error}{dead}", one.partition.0), "mks moves")
    }));
    waits
}

fn moving(text: String) -> Warning {
    Code::Moving.warn(text, "mks moves --watch")
}

/// Whether `node` owns a partition in the current ring.
fn owns_now(state: &State, node: NodeId) -> bool {
    state.ring.as_ref().is_some_and(|ring| ring.owned_by(node, RING_WIDTH_MAX) > 0)
}

/// The warning for a leaving member that owns nothing, but that the epoch log keeps until it has lost its vote.
fn of_voter(state: &State, voter: NodeId) -> Option<Warning> {
    let is_leaving = state.members.get(&voter)?.state == MemberState::Leaving;
    (is_leaving && !owns_now(state, voter)).then(|| {
        let text = format!(
            "{voter} can't leave while it is a voter. To change the voters, a majority of both the old and the new \
             voters must be reachable and able to write to disk"
        );
        Code::Moving.warn(text, "mks doctor")
    })
}

fn of_copies(state: &State, id: KeyspaceId, wanted: Copies) -> Option<String> {
    let keyspace = state.keyspaces.get(&id)?;
    let width = state.ring.as_ref()?.width();
    let first = match &state.change {
        Some(change) => format!("; it waits for change {}", change.id),
        None if wanted.n > width => {
            format!("; the ring has only {width} owners per partition, and must get more first")
        }
        None => String::new(),
    };
    Some(format!(
        "keyspace {:?} has {} copies per key and is changing to {}{first}",
        keyspace.name, keyspace.n, wanted.n
    ))
}

fn of_change(state: &State, change: &Change, is_down: &dyn Fn(NodeId) -> bool) -> String {
    let awaited = Vec::from_iter(state.awaited_new_owners().map(|node| describe_member(state, node, is_down)));
    if change.closing.is_some() && !awaited.is_empty() {
        let awaited = awaited.join(", ");
        return format!(
            "change {} prepares more copies, and waits until the new owners have confirmed it: {awaited}",
            change.id
        );
    }
    if change.closing.is_some() {
        let silent = state.members.iter().filter(|(node, member)| {
            owns_now(state, **node) && member.state != MemberState::Dead && !change.seen.contains(node)
        });
        let silent: Vec<String> = silent.map(|(node, _)| describe_member(state, *node, is_down)).collect();
        return format!(
            "change {} is completing: it waits until enough of the previous owners have confirmed it; no confirmation \
             yet from {}",
            change.id,
            silent.join(", ")
        );
    }
    let mut gainers: BTreeMap<NodeId, u32> = BTreeMap::new();
    for node in change.waits.values().flatten() {
        *gainers.entry(*node).or_default() += 1;
    }
    let gainers: Vec<String> =
        gainers.iter().map(|(node, count)| format!("{} {count}", describe_member(state, *node, is_down))).collect();
    let copies = change.copies.iter().filter_map(|(id, copies)| {
        let keyspace = state.keyspaces.get(id)?;
        Some(format!(" (keyspace {:?} gets {} copies instead of {})", keyspace.name, copies.n, keyspace.n))
    });
    format!(
        "change {}{}: {} of {} partitions still move; still to fetch: {}",
        change.id,
        copies.collect::<String>(),
        change.waits.len(),
        change.moving,
        gainers.join(", ")
    )
}

/// A member's name. If the member is down, adds a note on how to remove it.
fn describe_member(state: &State, node: NodeId, is_down: &dyn Fn(NodeId) -> bool) -> String {
    if is_down(node) && state.has_living(node) {
        format!("{node} (does not answer gossip; if {})", advice_if_lost(state, node, is_down))
    } else {
        node.to_string()
    }
}

/// The warning that explains why a member owns no partitions, or why it has not been removed yet.
fn of_member(state: &State, node: NodeId, member: &Member, is_down: &dyn Fn(NodeId) -> bool) -> Option<Warning> {
    if owns_now(state, node) {
        return None;
    }
    // A member without a region has a warning of its own, and some regions are meant to own nothing.
    let region = state.regions.get(state.regions.of(node));
    let gets_data = !state.regions.exist() || region.is_some_and(Region::keeps_data);
    Some(match (member.state, &state.change) {
        (MemberState::Joining | MemberState::Up, _) if !gets_data => return None,
        (MemberState::Joining, _) => {
            let command = format!("mks node accept {}", node.0);
            Code::NodeNotAccepted.warn(format!("{node} owns nothing until it is accepted: {command}"), command)
        }
        (MemberState::Up, Some(change)) if change.next.owned_by(node, RING_WIDTH_MAX) > 0 => {
            moving(format!("{node} owns nothing yet: change {} will give it its partitions", change.id))
        }
        (MemberState::Up, _) if state.has_pending_requests() => {
            moving(format!("{node} owns nothing yet: the next change will give it its partitions"))
        }
        (MemberState::Up, _) => Code::WeightTooSmall.warn(
            format!("{node} owns nothing: its weight is too small for a single partition"),
            format!("mks node weight {} 100", node.0),
        ),
        (MemberState::Leaving, _) if region.is_some_and(|region| region.is_witness) => {
            moving(format!("{} is leaving its witness region", describe_member(state, node, is_down)))
        }
        (MemberState::Leaving, _) => {
            let who = describe_member(state, node, is_down);
            moving(format!(
                "{who} owns nothing now, and will leave once it has handed over the data that only it holds"
            ))
        }
        (MemberState::Dead, _) => {
            moving(format!("{node} was declared dead, and will be removed once the change has completed"))
        }
    })
}
