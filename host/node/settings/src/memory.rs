//! Validates `node.memory_bytes_max`, and lowers other settings to fit it.

use super::complaint::Complaint;
use super::{Adapter, Config, Link};
use mks_os::memory::{Budget, LIMIT_BYTES_MIN, Machine};

/// The node's memory limit must be at least this many times the maximum batch size. A node keeps several copies of a
/// batch in memory.
const BATCHES_IN_LIMIT: u64 = 16;

impl Config {
    /// The memory budget of a node with these settings on this machine.
    #[must_use]
    pub fn memory_budget(&self) -> Budget {
        let machine = Machine::detect();
        let unlimited = Budget::unlimited(self.storage.memory_bytes, &self.limits, machine.physical_bytes);
        match machine.limit(self.node.memory_bytes_max) {
            None => unlimited,
            Some(limit) => unlimited.within(limit, 1 + u64::from(self.storage.shadow.is_some())),
        }
    }

    /// The memory limit of each sandboxed engine. A native shadow does not lower it, so the store still opens.
    #[must_use]
    pub fn sandboxed_engine_bytes(&self) -> u64 {
        let may_be_sandboxed = |link: &&Link| matches!(link.adapter, Adapter::Bitcask | Adapter::Component(_));
        let engines = self.storage.adapter.0.last().into_iter().chain(&self.storage.shadow).filter(may_be_sandboxed);
        self.memory_budget().sandboxed_engines / engines.count().max(1) as u64
    }

    /// Returns this configuration, with the memory limits of the storage engine and the node's work queues lowered to
    /// fit this machine.
    #[must_use]
    pub fn fitted(self) -> Self {
        let budget = self.memory_budget();
        self.fitted_to(&budget)
    }

    /// Lowers the memory limits of the storage engine and of the queues to fit `budget`, the result of
    /// [`Self::memory_budget`].
    pub fn fitted_to(mut self, budget: &Budget) -> Self {
        self.storage.memory_bytes = budget.engine;
        self.limits = budget.limits.clone();
        self
    }

    pub(super) fn check_memory(&self, out: &mut Vec<Complaint>) {
        let limit = self.node.memory_bytes_max;
        let batch = self.limits.batch_bytes_max as u64;
        let reason = match limit {
            0 => return,
            1..LIMIT_BYTES_MIN => {
                format!("is {limit} bytes, the least is {LIMIT_BYTES_MIN} (256 MiB); 0 leaves it to the container")
            }
            _ if limit / BATCHES_IN_LIMIT < batch => format!(
                "is {limit}, less than {BATCHES_IN_LIMIT} times limits.batch_bytes_max ({batch}); raise the first or \
                 lower the second"
            ),
            _ => return,
        };
        out.push((&["node.memory_bytes_max", "limits.batch_bytes_max"], reason));
    }
}
