//! The plans of runs in which the majority is lost, and the survivors are recovered.

use super::{MS, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;

/// Faults that take data from the survivors too, or that only the invariants of the history judge.
const LEFT_OUT: [Fault; 8] = [
    Fault::BitFlip,
    Fault::OldDisk,
    Fault::RegionLost,
    Fault::Releases,
    Fault::Access,
    Fault::Drop,
    Fault::Validator,
    Fault::Away,
];

impl Plan {
    /// Adds the loss of the majority to a run of another kind. Every other seed has regions.
    #[must_use]
    pub fn recovered(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::RECOVERY);
        let plan_of = match rng.below(5) {
            _ if seed % 2 == 1 => Self::regional,
            0 => Self::linearizable,
            _ => Self::draw,
        };
        let plan = loop {
            let plan = plan_of(rng.draw());
            if !plan.backups && plan.filter.is_none() && plan.script.is_none() && plan.full_read_quorum().is_none() {
                break plan;
            }
        };
        let faults = plan.faults.without(LEFT_OUT.into_iter().fold(FaultSet::default(), FaultSet::with));
        let faults = faults.with(Fault::MajorityLost);
        // A session would wait in vain for a lost write.
        Self { seed, scenario: Some("recovery"), faults, sessions_percent: 0, watched: false, ..plan }
    }
}

/// Owners miss writes, and the survivors miss epochs.
pub(super) fn stale_survivors(seed: u64) -> Plan {
    let faults = [Fault::MajorityLost, Fault::Isolate, Fault::LogLag, Fault::Kill];
    let faults = faults.into_iter().fold(FaultSet::default(), FaultSet::with);
    Plan { faults, nodes: 5, keys: 12, epoch_us: 30 * MS, workload: Workload::Deletes, ..Plan::calm(seed) }
}
