//! Finds the concurrent writes of a group commit, for statistics.
//!
//! Only a causal keyspace knows which versions a writer has read. Elsewhere a concurrent write looks like an overwrite.

use crate::index::metadata::Row;
use crate::model::id::{Dot, NodeId};
use crate::model::version::Version;
use crate::port::siblings;
use crate::protocol::job::WriteJob;
use crate::replica::shadow::Sample;
use alloc::vec::Vec;

/// The writes of one key that have just become siblings. Of two siblings, one stands for their conflict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConcurrentWrites {
    /// The coordinator of each write. All owners find the same write, so only its coordinator should count it.
    pub coordinators: Vec<NodeId>,
    pub sample: Sample,
}

impl ConcurrentWrites {
    /// Compares the versions of the key of `job` before and after a commit.
    pub(super) fn find(job: &WriteJob, before: &[Row], after: &[Version]) -> Option<Self> {
        if after.len() < 2 || !job.policy.kind.has_contexts() || job.write.restores {
            return None;
        }
        let was_stored = |version: &Version| before.binary_search_by_key(&version.dot, |row| row.dot).is_ok();
        let is_new = |write: &&Version| {
            let rivals = || after.iter().filter(|other| rank(other) < rank(write) && are_in_conflict(write, other));
            let was_found = was_stored(write) && rivals().any(was_stored);
            !was_found && rivals().next().is_some()
        };
        let coordinators: Vec<NodeId> = after.iter().filter(is_new).map(|write| write.dot.node).collect();
        if coordinators.is_empty() {
            return None;
        }
        let sample = Sample::new(&job.write.key, &siblings(&job.write.key, after).versions, 0, |_| (true, false));
        Some(Self { coordinators, sample })
    }
}

/// An order of writes that all owners agree on. Timestamps are none, because a write that loses a race gets a new one.
/// Counters start at the clock, so a node's first write of a key ranks above the earlier ones.
const fn rank(version: &Version) -> (u64, Dot) {
    (version.dot.counter, version.dot)
}

/// Whether the earlier of two siblings still had a value when the later one was written.
fn are_in_conflict(one: &Version, other: &Version) -> bool {
    let (earlier, later) = if one.timestamp() < other.timestamp() { (one, other) } else { (other, one) };
    !earlier.is_absent(later.written.ms())
}
