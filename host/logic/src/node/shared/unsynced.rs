//! Keeps a new causal version on its coordinator until the version and its receipt are synced.
//!
//! Readers see a commit before its fsync. A repair or another coordinator's operation could copy the version then, but
//! not its receipt. A power cut would leave the write in effect without a receipt, and its retry would apply it again.

use crate::model::id::{Key, NodeId};
use crate::model::time::Hlc;
use crate::protocol::job::{JobId, Outcome};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

#[derive(Debug)]
struct UnsyncedWrite {
    key: Key,
    written: Hlc,
    /// The jobs that have read its version.
    readers: Vec<(JobId, Outcome)>,
}

/// The running jobs that create a causal version and sync it, and the reads that wait for them.
#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    writes: BTreeMap<JobId, UnsyncedWrite>,
    by_time: BTreeSet<(Hlc, JobId)>,
    by_key: BTreeSet<(Key, JobId)>,
}

impl Unsynced {
    pub(crate) fn begin(&mut self, job: JobId, key: &Key, written: Hlc) {
        self.by_time.insert((written, job));
        self.by_key.insert((key.clone(), job));
        self.writes.insert(job, UnsyncedWrite { key: key.clone(), written, readers: Vec::new() });
    }

    pub(crate) fn has_write_of(&self, key: &Key) -> bool {
        self.by_key.range((key.clone(), JobId(0))..).next().is_some_and(|(first, _)| first == key)
    }

    /// Keeps the outcome of `reader` if it shows a version that the node `me` has not synced yet. Otherwise returns it.
    pub(crate) fn hold(&mut self, me: NodeId, reader: JobId, outcome: Outcome) -> Option<Outcome> {
        if self.writes.is_empty() {
            return Some(outcome);
        }
        let own = outcome.records().flat_map(|record| record.versions()).filter(|version| version.dot.node == me);
        let writers = own.flat_map(|own| self.by_time.range((own.written, JobId(0))..=(own.written, JobId(u64::MAX))));
        let last = writers.map(|(_, job)| *job).max();
        let Some(write) = last.and_then(|job| self.writes.get_mut(&job)) else { return Some(outcome) };
        write.readers.push((reader, outcome));
        None
    }

    /// Forgets a write that has ended, and returns the jobs that have waited for it.
    pub(crate) fn end(&mut self, job: JobId) -> Vec<(JobId, Outcome)> {
        let Some(UnsyncedWrite { key, written, readers }) = self.writes.remove(&job) else { return Vec::new() };
        self.by_time.remove(&(written, job));
        self.by_key.remove(&(key, job));
        readers
    }
}
