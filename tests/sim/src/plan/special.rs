//! Hand-written parameters for special simulation runs, which random seeds never produce.

use super::draw::{SLOW_GOSSIP, quorums, usual_limits};
use super::{DEADLINE_MS, MS, PARTITION_BITS, PaxosPlan, Plan, START_MS, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;
use mks_logic::cluster::Copies;
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::model::limits::Limits;
use mks_logic::port::Durability;

impl Plan {
    /// A short and busy run on three nodes, without faults or optional features. Other plans build on it.
    pub(super) fn calm(seed: u64) -> Self {
        Self {
            seed,
            scenario: None,
            script: None,
            nodes: 3,
            spares: 0,
            quorums: (3, 2, 2),
            copies_factor: 1,
            regions: None,
            durability: Durability::Sync,
            weak_percent: 0,
            sloppy_percent: 0,
            sessions_percent: 0,
            faults: FaultSet::default(),
            every_us: 80 * MS,
            lasting_us: 150 * MS,
            workload: Workload::Registers,
            rule: None,
            delete_once: false,
            neighbour: false,
            lists: false,
            watched: false,
            deletes_types: false,
            imports: false,
            ttl_ms: 0,
            rests: false,
            touches: false,
            held_percent: 0,
            abandoned_percent: 0,
            calls: false,
            filter: None,
            paxos: None,
            backups: false,
            is_only_ill: false,
            loses_copies: false,
            partition_bits: PARTITION_BITS,
            start_ms: START_MS,
            keys: 4,
            clients: 5,
            operations: 300,
            think_us: 4 * MS,
            load_us: 1_000 * MS,
            delay_us: MS,
            lag_us: 5 * MS,
            epoch_us: 1_000 * MS,
            behind_us: 0,
            idle_us: 500 * MS,
            away_us: 0,
            idle_start_us: 0,
            skew_ms: 20,
            limits: usual_limits(),
            gossip: SLOW_GOSSIP,
            mutation: None,
        }
    }

    /// The plan for measuring the simulator's speed: five nodes, four clients and 13 requests per second for a minute.
    /// Nodes crash, and links are cut in one or both directions.
    #[must_use]
    pub fn measured(seed: u64) -> Self {
        let faults = [Fault::Kill, Fault::Cut, Fault::OneWay].into_iter().fold(FaultSet::default(), FaultSet::with);
        Self {
            nodes: 5,
            spares: 0,
            quorums: (3, 2, 2),
            durability: Durability::Sync,
            weak_percent: 0,
            sloppy_percent: 0,
            lists: false,
            watched: false,
            faults,
            every_us: 2_000 * MS,
            lasting_us: 1_000 * MS,
            keys: 6,
            clients: 4,
            operations: 800,
            think_us: 600 * MS,
            load_us: 60_000 * MS,
            epoch_us: 900_000 * MS,
            limits: Limits {
                deadline_default_ms: DEADLINE_MS,
                deadline_max_ms: DEADLINE_MS,
                tombstone_gc: true,
                ..Limits::default()
            },
            ..Self::draw(seed).without_endings()
        }
    }

    /// Plans a simulation run of six weeks, in which one machine is off for 30 days. The run is cheap, because clients
    /// send only a few requests a day and background work is rare.
    #[must_use]
    pub fn month(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::MONTH);
        let hour_ms = 3_600_000;
        let hour_us = hour_ms * MS;
        let faults = [Fault::Kill, Fault::PowerCut, Fault::Cut, Fault::LogLag, Fault::Late];
        let faults = faults.iter().copied().filter(|_| rng.chance(50)).fold(FaultSet::default(), FaultSet::with);
        let gossip = GossipSettings {
            probe_period_ms: hour_ms,
            probe_timeout_ms: hour_ms / 10,
            suspicion_ms: hour_ms,
            gossip_period_ms: hour_ms,
            announce_period_ms: 2 * hour_ms,
            fanout: 2,
        };
        Self {
            nodes: rng.between(4, 6),
            spares: 0,
            quorums: (3, 2, 2),
            durability: Durability::Sync,
            weak_percent: 0,
            sloppy_percent: 0,
            // Add node crashes to this run's faults, to test the loss of hints. A crashed coordinator loses the hints
            // that it has not stored yet.
            faults: faults.with(Fault::Kill),
            every_us: 240 * hour_us,
            lasting_us: 24 * hour_us,
            workload: Workload::Tombstones,
            delete_once: false,
            neighbour: false,
            lists: false,
            watched: false,
            keys: 12,
            clients: 3,
            operations: 500,
            think_us: 11 * hour_us,
            load_us: 42 * 24 * hour_us,
            lag_us: 2_000 * MS,
            behind_us: 0,
            epoch_us: 6 * hour_us,
            idle_us: hour_us,
            away_us: 30 * 24 * hour_us,
            limits: Limits {
                sync_period_ms: 24 * hour_ms,
                scrub_period_ms: 240 * hour_ms,
                move_retry_ms: hour_ms / 6,
                hint_retry_ms: hour_ms / 6,
                ..usual_limits()
            },
            gossip,
            ..Self::draw(seed).without_endings()
        }
        .normalize()
    }

    /// Plans the cluster into which a backup of this run is restored. It has the same kinds of keyspaces, another
    /// number of nodes and of partitions, and neither clients nor faults. Its clocks begin at `start_ms`.
    pub(crate) fn second_cluster(&self, rng: &mut Rng, start_ms: u64) -> Self {
        let sizes: Vec<u64> = (3..=5).filter(|nodes| *nodes != self.nodes).collect();
        let nodes = rng.pick(&sizes);
        let drawn = quorums(rng, nodes);
        let Copies { n, r, w } = Copies::majority(drawn.0);
        Self {
            seed: rng.draw(),
            nodes,
            spares: rng.below(2),
            quorums: if self.paxos.is_some() { (n, r, w) } else { drawn },
            copies_factor: 1,
            regions: None,
            partition_bits: rng.pick(&[2, 3, 5]),
            start_ms,
            durability: Durability::Sync,
            paxos: self.paxos.map(|paxos| PaxosPlan { lost_percent: 0, bursts: false, ..paxos }),
            backups: false,
            clients: 0,
            operations: 0,
            watched: false,
            faults: FaultSet::default(),
            every_us: rng.between(100, 800) * MS,
            lasting_us: rng.between(20, 400) * MS,
            load_us: 2_000 * MS,
            delay_us: rng.pick(&[1, 3]) * MS,
            lag_us: rng.pick(&[1, 20, 100]) * MS,
            epoch_us: rng.pick(&[200, 2_000]) * MS,
            behind_us: 0,
            away_us: 0,
            // The low limit admits the writes of clients, but no merged value and few states of data types.
            limits: Limits { value_bytes_max: rng.pick(&[16, usual_limits().value_bytes_max]), ..usual_limits() },
            ..self.clone()
        }
    }
}
