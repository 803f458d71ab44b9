//! Checks that hinted handoff makes all owners of a key converge after the faults end.
//!
//! The check skips runs in which a write may be left without hints:
//! - A coordinator crash, a full disk or a failing resolver can lose a hint.
//! - Owners may refuse a write because of overload or clock skew. The write can then fail, and leaves no hints.

use crate::fault::{Fault, FaultSet};
use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::{Phase, SimState};
use mks_logic::model::limits::Limits;

/// Faults after which only anti-entropy can make the owners converge.
const BEYOND_HINTS: [Fault; 17] = [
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
        for key in &sim.keys {
            let engine_key = key.engine_key(PARTITION_BITS);
            let digests: Vec<u64> =
                sim.owners(key).iter().map(|owner| sim.machine(*owner).disk.record(&engine_key).digest()).collect();
            if digests.windows(2).any(|pair| pair[0] != pair[1]) {
                return Err(format!("the owners {:?} of {key:?} hold {digests:x?}", sim.owners(key)));
            }
        }
        Ok(())
    }
}
