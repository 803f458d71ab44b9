//! Gives each node of a cluster the delays that it would measure, and checks which nodes warn.

use super::*;
use mks_logic::cluster::{Addresses, Member, MemberState};
use mks_logic::model::id::Incarnation;
use mks_logic::node::PeerDelay;
use mks_logic::protocol::timing::DiskDelay;

/// What one node adds to the delays, in milliseconds.
#[derive(Clone, Copy, Default)]
struct Machine {
    distance: u64,
    jitter: u64,
    lateness: u64,
    commit: u64,
}

struct Cluster {
    zones: Vec<char>,
    between_zones_ms: u64,
    machines: Vec<Machine>,
    monitors: Vec<SpeedMonitor>,
}

impl Cluster {
    /// Has one node for each letter of `zones`. Their ids begin at zero.
    fn new(zones: &str, between_zones_ms: u64) -> Self {
        let (machines, monitors) = zones.chars().map(|_| Default::default()).unzip::<Machine, SpeedMonitor, _, _>();
        Self { zones: zones.chars().collect(), between_zones_ms, machines, monitors }
    }

    fn view_of(&self, me: usize) -> NodeView {
        let machines = &self.machines;
        let others = |node| (0..machines.len()).filter(move |other| *other != node);
        let crossing = |a: usize, b: usize| if self.zones[a] == self.zones[b] { 1 } else { self.between_zones_ms };
        let least_us = |a: usize, b: usize| 1_000 * (crossing(a, b) + machines[a].distance + machines[b].distance);
        let peak_us = |a: usize, b: usize| least_us(a, b) + 1_000 * (machines[a].jitter + machines[b].jitter);
        let delay = |node: usize| {
            let disk = DiskDelay { read_us: 0, write_us: 1_000 * machines[node].commit };
            let nearest_us = others(node).map(|other| peak_us(node, other)).min().unwrap_or(0);
            let report = SpeedReport { disk, nearest_us };
            PeerDelay { round_trip_us: Some(least_us(me, node)), peak_us: peak_us(me, node), report }
        };
        let reachable = PeerView { alive: true, linked: true, ..PeerView::default() };
        let peer = |node| PeerView { node: NodeId(node as u64), delay: delay(node), ..reachable };
        NodeView { peers: others(me).map(peer).collect(), own_delay: delay(me), ..NodeView::default() }
    }

    /// Returns the nodes that call themselves slow after `seconds`.
    fn run(&mut self, seconds: u128) -> Vec<(usize, SlowCause)> {
        let mut state = State::default();
        let member = |zone: &char| Member {
            directory: 0,
            boot_id: 0,
            incarnation: Incarnation(1),
            addresses: Addresses::default(),
            zone: zone.to_string(),
            weight: 100,
            state: MemberState::Up,
        };
        state.members.extend((0..).map(NodeId).zip(self.zones.iter().map(member)));
        for me in 0..self.machines.len() {
            let view = self.view_of(me);
            let lateness = Duration::from_millis(self.machines[me].lateness);
            for _ in 0..seconds * 1_000 / VIEW_PERIOD.as_millis() {
                self.monitors[me].observe(NodeId(me as u64), &state, &view, lateness);
            }
        }
        let causes = self.monitors.iter().map(|monitor| monitor.view().slowness).enumerate();
        causes.filter_map(|(node, slowness)| Some((node, slowness?.cause))).collect()
    }
}

fn faults() -> [(Machine, SlowCause); 4] {
    let healthy = Machine::default();
    [
        (Machine { distance: 200, ..healthy }, SlowCause::Far),
        (Machine { jitter: 200, ..healthy }, SlowCause::Lossy),
        (Machine { jitter: 180, lateness: 80, commit: 180, ..healthy }, SlowCause::Paused),
        (Machine { commit: 500, ..healthy }, SlowCause::Disk),
    ]
}

#[test]
fn only_the_slow_node_warns_and_only_while_its_fault_lasts() {
    for zones in ["aaa", "abc", "aabbc"] {
        for (fault, cause) in faults() {
            let mut cluster = Cluster::new(zones, 2);
            assert_eq!(cluster.run(1), []);
            cluster.machines[1] = fault;
            assert_eq!([14, 1].map(|seconds| cluster.run(seconds)), [vec![], vec![(1, cause)]], "{zones}");
            cluster.machines[1] = Machine::default();
            assert_eq!([4, 1].map(|seconds| cluster.run(seconds)), [vec![(1, cause)], vec![]], "{zones}");
        }
    }
}

#[test]
fn the_only_neighbor_of_a_far_node_is_not_blamed() {
    let mut cluster = Cluster::new("aabbcc", 70);
    assert_eq!(cluster.run(1), []);
    cluster.machines[1].distance = 200;
    assert_eq!(cluster.run(30), [(1, SlowCause::Far)]);
}

#[test]
fn a_delay_that_all_nodes_share_is_no_fault_of_one() {
    for (fault, _) in faults() {
        let mut cluster = Cluster::new("aaa", 0);
        cluster.machines.fill(fault);
        assert_eq!(cluster.run(30), []);
    }
}

#[test]
fn distant_sites_are_no_fault() {
    for zones in ["ab", "abc", "aab", "aabbc", "aabbcc"] {
        let mut cluster = Cluster::new(zones, 0);
        for between_zones_ms in [1, 70, 250] {
            cluster.between_zones_ms = between_zones_ms;
            assert_eq!(cluster.run(30), [], "{zones}");
        }
    }
    let mut cluster = Cluster::new("abc", 2);
    cluster.machines[2].distance = 150;
    assert_eq!(cluster.run(30), [], "this site was far from the start");
}

#[test]
fn all_nodes_report_a_stall_that_lasts_and_none_reports_short_ones() {
    let mut cluster = Cluster::new("aaa", 0);
    let mut stalled_after = |commit, seconds| {
        cluster.machines[2].commit = commit;
        assert_eq!(cluster.run(seconds), [], "a stall is not also reported as slowness");
        cluster.monitors.iter().filter(|monitor| monitor.view().stalled == [NodeId(2)]).count()
    };
    for _ in 0..3 {
        assert_eq!([stalled_after(2_000, 4), stalled_after(1, 10)], [0, 0]);
    }
    assert_eq!([stalled_after(2_000, 6), stalled_after(2_000, 30), stalled_after(1, 1)], [3, 3, 0]);
}
