//! Draws the basic parameters of a run from its seed: nodes, quorums, workload, faults and node settings.

use super::{DEADLINE_MS, MS, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::model::limits::Limits;
use mks_logic::port::Durability;

/// Share of the runs with a last-write-wins keyspace in which clients use session tokens.
const SESSIONS_PERCENT: u64 = 25;
pub(super) const SLOW_GOSSIP: GossipSettings = GossipSettings {
    probe_period_ms: 1_000,
    probe_timeout_ms: 400,
    suspicion_ms: 2_000,
    gossip_period_ms: 1_000,
    announce_period_ms: 3_000,
    fanout: 2,
};

pub(super) fn quorums(rng: &mut Rng, nodes: u64) -> (u8, u8, u8) {
    let n = if rng.chance(70) { 3 } else { rng.between(2, nodes.min(5) + 1) };
    let (few_w, few_r) = (rng.chance(70), rng.chance(70));
    let w = rng.between(n / 2 + 1, if few_w { n / 2 + 2 } else { n + 1 });
    let r = rng.between(n + 1 - w, if few_r { n + 2 - w } else { n + 1 });
    (n as u8, r as u8, w as u8)
}

/// Picks the workload of a simulation run. Each family of workloads has its own random number generator. Adding a
/// family therefore leaves the run's other random parameters unchanged.
fn workload(seed: u64, rng: &mut Rng) -> Workload {
    let plain = rng.pick(Workload::PLAIN);
    let mut causal = Rng::new(seed, part::CAUSAL);
    let kind = if causal.chance(35) { causal.pick(Workload::CAUSAL) } else { plain };
    let mut typed = Rng::new(seed, part::TYPED);
    let kind = if typed.chance(25) { typed.pick(Workload::TYPED) } else { kind };
    let kind = if Rng::new(seed, part::MERGED).chance(10) { Workload::Unions } else { kind };
    if Rng::new(seed, part::JOINED).chance(10) { Workload::Joins } else { kind }
}

/// Picks the percentage of writes that request a sloppy quorum. Returns 0 for a cluster of three nodes. In such a
/// cluster, all nodes are usually replicas, which leaves no fallback node.
fn sloppy(seed: u64, nodes: u64) -> u64 {
    let share = Rng::new(seed, part::SLOPPY).pick(&[0, 0, 10, 30, 60, 60]);
    if nodes > 3 { share } else { 0 }
}

/// The node settings of most runs. Anti-entropy is frequent enough to happen several times in a short run.
pub(super) fn usual_limits() -> Limits {
    Limits {
        deadline_default_ms: DEADLINE_MS,
        deadline_max_ms: DEADLINE_MS,
        sync_period_ms: 4_000,
        tombstone_gc: true,
        sync_quiet_ms: 200,
        sync_answer_ms: 500,
        scrub_period_ms: 1_500,
        move_retry_ms: 200,
        move_keep_ms: 0,
        ..Limits::default()
    }
}

fn limits(rng: &mut Rng) -> Limits {
    let usual = usual_limits();
    if rng.chance(80) {
        return usual;
    }
    let (operations_max, disk_jobs_max) = (rng.between(2, 12) as usize, rng.between(2, 12) as usize);
    Limits { operations_max, disk_jobs_max, early_messages_max: 3, request_ids_max: 20, ..usual }
}

/// Picks the gossip settings. 15 % of simulation runs use the defaults. The other runs use slower gossip, which is
/// cheaper to simulate.
fn gossip(rng: &mut Rng) -> GossipSettings {
    if rng.chance(15) { GossipSettings::default() } else { SLOW_GOSSIP }
}

impl Plan {
    /// Derives an ordinary run under last-write-wins, or one with linearizable registers, and adds touches.
    #[must_use]
    pub fn touching(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::TOUCHES);
        let plan_of = if rng.chance(25) { Self::linearizable } else { Self::draw };
        loop {
            let plan = plan_of(rng.draw());
            if plan.last_write_wins() && !plan.is_typed() {
                let watched = plan.watched && plan.paxos.is_none();
                return Self { seed, scenario: Some("touches"), touches: true, watched, ..plan };
            }
        }
    }

    /// Derives an ordinary run in a plain keyspace that is so long and quiet that retries can wait for their turn, and
    /// often find their keys unchanged.
    #[must_use]
    pub fn late_retries(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::LATE_RETRIES);
        let plan_of = if rng.chance(30) { Self::erasing } else { Self::draw };
        let is_plain = |plan: &Self| !plan.workload.is_causal() && plan.paxos.is_none();
        let plan = std::iter::repeat_with(|| plan_of(rng.draw())).find(is_plain).unwrap_or_else(|| Self::calm(seed));
        Self {
            seed,
            scenario: Some("late-retries"),
            held_percent: 15,
            keys: rng.between(4, 24),
            clients: 5,
            operations: 240,
            think_us: 300 * MS,
            load_us: 8_000 * MS,
            every_us: plan.every_us.max(600 * MS),
            epoch_us: plan.epoch_us.max(rng.pick(&[1_000, 4_000]) * MS),
            rests: false,
            ..plan
        }
    }

    /// Derives all parameters of a simulation run from its seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::PLAN);
        let nodes = rng.pick(&[3, 3, 3, 4, 5, 5, 6, 7]);
        let mut faults = FaultSet::default();
        // Pick the chance with which each fault class is enabled. Some runs get no faults, and others get almost all.
        let share = rng.pick(&[0, 15, 30, 30, 50, 80]);
        for fault in Fault::ALL.iter().filter(|fault| !fault.has_own_rng()) {
            if rng.chance(share) {
                faults = faults.with(*fault);
            }
        }
        let think_us = rng.pick(&[2, 4, 10, 40]) * MS;
        let operations = rng.between(60, 260);
        let clients = rng.between(2, 6) as usize;
        let load_us = (operations * (think_us + 20 * MS) / clients as u64).clamp(500 * MS, 6_000 * MS);
        Self {
            nodes,
            quorums: quorums(&mut rng, nodes),
            durability: if rng.chance(80) { Durability::Sync } else { Durability::Os },
            weak_percent: rng.pick(&[0, 0, 0, 20]),
            sloppy_percent: sloppy(seed, nodes),
            faults,
            every_us: rng.between(load_us / 30, load_us / 2),
            lasting_us: rng.between(20 * MS, load_us / 3),
            workload: workload(seed, &mut rng),
            keys: rng.between(1, 7),
            clients,
            operations,
            think_us,
            load_us,
            delay_us: rng.pick(&[1, 3, 10]) * MS,
            lag_us: rng.pick(&[1, 20, 200]) * MS,
            skew_ms: rng.pick(&[20, 240, 240, 1_000]),
            limits: limits(&mut rng),
            gossip: gossip(&mut rng),
            sessions_percent: SESSIONS_PERCENT,
            held_percent: 2,
            abandoned_percent: 0,
            calls: false,
            ..Self::calm(seed)
        }
        .variants()
    }
}
