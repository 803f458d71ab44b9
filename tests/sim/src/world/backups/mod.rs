//! Runs with backups: a client takes incremental backups under all faults, and one of them is restored into a second
//! cluster of another shape.
//!
//! These runs take their cluster, their workload and their faults from an ordinary seed. They have more keys, in fewer
//! partitions, so that a partition has several runs and pages.

mod client;
mod target;
mod restore;

pub(crate) use client::BackupClient;

use crate::mocks::log::KEYSPACE;
use crate::plan::PARTITION_BITS;
use bytes::Bytes;
use mks_logic::model::id::Key;
use std::ops::Range;

/// The tickets of the requests of backups and restores.
pub(crate) const TICKETS: Range<u64> = 1 << 57..1 << 58;
/// The number of partitions that have keys.
const PARTITIONS: u16 = 3;

/// Returns partition key number `i` of a run with backups. All of them lie in a few partitions.
pub(crate) fn partition_key(i: u64) -> Bytes {
    let name = |n: u64| Bytes::from(format!("key {i}.{n}"));
    let is_crowded = |name: &Bytes| {
        let key = Key { keyspace: KEYSPACE, partition_key: name.clone(), sort_key: Bytes::new() };
        key.place(PARTITION_BITS).partition.0 < PARTITIONS
    };
    (0..).map(name).find(is_crowded).unwrap_or_default()
}
