//! The plans of runs in which stores are damaged, and their nodes rebuild them.

use super::{MS, PaxosPlan, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;

impl Plan {
    /// Adds damage to a run of another kind. Every other seed has a linearizable keyspace.
    #[must_use]
    pub fn damaged(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::DAMAGE);
        let plan_of = match rng.below(20) {
            _ if seed % 2 == 1 => Self::linearizable,
            0 => Self::regional,
            1 => Self::backups,
            2 => Self::touching,
            3..6 => Self::erasing,
            _ => Self::draw,
        };
        // With one copy of a write, or with a hint in place of a copy, a single damaged disk may lose it.
        let plan = loop {
            let plan = plan_of(rng.draw());
            if plan.quorums.2 > 1 && !plan.faults.has(Fault::RegionLost) {
                break plan;
            }
        };
        let faults = plan.faults.with(Fault::Damage).without(FaultSet::default().with(Fault::BitFlip));
        let regions = plan.regions.clone().map(|regions| super::RegionsPlan { is_only_cut: false, ..regions });
        Self { seed, scenario: Some("damage"), faults, sloppy_percent: 0, is_only_ill: false, regions, ..plan }
    }
}

/// Owners miss writes, and the stores of other owners are damaged.
pub(super) fn stale_rebuilds(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::Damage).with(Fault::Isolate);
    Plan { faults, keys: 12, lasting_us: 60 * MS, ..Plan::calm(seed) }
}

pub(super) fn rebuilt_acceptors(seed: u64) -> Plan {
    Plan { paxos: Some(PaxosPlan { lost_percent: 30, ..PaxosPlan::REGISTERS }), ..stale_rebuilds(seed) }
}

/// Several stores are damaged at once, and node 1 hears of each loss long after the others.
pub(super) fn lost_quorums(seed: u64) -> Plan {
    let plan = Plan { paxos: Some(PaxosPlan::REGISTERS), loses_copies: true, ..stale_rebuilds(seed) };
    Plan { behind_us: 200 * MS, every_us: 150 * MS, load_us: 1_500 * MS, operations: 900, ..plan }
}

/// A linearizable keyspace for a script that sends all requests, and damages stores.
pub(super) fn idle_registers(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::Damage);
    Plan { faults, paxos: Some(PaxosPlan::REGISTERS), operations: 0, epoch_us: 5_000 * MS, ..Plan::calm(seed) }
}
