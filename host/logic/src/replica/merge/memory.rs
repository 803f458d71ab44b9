//! Refuses the writes of clients before an engine that keeps its keys in memory is full.
//!
//! Only tombstone GC frees the memory of a deleted key, and it waits until all owners have the same records. Owners
//! reach their limits at different writes. So the last part of the memory is reserved for repairs.

use super::working_copy::WorkingCopy;
use crate::port::EngineMemory;
use crate::protocol::job::WriteJob;

/// The use of an engine's memory from which clients can't add keys.
#[must_use]
pub const fn new_keys_limit_bytes(memory: EngineMemory) -> u64 {
    memory.limit_bytes - memory.limit_bytes / 8
}

/// Whether a further hint may be stored. During an outage each overwrite adds one, so hints leave a tenth to new keys.
pub(crate) const fn takes_hints(memory: EngineMemory) -> bool {
    memory.used_bytes < new_keys_limit_bytes(memory) * 9 / 10
}

/// Whether `job` needs memory that clients may not use. `copy` is the record that it would change.
pub(super) fn refuses(memory: EngineMemory, job: &WriteJob, copy: &WorkingCopy) -> bool {
    if !job.write.origin.is_tentative() || copy.failed.is_some() {
        return false;
    }
    if copy.live.is_empty() && !job.is_delete() {
        return memory.used_bytes >= new_keys_limit_bytes(memory);
    }
    // These writes add an entry to the purge index, or a receipt. Engines have a reserve for those above their limit.
    let adds_entry = job.is_delete() || job.apply.is_some() || job.write.version.expires_ms > 0 && copy.expires_s == 0;
    adds_entry && memory.used_bytes >= memory.limit_bytes.saturating_add(memory.limit_bytes / 16)
}
