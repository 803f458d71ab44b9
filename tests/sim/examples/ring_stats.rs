//! Measures the balance, the data movement and the speed of the ring solver. Prints a table for
//! `docs/development/benchmarks.md`:
//!
//! `cargo run --release -p mks-tests-sim --example ring_stats`
//!
//! For each cluster size, the table has:
//!
//! - the load of the busiest node, relative to its fair share
//! - the partitions that move when one node is added or removed, relative to the minimum for the resulting loads
//! - the duration of the slowest solve
//!
//! Each ring is verified as a node would verify it. Owners must be spread over zones, and no node may exceed its share
//! by more than rounding or 5 %.

use mks_logic::cluster::ring::{Candidate, Ring};
use mks_logic::model::id::NodeId;
use std::time::Instant;

const COPIES: u8 = 3;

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

/// The id, zone and weight of each node.
type Nodes = Vec<(u64, String, u32)>;

fn cluster(nodes: u64, mixed: bool) -> Nodes {
    let mut rng = Rng(nodes);
    let zones = 3 + rng.below(6);
    let mut one = |id| {
        if !mixed {
            return (id, String::new(), 100);
        }
        // Use at least three zones, so that every partition can have owners in three zones.
        let zone = if id <= 3 { id } else { rng.below(zones) + 1 };
        (id, format!("z{zone}"), 50 + rng.below(151) as u32)
    };
    (1..=nodes).map(&mut one).collect()
}

#[derive(Default)]
struct Worst {
    imbalance: f64,
    added: f64,
    removed: f64,
    millis: u128,
}

struct Solver<'a> {
    bits: u8,
    worst: &'a mut Worst,
}

impl Solver<'_> {
    fn solve(&mut self, nodes: &Nodes, previous: Option<&Ring>) -> Ring {
        let candidates: Vec<_> =
            nodes.iter().map(|(id, zone, weight)| Candidate { node: NodeId(*id), zone, weight: *weight }).collect();
        let width = COPIES.min(nodes.len() as u8);
        let began = Instant::now();
        let ring = Ring::solve(self.bits, width, &candidates, previous).expect("every cluster has a ring");
        self.worst.millis = self.worst.millis.max(began.elapsed().as_millis());
        ring.verify(self.bits, &candidates).expect("the solver returns a valid ring");
        ring
    }
}

fn loads(ring: &Ring, nodes: &Nodes) -> Vec<u64> {
    nodes.iter().map(|(id, ..)| ring.owned_by(NodeId(*id), COPIES) as u64).collect()
}

/// Returns how many replicas move from ring `old` to ring `new`, relative to the minimum that the new loads require.
/// 1.0 is optimal.
fn movement(old: &Ring, new: &Ring, nodes: &Nodes) -> f64 {
    let moved: usize = old.diff(new).map(|one| one.gains.len()).sum();
    let grown = loads(new, nodes).into_iter().zip(loads(old, nodes)).map(|(new, old)| new.saturating_sub(old));
    moved as f64 / grown.sum::<u64>().max(1) as f64
}

fn measure(nodes: u64, bits: u8, mixed: bool, worst: &mut Worst) {
    let all = cluster(nodes, mixed);
    let mut solver = Solver { bits, worst };
    let ring = solver.solve(&all, None);
    if !mixed {
        // A node owns a whole number of partition replicas, so round its fair share up before comparing.
        let share = (u64::from(ring.width()) << bits).div_ceil(nodes);
        let busiest = loads(&ring, &all).into_iter().max().unwrap_or(0);
        solver.worst.imbalance = solver.worst.imbalance.max(busiest as f64 / share as f64);
    }
    if nodes > 3 {
        // Never remove one of the first three nodes: each is in a different zone, so three zones always remain.
        let mut fewer = all.clone();
        fewer.remove(3 + (nodes as usize - 3) / 2);
        let without = solver.solve(&fewer, Some(&ring));
        let removed = movement(&ring, &without, &fewer);
        let smaller = solver.solve(&fewer, None);
        let with = solver.solve(&all, Some(&smaller));
        let added = movement(&smaller, &with, &all);
        solver.worst.removed = solver.worst.removed.max(removed);
        solver.worst.added = solver.worst.added.max(added);
    }
}

fn main() {
    println!(
        "| nodes | partitions | zones and weights | busiest / share | added: moved / least | removed | slowest solve |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (name, counts) in [("1 to 64", 1..=64), ("100", 100..=100), ("300", 300..=300), ("1,000", 1_000..=1_000)] {
        for bits in [8, 11, 14] {
            for mixed in [false, true] {
                let mut worst = Worst::default();
                // Random zones need at least three nodes, because the replicas must span three zones.
                for nodes in counts.clone().filter(|nodes| !mixed || *nodes >= 3) {
                    measure(nodes, bits, mixed, &mut worst);
                }
                let Worst { imbalance, added, removed, millis } = worst;
                let kind = if mixed { "random" } else { "equal" };
                let busiest = if mixed { "verified".to_string() } else { format!("{imbalance:.3}") };
                println!(
                    "| {name} | {} | {kind} | {busiest} | {added:.3} | {removed:.3} | {millis} ms |",
                    1u32 << bits
                );
            }
        }
    }
}
