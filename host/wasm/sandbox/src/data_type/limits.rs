//! The limits of a data type's calls, and how far operations may grow a value.

use super::error::DataTypeError;
use crate::runtime::budget::CallBudget;
use std::time::Duration;

/// A value may grow while its calls need at most 1/`HEADROOM` of their limits. The rest is for diverged replicas.
const HEADROOM: u32 = 4;
/// Smaller states get no trial merge.
const TRIAL_BYTES_MIN: usize = 4 << 10;

/// The resource limits of a data type's calls.
#[derive(Clone, Copy)]
pub(crate) struct CallLimits {
    pub(crate) budget: CallBudget,
    /// The size limit for a client's CRDT operation, and for a CRDT state that an operation has made larger.
    pub(crate) state_bytes_max: usize,
}

/// What one call has used.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) input_bytes: usize,
    pub(super) memory_bytes: usize,
    pub(super) cpu_time: Duration,
}

impl CallLimits {
    /// Checks an operation that has grown a state to `state_bytes`.
    pub(super) fn check_growth(&self, state_bytes: usize, operation: Usage) -> Result<(), DataTypeError> {
        check("its state", state_bytes, self.state_bytes_max, "bytes")?;
        self.check_usage("an operation on it", operation, self.budget.base_bytes)
    }

    /// The limits for a removal that grows a full state. Those on sizes are an eighth higher.
    pub(super) const fn with_margin(self) -> Self {
        let CallBudget { base_ms, base_bytes, bytes_max } = self.budget;
        let budget = CallBudget { base_ms, base_bytes: base_bytes + base_bytes / 8, bytes_max };
        Self { budget, state_bytes_max: self.state_bytes_max + self.state_bytes_max / 8 }
    }

    /// Checks the merge of a grown state with itself.
    pub(super) fn check_trial_merge(&self, merge: Usage) -> Result<(), DataTypeError> {
        self.check_usage("a merge of it", merge, self.budget.bytes_max / HEADROOM as usize)
    }

    fn check_usage(&self, what: &'static str, usage: Usage, memory_bytes_max: usize) -> Result<(), DataTypeError> {
        check(what, usage.memory_bytes, memory_bytes_max, "bytes of memory")?;
        let time_max = self.budget.deadline(usage.input_bytes).duration() / HEADROOM;
        let [ms, ms_max] = [usage.cpu_time, time_max].map(|time| time.as_millis() as u64);
        if ms <= ms_max { Ok(()) } else { Err(DataTypeError::TooSlow { what, ms, ms_max }) }
    }
}

/// Whether a state has grown past a power of two. So all trial merges of a growing value cost twice the last one.
pub(super) fn needs_trial_merge(bytes_before: usize, bytes_after: usize) -> bool {
    bytes_after >= TRIAL_BYTES_MIN && bytes_after.checked_ilog2() > bytes_before.checked_ilog2()
}

fn check(what: &str, amount: usize, max: usize, unit: &str) -> Result<(), DataTypeError> {
    let reason = || format!("{what} takes {amount} {unit}, and the limit is {max}");
    if amount <= max { Ok(()) } else { Err(DataTypeError::Full { reason: reason() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stops_growing_at_a_quarter_of_the_deadline() {
        let budget = CallBudget { base_ms: 200, base_bytes: 16 << 20, bytes_max: 256 << 20 };
        let limits = CallLimits { budget, state_bytes_max: 4 << 20 };
        let usage = |ms| Usage { input_bytes: 100 << 10, memory_bytes: 0, cpu_time: Duration::from_millis(ms) };
        assert_eq!(limits.check_growth(1, usage(450)), Ok(()));
        for refused in [limits.check_growth(1, usage(451)), limits.check_trial_merge(usage(451))] {
            assert!(matches!(refused, Err(DataTypeError::TooSlow { ms: 451, ms_max: 450, .. })), "{refused:?}");
        }
    }
}
