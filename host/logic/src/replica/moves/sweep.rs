//! Deletes the records of dropped keyspaces.
//!
//! An interrupted deletion resumes after a restart: the keyspace's anti-entropy digests are reset last, so they show
//! where work remains.

use super::{DROP_RECORDS_MAX, PART_BYTES_MAX, remove, reset_deltas};
use crate::index::purgeable::PurgeEntries;
use crate::model::id::{KeyspaceId, PartitionId, Place};
use crate::model::record::Record;
use crate::port::{Change, Durability, StoreError, Table};
use crate::protocol::job::MoveOutcome;
use crate::replica::Ports;
use crate::replica::seek::{keyspace_of, next_place, prefix_of};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The maximum number of seeks in one job that deletes records of dropped keyspaces. The limit keeps the job from
/// delaying writes for long.
const SEEKS_MAX: usize = 256;

pub(super) fn sweep(ports: Ports<'_>, next: KeyspaceId, from: &Bytes) -> Result<MoveOutcome, StoreError> {
    let is_dropped = |keyspace: KeyspaceId| keyspace < next && ports.digests.copies(keyspace).is_none();
    let Some(partition) = ports.digests.dropped(next) else {
        return Ok(MoveOutcome::Swept { records: 0, next: None });
    };
    let is_within = Place::of_engine_key(from).is_some_and(|place| place.partition == partition);
    let start = if is_within { from.clone() } else { partition.engine_keys().0 };
    let (records, rest) = remove_from(ports, partition, start, next, is_dropped)?;
    if rest.is_none() {
        let left = reset_deltas(ports, partition, is_dropped);
        remove(ports, Vec::new(), left, Durability::Os)?;
    }
    // If this partition is finished, return an empty key, so that the next batch picks another partition.
    Ok(MoveOutcome::Swept { records, next: Some(rest.unwrap_or_default()) })
}

/// Deletes one batch of the records that dropped keyspaces left in a partition, starting at the key `start`. Returns
/// the number of deleted records, and the key at which to resume.
fn remove_from(
    ports: Ports<'_>,
    partition: PartitionId,
    start: Bytes,
    next: KeyspaceId,
    is_dropped: impl Fn(KeyspaceId) -> bool,
) -> Result<(u64, Option<Bytes>), StoreError> {
    let end = partition.engine_keys().1;
    let mut batch = Vec::new();
    let mut records = 0;
    let mut bytes = 0;
    let mut seeks = 0;
    let mut rest = Some(start);
    while seeks < SEEKS_MAX && records < DROP_RECORDS_MAX && bytes < PART_BYTES_MAX {
        let Some(from) = rest.take() else { break };
        seeks += 1;
        ports.store.scan(Table::Records, &from, Some(&end), &mut |key, value| {
            let Some(prefix) = prefix_of(key) else { return ControlFlow::Continue(()) };
            if !is_dropped(keyspace_of(prefix)) {
                let first = |from: u32| (from..next.0).find(|id| is_dropped(KeyspaceId(*id)));
                rest = next_place(prefix, first).filter(|place| *place < end);
                return ControlFlow::Break(());
            }
            batch.push(Change::Delete { table: Table::Records, key: Bytes::copy_from_slice(key) });
            let record = Record::decode(&Bytes::copy_from_slice(value)).unwrap_or_default();
            batch.extend(PurgeEntries::of(&record).deletes(key));
            records += 1;
            bytes += key.len() + value.len();
            if records < DROP_RECORDS_MAX && bytes < PART_BYTES_MAX {
                return ControlFlow::Continue(());
            }
            rest = Some([key, &[0][..]].concat().into());
            ControlFlow::Break(())
        })?;
    }
    remove(ports, batch, Vec::new(), Durability::Os)?;
    ports.store.note_garbage(bytes as u64);
    Ok((records as u64, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::digest::recompute;
    use crate::index::tombstones;
    use crate::model::id::Key;
    use crate::model::time::Hlc;
    use crate::port::Read;
    use crate::protocol::job::{MoveWork, WriteJob};
    use crate::replica::merge_writes;
    use crate::replica::moves::work;
    use crate::testing::{Disk, FakeResolver, LWW, job, key, version};
    use alloc::collections::BTreeMap;
    use alloc::format;

    /// Counts the records of each keyspace.
    fn records(disk: &Disk) -> BTreeMap<u32, usize> {
        let mut found = BTreeMap::new();
        disk.scan(Table::Records, &[], None, &mut |key, _| {
            *found.entry(Key::from_engine_key(key).unwrap().keyspace.0).or_insert(0) += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
        found
    }

    #[test]
    fn a_sweep_deletes_exactly_the_records_of_dropped_keyspaces() {
        const KEYS: u64 = 3_000;
        let disk = Disk::default();
        let known =
            |ids: &[u32]| disk.digests(|digests| digests.set_keyspaces(ids.iter().map(|id| (KeyspaceId(*id), 3))));
        let ids = [LWW.0, LWW.0 + 1, LWW.0 + 2, LWW.0 + 3, LWW.0 + 5];
        known(&ids);
        for id in ids {
            let write = |n: u64| {
                let key = Key { keyspace: KeyspaceId(id), ..key(&format!("key {n}")) };
                let value = (!n.is_multiple_of(5)).then_some("v");
                job(&key, version(1, n, Hlc(n), value)).with_durability(Durability::Os)
            };
            let jobs: Vec<WriteJob> = (1..=KEYS).map(write).collect();
            assert!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0.iter().all(|outcome| outcome.is_stored()));
        }
        // Of five keyspaces, the node now knows only the first and the third. The second and the fourth count as
        // dropped. The fifth must keep its records: its id is so high that it must be new.
        known(&[LWW.0, LWW.0 + 2]);
        let (mut from, mut parts, mut removed) = (Bytes::new(), 0, 0);
        loop {
            let part = MoveWork::Sweep { next: KeyspaceId(LWW.0 + 5), from };
            let MoveOutcome::Swept { records, next } = work(disk.ports(&FakeResolver::Work), &part) else { panic!() };
            (parts, removed) = (parts + 1, removed + records);
            let Some(next) = next else { break };
            from = next;
            assert!(parts < 1_000);
        }
        let keys = KEYS as usize;
        assert_eq!((removed, records(&disk)), (2 * KEYS, [0, 2, 5].map(|i| (LWW.0 + i, keys)).into()));
        let all = [0, 1, 2, 3, 5].map(|i| (KeyspaceId(LWW.0 + i), 3));
        let recomputed = recompute(&disk, all.into()).unwrap();
        disk.digests(|digests| {
            digests.set_keyspaces(all);
            assert_eq!(digests.held(), recomputed.held());
        });
        let mut entries = 0;
        disk.scan(Table::Digests, tombstones::MARKS_SPAN.0, None, &mut |key, _| {
            entries += usize::from(tombstones::read_entry_key(key).is_some());
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(entries, 3 * keys / 5, "index entries are deleted with their tombstones");
    }
}
