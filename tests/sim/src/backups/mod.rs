//! Runs with backups: a client takes incremental backups under all faults, and one of them is restored into a second
//! cluster of another shape.
//!
//! These runs take their cluster, their workload and their faults from an ordinary seed. They have more keys, in fewer
//! partitions, so that a partition has several runs and pages.

mod client;
mod target;
mod restore;

pub(crate) use client::BackupClient;

use crate::history::TimeUs;
use crate::log::{KEYSPACE, PARTITION_BITS};
use crate::plan::{Plan, part};
use crate::rng::Rng;
use bytes::Bytes;
use mks_logic::backup::Run;
use mks_logic::model::id::{Key, KeyspaceId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use std::collections::BTreeMap;
use std::ops::Range;

/// The tickets of the requests of backups and restores.
pub(crate) const TICKETS: Range<u64> = 1 << 57..1 << 58;
/// Share of the runs with backups that have a linearizable keyspace.
const LINEARIZABLE_PERCENT: u64 = 25;
/// The number of partitions that have keys.
const PARTITIONS: u16 = 3;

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

impl Plan {
    /// Derives a run with backups from a seed. Some of these runs have a linearizable keyspace.
    #[must_use]
    pub fn backups(seed: u64) -> Self {
        let is_linearizable = Rng::new(seed, part::BACKUPS).chance(LINEARIZABLE_PERCENT);
        if is_linearizable { Self::linearizable(seed) } else { Self::draw(seed) }.with_backups()
    }

    /// Adds backups and a restore to a run.
    #[must_use]
    pub fn with_backups(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::BACKUPS + (1 << 32));
        self.backups = true;
        self.keys = self.keys.max(rng.between(2, 14));
        self.limits.page_bytes_max = rng.pick(&[1, 200, self.limits.page_bytes_max]);
        self
    }
}

/// Returns partition key number `i` of a run with backups. All of them lie in a few partitions.
pub(crate) fn partition_key(i: u64) -> Bytes {
    let name = |n: u64| Bytes::from(format!("key {i}.{n}"));
    let is_crowded = |name: &Bytes| {
        let key = Key { keyspace: KEYSPACE, partition_key: name.clone(), sort_key: Bytes::new() };
        key.place(PARTITION_BITS).partition.0 < PARTITIONS
    };
    (0..).map(name).find(is_crowded).unwrap_or_default()
}
