//! Finds the concurrent writes of a group commit, for statistics.
//!
//! Only a causal keyspace knows which versions a writer has read. Elsewhere a concurrent write looks like an overwrite.

use super::resolve::siblings;
use crate::index::metadata::Row;
use crate::model::id::NodeId;
use crate::model::version::Version;
use crate::protocol::job::WriteJob;
use crate::replica::shadow::Sample;
use alloc::vec::Vec;

/// The writes of one key that have just become siblings of an earlier value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConcurrentWrites {
    /// The coordinator of each write. All owners find the same write, so only its coordinator should count it.
    pub coordinators: Vec<NodeId>,
    pub sample: Sample,
}

impl ConcurrentWrites {
    /// Compares the versions of the key of `job` before and after a commit.
    pub(super) fn find(job: &WriteJob, before: &[Row], after: &[Version]) -> Option<Self> {
        if after.len() < 2 || !job.policy.causal || job.policy.typed() || job.restores {
            return None;
        }
        let was_stored = |version: &Version| before.binary_search_by_key(&version.dot, |row| row.dot).is_ok();
        let is_new = |write: &&Version| {
            let is_rival =
                |other: &&Version| other.timestamp() < write.timestamp() && !other.is_absent(write.written.ms());
            let rivals = || after.iter().filter(is_rival);
            let was_found = was_stored(write) && rivals().any(was_stored);
            !was_found && rivals().next().is_some()
        };
        let coordinators: Vec<NodeId> = after.iter().filter(is_new).map(|write| write.dot.node).collect();
        if coordinators.is_empty() {
            return None;
        }
        let sample = Sample::new(&job.key, &siblings(&job.key, after).versions, 0, |_| (true, false));
        Some(Self { coordinators, sample })
    }
}
