//! The plans of runs with a linearizable keyspace.

use super::{MS, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;
use mks_logic::cluster::Copies;
use mks_logic::port::Durability;

/// Share of the linearizable runs without bursts that have a hot key.
const HOT_PERCENT: u64 = 50;
/// Share of the linearizable runs whose proposers remember no promise. Their few keys then get offers like cold ones.
const COLD_PERCENT: u64 = 50;

/// The parameters that only runs with a linearizable keyspace have.
#[derive(Clone, Copy, Debug)]
pub struct PaxosPlan {
    /// Whether the keyspace has a data type: a counter that lists its increments.
    pub typed: bool,
    /// Whether that type also takes puts, gets and conditions, and a validator judges each list.
    pub documents: bool,
    /// The share of proposals whose connection breaks before they arrive. In a run with bursts, the share of keys for
    /// which that happens to every new value.
    pub lost_percent: u64,
    /// The share of requests after which one node's record of a key is copied to an owner, as a repair would do.
    pub repair_percent: u64,
    /// Whether all writers work on one key at a time, and later only read it. Unfinished rounds then stay on the disks
    /// through restarts and moves.
    pub bursts: bool,
    /// In a run with bursts: the share of requests that read an earlier key, and so end its unfinished rounds.
    pub revisit_percent: u64,
    /// The share of writes whose retry overtakes their first attempt.
    pub overlap_percent: u64,
    /// Whether some clients have wrong clocks, or request ids without a time.
    pub wrong_clocks: bool,
    /// The share of requests that are transactions or consistent reads.
    pub transactions_percent: u64,
}

impl PaxosPlan {
    /// Plain registers, without any further fault.
    pub(crate) const REGISTERS: Self = Self {
        typed: false,
        documents: false,
        lost_percent: 0,
        repair_percent: 0,
        bursts: false,
        revisit_percent: 0,
        overlap_percent: 0,
        wrong_clocks: false,
        transactions_percent: 0,
    };
}

impl Plan {
    /// Derives a run with a linearizable keyspace from a seed.
    #[must_use]
    pub fn linearizable(seed: u64) -> Self {
        let mut plan = Self::draw(seed);
        let mut rng = Rng::new(seed, part::PAXOS);
        let (typed, bursts) = (rng.chance(20), rng.chance(40));
        let lost_percent = rng.pick(&[0, 0, 5, 20, 50]);
        let repair_percent = rng.pick(&[0, 0, 10, 50]);
        let lost_percent = if bursts { 20 + lost_percent } else { lost_percent };
        plan.paxos = Some(PaxosPlan {
            typed,
            lost_percent,
            repair_percent,
            bursts,
            revisit_percent: rng.pick(&[2, 10, 30]),
            ..PaxosPlan::REGISTERS
        });
        let Copies { n, r, w } = Copies::majority(plan.quorums.0);
        plan.quorums = (n, r, w);
        plan.durability = Durability::Sync;
        if plan.workload != Workload::Tombstones {
            plan.workload = Workload::Registers;
        }
        plan.faults = plan.faults.without(FaultSet::default().with(Fault::Quarantine));
        plan = if typed { plan.quarantine() } else { plan };
        plan.neighbour = false;
        plan.delete_once = false;
        (plan.watched, plan.ttl_ms) = if typed { (false, 0) } else { (plan.watched, plan.ttl_ms) };
        if bursts {
            plan.keys = rng.between(15, 40);
            plan.lists = false;
            plan.watched = false;
            // Tombstone GC would soon make all owners equal, so delay it in half of these runs.
            plan.epoch_us = rng.pick(&[plan.epoch_us, plan.load_us.min(3_000 * MS)]);
            if rng.chance(40) {
                plan = plan.with_only(rng.pick(&[Fault::Kill, Fault::Members]));
            }
        }
        if rng.chance(COLD_PERCENT) {
            plan.limits.promise_kept_ms = 0;
        }
        plan.hot_key().round_jumps()
    }

    /// Leaves a single class of faults, so that unfinished rounds are not settled by accident before it strikes.
    fn with_only(self, fault: Fault) -> Self {
        let faults = FaultSet::default().with(fault);
        let spares = if fault == Fault::Members { 2 } else { 0 };
        let load_us = 2_500 * MS;
        let every_us = 2_000 * MS;
        let lasting_us = 50 * MS;
        let lag_us = 5 * MS;
        let plan =
            Self { faults, spares, load_us, every_us, lasting_us, lag_us, epoch_us: load_us, behind_us: 0, ..self };
        Self { workload: Workload::Registers, quorums: (3, 2, 2), operations: 400, rests: false, ttl_ms: 0, ..plan }
    }

    /// Gives some linearizable runs a single key with a short trail, and the faults that repeat writes.
    fn hot_key(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::HOT_KEY);
        let Some(paxos) = self.paxos.filter(|paxos| !paxos.bursts && rng.chance(HOT_PERCENT)) else { return self };
        // The promise holds for first attempts only while the clocks of most nodes are about right.
        let wrong_time =
            [Fault::SetBack, Fault::Jump, Fault::Away].into_iter().fold(FaultSet::default(), FaultSet::with);
        self.faults = self.faults.without(wrong_time).with(Fault::OwnerPause);
        if rng.chance(30) {
            self.faults = self.faults.with(Fault::LateRetry);
        }
        self.paxos = Some(PaxosPlan { overlap_percent: rng.pick(&[0, 10, 30]), wrong_clocks: rng.chance(50), ..paxos });
        self.keys = 1;
        self.lists = false;
        self.limits.trail_writes_max = rng.between(1, 6) as usize;
        self
    }
}
