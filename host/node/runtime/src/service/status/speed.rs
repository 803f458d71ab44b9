//! Reports the delays of links and disks, and warns about stalled disks and slow nodes.

mod advice;
mod monitor;

pub(crate) use monitor::SpeedMonitor;

use super::gauge;
use crate::observe::metrics::Sample;
use crate::service::handle::Handle;
use crate::service::view::PeerView;
use mks_format::warning::Warning;
use mks_logic::model::id::NodeId;
use mks_logic::node::PeerDelay;
use mks_proto::v1::NodeDelay;

/// Warns about every stalled disk in the cluster, and about this node if it is slow.
pub(super) fn warnings(handle: &Handle) -> Vec<Warning> {
    let speed = &handle.view.load().speed;
    let stalled = speed.stalled.iter().copied().map(advice::disk_stalled);
    stalled.chain(speed.slowness.map(|slowness| advice::node_slow(handle.node, slowness))).collect()
}

/// The warning about this node's stalled disk, if at least half of the members can take its clients.
///
/// An overload can stall all disks at once. If all nodes then left the load balancer, reads would fail too.
pub(super) fn not_ready(handle: &Handle) -> Option<Warning> {
    let view = handle.view.load();
    if !view.speed.stalled.contains(&handle.node) {
        return None;
    }
    let state = handle.state.load();
    let peers = || view.peers.iter().filter(|peer| state.has_living(peer.node));
    let has_stall = |peer: &PeerView| view.speed.stalled.contains(&peer.node) || monitor::is_stall(peer.delay.report);
    let healthy = peers().filter(|peer| peer.is_reachable() && !has_stall(peer)).count();
    (2 * healthy > peers().count()).then(|| advice::disk_stalled(handle.node))
}

/// How fast this node and its measured peers answer it.
pub fn delays(handle: &Handle) -> Vec<NodeDelay> {
    let view = handle.view.load();
    let peers = view.peers.iter().filter(|peer| peer.is_reachable()).map(|peer| (peer.node, peer.delay));
    let convert = |(node, PeerDelay { round_trip_us, peak_us, report }): (NodeId, _)| {
        Some(NodeDelay {
            node: node.0,
            round_trip_us: round_trip_us?,
            peak_us,
            disk_read_us: report.disk.read_us,
            disk_write_us: report.disk.write_us,
        })
    };
    peers.chain([(handle.node, view.own_delay)]).filter_map(convert).collect()
}

pub(super) fn gauges(handle: &Handle) -> Vec<Sample> {
    let seconds =
        |name, help, label, us: u64| Sample { value: us as f64 / 1e6, labels: vec![label], ..gauge(name, help, 0) };
    let view = handle.view.load();
    let disk = view.own_delay.report.disk;
    let is_stalled = view.speed.stalled.contains(&handle.node);
    let mut samples = vec![gauge("disk_stalled", "1 while the disk of this node is stalled", is_stalled.into())];
    for (kind, us) in [("read", disk.read_us), ("write", disk.write_us)] {
        samples.push(seconds("disk_delay_seconds", "Longest recurring call of the store", ("kind", kind.into()), us));
    }
    for delay in delays(handle).into_iter().filter(|delay| delay.node != handle.node.0) {
        let peer = || ("peer", delay.node.to_string());
        samples.push(seconds("peer_round_trip_seconds", "Shortest recent round trip", peer(), delay.round_trip_us));
        samples.push(seconds("peer_delay_seconds", "Longest recurring round trip", peer(), delay.peak_us));
    }
    samples
}
