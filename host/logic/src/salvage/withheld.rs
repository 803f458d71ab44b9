//! Holds back the salvaged records that could bring a purged key back, until it is known whether they are last copies.
//!
//! They lie in [`Table::Digests`], where no read and no comparison finds them.

use crate::model::id::{Key, PartitionId};
use crate::model::record::Record;
use crate::port::{Change, Durability, Read, Store, StoreError, Table};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The prefix of their storage keys. Storage adapters encode their values, like those of records.
pub const WITHHELD: &[u8] = &[0x81];
/// The limits of one job.
const RECORDS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

pub(super) fn put(engine_key: &[u8], record: &[u8]) -> Change {
    let key = [WITHHELD, engine_key].concat().into();
    Change::Put { table: Table::Digests, key, value: Bytes::copy_from_slice(record) }
}

/// The keys of the withheld records of a partition.
pub(crate) fn span(partition: PartitionId) -> (Bytes, Bytes) {
    let (start, end) = partition.engine_keys();
    ([WITHHELD, &start].concat().into(), [WITHHELD, &end].concat().into())
}

/// Visits the entries of one job after the key `after`. Returns the last key, or `None` if there was no entry.
fn visit_some(
    store: &dyn Read,
    partition: PartitionId,
    after: &[u8],
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Option<Bytes>, StoreError> {
    let (start, end) = span(partition);
    let start = start.max([after, &[0]].concat().into());
    let (mut last, mut count, mut bytes) = (None, 0, 0);
    store.scan(Table::Digests, &start, Some(&end), &mut |key, value| {
        visit(key, value);
        (last, count, bytes) = (Some(Bytes::copy_from_slice(key)), count + 1, bytes + value.len());
        if count < RECORDS_MAX && bytes < BYTES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(last)
}

/// Some withheld records, and the key after which the next ones follow. `None`: there were none.
pub(crate) type Page = (Vec<(Key, Record)>, Option<Bytes>);

/// Reads the next withheld records of a partition.
pub(crate) fn read(store: &dyn Read, partition: PartitionId, after: &[u8]) -> Result<Page, StoreError> {
    let mut records = Vec::new();
    let last = visit_some(store, partition, after, &mut |key, value| {
        let record = Record::decode(&Bytes::copy_from_slice(value)).ok();
        records.extend(Key::from_engine_key(&key[WITHHELD.len()..]).zip(record));
    })?;
    Ok((records, last))
}

/// Deletes the next withheld records of a partition. Returns the last key, or `None` if none was left.
pub(crate) fn discard(store: &dyn Store, partition: PartitionId, after: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let mut batch = Vec::new();
    let last = visit_some(store, partition, after, &mut |key, _| {
        batch.push(Change::Delete { table: Table::Digests, key: Bytes::copy_from_slice(key) });
    })?;
    if last.is_some() {
        store.apply_in_reserve(batch, Durability::Os)?;
    }
    Ok(last)
}
