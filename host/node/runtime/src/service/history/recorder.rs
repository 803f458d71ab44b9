//! Records the load of this node once a second, and reports it to the nodes that ask.

use super::point::{KEPT_SECONDS, RECENT_SECONDS, from_wire, point, to_wire};
use crate::observe::metrics::Tally;
use crate::observe::traffic::{Period, PluginWork, busiest, estimate_rates};
use mks_logic::model::id::KeyspaceId;
use mks_proto::v1::{AbsentPeer, KeyspaceTraffic, LoadPoint, LoadReport, LoadReportRequest, LoadSecond, NodeLoad};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// A late reading is spread over up to this number of seconds. A longer pause of the process leaves a gap.
const SPREAD_SECONDS_MAX: u64 = 5;
/// The number of keys of each keyspace in a report. It exceeds what clients get, because the nodes' lists differ.
const REPORTED_KEYS_MAX: usize = 16;

/// The state of this node at one moment.
#[derive(Debug, Default)]
pub struct Reading {
    /// All operations since the process started.
    pub operations: Tally,
    /// The CPU time since the process started.
    pub cpu: Duration,
    /// The traffic since the previous reading.
    pub traffic: Period,
    /// The keyspaces that exist.
    pub keyspaces: BTreeSet<KeyspaceId>,
    /// Memory, disk and hints. The recorder adds `recent` and `cpu_cores`.
    pub load: NodeLoad,
    /// The other members that are down, or for which this node keeps hints. Those that are down have the current time.
    pub absent: Vec<AbsentPeer>,
}

/// What happened between two readings.
#[derive(Debug)]
struct Interval {
    /// The second in which the interval began.
    second: u64,
    cpu: Duration,
    traffic: Period,
}

/// The load of this node in the last hour.
#[derive(Debug)]
pub(super) struct Recorder {
    run: u64,
    seconds: VecDeque<LoadSecond>,
    /// The first second that is not recorded yet.
    next_second: u64,
    /// The sum of all recorded operations.
    recorded: Tally,
    cpu: Duration,
    recent: VecDeque<Interval>,
    plugins: BTreeMap<KeyspaceId, PluginWork>,
    load: NodeLoad,
    absent: Vec<AbsentPeer>,
    keyspaces: BTreeSet<KeyspaceId>,
    /// The traffic of `keyspaces` at the latest reading. The samples are evaluated only if a client wants them.
    traffic: OnceCell<Vec<KeyspaceTraffic>>,
}

impl Recorder {
    /// Begins a recording at `now_ms`. The process has used the time `cpu` before.
    pub(super) fn new(run: u64, now_ms: u64, cpu: Duration) -> Self {
        Self {
            run,
            seconds: VecDeque::new(),
            next_second: now_ms / 1_000,
            recorded: Tally::default(),
            cpu,
            recent: VecDeque::new(),
            plugins: BTreeMap::new(),
            load: NodeLoad::default(),
            absent: Vec::new(),
            keyspaces: BTreeSet::new(),
            traffic: OnceCell::new(),
        }
    }

    /// Records the seconds that have ended since the previous reading. At least one must have ended.
    pub(super) fn record(&mut self, now_ms: u64, reading: Reading) {
        let Reading { mut operations, cpu, traffic, keyspaces, load, mut absent } = reading;
        // The last share takes what rounding has left, so all keys of earlier readings are recorded.
        let requests = || traffic.requests.values();
        operations.keys_read = self.recorded.keys_read + requests().map(|requests| requests.reads).sum::<u64>();
        operations.keys_written = self.recorded.keys_written + requests().map(|requests| requests.writes).sum::<u64>();
        let end = (now_ms / 1_000).max(self.next_second + 1);
        for second in self.next_second.max(end.saturating_sub(SPREAD_SECONDS_MAX))..end {
            let share = operations.share_since(&self.recorded, end - second);
            self.recorded.add(&share);
            while self.seconds.pop_front_if(|oldest| oldest.second + KEPT_SECONDS <= second).is_some() {}
            self.seconds.push_back(to_wire(second, &share, load.disk_bytes));
        }
        for (keyspace, work) in &traffic.plugins {
            *self.plugins.entry(*keyspace).or_default() += *work;
        }
        self.plugins.retain(|keyspace, _| keyspaces.contains(keyspace));
        while self.recent.pop_front_if(|oldest| oldest.second + RECENT_SECONDS < end).is_some() {}
        self.recent.push_back(Interval { second: self.next_second, cpu: cpu.saturating_sub(self.cpu), traffic });
        self.next_second = end;
        self.cpu = cpu;

        for peer in absent.iter_mut().filter(|peer| peer.down_since_ms.is_some()) {
            let earlier = self.absent.iter().find(|earlier| earlier.node == peer.node);
            peer.down_since_ms = earlier.and_then(|earlier| earlier.down_since_ms).or(peer.down_since_ms);
        }
        let cpu_cores = self.recent.iter().map(|interval| interval.cpu).sum::<Duration>().as_secs_f64() / self.window();
        let recent = Some(LoadPoint { disk_bytes: load.disk_bytes, ..self.recent_point() });
        self.load = NodeLoad { recent, cpu_cores, ..load };
        self.absent = absent;
        self.keyspaces = keyspaces;
        self.traffic = OnceCell::new();
    }

    /// The seconds that the caller lacks, and the statistics of the latest reading.
    pub(super) fn report(&self, now_ms: u64, request: LoadReportRequest) -> LoadReport {
        let from = if request.run == self.run { request.from_second } else { 0 };
        let traffic = || self.keyspaces.iter().filter_map(|keyspace| self.traffic_of(*keyspace)).collect();
        LoadReport {
            run: self.run,
            now_ms,
            seconds: self.since(from).cloned().collect(),
            load: Some(self.load.clone()),
            absent: self.absent.clone(),
            keyspaces: if request.with_keyspaces { self.traffic.get_or_init(traffic).clone() } else { Vec::new() },
            has_keyspaces: request.with_keyspaces,
        }
    }

    /// The number of seconds that the recent intervals cover.
    fn window(&self) -> f64 {
        self.recent.front().map_or(1, |oldest| self.next_second - oldest.second) as f64
    }

    fn since(&self, from: u64) -> impl ExactSizeIterator<Item = &LoadSecond> {
        self.seconds.range(self.seconds.partition_point(|recorded| recorded.second < from)..)
    }

    fn recent_point(&self) -> LoadPoint {
        let from = self.next_second.saturating_sub(RECENT_SECONDS);
        let mut tally = Tally::default();
        self.since(from).for_each(|second| tally.add(&from_wire(second)));
        point(from, self.since(from).len() as u32, 1, &tally)
    }

    /// The traffic of a keyspace in the recent intervals. `None` if there is nothing to report.
    fn traffic_of(&self, keyspace: KeyspaceId) -> Option<KeyspaceTraffic> {
        let window = self.window();
        let requests = || self.recent.iter().filter_map(|interval| interval.traffic.requests.get(&keyspace));
        let total =
            self.plugins.get(&keyspace).copied().or_else(|| requests().next().map(|_| PluginWork::default()))?;
        let mut work = PluginWork::default();
        self.recent.iter().filter_map(|interval| interval.traffic.plugins.get(&keyspace)).for_each(|one| work += *one);
        Some(KeyspaceTraffic {
            id: keyspace.0,
            reads_per_second: requests().map(|requests| requests.reads).sum::<u64>() as f64 / window,
            writes_per_second: requests().map(|requests| requests.writes).sum::<u64>() as f64 / window,
            conflicts_per_second: work.conflicts as f64 / window,
            plugin_ms_per_second: work.time.as_secs_f64() * 1e3 / window,
            conflicts: total.conflicts,
            concurrent_writes_per_second: work.concurrent_writes as f64 / window,
            concurrent_writes: total.concurrent_writes,
            plugin_ms: total.time.as_secs_f64() * 1e3,
            busiest: busiest(estimate_rates(requests().map(|requests| &requests.keys), window), REPORTED_KEYS_MAX),
            ..KeyspaceTraffic::default()
        })
    }
}
