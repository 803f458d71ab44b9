//! Deduplicates the retries of writes in causal keyspaces. When a replica applies such a write, it stores a proof, the
//! *receipt*, in the same commit as the new version.
//!
//! ```text
//! key:   7 (the key prefix of receipts) | u64 id
//! value: varint node, incarnation, counter (the dot) | u64 timestamp | for a put or a delete: varint epoch
//! ```
//!
//! Receipts are keyed by [`ReceiptId`]. They share [`Table::Digests`] with the anti-entropy digests and other indexes.
//!
//! A receipt holds the dot of the version that the write produced. A record includes the write exactly if its
//! causal context contains that dot. So a receipt stays valid when later writes replace the version. A conditional
//! write can use the same test to learn whether it was already applied.
//!
//! A receipt is kept for at least [`KEPT_MS`]. Each commit that adds receipts also scans a few stored receipts, and
//! removes the expired ones. The scan starts at the id of the first new receipt. Ids are hashes, so the scans start at
//! random points and eventually reach all receipts. Tombstone GC also removes expired receipts, in case a node gets no
//! further writes.
//!
//! If a receipt's timestamp is implausibly old or in the future, the wall clock was probably wrong when the receipt was
//! stored. Such a receipt is kept, and its lifetime starts again.

use crate::model::context::{get_varint, put_varint};
use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::time::Hlc;
use crate::model::trail::{CLIENT_CLOCK_ERROR_MS, RETRY_WINDOW_MS};
use crate::port::{Change, Store, StoreError, Table};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use core::ops::ControlFlow;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The minimum time for which a replica keeps a receipt, in milliseconds. A receipt proves that the replica applied an
/// operation. It outlasts every retry that is young enough by its id, even if the client's clock is ahead.
pub const KEPT_MS: u64 = RETRY_WINDOW_MS + 2 * CLIENT_CLOCK_ERROR_MS;

/// A deduplication receipt that seems older than this many milliseconds indicates a jump of the wall clock. Under
/// steady writes, expired receipts are removed long before they reach this age.
const IMPLAUSIBLE_MS: u64 = 4 * KEPT_MS;

const RECEIPTS: u8 = 7;

/// For each deduplication receipt that a commit adds, the commit checks this many stored receipts for expiry.
const SCAN_FACTOR: usize = 4;

/// Identifies an operation on every node: a hash of the request id, the key and the operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReceiptId(pub u64);

impl ReceiptId {
    #[must_use]
    pub fn of(request: u128, key: &Key, operation: &[u8]) -> Self {
        let seed = xxh3_64_with_seed(&request.to_le_bytes(), u64::from(key.keyspace.0));
        let seed = xxh3_64_with_seed(&key.partition_key, seed);
        Self(xxh3_64_with_seed(operation, xxh3_64_with_seed(&key.sort_key, seed)))
    }

    fn engine_key(self) -> Bytes {
        let mut key = Vec::with_capacity(9);
        key.put_u8(RECEIPTS);
        key.put_u64(self.0);
        key.into()
    }
}

/// A small entry that a replica stores on disk when it applies a write in a causal keyspace: a put, a delete or a CRDT
/// operation. When the client retries the write, the entry shows that it must not be applied again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    pub id: ReceiptId,
    /// The dot of a version that already includes the write's effect.
    pub dot: Dot,
    /// The timestamp of the record version that the write produced.
    pub written: Hlc,
    /// The epoch of that version, unless it is the state of a data type.
    pub epoch: Option<Epoch>,
}

impl Receipt {
    fn change(&self) -> Change {
        let Self { id, dot: Dot { node, incarnation, counter }, written, epoch } = self;
        let mut value = Vec::with_capacity(24);
        [node.0, incarnation.0, *counter].into_iter().for_each(|number| put_varint(&mut value, number));
        value.put_u64(written.0);
        epoch.iter().for_each(|epoch| put_varint(&mut value, epoch.0));
        Change::Put { table: Table::Digests, key: id.engine_key(), value: value.into() }
    }

    /// Decodes a receipt: the stored proof that this replica applied a write. Returns `None` for any other bytes.
    #[must_use]
    pub fn decode(mut key: &[u8], value: &[u8]) -> Option<Self> {
        if key.len() != 9 || key.get_u8() != RECEIPTS {
            return None;
        }
        let mut value = Bytes::copy_from_slice(value);
        let mut number = || get_varint(&mut value).ok();
        let dot = Dot { node: NodeId(number()?), incarnation: Incarnation(number()?), counter: number()? };
        let written = Hlc(value.try_get_u64().ok()?);
        let epoch = if value.has_remaining() { Some(Epoch(get_varint(&mut value).ok()?)) } else { None };
        (!value.has_remaining()).then_some(Self { id: ReceiptId(key.get_u64()), dot, written, epoch })
    }
}

/// Looks up the stored proof (receipt) that this replica has applied a write.
///
/// # Errors
/// When the store can't read.
pub fn find(store: &dyn Store, id: ReceiptId) -> Result<Option<Receipt>, StoreError> {
    let key = id.engine_key();
    Ok(store.get(Table::Digests, &key)?.and_then(|value| Receipt::decode(&key, &value)))
}

/// Returns the store changes that add `receipts`, the proofs that writes were applied. The changes also remove some
/// expired receipts.
#[must_use]
pub fn changes(store: &dyn Store, receipts: &[Receipt]) -> Vec<Change> {
    let Some(first) = receipts.first() else { return Vec::new() };
    let now_ms = receipts.iter().map(|receipt| receipt.written.ms()).max().unwrap_or_default();
    let mut changes = Vec::new();
    // Ignore a read error during this cleanup. The expired entries merely stay on disk until a later scan.
    let _ = expire(store, &first.id.engine_key(), SCAN_FACTOR * (receipts.len() + 1), now_ms, &mut changes);
    changes.extend(receipts.iter().map(Receipt::change));
    changes
}

/// Cleans up deduplication receipts. Scans up to `count` of them, starting at the key `from`, and appends a deletion to
/// `changes` for each expired one. Returns the last scanned key if more receipts may follow.
///
/// # Errors
/// When the store can't read.
pub fn expire(
    store: &dyn Store,
    from: &[u8],
    mut count: usize,
    now_ms: u64,
    changes: &mut Vec<Change>,
) -> Result<Option<Bytes>, StoreError> {
    let mut last = None;
    store.scan(Table::Digests, from.max(&[RECEIPTS]), Some(&[RECEIPTS + 1]), &mut |key, value| {
        match Receipt::decode(key, value) {
            Some(old) if old.written.ms().abs_diff(now_ms) <= KEPT_MS => {}
            Some(old) if old.written.ms() > now_ms || old.written.ms() + IMPLAUSIBLE_MS < now_ms => {
                changes.push(Receipt { written: Hlc::from_ms(now_ms), ..old }.change());
            }
            _ => changes.push(Change::Delete { table: Table::Digests, key: Bytes::copy_from_slice(key) }),
        }
        count -= 1;
        last = (count == 0).then(|| Bytes::copy_from_slice(key));
        if count == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::{Durability, Read};
    use crate::testing::{Disk, key};
    use proptest::prelude::*;

    fn receipt(id: u64, ms: u64) -> Receipt {
        let dot = Dot { node: NodeId(1), incarnation: Incarnation(2), counter: ms };
        Receipt { id: ReceiptId(id), dot, written: Hlc::from_ms(ms), epoch: None }
    }

    fn stored(disk: &Disk) -> usize {
        let mut count = 0;
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            ControlFlow::Continue(())
        };
        disk.scan(Table::Digests, &[RECEIPTS], Some(&[RECEIPTS + 1]), visit).unwrap();
        count
    }

    proptest! {
        #[test]
        fn a_receipt_round_trips(id: u64, node: u64, incarnation: u64, counter: u64, written: u64, epoch: Option<u64>) {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
            let receipt = Receipt { id: ReceiptId(id), dot, written: Hlc(written), epoch: epoch.map(Epoch) };
            let Change::Put { key, value, .. } = receipt.change() else { panic!("expected a put") };
            prop_assert_eq!(Receipt::decode(&key, &value), Some(receipt));
            prop_assert_eq!(Receipt::decode(&key, &value[1..]).filter(|other| *other == receipt), None);
        }

        #[test]
        fn decoding_garbage_does_not_panic(key: Vec<u8>, value: Vec<u8>) {
            let _ = Receipt::decode(&key, &value);
        }
    }

    /// Pins the on-disk encoding of deduplication receipts, which later releases must still read.
    #[test]
    fn the_stored_form_never_changes() {
        let dot = Dot { node: NodeId(300), incarnation: Incarnation(2), counter: 5 };
        let receipt =
            Receipt { id: ReceiptId(0x0102_0304_0506_0708), dot, written: Hlc(0x0192_5D3A_7F00_0001), epoch: None };
        let Change::Put { table, key, value } = receipt.change() else { panic!("expected a put") };
        assert_eq!(table, Table::Digests);
        assert_eq!(key[..], [7, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(value[..], [0xAC, 2, 2, 5, 0x01, 0x92, 0x5D, 0x3A, 0x7F, 0, 0, 1]);
        assert_eq!(Receipt::decode(&key, &value), Some(receipt));
        let of_put = Receipt { epoch: Some(Epoch(130)), ..receipt };
        assert_eq!(Receipt::decode(&key, &[&value[..], &[0x82, 1]].concat()), Some(of_put));
    }

    #[test]
    fn the_id_depends_on_the_request_the_key_and_the_operation() {
        let (a, b) = (key("a"), key("b"));
        let ids = [(1, &a, "add 1"), (2, &a, "add 1"), (1, &b, "add 1"), (1, &a, "add 2")];
        let ids: std::collections::BTreeSet<ReceiptId> =
            ids.iter().map(|(request, key, text)| ReceiptId::of(*request, key, text.as_bytes())).collect();
        assert_eq!(ids.len(), 4);
    }

    /// Expired deduplication receipts do not pile up. Under steady writes, the number of stored receipts stays close to
    /// the write rate multiplied by a receipt's lifetime.
    #[test]
    fn later_commits_remove_expired_receipts() {
        let (disk, per_minute, mut most) = (Disk::default(), 50, 0);
        for i in 0..60 * per_minute {
            let new = receipt(xxh3_64_with_seed(b"", i), 60_000 * i / per_minute);
            disk.apply_all(changes(&disk, &[new]));
            assert_eq!(find(&disk, new.id).unwrap(), Some(new));
            most = most.max(stored(&disk) as u64);
        }
        let kept = per_minute * KEPT_MS / 60_000;
        assert!((kept..kept * 3 / 2).contains(&most), "{most} stored, {kept} needed");
    }

    #[test]
    fn a_receipt_outlasts_the_retries_of_a_client_whose_clock_is_ahead() {
        let (disk, first) = (Disk::default(), receipt(10, 1_000));
        disk.apply_all(changes(&disk, &[first]));
        disk.apply_all(changes(&disk, &[receipt(5, 1_000 + CLIENT_CLOCK_ERROR_MS + RETRY_WINDOW_MS)]));
        assert_eq!(find(&disk, first.id).unwrap(), Some(first));
    }

    #[test]
    fn receipts_survive_clock_jumps() {
        let disk = Disk::default();
        let (first, year_ms) = (receipt(10, 100_000_000), 31_536_000_000);
        disk.apply_all(changes(&disk, &[first]));
        for ms in [100_000_000 + year_ms, 100_000_100] {
            disk.apply_all(changes(&disk, &[receipt(9, ms)]));
            let known = find(&disk, first.id).unwrap().expect("the receipt is kept");
            assert_eq!((known.dot, known.written), (first.dot, Hlc::from_ms(ms)));
        }
    }

    impl Disk {
        fn apply_all(&self, batch: Vec<Change>) {
            self.apply(batch, Durability::Os).unwrap();
        }
    }
}
