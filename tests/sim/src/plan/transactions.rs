//! The plans of runs with transactions.

use super::{MS, PaxosPlan, Plan, damage, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use mks_logic::model::limits::Limits;

const BACKUPS_PERCENT: u64 = 30;
const DROPS_PERCENT: u64 = 10;

impl Plan {
    /// Derives a run of any kind with a linearizable keyspace, and lets its clients send transactions too.
    #[must_use]
    pub fn transactions(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::TRANSACTIONS);
        let plan_of = match rng.below(100) {
            0..12 => Self::damaged,
            12..18 => Self::regional,
            18..24 => Self::ill,
            24..28 => Self::recovered,
            28..30 => damage::lost_quorums,
            30..38 => Self::documents,
            _ => Self::linearizable,
        };
        let (plan, paxos) = loop {
            let plan = plan_of(rng.draw());
            if let Some(paxos) = plan.paxos.filter(|paxos| !paxos.bursts && plan.filter.is_none() && !plan.is_only_ill)
            {
                break (plan, paxos);
            }
        };
        let loses_writes = plan.loses_copies || plan.faults.has(Fault::MajorityLost);
        // The invariants of backups know no write that replaces a document.
        let takes_backups = !loses_writes && !paxos.documents;
        let plan = if takes_backups && rng.chance(BACKUPS_PERCENT) { plan.with_backups() } else { plan };
        let paxos = PaxosPlan {
            transactions_percent: rng.pick(&[30, 60, 90]),
            overlap_percent: paxos.overlap_percent.max(rng.pick(&[0, 0, 20])),
            ..paxos
        };
        Self {
            seed,
            scenario: Some("transactions"),
            paxos: Some(paxos),
            faults: if !loses_writes && rng.chance(DROPS_PERCENT) {
                plan.faults.with(Fault::Drop)
            } else {
                plan.faults
            },
            keys: plan.keys.max(rng.between(2, 9)),
            operations: plan.operations.max(200),
            clients: plan.clients + 2,
            // A fault may hold up all clients for a second, and few transactions would then meet the next one.
            load_us: plan.load_us.max(4_000 * MS),
            every_us: plan.every_us * rng.pick(&[1, 3, 6]),
            ..plan
        }
    }

    pub(crate) fn has_transactions(&self) -> bool {
        self.paxos.is_some_and(|paxos| paxos.transactions_percent > 0)
    }

    /// Whether the nodes have the default room for requests.
    pub(crate) fn has_usual_room(&self) -> bool {
        let room = |limits: &Limits| (limits.operations_max, limits.window_min);
        room(&self.limits) == room(&Limits::default())
    }

    /// Whether only other requests can hold up a request.
    pub(crate) fn has_only_contention(&self) -> bool {
        let is_reliable = self.paxos.is_some_and(|paxos| paxos.lost_percent == 0 && paxos.overlap_percent == 0);
        let is_near = self.regions.is_none() && self.delay_us <= MS;
        let is_faultless = self.faults == FaultSet::default() && self.script.is_none();
        is_faultless && is_reliable && is_near && self.has_usual_room()
    }
}
