//! Gauges that expose the state of a node and its cluster as metrics.

use super::ready::not_ready;
use super::{backups, gauge, regions, speed, warnings};
use crate::observe::metrics::Sample;
use crate::service::handle::Handle;
use crate::service::usage::Totals;
use mks_format::warning::{Code, severity_word};
use mks_logic::cluster::ring::RING_WIDTH_MAX;
use mks_logic::cluster::{MemberState, State};
use mks_logic::model::id::NodeId;

const MEMBER_STATES: [(MemberState, &str); 4] = [
    (MemberState::Joining, "joining"),
    (MemberState::Up, "up"),
    (MemberState::Leaving, "leaving"),
    (MemberState::Dead, "dead"),
];

/// Returns the current state of the node and its cluster as Prometheus gauges.
pub async fn gauges(handle: &Handle) -> Vec<Sample> {
    handle.lifecycle.refresh_store_stats().await;
    let state = handle.state.load();
    let store = handle.store_stats();
    let owned = state.ring.as_ref().map_or(0, |ring| ring.owned_by(handle.node, RING_WIDTH_MAX) as u64);
    let waits = || state.change.iter().flat_map(|change| change.waits.values());
    let copies_left: u64 = waits().map(|gainers| gainers.len() as u64).sum();
    let bytes_left = store.disk_bytes.checked_div(owned).unwrap_or(0) * copies_left;
    let has_leader = handle.epoch_log.status().leader.is_some();
    let background = 100 - handle.view.load().yielded_percent;
    let mut samples = vec![
        gauge("node_id", "The number of this node", handle.node.0),
        gauge("ready", "1 if /ready answers 200", not_ready(handle).is_none().into()),
        gauge("epoch", "The epoch of this node", state.epoch.0),
        gauge("log_has_leader", "1 if this node knows a leader of the epoch log", has_leader.into()),
        gauge("partitions_owned", "Partitions that this node owns", owned),
        gauge("moves_partitions_left", "Partitions of the cluster that still move", waits().count() as u64),
        gauge("moves_bytes_left", "Bytes that still move, estimated from this node's own partitions", bytes_left),
        gauge("requests_waiting", "Requests that wait until this node admits them", handle.view.load().waiting),
        gauge("background_percent", "Percentage of its rate at which background work runs now", background.into()),
    ];
    if let Some(disk) = store.disk {
        samples.push(gauge("disk_free_bytes", "Free space on the disk of the store, bytes", disk.free_bytes));
        samples.push(gauge("disk_reserve_bytes", "With less free space, writes are refused", disk.reserve_bytes));
    }
    samples.extend(members(handle, &state));
    samples.extend(keyspaces(handle, &state));
    samples.extend(peers(handle));
    samples.extend(regions::gauges(handle, &state));
    samples.extend(speed::gauges(handle));
    samples.extend(backups::gauges(&state));
    samples.extend(by_code(handle));
    samples
}

fn members(handle: &Handle, state: &State) -> Vec<Sample> {
    let is_alive = |node: NodeId| handle.is_alive(node) == Some(true);
    let mut samples = Vec::new();
    for ((member_state, word), alive) in
        MEMBER_STATES.into_iter().flat_map(|member_state| [(member_state, true), (member_state, false)])
    {
        let all =
            state.members.iter().filter(|(node, member)| member.state == member_state && is_alive(**node) == alive);
        let labels = vec![("standing", word.to_owned()), ("alive", alive.to_string())];
        samples.push(Sample { labels, ..gauge("members", "Members, as this node sees them", all.count() as u64) });
    }
    samples
}

/// The size of this node's copies of each keyspace, from the latest sample of the store.
fn keyspaces(handle: &Handle, state: &State) -> Vec<Sample> {
    let Some(usage) = handle.usage_source().and_then(|source| handle.usage.latest(source)) else { return Vec::new() };
    let mut samples = Vec::new();
    for (id, keyspace) in &state.keyspaces {
        let Some(estimate) = usage.keyspaces.get(id) else { continue };
        let Totals { keys, live_bytes, dead_bytes, .. } = estimate.node;
        let is_purged = handle.probes.known_reason(keyspace.purge_rule()).is_none();
        let reclaimable = if is_purged { dead_bytes } else { 0 };
        let is_low = estimate.is_lower_bound || usage.has_missed_data;
        let of_keyspace = [
            gauge("keyspace_keys", "Keys with a value on this node, estimated", keys),
            gauge("keyspace_bytes", "Size of the records on this node, estimated, bytes", live_bytes + dead_bytes),
            gauge("keyspace_reclaimable_bytes", "Tombstones and expired values to be purged, bytes", reclaimable),
            gauge("keyspace_lower_bound", "1 if a large partition key may make the estimates too low", is_low.into()),
        ];
        let labels = vec![("keyspace", keyspace.name.clone())];
        samples.extend(of_keyspace.map(|sample| Sample { labels: labels.clone(), ..sample }));
    }
    samples
}

fn peers(handle: &Handle) -> Vec<Sample> {
    let mut samples = Vec::new();
    for peer in &handle.view.load().peers {
        let offset = gauge("clock_offset_seconds", "The clock of another node minus that of this node", 0);
        let of_peer = [
            Sample { value: peer.clock_offset_ms as f64 / 1e3, ..offset },
            gauge("hints_owed", "Hints that this node keeps for another node now", peer.pending.count),
            gauge("hints_owed_bytes", "Size of the hints for another node, bytes", peer.pending.bytes),
        ];
        samples.extend(of_peer.map(|sample| Sample { labels: vec![("peer", peer.node.0.to_string())], ..sample }));
    }
    samples
}

/// Builds one gauge per warning code, with the number of current warnings of that code. A code without warnings reports
/// zero, so its series is never missing.
fn by_code(handle: &Handle) -> impl Iterator<Item = Sample> {
    let warnings = warnings(handle);
    Code::ALL.iter().map(move |code| {
        let count = warnings.iter().filter(|warning| warning.code == code.word()).count();
        let labels = vec![("code", code.word().to_owned()), ("severity", severity_word(code.severity()).to_owned())];
        Sample { labels, ..gauge("warnings", "Warnings of this node, by code", count as u64) }
    })
}
