//! The warnings and gauges about regions, as this node sees them.

use super::gauge;
use crate::observe::metrics::Sample;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{MemberState, Region, State};
use mks_logic::model::id::{KeyspaceId, NodeId, RegionId};
use mks_os::clock::wall_ms;
use mks_proto::v1::RegionHints;
use std::collections::BTreeSet;

const LIST: &str = "mks region list";

/// The name of a member's region. Empty if it has none.
pub fn region_name(state: &State, node: NodeId) -> &str {
    state.regions.get(state.regions.of(node)).map_or("", |region| &region.name)
}

/// Whether a keyspace has copies in `region`, or is moving there. All partitions have their owners in the same regions.
pub fn has_copies_in(state: &State, id: KeyspaceId, region: RegionId) -> bool {
    let mut owners = state.partitions().take(1).flat_map(|partition| state.owners_of(partition, id).all());
    owners.any(|owner| state.regions.of(owner) == region)
}

/// This node, and the members that it is connected to. While the cluster waits for its upgrade, those that answer.
pub fn reachable_members(handle: &Handle, state: &State) -> BTreeSet<NodeId> {
    if state.awaits_upgrade() {
        let answers = |node: &NodeId| state.has_living(*node) && handle.is_alive(*node) == Some(true);
        return state.members.keys().copied().filter(answers).collect();
    }
    let view = handle.view.load();
    let peers = view.peers.iter().filter(|peer| peer.is_reachable() && state.has_living(peer.node));
    peers.map(|peer| peer.node).chain([handle.node]).collect()
}

/// Whether the `reached` members have no majority of the voters.
pub(super) fn lacks_majority(handle: &Handle, reached: &BTreeSet<NodeId>) -> bool {
    let voters = handle.epoch_log.status().voters;
    voters.iter().filter(|voter| reached.contains(voter)).count() * 2 <= voters.len()
}

/// How many living members of a region are among the `reached` ones, and how many it has.
fn reached_of_living(state: &State, reached: &BTreeSet<NodeId>, region: RegionId) -> (usize, usize) {
    let living = || state.regions.members_of(region).filter(|node| state.has_living(*node));
    (living().filter(|node| reached.contains(node)).count(), living().count())
}

/// The regions of which this node reaches no member. One that was declared dead is not among them.
pub fn cut_regions<'a>(handle: &Handle, state: &'a State) -> Vec<&'a Region> {
    let reached = reachable_members(handle, state);
    let is_cut = |region: &&Region| matches!(reached_of_living(state, &reached, region.id), (0, 1..));
    state.regions.list.iter().filter(is_cut).collect()
}

/// Sentences for the error of a request that has lacked owners. They name the regions with data that lack members.
pub(super) fn failure_causes(handle: &Handle, state: &State) -> Vec<String> {
    if !state.regions.exist() {
        return Vec::new();
    }
    let reached = reachable_members(handle, state);
    let describe = |Region { id, name, .. }: &Region| match reached_of_living(state, &reached, *id) {
        (some, all) if some == all => None,
        (0, _) => Some(format!("Region {name:?} is not reachable, so requests that need it fail")),
        (some, all) => Some(format!("This node reaches only {some} of the {all} members of region {name:?}")),
    };
    state.regions.list.iter().filter(|region| !region.is_witness).filter_map(describe).collect()
}

/// Whether this node has started, and the epoch log has not admitted it yet.
fn awaits_admission(handle: &Handle) -> bool {
    handle.lifecycle.is_running() && handle.view.load().incarnation.0 == 0
}

/// Whether this node serves before it is admitted: no leader can admit it, and a neighbor has accepted its disk.
pub(super) fn serves_without_admission(handle: &Handle, state: &State) -> bool {
    let home = state.regions.of(handle.node);
    if !state.has_living(handle.node) || state.regions.get(home).is_none_or(|region| region.is_witness) {
        return false;
    }
    let reached = reachable_members(handle, state);
    lacks_majority(handle, &reached)
        && reached.iter().any(|node| *node != handle.node && state.regions.of(*node) == home)
}

/// Unreachable regions are ignored while this node starts or stops, unless they may be why it is not admitted.
pub(super) fn warnings(handle: &Handle, state: &State, is_ready: bool) -> Vec<Warning> {
    if !state.regions.exist() {
        return Vec::new();
    }
    let mut warnings = layout_warnings(state, &handle.epoch_log.status().voters.into_iter().collect());
    if is_ready || awaits_admission(handle) {
        warnings.extend(cut_regions(handle, state).into_iter().map(|region| cut_warning(state, region)));
    }
    if is_ready && awaits_admission(handle) {
        let text = "this node has started while no majority of the voters is reachable. Until the epoch log admits it, it \
                    serves reads and writes of its region, but no watches";
        warnings.push(Code::NotAdmitted.warn(text, LIST));
    }
    warnings
}

fn cut_warning(state: &State, region: &Region) -> Warning {
    let Region { name, is_witness, .. } = region;
    let effect =
        if *is_witness { "the epoch log has to work without its voters" } else { "requests that need its owners fail" };
    let text = format!("no member of region {name:?} is reachable, so {effect}. Check its nodes and the link to it");
    let removal =
        format!("If it is lost for good, preview the effects of removing it: mks region remove {name} --force --plan");
    let steps = Vec::from_iter(state.regions.check_removable(region).is_ok().then_some(removal));
    Warning { steps, ..Code::RegionCut.warn(text, LIST) }
}

/// The warnings about how members and `voters` are spread over the regions.
pub fn layout_warnings(state: &State, voters: &BTreeSet<NodeId>) -> Vec<Warning> {
    let lacks_region = |node: &NodeId| state.regions.exist() && state.regions.of(*node) == RegionId::NONE;
    let staying = state.members.iter().filter(|(_, one)| matches!(one.state, MemberState::Joining | MemberState::Up));
    let without = staying.map(|(node, _)| *node).filter(lacks_region);
    without.map(missing_warning).chain(majority_warning(state, voters)).collect()
}

fn missing_warning(node: NodeId) -> Warning {
    let text = format!(
        "{node} has no region, and gets no data until it has one: mks region add NAME --nodes {}. A new region needs \
         all its nodes in one command",
        node.0
    );
    Code::RegionMissing.warn(text, LIST)
}

fn majority_warning(state: &State, voters: &BTreeSet<NodeId>) -> Option<Warning> {
    let region = state.regions.get(state.region_with_majority(voters)?)?;
    let is_other_with_data = |other: &Region| other.id != region.id && other.keeps_data();
    if region.is_leaving || !state.regions.list.iter().any(is_other_with_data) {
        return None;
    }
    let count = voters.iter().filter(|voter| state.regions.of(**voter) == region.id).count();
    let text = format!(
        "region {:?} has {count} of the {} voters. If it is lost, the other voters have no majority, so the \
         configuration can't change, not even to remove that region",
        region.name,
        voters.len()
    );
    let steps = vec!["Start a node at a third site, then: mks region add NAME --witness --nodes NODE".to_owned()];
    Some(Warning { steps, ..Code::RegionHoldsMajority.warn(text, LIST) })
}

/// The hints that this node holds for the members of a region.
fn hints_for(handle: &Handle, state: &State, region: &Region) -> RegionHints {
    let view = handle.view.load();
    let peers = view.peers.iter().filter(|peer| state.regions.of(peer.node) == region.id && peer.pending.count > 0);
    let oldest_ms = peers.clone().map(|peer| peer.pending.oldest.ms()).filter(|ms| *ms > 0).min();
    RegionHints {
        region: region.name.clone(),
        hints: peers.map(|peer| peer.pending.count).sum(),
        oldest_hint_ms: oldest_ms.map_or(0, |oldest_ms| wall_ms().saturating_sub(oldest_ms)),
    }
}

/// The hints that this node holds for each region but its own. Regions without hints are left out.
pub(super) fn hints_for_others(handle: &Handle) -> Vec<RegionHints> {
    let state = handle.state.load();
    let others = state.regions.list.iter().filter(|region| region.id != state.regions.of(handle.node));
    others.map(|region| hints_for(handle, &state, region)).filter(|held| held.hints > 0).collect()
}

pub(super) fn gauges(handle: &Handle, state: &State) -> Vec<Sample> {
    let reached = reachable_members(handle, state);
    let mut samples = Vec::new();
    for region in &state.regions.list {
        let reachable = state.regions.members_of(region.id).filter(|node| reached.contains(node)).count() as u64;
        let RegionHints { hints, oldest_hint_ms, .. } = hints_for(handle, state, region);
        let age = gauge("region_oldest_hint_seconds", "Age of this node's oldest hint for a region, at most", 0);
        let of_region = [
            gauge("region_reachable_members", "Members of a region that this node reaches", reachable),
            gauge("region_hints", "Hints that this node keeps for the members of a region now", hints),
            Sample { value: oldest_hint_ms as f64 / 1e3, ..age },
        ];
        samples.extend(of_region.map(|sample| Sample { labels: vec![("region", region.name.clone())], ..sample }));
    }
    samples
}
