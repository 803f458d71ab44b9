//! The plans of runs in which a keyspace has its own resolver, and its deletes erase.

use super::{Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;

const REGIONS_PERCENT: u64 = 15;
const BACKUPS_PERCENT: u64 = 10;
const SWITCH_PERCENT: u64 = 15;
const QUARANTINE_PERCENT: u64 = 20;
/// At least this share of the runs has values that expire.
const TTL_PERCENT: u64 = 35;

/// What the resolver does with the living values of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// It keeps the version with the highest digest, and sees only metadata.
    PicksByMetadata,
    /// It picks the same version, but sees values.
    PicksByValue,
    /// It makes one value of all their numbers.
    Merges,
}

impl Rule {
    pub const ALL: [Self; 3] = [Self::PicksByMetadata, Self::PicksByValue, Self::Merges];
}

impl Plan {
    /// Whether the keyspace switches, and deletes lose until then. In other runs that switch, they win for good.
    pub(crate) fn overrules_deletes(&self) -> bool {
        self.faults.has(Fault::Erase) && self.seed.is_multiple_of(2)
    }

    /// Derives a run under last-write-wins, and gives its keyspace a resolver with erasing deletes instead.
    #[must_use]
    pub fn erasing(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::ERASURE);
        let plan_of = match rng.below(100) {
            number if number < REGIONS_PERCENT => Self::regional,
            number if number < REGIONS_PERCENT + BACKUPS_PERCENT => Self::backups,
            _ => Self::draw,
        };
        let plan = loop {
            let plan = plan_of(rng.draw());
            if plan.last_write_wins() && plan.paxos.is_none() && plan.filter.is_none() {
                break plan;
            }
        };
        let mut faults = plan.faults;
        // Earlier releases have no erasing deletes, so the keyspace switches after the upgrade.
        if faults.has(Fault::Releases) || rng.chance(SWITCH_PERCENT) {
            let fits = !plan.neighbour && !plan.backups;
            faults = if fits {
                faults.with(Fault::Erase)
            } else {
                faults.without(FaultSet::default().with(Fault::Releases))
            };
        }
        if !plan.watched && !plan.neighbour && rng.chance(QUARANTINE_PERCENT) {
            faults = faults.with(Fault::Quarantine);
        }
        let adds_ttls = !plan.watched && !plan.delete_once && rng.chance(TTL_PERCENT);
        let ttl_ms = if adds_ttls { rng.pick(&[60, 300, 1_500]) } else { plan.ttl_ms };
        let workload = if plan.workload == Workload::Registers { Workload::Deletes } else { plan.workload };
        Self { seed, scenario: Some("erasure"), rule: Some(rng.pick(&Rule::ALL)), faults, ttl_ms, workload, ..plan }
    }
}
