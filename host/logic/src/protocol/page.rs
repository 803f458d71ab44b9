//! Pages of records, the unit in which ranges and scans are read. A page covers one keyspace and one partition, in
//! storage key order.
//!
//! To save traffic, the coordinator reads the page locally and sends the other owners a fingerprint of each record.
//! They return only the records that differ.

use crate::model::context::Context;
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::version::Version;
use crate::port::ResolverHash;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A range of [storage keys](Key::engine_key) within one partition, restricted to one keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound.
    pub end: Bytes,
    /// Whether to read in descending order. Only valid for a key range within one partition key.
    pub reverse: bool,
}

impl Span {
    /// Returns the range of keys that have the same partition key as `key` and a sort key in `from..to`. If `to` is
    /// `None`, the sort keys have no upper bound.
    #[must_use]
    pub fn of_sort_keys(key: &Key, partition_bits: u8, from: &[u8], to: Option<&[u8]>) -> Self {
        let key = Key { sort_key: Bytes::new(), ..key.clone() };
        let prefix = key.engine_key(partition_bits);
        let end = to.map_or_else(|| prefix_end(&prefix), |to| [&prefix, to].concat().into());
        Self {
            keyspace: key.keyspace,
            partition: key.place(partition_bits).partition,
            start: [&prefix, from].concat().into(),
            end,
            reverse: false,
        }
    }

    /// The key range that covers all records of a keyspace in one partition.
    #[must_use]
    pub fn of_partition(keyspace: KeyspaceId, partition: PartitionId) -> Self {
        let (start, end) = partition.engine_keys();
        Self { keyspace, partition, start, end, reverse: false }
    }

    #[must_use]
    pub const fn place(&self) -> (KeyspaceId, PartitionId) {
        (self.keyspace, self.partition)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Whether a record's storage key is within this key range and belongs to the range's keyspace.
    #[must_use]
    pub fn contains(&self, engine_key: &[u8]) -> bool {
        let keyspace = engine_key.get(4..8).is_some_and(|bytes| bytes == self.keyspace.0.to_be_bytes());
        keyspace && self.start[..] <= *engine_key && *engine_key < self.end[..]
    }

    /// Returns the bound at which a range read resumes after `engine_key`. Works for ascending and descending reads.
    #[must_use]
    pub fn after(&self, engine_key: &[u8]) -> Bytes {
        if self.reverse { Bytes::copy_from_slice(engine_key) } else { [engine_key, &[0]].concat().into() }
    }

    /// Returns the bound at which a range read resumes with `engine_key` itself.
    #[must_use]
    pub fn before(&self, engine_key: &[u8]) -> Bytes {
        if self.reverse { [engine_key, &[0]].concat().into() } else { Bytes::copy_from_slice(engine_key) }
    }

    /// Splits the key range at `boundary`. The half that is read first is returned first.
    #[must_use]
    pub fn split(&self, boundary: &Bytes) -> (Self, Self) {
        let lower = Self { end: boundary.clone(), ..self.clone() };
        let upper = Self { start: boundary.clone(), ..self.clone() };
        if self.reverse { (upper, lower) } else { (lower, upper) }
    }

    /// Of two key bounds, returns the bound that comes first in reading order. `None` means the end of the range.
    #[must_use]
    pub fn nearest(&self, one: Option<Bytes>, other: Option<Bytes>) -> Option<Bytes> {
        match (one, other) {
            (Some(one), Some(other)) => Some(if self.reverse { one.max(other) } else { one.min(other) }),
            (one, other) => one.or(other),
        }
    }
}

/// The offset in a record's storage key at which the partition key ends and the sort key begins.
#[must_use]
pub fn partition_key_end(engine_key: &[u8]) -> Option<usize> {
    // In an engine key, the bytes 00 01 terminate the partition key. A 00 byte within the partition key is escaped as
    // 00 FF, and so can't be mistaken for the terminator.
    let ends = |pair: &[u8]| pair == [0, 1];
    Some(8 + engine_key.get(8..)?.windows(2).position(ends)? + 2)
}

/// The exclusive upper bound of all storage keys that have the same partition key as `engine_key`.
#[must_use]
pub fn after_partition_key(engine_key: &[u8]) -> Option<Bytes> {
    partition_key_end(engine_key).map(|end| prefix_end(&engine_key[..end]))
}

/// Returns the exclusive upper bound for a scan of the storage keys that start with `prefix`. The last byte of `prefix`
/// must be the terminator of a partition key.
fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// What a range or a scan returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Show {
    /// Keys with their values.
    #[default]
    Values,
    /// Keys with the metadata of their values: sizes, timestamps and expiry.
    Keys,
    /// The range read or scan returns one key per distinct partition key: the one with the first sort key.
    PartitionKeys,
    /// The range read or scan returns only the number of keys.
    Count,
    /// Like `Values`, but a key of a data type (CRDT) returns its stored CRDT state. A client can write that state back
    /// with [`Operation::PutState`].
    ///
    /// [`Operation::PutState`]: crate::protocol::operation::Operation::PutState
    States,
    /// Like `Keys`, but for a range delete where deletes erase. It lists each key that may have a value, and so needs
    /// no resolver.
    Deletable,
    /// The versions as one owner stores them, with tombstones and expired values. The read calls no plugin, repairs
    /// nothing, and is never forwarded. Without an `owner`, it takes the first one that answers.
    Stored { owner: Option<NodeId> },
}

impl Show {
    #[must_use]
    pub const fn has_values(self) -> bool {
        matches!(self, Self::Values | Self::States | Self::Stored { .. })
    }

    #[must_use]
    pub const fn is_stored(self) -> bool {
        matches!(self, Self::Stored { .. })
    }
}

/// A client's request for one page of a range or a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    pub span: Span,
    pub show: Show,
    /// Maximum number of keys to return.
    pub limit: u32,
    /// Whether the page belongs to a scan, which has lower priority than requests for single keys.
    pub scans: bool,
}

/// The size limit of [`Filter::argument`], in bytes.
pub const ARGUMENT_BYTES_MAX: usize = 64 << 10;

/// An inspector that chooses the keys of a range, a scan or a watch, and may replace their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    pub plugin: ResolverHash,
    /// The client's input, in the plugin's own format.
    pub argument: Bytes,
    /// The plugin acts as a validator. Only the values that it refuses are returned, each replaced by the reason.
    pub shows_refused: bool,
}

/// One result of a range read or a scan, as the client receives it: a key with its versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    pub key: Key,
    /// The versions that a get would return. Their values are empty if the client requested only keys.
    pub versions: Vec<Version>,
    /// In causal keyspaces: the causal context that a later write of this key sends back.
    pub context: Option<Context>,
    /// The total size of the values of all versions, even if the values are omitted.
    pub value_bytes: u64,
    /// For a watch: the filter leaves the key's value out, so the key looks deleted.
    pub is_excluded: bool,
}

impl Listed {
    /// An upper bound on the bytes that this key and its versions take in a message.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let versions: usize = self.versions.iter().map(|version| 32 + version.value_bytes()).sum();
        let context = self.context.as_ref().map_or(0, |context| 48 + context.bytes());
        48 + self.key.partition_key.len() + self.key.sort_key.len() + versions + context
    }
}

/// The coordinator's request to an owner for a page of its records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageAsk {
    pub span: Span,
    /// Maximum number of records in the answer.
    pub records_max: u32,
    /// Approximate size limit of the answer, in bytes. A single record may exceed it.
    pub bytes_max: u32,
    /// The [`fingerprint`] of each record that the coordinator already has, in reading order. The owner does not send
    /// these records back.
    pub known: Vec<u64>,
    /// If set, the read covers only the storage keys in this sorted list. An absent key yields an empty record. Only
    /// reads of the local store may set this field.
    pub only: Option<Vec<Bytes>>,
    /// Whether the page belongs to a scan, and so is read with low priority.
    pub scans: bool,
    /// Whether the owner may leave out the records that have no value.
    pub may_omit_tombstones: bool,
}

/// A record with its engine key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    pub engine_key: Bytes,
    /// The [`fingerprint`] of the record and its key.
    pub print: u64,
    /// The stored record, including its tombstones.
    pub record: Record,
}

/// One page of records that an owner returns to the coordinator of a range read or a scan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The owner's records that the coordinator lacks, or has in a different version. They are sorted in the direction
    /// of the range read.
    pub rows: Vec<Row>,
    /// The coordinator's records that this owner can't confirm, as indices into [`PageAsk::known`]. The owner's copy
    /// differs, is absent, or lies beyond the end of this page.
    pub missing: Vec<u32>,
    /// The position in the key range at which the owner stopped reading this page. `None`: the owner reached the end of
    /// the range.
    pub stop: Option<Bytes>,
    /// Whether the owner may have a tombstone for a key that this page lacks.
    pub omits_tombstones: bool,
}

impl Page {
    /// The approximate size of the page in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let row = |row: &Row| 32 + row.engine_key.len() + record_bytes(&row.record);
        4 * self.missing.len() + self.rows.iter().map(row).sum::<usize>()
    }
}

/// The size of a record's values and superseded dots, in bytes.
#[must_use]
pub fn record_bytes(record: &Record) -> usize {
    record.superseded().bytes() + record.value_bytes()
}

/// Hashes a record with its key. Owners treat records with equal fingerprints as equal.
#[must_use]
pub fn fingerprint(engine_key: &[u8], record: &Record) -> u64 {
    xxh3_64_with_seed(&record.digest().to_le_bytes(), xxh3_64(engine_key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{LWW, PARTITION_BITS};
    use proptest::prelude::*;

    fn key(partition_key: &[u8], sort_key: &[u8]) -> Key {
        let bytes = Bytes::copy_from_slice;
        Key { keyspace: LWW, partition_key: bytes(partition_key), sort_key: bytes(sort_key) }
    }

    proptest! {
        #[test]
        fn a_span_of_sort_keys_contains_exactly_those_keys(
            p: Vec<u8>, other: Vec<u8>, s: Vec<u8>, from: Vec<u8>, to: Option<Vec<u8>>,
        ) {
            let span = Span::of_sort_keys(&key(&p, b"ignored"), PARTITION_BITS, &from, to.as_deref());
            let wanted = s >= from && to.as_ref().is_none_or(|to| s < *to);
            prop_assert_eq!(span.contains(&key(&p, &s).engine_key(PARTITION_BITS)), wanted);
            prop_assert!(other == p || !span.contains(&key(&other, &s).engine_key(PARTITION_BITS)));
        }

        #[test]
        fn the_end_of_a_partition_key_separates_it_from_the_next(p: Vec<u8>, a: Vec<u8>, b: Vec<u8>) {
            let (one, other) = (key(&p, &a).engine_key(PARTITION_BITS), key(&p, &b).engine_key(PARTITION_BITS));
            let end = after_partition_key(&one).expect("an engine key has a partition key");
            prop_assert!(other[..] < end[..]);
            let next = key(&[&p[..], &[0]].concat(), &b).engine_key(PARTITION_BITS);
            // Appending a zero byte to `p` gives another partition key, whose records must lie outside the range of
            // `p`.
            prop_assert!(next[..4] != one[..4] || next[..] >= end[..]);
        }

        #[test]
        fn a_boundary_divides_a_span(keys in prop::collection::btree_set(any::<u8>(), 1..9), at: usize, reverse: bool) {
            let span = Span { reverse, ..Span::of_sort_keys(&key(b"p", b""), PARTITION_BITS, b"", None) };
            let engine_key = |s: &u8| key(b"p", &[*s]).engine_key(PARTITION_BITS);
            let mut keys: Vec<_> = keys.iter().map(engine_key).collect();
            if reverse {
                keys.reverse();
            }
            let at = at % keys.len();
            let (read, rest) = span.split(&span.after(&keys[at]));
            for (i, key) in keys.iter().enumerate() {
                prop_assert_eq!((read.contains(key), rest.contains(key)), (i <= at, i > at));
            }
        }
    }
}
