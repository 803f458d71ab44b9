//! The plans of runs in which one node is ill for seconds.

use super::{MS, PaxosPlan, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;

/// Long enough to notice an illness, and to serve for a while afterwards.
const LOAD_US: u64 = 6_000 * MS;
const LINEARIZABLE_PERCENT: u64 = 25;

impl Plan {
    /// Derives a run with an ill node from a seed. In half of these runs, all other faults may strike too.
    #[must_use]
    pub fn ill(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::ILLNESS);
        let is_linearizable = rng.chance(LINEARIZABLE_PERCENT);
        let plan = if rng.chance(50) {
            let plan = if is_linearizable { Self::linearizable(seed) } else { Self::draw(seed) };
            plan.with_illness()
        } else {
            Self::only_ill(seed, is_linearizable)
        };
        Self { scenario: Some("ill-node"), ..plan }
    }

    /// Adds an illness to a run, and spreads its requests over at least [`LOAD_US`].
    fn with_illness(self) -> Self {
        let load_us = self.load_us.max(LOAD_US);
        Self {
            load_us,
            think_us: self.think_us.max(load_us * self.clients as u64 / self.operations),
            every_us: self.every_us * load_us / self.load_us,
            faults: self.faults.with(Fault::IllNode).with(Fault::BulkStream),
            ..self
        }
    }

    /// A run without any other fault.
    pub(super) fn only_ill(seed: u64, is_linearizable: bool) -> Self {
        let mut rng = Rng::new(seed, part::ILLNESS + (1 << 32));
        let workloads = rng.pick(&[Workload::PLAIN, Workload::CAUSAL, Workload::TYPED]);
        Self {
            nodes: rng.between(3, 6),
            faults: FaultSet::default().with(Fault::IllNode),
            workload: if is_linearizable { Workload::Registers } else { rng.pick(workloads) },
            paxos: is_linearizable.then(|| PaxosPlan { typed: rng.chance(20), ..PaxosPlan::REGISTERS }),
            lists: !is_linearizable && rng.chance(30),
            is_only_ill: true,
            keys: 12,
            clients: 8,
            operations: 600,
            think_us: 150 * MS,
            load_us: LOAD_US,
            every_us: 1_000 * MS,
            ..Self::calm(seed)
        }
    }
}
