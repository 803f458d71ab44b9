use super::*;
use crate::observe::metrics::Tally;
use crate::observe::traffic::{PluginWork, Traffic};
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::protocol::operation::Operation;
use mks_proto::v1::{AbsentPeer, NodeLoad};

/// The start of each test, in Unix seconds.
const START: u64 = 1_800_000_000;
const FIRST: Member = Member { node: NodeId(1), is_down: false };
const UP: [Member; 2] = [FIRST, Member { node: NodeId(2), ..FIRST }];
const SECOND_DOWN: [Member; 2] = [UP[0], Member { is_down: true, ..UP[1] }];

const fn ms(second: u64) -> u64 {
    (START + second) * 1_000
}

/// A node with a store of 100 bytes. Its methods take the seconds since the start of the test.
struct Node {
    id: NodeId,
    recorder: Recorder,
    reads: u64,
    /// How far the node's clock is ahead.
    ahead_ms: u64,
}

impl Node {
    fn start(id: u64, second: u64, ahead_ms: u64) -> Self {
        let recorder = Recorder::new(second + 1, ms(second) + ahead_ms, Duration::ZERO);
        Self { id: NodeId(id), recorder, reads: 0, ahead_ms }
    }

    fn record(&mut self, second: u64, reads: u64, reading: Reading) {
        self.reads += reads;
        let operations = Tally { reads: [self.reads].into_iter().collect(), ..Tally::default() };
        let load = NodeLoad { disk_bytes: 100, ..NodeLoad::default() };
        self.recorder.record(ms(second) + self.ahead_ms, Reading { operations, load, ..reading });
    }

    fn report_to(&self, timeline: &mut Timeline, second: u64) {
        let report = self.recorder.report(ms(second) + self.ahead_ms, timeline.source(self.id).request);
        timeline.add(self.id, report, ms(second), ms(second));
    }

    /// Serves `reads` in each second that ends within `ends`, and reports each one.
    fn serve(&mut self, timeline: &mut Timeline, ends: std::ops::RangeInclusive<u64>, reads: u64) {
        for second in ends {
            self.record(second, reads, Reading::default());
            self.report_to(timeline, second);
        }
    }
}

fn two_nodes() -> (Timeline, Node, Node) {
    (Timeline::default(), Node::start(1, 0, 0), Node::start(2, 0, 0))
}

/// The start, the seconds, the nodes and the reads of each point.
fn rows(history: &HistoryResponse) -> Vec<(u64, u32, u32, u64)> {
    history.points.iter().map(|point| (point.at_ms / 1_000 - START, point.seconds, point.nodes, point.reads)).collect()
}

#[test]
fn points_add_up_the_nodes_and_end_where_all_have_reported() {
    let (mut timeline, mut one, mut two) = two_nodes();
    one.serve(&mut timeline, 1..=14, 1);
    two.serve(&mut timeline, 1..=13, 10);
    let history = timeline.history(ms(14), &UP, 0, 10);
    assert_eq!(rows(&history), [(0, 10, 2, 110), (10, 3, 2, 33)]);
    assert_eq!((history.next_since_ms, history.recent.unwrap().reads), (ms(13), 110));
    assert_eq!(history.nodes[1].recent.unwrap().reads, 100);
}

#[test]
fn a_dead_node_keeps_its_earlier_points_and_its_disk() {
    let (mut timeline, mut one, mut two) = two_nodes();
    two.serve(&mut timeline, 1..=10, 10);
    for second in 1..=20 {
        let absent = (second >= 13).then_some(AbsentPeer { node: 2, hints: 7, down_since_ms: Some(ms(second)) });
        one.record(second, 1, Reading { absent: absent.into_iter().collect(), ..Reading::default() });
    }
    one.report_to(&mut timeline, 20);
    let history = timeline.history(ms(20), &SECOND_DOWN, 0, 10);
    assert_eq!(rows(&history), [(0, 10, 2, 110), (10, 10, 1, 10)]);
    assert_eq!(history.points[1].disk_bytes, 200);
    let NodeLoad { missing, until_ms, down_since_ms, hints_pending, recent, .. } = &history.nodes[1];
    assert_eq!((&**missing, *until_ms, *down_since_ms), ("it is down", ms(10), Some(ms(13))));
    assert_eq!((*hints_pending, *recent), (7, None));

    let removed = timeline.history(ms(20), &UP[..1], 0, 10);
    assert_eq!((removed.points[0].disk_bytes, removed.points[1].disk_bytes), (200, 100));
}

#[test]
fn a_poll_returns_the_new_points_and_those_that_a_late_node_changed() {
    let (mut timeline, mut one, mut two) = two_nodes();
    two.serve(&mut timeline, 1..=10, 10);
    (11..=42).for_each(|second| two.record(second, 10, Reading::default()));
    one.serve(&mut timeline, 1..=41, 1);
    let first = timeline.history(ms(41), &UP, 0, 10);
    assert_eq!(first.nodes[1].missing, "its statistics are late");
    one.serve(&mut timeline, 42..=42, 1);
    assert_eq!(rows(&timeline.history(ms(42), &UP, first.next_since_ms, 10)), [(40, 2, 1, 2)]);
    two.report_to(&mut timeline, 42);
    let changed = [(10, 10, 2, 110), (20, 10, 2, 110), (30, 10, 2, 110), (40, 2, 2, 22)];
    assert_eq!(rows(&timeline.history(ms(42), &UP, first.next_since_ms, 10)), changed);
}

#[test]
fn a_repeated_report_counts_once() {
    let (mut timeline, mut one, _) = two_nodes();
    one.serve(&mut timeline, 1..=5, 1);
    timeline.add(one.id, one.recorder.report(ms(5), LoadReportRequest::default()), ms(5), ms(5));
    assert_eq!(rows(&timeline.history(ms(5), &UP[..1], 0, 10)), [(0, 5, 1, 5)]);
}

#[test]
fn a_wrong_clock_does_not_move_the_points_even_if_a_restart_sets_it_back() {
    let (mut timeline, mut one, _) = two_nodes();
    one.serve(&mut timeline, 1..=20, 1);
    Node::start(2, 0, 86_400_000).serve(&mut timeline, 1..=10, 10);
    Node::start(2, 10, 0).serve(&mut timeline, 11..=20, 100);
    assert_eq!(rows(&timeline.history(ms(20), &UP, 0, 10)), [(0, 10, 2, 110), (10, 10, 2, 1_010)]);
}

#[test]
fn a_late_reading_is_spread_and_a_long_pause_leaves_a_gap() {
    let (mut timeline, mut one, _) = two_nodes();
    one.serve(&mut timeline, 3..=3, 10);
    assert_eq!(rows(&timeline.history(ms(3), &UP[..1], 0, 1)), [(0, 1, 1, 3), (1, 1, 1, 3), (2, 1, 1, 4)]);
    one.serve(&mut timeline, 40..=40, 7);
    assert_eq!(rows(&timeline.history(ms(40), &UP[..1], 0, 10)), [(0, 3, 1, 10), (30, 5, 1, 7)]);
}

#[test]
fn only_an_hour_is_kept_and_an_answer_has_at_most_720_points() {
    let (mut timeline, mut one, mut two) = two_nodes();
    two.serve(&mut timeline, 1..=1, 1);
    one.serve(&mut timeline, 1..=4_200, 1);
    timeline.expire(ms(4_200), &UP[..1]);
    assert_eq!(one.recorder.report(0, LoadReportRequest::default()).seconds.len(), 3_600);
    let points = |step| rows(&timeline.history(ms(4_200), &UP[..1], 0, step));
    assert_eq!((points(600).len(), points(600)[0]), (6, (600, 600, 1, 600)));
    assert_eq!((points(1).len(), points(1)[719].0), (720, 4_199));
    assert_eq!(timeline.source(two.id).until, 0);
}

#[test]
fn rates_and_busy_keys_cover_ten_seconds_and_totals_stay_until_the_keyspace_is_dropped() {
    let (mut one, traffic, keyspace) = (Node::start(1, 0, 0), Traffic::default(), KeyspaceId(1));
    let key = Key { keyspace, partition_key: "cart".into(), sort_key: Default::default() };
    (0..20).for_each(|_| traffic.request(&Operation::Get { key: key.clone() }));
    traffic.plugin(keyspace, PluginWork { conflicts: 5, concurrent_writes: 2, time: Duration::from_millis(250) });
    let mut report = |second, keyspaces: &[KeyspaceId]| {
        let keyspaces = keyspaces.iter().copied().collect();
        one.record(second, 0, Reading { traffic: traffic.take(), keyspaces, ..Reading::default() });
        assert_eq!(one.recorder.report(0, LoadReportRequest::default()).keyspaces, []);
        one.recorder.report(0, LoadReportRequest { with_keyspaces: true, ..LoadReportRequest::default() }).keyspaces
    };
    let reports: Vec<_> = (1..=11).map(|second| report(second, &[keyspace]).remove(0)).collect();
    let tenth = &reports[9];
    assert_eq!((tenth.reads_per_second, tenth.conflicts_per_second, tenth.plugin_ms_per_second), (2.0, 0.5, 25.0));
    assert_eq!((&tenth.busiest[0].partition_key, tenth.busiest[0].reads_per_second), (&key.partition_key, 2.0));
    assert_eq!(
        reports[10],
        KeyspaceTraffic { id: 1, conflicts: 5, concurrent_writes: 2, plugin_ms: 250.0, ..KeyspaceTraffic::default() }
    );
    assert_eq!(report(12, &[]), []);
}

#[test]
fn a_member_gets_one_request_at_a_time() {
    let (history, node) = (History::default(), NodeId(2));
    assert!(!history.begin_fetch(node, Duration::ZERO).unwrap().has_failed);
    assert!(history.begin_fetch(node, Duration::ZERO).is_none());
    history.end_fetch(node, Err("connection refused".into()));
    assert_eq!(history.points(&UP, 0, 10).nodes[1].missing, "connection refused");
    assert!(history.begin_fetch(node, Duration::from_secs(3_600)).is_none());
    assert!(history.begin_fetch(node, Duration::ZERO).unwrap().has_failed);
}

#[test]
fn a_member_is_asked_again_at_once_when_a_client_first_wants_the_keyspaces() {
    let (history, node, hour) = (History::default(), NodeId(2), Duration::from_secs(3_600));
    let fetch = || {
        let request = history.begin_fetch(node, hour)?.request;
        history.end_fetch(node, Ok(History::default().report(request)));
        Some(request.with_keyspaces)
    };
    assert_eq!([fetch(), fetch()], [Some(false), None]);
    history.timeline.lock().keyspaces_until_ms = u64::MAX;
    assert_eq!([fetch(), fetch()], [Some(true), None]);
}
