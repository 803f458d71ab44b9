//! The backups that a run has taken.

use super::TimeUs;
use mks_logic::backup::Run;
use mks_logic::model::id::{Epoch, Key, KeyspaceId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use std::collections::BTreeMap;

/// Consecutive buckets of a backup, with their records.
#[derive(Clone, Debug)]
pub struct StoredRun {
    pub run: Run,
    pub records: Vec<(Key, Record)>,
}

/// One backup of the workload's keyspaces.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    pub began: TimeUs,
    pub ended: TimeUs,
    /// The highest timestamp of all records and of the owners' clocks.
    pub clock: Hlc,
    /// The epoch of its snapshot, if it has one.
    pub snapshot: Option<Epoch>,
    pub runs: BTreeMap<(KeyspaceId, PartitionId), Vec<StoredRun>>,
}

impl Backup {
    pub fn records(&self) -> impl Iterator<Item = &(Key, Record)> {
        self.runs.values().flatten().flat_map(|run| &run.records)
    }

    /// The record of `key`, which is empty if the backup has none.
    #[must_use]
    pub fn record(&self, key: &Key) -> Record {
        self.records().find(|(known, _)| known == key).map(|(_, record)| record.clone()).unwrap_or_default()
    }
}
