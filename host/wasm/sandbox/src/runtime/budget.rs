//! The time and memory of a call that gets values or states. Both grow with the size of its input.

use super::engine::Deadline;

/// A call gets one more millisecond for this many bytes of input. That is sized for interpreted languages.
const BYTES_PER_MS: usize = 64;
/// The input adds at most this many milliseconds to a deadline.
const EXTRA_MS_MAX: usize = 20_000;
/// The memory that a call may use for each byte of input. An or-set of short strings needs less than 100 bytes.
const MEMORY_PER_BYTE: usize = 1 << 10;

/// The limits of calls to data types, and to resolvers by value. Memory counts from the component's initial size.
#[derive(Clone, Copy)]
pub(crate) struct CallBudget {
    /// The time of a call without input.
    pub(crate) base_ms: u64,
    /// The memory of a call without input.
    pub(crate) base_bytes: usize,
    /// The memory of a call with the largest input.
    pub(crate) bytes_max: usize,
}

impl CallBudget {
    pub(crate) fn deadline(&self, input_bytes: usize) -> Deadline {
        Deadline::new(self.base_ms + (input_bytes / BYTES_PER_MS).min(EXTRA_MS_MAX) as u64)
    }

    pub(crate) fn memory_bytes(&self, input_bytes: usize) -> usize {
        input_bytes.saturating_mul(MEMORY_PER_BYTE).saturating_add(self.base_bytes).min(self.bytes_max)
    }
}
