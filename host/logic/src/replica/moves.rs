//! Runs the disk jobs of partition moves, and defines the status that a move reports.
//!
//! [`crate::cluster`] assigns partitions to owners. [`crate::node`] decides when to fetch, hand over and drop a
//! partition.

use crate::index::digest::{self, Delta};
use crate::index::metadata::RecordMeta;
use crate::index::purgeable::PurgeEntries;
use crate::index::{expiry, tombstones};
use crate::model::id::{BUCKETS, Epoch, Key, KeyspaceId, NodeId, PartitionId, Place};
use crate::model::record::Record;
use crate::port::{Change, Durability, StoreError, Table};
use crate::protocol::job::{KeyspaceFilter, MoveOutcome, MoveWork};
use crate::replica::{Ports, scrub};
use crate::salvage::withheld;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

mod sweep;

/// The maximum number of records that one job scans when it deletes a partition. Short jobs keep writes from waiting
/// long.
const DROP_RECORDS_MAX: usize = 1_024;
/// A background job on the writer thread stops scanning after this many bytes of records.
pub(crate) const PART_BYTES_MAX: usize = 1 << 20;

/// The status of a partition that moves to or from this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moving {
    pub partition: PartitionId,
    pub way: MoveDirection,
    pub phase: Phase,
    /// The number of owners with which this node has completed anti-entropy for the moving partition.
    pub compared: u8,
    /// The number of owners with which this node must complete anti-entropy to finish the partition move.
    pub needed: u8,
    /// The number of records that this node has sent or received for the moving partition.
    pub records: u64,
    /// The approximate number of bytes sent and received.
    pub bytes: u64,
    /// The latest error that stalled this partition move.
    pub error: Option<MoveError>,
}

/// The direction of a partition move, as seen from this node: incoming or outgoing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MoveDirection {
    /// This node becomes an owner of the partition, and fetches the partition's records.
    In,
    /// This node stops being an owner of the partition, and hands the partition's records over.
    Out,
}

/// The current phase of a partition transfer to or from this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The partition transfer is queued, or waits for an unreachable owner.
    Waiting,
    /// This node is comparing the partition with the given owner.
    Comparing(NodeId),
    /// This node is syncing the fetched records to disk.
    Flushing,
    /// This node has fetched all records of the partition, and waits for the completed transfer to be committed through
    /// Raft.
    Held,
    /// This node has handed all records of the partition to the owners. It keeps its copy for a while, in case it
    /// regains the partition.
    Kept,
    /// This node's copy of the partition is queued for deletion.
    Due,
    /// This node is deleting its copy of the partition.
    Dropping,
}

impl Phase {
    /// The name under which this phase of a partition move appears in status output and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Comparing(_) => "comparing",
            Self::Flushing => "flushing",
            Self::Held => "held",
            Self::Kept => "kept",
            Self::Due => "due",
            Self::Dropping => "dropping",
        }
    }
}

/// The reason why a partition transfer has stalled. The node retries the transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MoveError {
    /// This node has no connection to an owner of the moving partition. That owner may still be up: only gossip
    /// declares a node down.
    #[error("this node has no connection to {0}; it tries again")]
    Unreachable(NodeId),
    /// A partition move failed: the given owner refused the anti-entropy session that transfers the records, or the
    /// connection to that owner broke.
    #[error("the comparison with {0} was refused or interrupted; this node tries again")]
    Failed(NodeId),
    /// A partition move is incomplete, because its receiver failed to store some records. The field is the other node
    /// in the transfer.
    #[error("some records could not be stored by {0} or this node: a disk is full or failing, or a clock is wrong")]
    Partial(NodeId),
    /// The other node resolves conflicts with another version of the plugin.
    #[error("{0} resolves conflicts with another version of the plugin: check the plugins of both nodes")]
    PluginDrift(NodeId),
    /// The local store failed.
    #[error("this node's store failed")]
    Store,
}

/// Runs one disk job for a partition that moves between nodes. A store error becomes [`MoveOutcome::Failed`].
#[must_use]
pub fn work(ports: Ports<'_>, work: &MoveWork) -> MoveOutcome {
    let done = match work {
        MoveWork::Flush => ports.store.apply(Vec::new(), Durability::Sync).map(|()| MoveOutcome::Flushed),
        MoveWork::Survey => stored_partitions(ports),
        MoveWork::CheckSpace => Ok(MoveOutcome::Space(ports.store.stats().free)),
        MoveWork::Drop { partition, only, after } => drop_part(ports, *partition, only.as_ref(), after),
        MoveWork::Sweep { next, from } => sweep::sweep(ports, *next, from),
        MoveWork::ReadWithheld { partition, after } => withheld::read(ports.store, *partition, after)
            .map(|(records, last)| MoveOutcome::Withheld { records, last }),
        MoveWork::DiscardWithheld { partition, after } => withheld::discard(ports.store, *partition, after)
            .map(|last| MoveOutcome::Withheld { records: Vec::new(), last }),
    };
    done.unwrap_or(MoveOutcome::Failed)
}

/// Lists the partitions that have records. The anti-entropy digests omit damaged records, so this function also looks
/// up each partition's first record in the store.
fn stored_partitions(ports: Ports<'_>) -> Result<MoveOutcome, StoreError> {
    let mut held: BTreeSet<(PartitionId, u8)> = ports.digests.held().into_iter().collect();
    let mut start = Some(Bytes::new());
    while let Some(from) = start.take() {
        let mut first = None;
        ports.store.scan(Table::Records, &from, None, &mut |key, _| {
            first = Some(Bytes::copy_from_slice(key));
            ControlFlow::Break(())
        })?;
        let Some((key, place)) = first.and_then(|key| Place::of_engine_key(&key).map(|place| (key, place))) else {
            break;
        };
        let copies = Key::from_engine_key(&key).and_then(|key| ports.digests.copies(key.keyspace));
        held.extend(copies.map(|copies| (place.partition, copies)));
        start = place.partition.0.checked_add(1).map(|next| Bytes::copy_from_slice(&next.to_be_bytes()));
    }
    Ok(MoveOutcome::Surveyed(held.into_iter().collect()))
}

/// Whether the records of `keyspace` are deleted when this node drops a partition. The filter `only` restricts the
/// deletion to some keyspaces; `None` selects all keyspaces.
fn is_dropped(ports: Ports<'_>, keyspace: Option<KeyspaceId>, only: Option<&KeyspaceFilter>) -> bool {
    let Some(KeyspaceFilter { below, keyspaces }) = only else { return true };
    let copies = keyspace.filter(|id| keyspaces.contains(id)).and_then(|id| ports.digests.copies(id));
    copies.is_some_and(|copies| copies < *below)
}

/// Computes the changes that reset a partition's anti-entropy digests to zero. Only keyspaces for which `is_dropped`
/// returns true are reset.
fn reset_deltas(ports: Ports<'_>, partition: PartitionId, is_dropped: impl Fn(KeyspaceId) -> bool) -> Vec<Delta> {
    let nothing = BTreeMap::new();
    let of = |bucket: u32| ports.digests.corrections(partition, bucket as u16, &nothing);
    (0..BUCKETS).flat_map(of).filter(|delta| is_dropped(delta.keyspace)).collect()
}

/// Deletes the next batch of a dropped partition's records, after the key `after`, and updates the digests and indexes.
///
/// Only the last batch is fsynced, because other nodes rely only on the completed deletion.
fn drop_part(
    ports: Ports<'_>,
    partition: PartitionId,
    only: Option<&KeyspaceFilter>,
    after: &Bytes,
) -> Result<MoveOutcome, StoreError> {
    let (start, end) = partition.engine_keys();
    let start = if after.is_empty() { start } else { [after, &[0][..]].concat().into() };
    let mut batch = Vec::new();
    let mut deltas = Vec::new();
    let mut records = 0;
    let mut last = after.clone();
    let mut seen = 0;
    let mut bytes = 0;
    let mut garbage = 0;
    let mut more = false;
    ports.store.scan(Table::Records, &start, Some(&end), &mut |key, value| {
        seen += 1;
        bytes += value.len();
        last = Bytes::copy_from_slice(key);
        let keyspace = Key::from_engine_key(key).map(|key| key.keyspace);
        if is_dropped(ports, keyspace, only) {
            let record = Record::decode(&Bytes::copy_from_slice(value)).unwrap_or_default();
            let rows = RecordMeta::of(&record).rows;
            if let Some(keyspace) = keyspace {
                digest::difference(key, keyspace, &rows, &[], &mut deltas);
            }
            records += 1;
            batch.push(Change::Delete { table: Table::Records, key: last.clone() });
            batch.extend(PurgeEntries::of(&record).deletes(key));
            garbage += (key.len() + value.len()) as u64;
        }
        more = seen == DROP_RECORDS_MAX || bytes >= PART_BYTES_MAX;
        if more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if only.is_none() {
        // Clear the partition's GC progress from the first batch on. If the deletion is interrupted, GC would otherwise
        // take the remaining tombstones as already purged.
        batch.extend([tombstones::unmark(partition), scrub::forget(partition)]);
    }
    remove(ports, batch, deltas, if more { Durability::Os } else { Durability::Sync })?;
    ports.store.note_garbage(garbage);
    if more {
        return Ok(MoveOutcome::Dropped { records, next: Some(last) });
    }
    // The records are deleted, so their anti-entropy digests should be zero. Reset them, because deleting a corrupt
    // record leaves its hash in the digest.
    let left = reset_deltas(ports, partition, |keyspace| is_dropped(ports, Some(keyspace), only));
    if !left.is_empty() {
        remove(ports, Vec::new(), left, Durability::Sync)?;
    }
    let more = only.is_none() && drop_index_entries(ports, partition)?;
    Ok(MoveOutcome::Dropped {
        records,
        next: more.then_some(if last.is_empty() { partition.engine_keys().0 } else { last }),
    })
}

/// Deletes a batch of a dropped partition's leftover entries from the tombstone and expiry indexes. Returns true if
/// more may remain.
fn drop_index_entries(ports: Ports<'_>, partition: PartitionId) -> Result<bool, StoreError> {
    let mut batch = Vec::new();
    let spans = [
        tombstones::entries_span(partition, Epoch(u64::MAX - 1)),
        expiry::entries_span(partition, u64::MAX),
        withheld::span(partition),
    ];
    for (start, end) in spans {
        ports.store.scan(Table::Digests, &start, Some(&end), &mut |key, _| {
            batch.push(Change::Delete { table: Table::Digests, key: Bytes::copy_from_slice(key) });
            if batch.len() >= DROP_RECORDS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let more = batch.len() >= DROP_RECORDS_MAX;
    // No fsync is needed: if a power cut brings an index entry back, tombstone GC sees that its record is gone.
    ports.store.apply(batch, Durability::Os)?;
    Ok(more)
}

fn remove(
    ports: Ports<'_>,
    mut batch: Vec<Change>,
    deltas: Vec<Delta>,
    durability: Durability,
) -> Result<(), StoreError> {
    let record = |change: &Change| match change {
        Change::Delete { table: Table::Records, key } => Some(key.clone()),
        _ => None,
    };
    let gone: Vec<Bytes> = batch.iter().filter_map(record).collect();
    // A removed record may come back as an outdated copy, and incrementing its counter could reuse a dot. So warn the
    // dot allocator.
    ports.dots.mark_lost();
    batch.extend(ports.digests.stage(deltas));
    let done = ports.store.apply(batch, durability);
    ports.digests.finish(done.is_ok());
    gone.iter().for_each(|key| ports.meta_cache.forget(key));
    done
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Hlc;
    use crate::port::{Read, Store};
    use crate::replica::merge_writes;
    use crate::testing::{Disk, FakeResolver, LWW, PARTITION_BITS, job, version};

    /// A partition must be deleted in small batches, because one large delete would block writes. Engines without range
    /// tombstones also refuse such a delete.
    #[test]
    fn a_partition_is_dropped_completely_in_bounded_batches() {
        const KEYS: u64 = 3 * DROP_RECORDS_MAX as u64;
        let disk = Disk::default();
        let key = |partition_key: &'static str, n: u64| Key {
            keyspace: LWW,
            partition_key: partition_key.into(),
            sort_key: n.to_be_bytes().to_vec().into(),
        };
        let partition = |name| key(name, 0).place(PARTITION_BITS).partition;
        let (gone, other) = (partition("a"), partition("b"));
        assert_ne!(gone, other);
        for n in 1..=KEYS {
            let written = |name| job(&key(name, n), version(1, n, Hlc(n), None));
            let jobs = [written("a"), written("b")].map(|job| job.with_durability(Durability::Os));
            assert!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0.iter().all(|outcome| outcome.is_stored()));
        }
        disk.apply(alloc::vec![tombstones::mark(gone, crate::cluster::Watermark::default())], Durability::Os).unwrap();
        let (mut after, mut parts, mut removed) = (Bytes::new(), 0, 0);
        loop {
            let part = MoveWork::Drop { partition: gone, only: None, after };
            let MoveOutcome::Dropped { records, next } = work(disk.ports(&FakeResolver::Work), &part) else { panic!() };
            (parts, removed) = (parts + 1, removed + records);
            let Some(next) = next else { break };
            after = next;
            assert!(parts < 20);
        }
        assert_eq!((removed, disk.digests(|digests| digests.held())), (KEYS, alloc::vec![(other, 3)]));
        let mut entries = BTreeMap::new();
        disk.scan(Table::Digests, tombstones::MARKS_SPAN.0, None, &mut |key, _| {
            let of = tombstones::read_entry_key(key)
                .and_then(|(_, key)| Place::of_engine_key(key))
                .map(|place| place.partition);
            *entries.entry(of).or_insert(0) += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(entries, BTreeMap::from([(Some(other), KEYS)]), "the purge mark is deleted too");
    }
}
