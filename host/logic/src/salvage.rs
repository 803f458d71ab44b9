//! Copies what a damaged store still has into a new one, and finds out what the new one lacks.
//!
//! Salvaged records are no votes. They save traffic, and they may be the last copies. The new store holds a [`Salvage`]
//! until the cluster knows what it lacks, and the node serves nothing before that (`docs/design/rebuilds.md`).

mod readable;
pub mod withheld;
pub mod floor;
pub mod order;
pub mod turn;
#[cfg(test)]
mod tests;

use crate::cluster::ring::PARTITION_BITS_MAX;
use crate::cluster::{Entry, RebuildChange, RebuildScope, State};
use crate::index::purgeable::PurgeEntries;
use crate::model::id::{Key, NodeId, PartitionId};
use crate::model::record::{DecodeError, Record};
use crate::model::version::Version;
use crate::port::{Batch, Change, Durability, Read, Store, StoreError, Table};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use core::ops::ControlFlow;

/// The key of the [`Salvage`] in [`Table::Meta`].
const KEY: &[u8] = b"salvage";
const FORMAT: u8 = 1;

/// The keys of [`Table::Digests`] from here on are receipts, marks and indexes. The digests before them are computed
/// again, because records may be missing.
const INDEXES: &[u8] = &[3];

/// The size at which a batch of the copy is written.
const BATCH_BYTES: usize = 1 << 20;

/// How far the entries of a damaged store can be believed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The store has passed its checks. Each entry is as it was last written, or its read fails.
    Exact,
    /// The store has lost writes, or was read past its checks. Any entry may be missing, or be an earlier one.
    Outdated,
}

/// What a new store says about itself until its rebuild has begun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Salvage {
    pub scope: RebuildScope,
    /// The condition of the store that the records came from.
    pub condition: Condition,
    /// Whether an operator has asked for the rebuild.
    pub is_requested: bool,
}

/// What [`Salvage::finish`] has done with the records of an outdated store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sifted {
    /// Records that were withheld in whole or in part, because other owners should know better.
    pub withheld: u64,
    /// Records that were kept for lack of a complete owner, although their keys may have been deleted and purged.
    pub unchecked: u64,
}

impl Salvage {
    /// The unfinished salvage of a store, if it has one.
    ///
    /// # Errors
    /// When the store can't read, or the entry is malformed.
    pub fn read(store: &dyn Read) -> Result<Option<Self>, StoreError> {
        let malformed = || StoreError::Corrupt("the entry salvage can't be decoded".into());
        store.get(Table::Meta, KEY)?.map(|bytes| Self::decode(bytes).ok_or_else(malformed)).transpose()
    }

    /// Stores this salvage, and makes the whole store durable.
    ///
    /// # Errors
    /// When the store can't write.
    pub fn write(&self, store: &dyn Store) -> Result<(), StoreError> {
        let put = Change::Put { table: Table::Meta, key: Bytes::from_static(KEY), value: self.encode() };
        store.apply(alloc::vec![put], Durability::Sync)
    }

    /// `format | is outdated | is requested | is everything lost | u16 for each partition`, big-endian.
    fn encode(&self) -> Bytes {
        let partitions = if let RebuildScope::Partitions(lost) = &self.scope { Some(lost) } else { None };
        let flags = [self.condition == Condition::Outdated, self.is_requested, partitions.is_none()];
        let mut bytes = alloc::vec![FORMAT];
        bytes.extend(flags.map(u8::from));
        partitions.into_iter().flatten().for_each(|partition| bytes.put_u16(partition.0));
        bytes.into()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let [FORMAT, is_outdated, is_requested, kind] = bytes.try_get_u32().ok()?.to_be_bytes() else { return None };
        let scope = match kind {
            0 => RebuildScope::Partitions(core::iter::from_fn(|| bytes.try_get_u16().ok().map(PartitionId)).collect()),
            1 => RebuildScope::Everything,
            _ => return None,
        };
        let condition = if is_outdated == 0 { Condition::Exact } else { Condition::Outdated };
        Some(Self { scope, condition, is_requested: is_requested != 0 })
    }

    /// Copies the readable entries of `old` to the empty store `new`. The caller must [write](Self::write) the result.
    ///
    /// `progress` gets the number of entries so far. Its error ends the copy.
    ///
    /// # Errors
    /// When `new` can't write.
    pub fn copy(
        old: &dyn Read,
        condition: Condition,
        new: &dyn Store,
        progress: &mut dyn FnMut(u64) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        // A store whose own salvage has not ended passes on what it lacks.
        let earlier = Self::read(old);
        let is_readable = |(table, start): &(Table, &[u8])| {
            old.scan(*table, start, None, &mut |_, _| ControlFlow::Continue(())).is_ok()
        };
        let vital: [(Table, &[u8]); 3] = [(Table::Meta, &[]), (Table::Log, &[]), (Table::Digests, INDEXES)];
        let (mut lacking, condition) = match earlier {
            Ok(None) => (Some(BTreeSet::new()), condition),
            Ok(Some(Self { scope: RebuildScope::Partitions(lacking), .. })) => (Some(lacking), condition),
            Ok(Some(Self { condition: Condition::Exact, .. })) => (None, condition),
            _ => (None, Condition::Outdated),
        };
        if lacking.is_some() && (condition != Condition::Exact || !vital.iter().all(is_readable)) {
            lacking = None;
        }
        let mut copy = TableCopy { new, batch: Vec::new(), bytes: 0, entries: 0, progress };
        if lacking.is_some() {
            for (table, start) in vital {
                if !readable::read(old, table, start, &mut |key, value| copy.put(table, key, value))?.is_empty() {
                    return Err(StoreError::Io("the damaged store has failed while it was copied".into()));
                }
            }
        }
        if condition == Condition::Exact {
            readable::read(old, Table::Hints, &[], &mut |key, value| copy.put(Table::Hints, key, value))?;
        }
        let lost = copy.records(old)?;
        copy.flush()?;
        let scope = lacking.map_or(RebuildScope::Everything, |lacking| RebuildScope::Partitions(&lacking | &lost));
        Ok(Self { scope, condition, is_requested: false })
    }

    /// The entry with which the process `boot_id` of `node` reports this store. Each process must report it again: the
    /// store may be a copy from long ago.
    #[must_use]
    pub fn begin_entry(&self, node: NodeId, boot_id: u128, at_ms: u64) -> Entry {
        Entry::Rebuild { change: RebuildChange::Begin { node, boot_id, scope: self.scope.clone(), at_ms } }
    }

    /// Ends the salvage, once `state` shows that the rebuild has begun. The digests must be loaded only afterwards.
    ///
    /// An outdated store may have values whose deletes were purged. So this [withholds](withheld) the versions up to
    /// the GC watermark, if a complete owner is left: every owner had all of those. It removes what `me` does not own.
    ///
    /// # Errors
    /// When the store can't read or write. The next call starts over.
    pub fn finish(&self, store: &dyn Store, state: &State, me: NodeId) -> Result<Sifted, StoreError> {
        let mut sifted = Sifted::default();
        let mut next = (self.condition == Condition::Outdated).then(Vec::new);
        while let Some(start) = next.take() {
            let (mut batch, mut bytes, mut garbage) = (Batch::new(), 0, 0);
            store.scan(Table::Records, &start, None, &mut |key, value| {
                if bytes >= BATCH_BYTES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                if let Some(change) = sifted.sift(state, me, key, value, &mut batch) {
                    garbage += (key.len() + value.len()) as u64;
                    batch.push(change);
                }
                ControlFlow::Continue(())
            })?;
            store.apply_in_reserve(batch, Durability::Os)?;
            store.note_garbage(garbage);
        }
        store.apply(
            alloc::vec![Change::Delete { table: Table::Meta, key: Bytes::from_static(KEY) }],
            Durability::Sync,
        )?;
        Ok(sifted)
    }
}

impl Sifted {
    /// The change that leaves only those versions of a record that can't bring a purged key back. The record is
    /// withheld in `batch` then.
    fn sift(
        &mut self,
        state: &State,
        me: NodeId,
        engine_key: &[u8],
        value: &[u8],
        batch: &mut Batch,
    ) -> Option<Change> {
        let key = Key::from_engine_key(engine_key)?;
        let (mut versions, superseded) = Record::decode(&Bytes::copy_from_slice(value)).ok()?.into_parts();
        let partition = key.place(state.partition_bits).partition;
        let watermark = state.watermark(partition);
        let may_be_purged = |version: &Version| {
            version.epoch <= watermark.epoch || version.is_touched() && version.written <= watermark.clock
        };
        if !state.holds(me, partition, state.copies_max(key.keyspace)) {
            versions.clear();
        } else if !versions.iter().any(may_be_purged) {
            return None;
        } else if state.whole_owners(partition, key.keyspace).all(|owner| owner == me) {
            self.unchecked += 1;
            return None;
        } else {
            versions.retain(|version| !may_be_purged(version));
            batch.push(withheld::put(engine_key, value));
            self.withheld += 1;
        }
        let (table, key) = (Table::Records, Bytes::copy_from_slice(engine_key));
        Some(match versions.is_empty() {
            true => Change::Delete { table, key },
            false => Change::Put { table, key, value: Record::of_all(versions).with_superseded(&superseded).encode() },
        })
    }
}

/// Writes entries to the new store, in batches.
struct TableCopy<'a> {
    new: &'a dyn Store,
    batch: Batch,
    bytes: usize,
    entries: u64,
    progress: &'a mut dyn FnMut(u64) -> Result<(), StoreError>,
}

impl TableCopy<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.batch.push(Change::Put { table, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
        self.bytes += key.len() + value.len();
        self.entries += 1;
        if self.bytes < BATCH_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.bytes = 0;
        self.new.apply(core::mem::take(&mut self.batch), Durability::Os)?;
        (self.progress)(self.entries)
    }

    /// Copies the intact records, and returns the partitions of the others.
    fn records(&mut self, old: &dyn Read) -> Result<BTreeSet<PartitionId>, StoreError> {
        let partition_of = |key: &[u8]| (readable::prefix(key) >> 48) as u16;
        let mut lost = BTreeSet::new();
        let unreadable = readable::read(old, Table::Records, &[], &mut |key, value| {
            match Record::decode(&Bytes::copy_from_slice(value)) {
                Err(DecodeError::Damaged | DecodeError::Malformed) => _ = lost.insert(PartitionId(partition_of(key))),
                // The first purge builds a lost index again, but a starting node must find these records before.
                Ok(record) if record.has_holds() => {
                    self.batch.extend(PurgeEntries::of(&record).puts(key));
                    self.put(Table::Records, key, value)?;
                }
                Ok(_) | Err(DecodeError::FutureFormat(_)) => self.put(Table::Records, key, value)?,
            }
            Ok(())
        })?;
        for (start, end) in unreadable {
            let last = end.map_or(u16::MAX, |end| partition_of(&end)).min((1 << PARTITION_BITS_MAX) - 1);
            lost.extend((partition_of(&start)..=last).map(PartitionId));
        }
        Ok(lost)
    }
}
