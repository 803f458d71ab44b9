//! The time and memory that a call to a data type gets. Both grow with the size of its input.

use crate::runtime::engine::Deadline;

/// The deadline of a data type call grows by one millisecond per `BYTES_PER_MS` bytes of input. This allowance is
/// ample: the built-in OR-set needs only a fraction of it, even for many short strings.
const BYTES_PER_MS: usize = 1 << 10;
/// The memory that a plugin call may use for each byte of input, in bytes. For comparison, an or-set of short strings
/// needs less than 100 bytes per input byte.
const MEMORY_PER_BYTE: usize = 1 << 10;

/// The resource limits of a data type's calls.
#[derive(Clone, Copy)]
pub(crate) struct CallLimits {
    /// The base deadline of a call. Large inputs extend the deadline.
    pub(crate) deadline_ms: u64,
    /// The size limit for a client's CRDT operation, and for a CRDT state that an operation has made larger.
    pub(crate) state_bytes_max: usize,
    /// The plugin memory limit, in bytes, for an operation that grows a CRDT state. Other calls, such as merges, get
    /// extra memory for their input, because they must not fail on existing states.
    pub(crate) growth_bytes_max: usize,
    /// The upper limit on the memory of any instance.
    pub(crate) memory_bytes_max: usize,
}

impl CallLimits {
    /// Returns the deadline for a plugin call.
    pub(super) fn deadline(&self, input_bytes: usize) -> Deadline {
        Deadline::new(self.deadline_ms + (input_bytes / BYTES_PER_MS) as u64)
    }

    /// Returns the memory limit for a plugin call.
    pub(super) fn memory_bytes(&self, input_bytes: usize) -> usize {
        input_bytes.saturating_mul(MEMORY_PER_BYTE).saturating_add(self.growth_bytes_max).min(self.memory_bytes_max)
    }
}
