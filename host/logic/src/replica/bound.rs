//! Stores the upper bound of a node's Paxos promises: a ballot, as eight big-endian bytes in [`Table::Meta`].

use crate::model::time::Hlc;
use crate::port::{Change, Durability, Store, StoreError, Table};
use bytes::Bytes;

const KEY: &[u8] = b"paxos-bound";

/// Returns the stored bound, or zero if the node has promised nothing yet.
///
/// # Errors
/// When the store can't read, or the stored bound is malformed.
pub fn read(store: &dyn Store) -> Result<Hlc, StoreError> {
    let stored = store.get(Table::Meta, KEY)?.map_or(Ok([0; 8]), |bytes| bytes[..].try_into());
    let stored = stored.map_err(|_| StoreError::Corrupt("the bound of Paxos promises is not eight bytes".into()))?;
    Ok(Hlc(u64::from_be_bytes(stored)))
}

/// Raises the stored bound to at least `ballot`, and returns the new bound. Always fsyncs, so that everything that the
/// store held before is durable too.
///
/// # Errors
/// When the store can't read or write, or the stored bound is malformed.
pub fn raise(store: &dyn Store, ballot: Hlc) -> Result<Hlc, StoreError> {
    let bound = ballot.max(read(store)?);
    let key = Bytes::from_static(KEY);
    let value = Bytes::copy_from_slice(&bound.0.to_be_bytes());
    store.apply(alloc::vec![Change::Put { table: Table::Meta, key, value }], Durability::Sync)?;
    Ok(bound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::Read as _;
    use crate::testing::Disk;

    #[test]
    fn the_bound_only_rises_and_its_format_stays_compatible() {
        let disk = Disk::default();
        assert_eq!([0, 0x0102, 7].map(|ballot| raise(&disk, Hlc(ballot)).unwrap().0), [0, 0x0102, 0x0102]);
        assert_eq!(disk.get(Table::Meta, b"paxos-bound").unwrap().unwrap()[..], [0, 0, 0, 0, 0, 0, 1, 2]);
    }
}
