//! Checks that all owners of a key become equal after the faults end.
//!
//! - In every run, anti-entropy makes them equal without any new write.
//! - Hints alone keep them equal afterwards, and none is left, unless a fault may have left a write without hints.

use crate::fault::{Fault, FaultSet};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::model::limits::Limits;

/// Faults after which only anti-entropy can make the owners converge.
const BEYOND_HINTS: [Fault; 18] = [
    Fault::Damage,
    Fault::RegionCut,
    Fault::Regions,
    Fault::RegionLost,
    Fault::Members,
    Fault::Copies,
    Fault::Kill,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::DiskFull,
    Fault::DiskError,
    Fault::DiskSync,
    Fault::BitFlip,
    Fault::Skew,
    Fault::Jump,
    Fault::SetBack,
    Fault::Restart,
    Fault::Resolver,
];

#[derive(Debug, Default)]
pub(crate) struct Convergence;

impl Invariant for Convergence {
    fn name(&self) -> &'static str {
        "convergence"
    }

    fn repaired(&mut self, sim: &SimState) -> Verdict {
        sim.check_owners_are_equal(&sim.keys)
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let beyond = BEYOND_HINTS.iter().fold(FaultSet::default(), |set, fault| set.with(*fault));
        let busy = sim.plan.limits.disk_jobs_max < Limits::default().disk_jobs_max;
        if busy || sim.phase != Phase::Liveness || sim.plan.faults.without(beyond) != sim.plan.faults {
            return Ok(());
        }
        let nodes = || sim.machines.iter().filter_map(|machine| machine.node.as_ref());
        if nodes().any(|node| node.stats().hints_dropped.iter().any(|dropped| *dropped > 0)) {
            return Ok(());
        }
        for (node, machine) in nodes().zip(&sim.machines) {
            if let Some((owner, pending)) = node.hints().next() {
                return Err(format!("{} still has hints for {owner}: {} writes", machine.id, pending.count));
            }
        }
        sim.check_owners_are_equal(&sim.keys)
    }
}
