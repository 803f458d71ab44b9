//! Measures the traffic and the failure detection time of gossip in large clusters. Prints a table for
//! `docs/development/benchmarks.md`:
//!
//! `cargo run --release -p mks-tests-sim --example gossip_stats`
//!
//! For each cluster size, with and without packet loss, the table has the idle traffic of a node. It also has the time
//! until the first and the last node detect a crash.
//!
//! The program fails in three cases:
//!
//! - Detection takes more than 15 simulated seconds.
//! - A live node is considered dead at the end.
//! - The traffic per node grows with the cluster.
//!
//! The program runs `mks_logic::cluster::gossip` with default settings and a network delay of 0.5 to 5 ms. The byte
//! counts exclude the UDP and IP headers, and the 65 bytes that authenticate a datagram.

use bytes::Bytes;
use mks_logic::cluster::gossip::{GossipSettings, Membership};
use mks_logic::cluster::{Addresses, Member, MemberState};
use mks_logic::model::id::{Incarnation, NodeId};
use mks_logic::model::time::MonoUs;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

const SECOND: u64 = 1_000_000;
/// The time that nodes get to discover each other before the measurement starts.
const WARM_UP: u64 = 20 * SECOND;
const MEASURED: u64 = 30 * SECOND;
/// All nodes must detect a crash within this time.
const KNOWN_WITHIN: u64 = 15 * SECOND;
/// A node in a large cluster may have at most this many times the gossip traffic of a node in the smallest cluster.
const GROWTH_MAX: f64 = 1.5;

/// A seeded random number generator (SplitMix64), which makes the measurements reproducible.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % bound
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Start(NodeId),
    Wake(NodeId),
    Arrive { from: NodeId, to: NodeId, data: Bytes },
}

struct TestCluster {
    now: u64,
    roster: BTreeMap<NodeId, Member>,
    nodes: BTreeMap<NodeId, Membership>,
    dead: Option<NodeId>,
    /// The queue of scheduled events, each with its time and a sequence number that breaks ties.
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    scheduled: u64,
    /// The time of each node's next tick.
    wakes: BTreeMap<NodeId, u64>,
    loss_percent: u64,
    rng: Rng,
    datagrams: u64,
    bytes: u64,
}

const INCARNATION: Incarnation = Incarnation(1);

impl TestCluster {
    fn new(count: u64, loss_percent: u64) -> Self {
        let member = |id: u64| Member {
            directory: u128::from(id),
            boot_id: u128::from(id),
            incarnation: INCARNATION,
            addresses: Addresses::default(),
            zone: String::new(),
            weight: 100,
            state: MemberState::Up,
        };
        let mut cluster = Self {
            now: 0,
            roster: (1..=count).map(|id| (NodeId(id), member(id))).collect(),
            nodes: BTreeMap::new(),
            dead: None,
            events: BinaryHeap::new(),
            scheduled: 0,
            wakes: BTreeMap::new(),
            loss_percent,
            rng: Rng(count + loss_percent),
            datagrams: 0,
            bytes: 0,
        };
        // Stagger the starts, so that the gossip periods of the nodes are not synchronized.
        for id in (1..=count).map(NodeId) {
            let at = cluster.rng.below(SECOND);
            cluster.schedule(at, Event::Start(id));
        }
        cluster
    }

    fn schedule(&mut self, at: u64, event: Event) {
        self.scheduled += 1;
        self.events.push(Reverse((at, self.scheduled, event)));
    }

    /// Runs `call` on a node's gossip state. Then schedules the node's next timer tick, and the delivery of the
    /// datagrams that `call` produced.
    fn with(&mut self, id: NodeId, call: impl FnOnce(&mut Membership, MonoUs, &mut Vec<(NodeId, Bytes)>)) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let mut out = Vec::new();
        call(node, self.now, &mut out);
        if let Some(at) = node.next_wake().filter(|at| self.wakes.get(&id) != Some(at)) {
            self.wakes.insert(id, at);
            self.schedule(at, Event::Wake(id));
        }
        for (to, data) in out {
            (self.datagrams, self.bytes) = (self.datagrams + 1, self.bytes + data.len() as u64);
            let (delay, lost) = (500 + self.rng.below(4_500), self.rng.below(100) < self.loss_percent);
            if !lost {
                self.schedule(self.now + delay, Event::Arrive { from: id, to, data });
            }
        }
    }

    fn run_until(&mut self, end: u64) {
        while let Some(Reverse((at, ..))) = self.events.peek()
            && *at <= end
            && let Some(Reverse((at, _, event))) = self.events.pop()
        {
            self.now = self.now.max(at);
            match event {
                Event::Start(id) => {
                    let seed = self.rng.below(u64::MAX);
                    self.nodes.insert(id, Membership::new(id, INCARNATION, seed, &GossipSettings::default()));
                    let roster = self.roster.clone();
                    self.with(id, |node, now, out| node.roster(now, &roster, out));
                }
                Event::Wake(id) if self.dead != Some(id) && self.wakes.get(&id) == Some(&at) => {
                    self.wakes.remove(&id);
                    self.with(id, |node, now, out| node.tick(now, out));
                }
                Event::Arrive { from, to, data } if self.dead != Some(to) => {
                    self.with(to, |node, now, out| {
                        node.datagram(now, from, INCARNATION, &data, out).expect("all datagrams are valid");
                    });
                }
                Event::Wake(_) | Event::Arrive { .. } => {}
            }
        }
        self.now = end;
    }

    /// The number of live nodes that consider `id` dead.
    fn know_dead(&self, id: NodeId) -> usize {
        self.nodes.iter().filter(|(viewer, node)| self.dead != Some(**viewer) && !node.is_alive(id)).count()
    }

    /// The number of pairs of live nodes in which the first node considers the second dead.
    fn mistaken(&self) -> usize {
        self.nodes.keys().filter(|id| self.dead != Some(**id)).map(|id| self.know_dead(*id)).sum()
    }
}

#[derive(Clone, Copy)]
struct Row {
    datagrams: f64,
    bytes: f64,
    first_s: f64,
    last_s: f64,
}

fn measure(count: u64, loss_percent: u64) -> Row {
    let mut cluster = TestCluster::new(count, loss_percent);
    cluster.run_until(WARM_UP);
    (cluster.datagrams, cluster.bytes) = (0, 0);
    cluster.run_until(WARM_UP + MEASURED);
    let per_node = |sum: u64| sum as f64 / count as f64 / (MEASURED / SECOND) as f64;
    let (datagrams, bytes) = (per_node(cluster.datagrams), per_node(cluster.bytes));

    let died = cluster.now;
    let dead = NodeId(count / 2);
    cluster.dead = Some(dead);
    let mut first = None;
    while cluster.know_dead(dead) < count as usize - 1 {
        assert!(cluster.now - died < KNOWN_WITHIN, "{} of {count} know it after 15 s", cluster.know_dead(dead));
        cluster.run_until(cluster.now + SECOND / 20);
        if cluster.know_dead(dead) > 0 {
            first = first.or(Some(cluster.now));
        }
    }
    let last = cluster.now;
    // Give wrongly suspected nodes time to refute the suspicion.
    cluster.run_until(last + 5 * SECOND);
    assert_eq!(cluster.mistaken(), 0, "some of {count} live nodes are considered dead");
    let since = |at: u64| (at - died) as f64 / SECOND as f64;
    Row { datagrams, bytes, first_s: since(first.unwrap_or(last)), last_s: since(last) }
}

fn main() {
    println!("| nodes | lost | datagrams per node and second | bytes | dead known by the first | by all |");
    println!("|---|---|---|---|---|---|");
    for loss_percent in [0, 5] {
        let mut small: Option<Row> = None;
        for count in [10, 100, 500] {
            let row = measure(count, loss_percent);
            println!(
                "| {count} | {loss_percent} % | {:.1} | {:.0} | {:.1} s | {:.1} s |",
                row.datagrams, row.bytes, row.first_s, row.last_s
            );
            let small = small.get_or_insert(row);
            let flat = row.datagrams <= small.datagrams * GROWTH_MAX && row.bytes <= small.bytes * GROWTH_MAX;
            assert!(flat, "the traffic per node grows with the cluster");
        }
    }
}
