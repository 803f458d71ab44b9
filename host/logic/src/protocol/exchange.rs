//! The messages and disk jobs of anti-entropy, in which two owners compare a partition and exchange what differs.
//!
//! A session narrows down the differences in steps: the root digest, the bucket digests, the slice digests of a
//! [`Sketch`], and the fingerprints of single records. The *initiator* sends the requests, and the *responder* answers.

use crate::index::digest::{BucketDigests, Range};
use crate::model::id::{Epoch, Key};
use crate::model::record::Record;
use crate::model::version::Version;
use alloc::vec::Vec;
use bytes::Bytes;

/// An anti-entropy request from the owner that initiated the session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncAsk {
    /// Asks whether the root digests of the two owners are equal.
    Root {
        range: Range,
        /// A hash of the plugins that resolve conflicts in the range's keyspaces.
        plugin: u64,
        /// The initiator's root digest of the range.
        root: u128,
    },
    /// Asks which records differ in the sketched buckets.
    Sketches {
        range: Range,
        /// Seeds every hash of the session, so that a hash collision does not recur in the next session.
        nonce: u64,
        /// One sketch per bucket.
        sketches: Vec<Sketch>,
    },
    /// Sends records to the responder, and requests records that the initiator lacks.
    Repair {
        range: Range,
        /// The session's hash seed, with which the fingerprints in `wants` were computed.
        nonce: u64,
        /// Records that the responder may lack.
        records: Vec<(Key, Record)>,
        /// The fingerprints of the records that the initiator lacks.
        wants: Vec<Prints>,
        /// In the first bucket of `wants`, skip the engine keys up to and including this key. Empty: skip none.
        after: Bytes,
    },
    /// Requests all records of buckets that are empty on the initiator.
    Pull {
        range: Range,
        /// The buckets, in ascending order.
        buckets: Vec<u16>,
        /// Resume after this engine key. Empty: from the start.
        after: Bytes,
    },
}

/// The responder's answer to a [`SyncAsk`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncAnswer {
    /// The root digests are equal.
    Same,
    /// The responder resolves this partition's conflicts with different plugins, so nothing is compared.
    Drift,
    /// The root digests differ. Contains the low 64 bits of each bucket's digest.
    Digests(Vec<u64>),
    /// The responder's fingerprints in the slices that differ from the initiator's sketches.
    Lists {
        /// One list for each bucket that differs.
        lists: Vec<List>,
        /// The number of sketches that the responder processed. The initiator must send the remaining sketches again.
        covered: u32,
    },
    /// Records that the initiator may lack.
    Records {
        records: Vec<(Key, Record)>,
        /// Whether further records did not fit into this message.
        more: bool,
        /// The value of `after` with which the next [`SyncAsk::Pull`] or [`SyncAsk::Repair`] resumes.
        next: Bytes,
        /// The number of the initiator's versions that the responder did not store.
        refused: u32,
    },
    Refused(SyncRefused),
}

/// Why an owner refused an anti-entropy request. Nothing changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SyncRefused {
    /// The responder is in another epoch. The node that is behind must catch up first.
    #[error("it is in epoch {0}")]
    OtherEpoch(Epoch),
    /// The responder has reached its limit of concurrent anti-entropy requests.
    #[error("it is busy with other comparisons")]
    Busy,
    /// The responder has records of a later epoch, and no digests of the range that exclude those records.
    #[error("it holds records of a later epoch, and has no digests without them")]
    Unready,
    /// In the responder's ring, the responder or the initiator does not own the partition.
    #[error("one of the two nodes does not own that partition")]
    NotOwner,
    #[error("its store failed")]
    Store,
    /// The two nodes have different rings in the same epoch. One of them has applied the epoch log incorrectly.
    #[error("its table of owners differs from ours in the same epoch")]
    RingMismatch,
}

/// A compact summary of an owner's records in one bucket. Keys are hashed into 2^bits slices, each with one digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sketch {
    pub bucket: u16,
    /// The base-2 logarithm of the number of slices, from 0 to [`SLICE_BITS_MAX`].
    pub bits: u8,
    /// One digest per slice: the wrapping sum of the fingerprints of its records.
    pub digests: Vec<u64>,
}

/// The base-2 logarithm of the maximum number of slices in a bucket. The largest sketch has 32 KiB of digests.
pub const SLICE_BITS_MAX: u8 = 12;

/// The fingerprints of an owner's records in those slices of a bucket that differ from the other owner's sketch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    pub bucket: u16,
    /// The `bits` of the [`Sketch`] that this list answers.
    pub bits: u8,
    /// The slices that differ, in ascending order.
    pub slices: Vec<u16>,
    /// The sorted fingerprints of the records in `slices`.
    pub prints: Vec<u64>,
    /// Whether the list was truncated, so that further differences remain.
    pub more: bool,
}

/// Identifies records of a bucket by their fingerprints: 64-bit hashes of the nonce, the key and the record digest.
/// With 32 bits, a transfer of two million records would occasionally lose a record to a collision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prints {
    pub bucket: u16,
    /// Sorted in ascending order.
    pub prints: Vec<u64>,
}

/// A local read for an anti-entropy session. [`crate::replica::sync`] executes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Get the bucket digests of a range from memory.
    Digests(Range),
    /// Compute the sketches of as many of these buckets as fit into one message.
    Sketch { range: Range, nonce: u64, buckets: Vec<u16> },
    /// List the local fingerprints in the slices that differ from the peer's sketches.
    List { range: Range, nonce: u64, sketches: Vec<Sketch> },
    /// Find the local records that the peer's lists lack, and the listed records that this node lacks. With `after` (a
    /// partition handover), find only the local records, and start the first list after that engine key.
    Differ { range: Range, nonce: u64, lists: Vec<List>, after: Option<Bytes> },
    /// Read the `sent` records whose local digest differs after the merge, and the records that the peer `wants`. The
    /// first wanted bucket starts after the engine key `after`.
    Fetch { range: Range, nonce: u64, sent: Vec<(Key, u64)>, wants: Vec<Prints>, after: Bytes },
    /// Read the records of these buckets in order, after the engine key `after`. With `whole`, a damaged record fails
    /// the read.
    Page { range: Range, buckets: Vec<u16>, after: Bytes, whole: bool },
}

/// The result of an anti-entropy [`Work`] item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The bucket digests of the range. `None`: this node has no digests for that range and epoch.
    Digests(Option<BucketDigests>),
    /// The sketches of as many buckets as fit into one message, in order, and at least one.
    Sketches(Vec<Sketch>),
    /// The contents of a [`SyncAnswer::Lists`].
    Lists { lists: Vec<List>, covered: u32 },
    /// The contents of a [`SyncAsk::Repair`]. If `more` is set, further records follow after the engine key `next`.
    Differences { records: Vec<(Key, Record)>, wants: Vec<Prints>, more: bool, next: Bytes },
    /// The contents of a [`SyncAnswer::Records`].
    Records { records: Vec<(Key, Record)>, more: bool, next: Bytes },
    /// The store failed to read, or the peer's sketch was malformed.
    Failed,
}

/// The approximate size of a record and its key in a message, in bytes.
#[must_use]
pub fn record_bytes(key: &Key, record: &Record) -> usize {
    let value = |v: &Version| 48 + v.value_bytes();
    let values = record.versions().iter().map(value).sum::<usize>();
    12 + key.partition_key.len() + key.sort_key.len() + record.superseded().bytes() + values
}

fn records_bytes(records: &[(Key, Record)]) -> usize {
    records.iter().map(|(key, record)| record_bytes(key, record)).sum()
}

impl SyncAsk {
    /// The range of records that the request compares.
    #[must_use]
    pub fn range(&self) -> Range {
        match self {
            Self::Root { range, .. }
            | Self::Sketches { range, .. }
            | Self::Repair { range, .. }
            | Self::Pull { range, .. } => *range,
        }
    }

    /// The approximate encoded size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        24 + match self {
            Self::Root { .. } => 24,
            Self::Sketches { sketches, .. } => sketches.iter().map(|sketch| 4 + 8 * sketch.digests.len()).sum(),
            Self::Repair { records, wants, after, .. } => {
                after.len() + records_bytes(records) + wants.iter().map(|want| 4 + 8 * want.prints.len()).sum::<usize>()
            }
            Self::Pull { buckets, after, .. } => 2 * buckets.len() + after.len(),
        }
    }
}

impl SyncAnswer {
    /// The approximate encoded size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        24 + match self {
            Self::Same | Self::Drift | Self::Refused(_) => 0,
            Self::Digests(digests) => 8 * digests.len(),
            Self::Lists { lists, .. } => {
                lists.iter().map(|list| 6 + 2 * list.slices.len() + 8 * list.prints.len()).sum()
            }
            Self::Records { records, next, .. } => records_bytes(records) + next.len(),
        }
    }
}
