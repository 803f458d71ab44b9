//! Divides the plugin's memory, and refuses new keys before it runs out.

use crate::index::Index;
use mks_guest_sdk::engine::{Batch, Change, Failure};

/// The memory for batches, values and buffers: twice the largest batch that a node sends.
const BUFFER_BYTES: u64 = 96 << 20;
/// The memory of a key beyond its own bytes, rounded up.
const KEY_OVERHEAD: u64 = 32;

/// The limits of the index's memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The limit of the index together with the tree nodes that only views hold.
    pub(crate) total: u64,
    /// The size of the index from which new records and hints are refused.
    pub(crate) records: u64,
    /// The limit during a replay, which may hold keys that were deleted later, and needs fewer buffers.
    pub(crate) replay: u64,
}

/// Whether a table holds users' data. `config.tables` in `storage-engine.wit` lists the tables.
const fn has_user_data(table: u8) -> bool {
    matches!(table, 0 | 3)
}

impl Limits {
    pub(crate) fn new(memory_bytes: u64, index_option: Option<u64>) -> Self {
        let buffers = BUFFER_BYTES.min(memory_bytes / 2);
        let total = memory_bytes - buffers;
        Self { total, records: (total / 4 * 3).min(index_option.unwrap_or(u64::MAX)), replay: total + buffers / 4 }
    }

    /// Refuses a batch whose new keys don't fit. The node adds keys to its own tables in order to overwrite, delete and
    /// purge records. So the more a batch helps to free memory, the more of it the batch may use.
    pub(crate) fn admit(&self, index: &Index, batch: &Batch) -> Result<(), Failure> {
        let puts = || {
            batch.iter().filter_map(|change| match change {
                Change::Put { table, key, .. } => Some((table, key)),
                _ => None,
            })
        };
        let cost = |(_, key): (u8, &[u8])| (key.len() + key.len() / 8) as u64 + KEY_OVERHEAD;
        if index.bytes() + puts().map(cost).sum::<u64>() <= self.records {
            return Ok(());
        }
        let new = || puts().filter(|(table, key)| index.get(*table, key).is_none());
        let limit = if new().any(|(table, _)| has_user_data(table)) {
            self.records
        } else if deletes_at_least(index, batch, new().count()) {
            return Ok(());
        } else if puts().any(|(table, _)| has_user_data(table)) {
            self.total / 8 * 7
        } else {
            self.total / 16 * 15
        };
        if index.bytes() + new().map(cost).sum::<u64>() <= limit {
            return Ok(());
        }
        Err(Failure::Full(format!(
            "all keys are kept in memory, and {} keys would need more than {limit} bytes. Nothing was \
             written. Delete keys, or give the node more memory",
            index.keys() + new().count() as u64
        )))
    }

    /// Fails if the index of a store that is being opened exceeds `limit`.
    pub(crate) fn check_fits(index: &Index, limit: u64) -> Result<(), Failure> {
        if index.bytes() <= limit {
            return Ok(());
        }
        Err(Failure::Full(format!(
            "the stored keys need more than {} MiB of memory. The files are unchanged. Start the node with at least as \
             much memory as it had before",
            limit >> 20
        )))
    }
}

/// Whether a batch deletes at least `count` existing keys.
fn deletes_at_least(index: &Index, batch: &Batch, count: usize) -> bool {
    let mut deleted = 0;
    for change in batch.iter() {
        match change {
            Change::Put { .. } => {}
            Change::Delete { table, key } => deleted += usize::from(index.get(table, key).is_some()),
            Change::DeleteRange { table, start, end } => index.visit(table, start, |key, _| {
                deleted += usize::from(key < end);
                key < end && deleted < count
            }),
        }
    }
    deleted >= count
}
