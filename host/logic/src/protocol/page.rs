//! Pages: records of one keyspace in one partition, in the order of their engine keys. Ranges over sort keys and scans
//! of a keyspace are made of them.
//!
//! The coordinator reads a page from its own disk. It sends the other owners a hash for each record of the page, and
//! they answer with what they hold otherwise. So a value that owners agree on travels to the client and nowhere else.

use crate::model::context::Context;
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::model::record::Record;
use crate::model::version::Version;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Records of a keyspace in one partition, between two engine keys: see [`Key::engine_key`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition.
    pub partition: PartitionId,
    /// The least engine key that may be in it.
    pub start: Bytes,
    /// The least engine key above it.
    pub end: Bytes,
    /// Read it from the last key to the first one. Only for a span within one partition key.
    pub reverse: bool,
}

impl Span {
    /// The sort keys of `key`'s partition key from `from` up to, and without, `to`. `None`: to the last one.
    #[must_use]
    pub fn of_sort_keys(key: &Key, partition_bits: u8, from: &[u8], to: Option<&[u8]>) -> Self {
        let key = Key { sort_key: Bytes::new(), ..key.clone() };
        let prefix = key.engine_key(partition_bits);
        let end = to.map_or_else(|| behind(&prefix), |to| [&prefix, to].concat().into());
        Self {
            keyspace: key.keyspace,
            partition: key.place(partition_bits).partition,
            start: [&prefix, from].concat().into(),
            end,
            reverse: false,
        }
    }

    /// All of a partition.
    #[must_use]
    pub fn of_partition(keyspace: KeyspaceId, partition: PartitionId) -> Self {
        let (start, end) = partition.engine_keys();
        Self { keyspace, partition, start, end, reverse: false }
    }

    /// Its keyspace and its partition.
    #[must_use]
    pub const fn place(&self) -> (KeyspaceId, PartitionId) {
        (self.keyspace, self.partition)
    }

    /// True when no key lies in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Whether a record belongs to it.
    #[must_use]
    pub fn holds(&self, engine_key: &[u8]) -> bool {
        let keyspace = engine_key.get(4..8).is_some_and(|bytes| bytes == self.keyspace.0.to_be_bytes());
        keyspace && self.start[..] <= *engine_key && *engine_key < self.end[..]
    }

    /// The boundary right behind a key, in the direction of reading.
    #[must_use]
    pub fn after(&self, engine_key: &[u8]) -> Bytes {
        if self.reverse { Bytes::copy_from_slice(engine_key) } else { [engine_key, &[0]].concat().into() }
    }

    /// What was read up to a boundary, and what is left behind it.
    #[must_use]
    pub fn split(&self, boundary: &Bytes) -> (Self, Self) {
        let lower = Self { end: boundary.clone(), ..self.clone() };
        let upper = Self { start: boundary.clone(), ..self.clone() };
        if self.reverse { (upper, lower) } else { (lower, upper) }
    }

    /// The boundary of these two that is met first.
    #[must_use]
    pub fn nearest(&self, one: Option<Bytes>, other: Option<Bytes>) -> Option<Bytes> {
        match (one, other) {
            (Some(one), Some(other)) => Some(if self.reverse { one.max(other) } else { one.min(other) }),
            (one, other) => one.or(other),
        }
    }
}

/// Where the partition key of an engine key ends, and its sort key begins.
#[must_use]
pub fn partition_key_end(engine_key: &[u8]) -> Option<usize> {
    // The partition key ends with 00 01, and a 00 within it is followed by FF.
    let ends = |pair: &[u8]| pair == [0, 1];
    Some(8 + engine_key.get(8..)?.windows(2).position(ends)? + 2)
}

/// The least engine key above all that have this partition key. `engine_key` is one of them, or begins like them.
#[must_use]
pub fn behind_partition_key(engine_key: &[u8]) -> Option<Bytes> {
    partition_key_end(engine_key).map(|end| behind(&engine_key[..end]))
}

/// The least engine key above all that begin with `prefix`, which ends with the mark of a partition key.
fn behind(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// What a list shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Show {
    /// Keys with their values.
    #[default]
    Values,
    /// Keys, with what is known of their values: sizes, timestamps, expiry.
    Keys,
    /// Each partition key once, with its first sort key.
    PartitionKeys,
    /// How many keys there are.
    Count,
}

/// A client's question for a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// Where.
    pub span: Span,
    /// What is shown.
    pub show: Show,
    /// Most keys that are shown.
    pub limit: u32,
    /// Part of a scan: requests for single keys go first.
    pub scans: bool,
}

/// One key that a list shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The key.
    pub key: Key,
    /// What a get of the key would show; without values if only keys were asked for.
    pub versions: Vec<Version>,
    /// In causal keyspaces: the context of this read.
    pub context: Option<Context>,
    /// Bytes of the values of all versions.
    pub value_bytes: u64,
}

impl Listed {
    /// Bytes that it takes in an answer, at most.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let versions: usize = self.versions.iter().map(|version| 32 + version.value_bytes()).sum();
        let context = self.context.as_ref().map_or(0, |context| 48 + context.bytes());
        48 + self.key.partition_key.len() + self.key.sort_key.len() + versions + context
    }
}

/// What an owner is asked for: a page of its records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageAsk {
    /// Where.
    pub span: Span,
    /// Most records of the answer.
    pub records_max: u32,
    /// Bytes of the answer, about. One record may be larger.
    pub bytes_max: u32,
    /// Records that the asker has, by their [`print`], in the order of reading: the answer leaves them out.
    pub known: Vec<u64>,
    /// Read only these sorted engine keys; an absent one has the empty record. Only for a node's own store.
    pub only: Option<Vec<Bytes>>,
    /// See [`Listing::scans`].
    pub scans: bool,
}

/// A record with its engine key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// See [`Key::engine_key`].
    pub engine_key: Bytes,
    /// See [`print`].
    pub print: u64,
    /// The record, tombstones included.
    pub record: Record,
}

/// What an owner holds of a span.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// Records that the asker does not have, in the order of reading.
    pub rows: Vec<Row>,
    /// Positions in [`PageAsk::known`] of records that the owner did not meet: it has others under their keys, or none,
    /// or they lie behind `stop`.
    pub missing: Vec<u32>,
    /// The boundary at which the owner stopped reading; `None`: the page goes to the end of the span.
    pub stop: Option<Bytes>,
}

impl Page {
    /// Bytes that it takes, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let row = |row: &Row| 32 + row.engine_key.len() + record_bytes(&row.record);
        4 * self.missing.len() + self.rows.iter().map(row).sum::<usize>()
    }
}

/// Bytes of the values and the past of a record.
#[must_use]
pub fn record_bytes(record: &Record) -> usize {
    record.past().bytes() + record.versions().iter().map(Version::value_bytes).sum::<usize>()
}

/// A hash of a record and its key. Equal hashes, equal records.
#[must_use]
pub fn print(engine_key: &[u8], record: &Record) -> u64 {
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
        fn a_span_of_sort_keys_holds_those_and_no_others(
            p: Vec<u8>, other: Vec<u8>, s: Vec<u8>, from: Vec<u8>, to: Option<Vec<u8>>,
        ) {
            let span = Span::of_sort_keys(&key(&p, b"ignored"), PARTITION_BITS, &from, to.as_deref());
            let wanted = s >= from && to.as_ref().is_none_or(|to| s < *to);
            prop_assert_eq!(span.holds(&key(&p, &s).engine_key(PARTITION_BITS)), wanted);
            prop_assert!(other == p || !span.holds(&key(&other, &s).engine_key(PARTITION_BITS)));
        }

        #[test]
        fn behind_a_partition_key_are_all_others_and_none_of_its_own(p: Vec<u8>, a: Vec<u8>, b: Vec<u8>) {
            let (one, other) = (key(&p, &a).engine_key(PARTITION_BITS), key(&p, &b).engine_key(PARTITION_BITS));
            let end = behind_partition_key(&one).expect("an engine key has a partition key");
            prop_assert!(other[..] < end[..]);
            let next = key(&[&p[..], &[0]].concat(), &b).engine_key(PARTITION_BITS);
            // It lies in another place mostly. Where it does not, it is behind.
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
                prop_assert_eq!((read.holds(key), rest.holds(key)), (i <= at, i > at));
            }
        }
    }
}
