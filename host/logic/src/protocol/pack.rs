//! The requests by which a backup reads (*packs*) the stored records of one keyspace in one partition.
//!
//! An owner answers only after it has compared the partition with enough other owners to overlap every write quorum.
//! So each answer has all writes that were acknowledged before the backup began, whichever owner gives it.

use crate::model::id::{Epoch, KeyspaceId, PartitionId};
use crate::model::time::Hlc;
use crate::protocol::page::Span;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// A backup's request for digests or records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pack {
    /// A random id that the backup chose when it began. Only comparisons that an owner started for this id count.
    pub attempt: u64,
    pub span: Span,
    pub want: PackWant,
    /// The names of the regions whose owners are not asked. The answer may lack their latest writes.
    pub without_regions: Vec<String>,
    /// The records must leave out the transactions that come after this snapshot.
    pub snapshot: Option<Epoch>,
}

/// What a backup asks an owner for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PackWant {
    /// The digests of all buckets of the keyspace in the partition. The owner reads no record.
    Digests,
    /// One page of the records in the span, including tombstones and expired values.
    Records,
}

/// An owner's answer to a [`Pack`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Packed {
    /// The digest of each bucket that has records, by ascending bucket. Only for [`PackWant::Digests`].
    pub digests: Vec<(u16, u128)>,
    /// Storage keys and encoded records, by ascending key. Only for [`PackWant::Records`].
    pub records: Vec<(Bytes, Bytes)>,
    /// The storage key at which the next page begins. `None`: this is the last page.
    pub rest: Option<Bytes>,
    /// The owner's hybrid logical clock. It is above the revisions of tombstones that the owner has purged.
    pub clock: Hlc,
}

impl Pack {
    /// Asks for the bucket digests of a keyspace in a partition.
    #[must_use]
    pub fn digests(attempt: u64, keyspace: KeyspaceId, partition: PartitionId) -> Self {
        let span = Span::of_partition(keyspace, partition);
        Self { attempt, span, want: PackWant::Digests, without_regions: Vec::new(), snapshot: None }
    }

    /// Asks for the first page of the records in `buckets`.
    #[must_use]
    pub fn records(attempt: u64, keyspace: KeyspaceId, partition: PartitionId, buckets: Range<u16>) -> Self {
        let [start, end] = [buckets.start, buckets.end].map(|bucket| partition.bucket_start(bucket));
        let span = Span { keyspace, partition, start, end, reverse: false };
        Self { attempt, span, want: PackWant::Records, without_regions: Vec::new(), snapshot: None }
    }

    /// Asks for the page that begins at [`Packed::rest`].
    #[must_use]
    pub fn after(self, rest: Bytes) -> Self {
        Self { span: Span { start: rest, ..self.span }, ..self }
    }
}

impl Packed {
    /// The size of the storage keys and records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(|(key, record)| key.len() + record.len()).sum()
    }
}
