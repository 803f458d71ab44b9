//! The messages and disk jobs of anti-entropy, in which two owners compare a partition and exchange what differs.
//!
//! A session narrows down the differences as in a Merkle tree. It compares the partition's root digest, and then the
//! digests of its *buckets* (hash ranges). It then compares *slices* of the differing buckets ([`Sketch`]), and finally
//! the fingerprints (hashes) of single records. A large bucket is compared in [`Section`]s. The *initiator* sends the
//! requests, and the *responder* answers.

use crate::index::digest::{BucketDigests, Range};
use crate::model::id::{Epoch, Key, Place};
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
        /// A hash of the plugins that resolve conflicts in the compared keyspaces. Both owners must use the same
        /// plugins.
        plugin: u64,
        /// The root digest that the requesting owner computed over its records in the compared range.
        root: u128,
    },
    /// Asks which records differ in the hash buckets whose digests don't match. Each bucket is divided into slices, and
    /// the request carries one digest per slice.
    Sketches {
        range: Range,
        /// The hash seed of this anti-entropy session. Each session has its own seed, so hash collisions do not recur.
        nonce: u64,
        /// For each hash bucket that differs, the digests of its subdivisions (slices).
        sketches: Vec<Sketch>,
    },
    /// Sends records that the other owner may lack, and requests records that the sender lacks.
    Repair {
        range: Range,
        /// The seed with which this anti-entropy session hashes records. The sender identifies the records that it
        /// requests by these hashes.
        nonce: u64,
        /// The records that the sender pushes to the other owner, which may lack them.
        records: Vec<(Key, Record)>,
        /// The fingerprints (hashes) of the records that the sender lacks and requests.
        wants: Vec<Prints>,
        /// The storage key after which an interrupted transfer resumes, within the first requested bucket. Empty: start
        /// at the beginning.
        after: Bytes,
    },
    /// Requests all records of the given hash buckets, for example because those buckets are empty on the requesting
    /// owner.
    Pull {
        range: Range,
        /// The hash buckets whose records are requested, in ascending order.
        buckets: Vec<u16>,
        /// The transfer resumes after this storage key. Empty: from the start.
        after: Bytes,
    },
}

/// An owner's answer to an anti-entropy request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncAnswer {
    /// The two owners have equal root digests, so they are in sync.
    Same,
    /// The two owners resolve this partition's conflicts with different plugins, so nothing is compared.
    Drift,
    /// The owners' root digests differ. Contains the low 64 bits of the digest of each hash bucket of the partition.
    Digests(Vec<u64>),
    /// One hash for each of the answering owner's records. The lists cover only the slices (parts of hash buckets) in
    /// which the two owners differ.
    Lists {
        /// One list of record hashes for each bucket in which the owners differ.
        lists: Vec<List>,
        /// The number of requested hash buckets that this answer covers. The requester must ask again for the other
        /// buckets.
        covered: u32,
    },
    /// Records that the requesting owner may lack.
    Records {
        records: Vec<(Key, Record)>,
        /// Whether the answer was truncated at the message size limit, so that more records remain.
        more: bool,
        /// The storage key at which this anti-entropy transfer stopped. The requester's next request resumes after it.
        next: Bytes,
        /// The number of versions that the requester sent, and that the answering owner refused or failed to write.
        refused: u32,
    },
    Refused(SyncRefused),
}

/// Why an owner refused an anti-entropy request. Nothing changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SyncRefused {
    /// The answering owner is in another epoch than the requester. The node that is behind must catch up first.
    #[error("it is in epoch {0}")]
    OtherEpoch(Epoch),
    /// The answering owner has reached its limit of concurrent anti-entropy requests.
    #[error("it is busy with other comparisons")]
    Busy,
    /// The requester asked for digests of the records up to a given epoch. The answering owner can't supply them,
    /// because its digests already include records of a later epoch.
    #[error("it holds records of a later epoch, and can't compute digests that leave them out")]
    Unready,
    /// The requesting node or the answering node does not own the partition, according to the answering node's ring.
    #[error("one of the two nodes does not own that partition")]
    NotOwner,
    #[error("its store failed")]
    Store,
    /// The two nodes have different rings in the same epoch, so one node's cluster state is wrong.
    #[error("its table of owners differs from ours in the same epoch")]
    RingMismatch,
}

/// A range of the storage keys of one bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Section {
    pub bucket: u16,
    /// The section begins after this storage key. Empty: at the start of the bucket.
    pub after: Bytes,
    /// The section ends with this storage key. Empty: at the end of the bucket.
    pub upto: Bytes,
}

impl Section {
    #[must_use]
    pub fn whole(bucket: u16) -> Self {
        Self { bucket, ..Self::default() }
    }

    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.after.is_empty() && self.upto.is_empty()
    }

    #[must_use]
    pub fn contains(&self, engine_key: &[u8]) -> bool {
        let is_in_bucket = Place::of_engine_key(engine_key).is_some_and(|place| place.bucket == self.bucket);
        is_in_bucket && *engine_key > *self.after && (self.upto.is_empty() || *engine_key <= *self.upto)
    }

    /// The part that ends with `engine_key`, and the rest.
    #[must_use]
    pub fn split_at(&self, engine_key: Bytes) -> (Self, Self) {
        (Self { upto: engine_key.clone(), ..self.clone() }, Self { after: engine_key, ..self.clone() })
    }

    const fn bytes(&self) -> usize {
        4 + self.after.len() + self.upto.len()
    }
}

/// A compact summary of an owner's records in one section. Keys are hashed into 2^bits slices, each with one digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sketch {
    pub section: Section,
    pub bits: u8,
    /// One digest for each slice: the wrapping sum of the hashes of the slice's records.
    pub digests: Vec<u64>,
}

impl Sketch {
    /// The approximate encoded size, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.section.bytes() + 8 * self.digests.len()
    }
}

/// Anti-entropy divides a section into at most 2^12 slices. Their digests then take 32 KiB.
pub const SLICE_BITS_MAX: u8 = 12;

/// The hashes of an owner's records in one hash bucket, for anti-entropy. The bucket is divided into smaller hash
/// ranges (slices). The list covers only the slices in which the two owners differ.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    /// The section of the sketch. If the owner has far more records there, only its first part, with all slices.
    pub section: Section,
    /// The section is divided into 2^`bits` slices, as the anti-entropy request specified.
    pub bits: u8,
    /// The indexes of the sub-ranges (*slices*) of this anti-entropy hash bucket in which the two owners' digests
    /// differ, in ascending order.
    pub slices: Vec<u16>,
    /// The sorted hashes of the sender's records, for those parts of the hash bucket in which the two owners' digests
    /// differ.
    pub prints: Vec<u64>,
    /// Whether the list of record hashes was truncated, so that further differences remain.
    pub more: bool,
}

impl List {
    /// The approximate encoded size, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        2 + self.section.bytes() + 2 * self.slices.len() + 8 * self.prints.len()
    }
}

/// A set of records in one section, each identified by a 64-bit fingerprint.
///
/// A fingerprint is a hash of the anti-entropy session's seed, the key and the record's digest. 32 bits are not enough:
/// in a transfer of two million records, collisions would occasionally hide a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prints {
    pub section: Section,
    /// The hashes of the records, in ascending order.
    pub prints: Vec<u64>,
    /// Whether the set has all records of the section instead. Only for a section that is not a whole bucket.
    pub has_all: bool,
}

/// A local read for an anti-entropy session. [`crate::replica::sync`] executes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// A request for the in-memory digest of each hash bucket of a partition.
    Digests(Range),
    /// Divide each section into slices, and compute one digest per slice. Stop when the digests fill one message. A
    /// large section becomes several.
    Sketch { range: Range, nonce: u64, sections: Vec<Section> },
    /// List the hashes of the local records in those slices whose digests differ from the peer's. List
    /// only the first part of a section that is far larger here.
    List { range: Range, nonce: u64, sketches: Vec<Sketch> },
    /// Compare the peer's record hashes with the local records, to find what either node lacks. If `after` is set, find
    /// only what the peer lacks after that storage key, as a handover needs.
    Differ { range: Range, nonce: u64, lists: Vec<List>, after: Option<Bytes> },
    /// Read the records to send back to the peer:
    /// - Each record that the peer requested (`wants`).
    /// - Each record that the peer sent (`sent`), if the local record differs from it after merging the two.
    ///
    /// In the first requested bucket, the read starts after the storage key `after`.
    Fetch { range: Range, nonce: u64, sent: Vec<(Key, u64)>, wants: Vec<Prints>, after: Bytes },
    /// Read the records of these hash buckets in order, starting after the storage key `after`. With `must_be_intact`,
    /// the read fails when it meets a damaged record.
    Page { range: Range, buckets: Vec<u16>, after: Bytes, must_be_intact: bool },
}

/// The result of a local read for anti-entropy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The digest of each hash bucket of a partition. `None`: this node has no digests for the requested epoch.
    Digests(Option<BucketDigests>),
    /// At least one sketch, and the sections that no longer fit. The job has read `read_bytes` of records.
    Sketches { sketches: Vec<Sketch>, rest: Vec<Section>, read_bytes: usize },
    /// The hashes of the local records, to send to the peer as [`SyncAnswer::Lists`]. They cover only the slices (parts
    /// of hash buckets) in which this node and the peer differ.
    Lists { lists: Vec<List>, covered: u32 },
    /// The result of comparing records with a peer. `records` are missing on the peer, and `wants` identifies the
    /// records missing on this node. If `more` is set, the comparison continues after the storage key `next`.
    Differences { records: Vec<(Key, Record)>, wants: Vec<Prints>, more: bool, next: Bytes, read_bytes: usize },
    /// The records to send to the peer, as [`SyncAnswer::Records`].
    Records { records: Vec<(Key, Record)>, more: bool, next: Bytes },
    /// The read has failed at this damaged record, which scrub must repair first.
    Damaged(Key),
    /// The store failed to read, or the peer sent malformed digests.
    Failed,
}

impl Found {
    /// The bytes that the initiator has read and will not send. They count against its rate limit too.
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        match self {
            Self::Sketches { read_bytes, .. } => *read_bytes,
            Self::Differences { records, read_bytes, .. } => read_bytes.saturating_sub(records_bytes(records)),
            Self::Digests(_) | Self::Lists { .. } | Self::Records { .. } | Self::Damaged(_) | Self::Failed => 0,
        }
    }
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

    /// The approximate encoded size of the request, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        24 + match self {
            Self::Root { .. } => 24,
            Self::Sketches { sketches, .. } => sketches.iter().map(Sketch::bytes).sum(),
            Self::Repair { records, wants, after, .. } => {
                let wants = wants.iter().map(|want| want.section.bytes() + 8 * want.prints.len());
                after.len() + records_bytes(records) + wants.sum::<usize>()
            }
            Self::Pull { buckets, after, .. } => 2 * buckets.len() + after.len(),
        }
    }
}

impl SyncAnswer {
    /// The approximate encoded size of the answer, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        24 + match self {
            Self::Same | Self::Drift | Self::Refused(_) => 0,
            Self::Digests(digests) => 8 * digests.len(),
            Self::Lists { lists, .. } => lists.iter().map(List::bytes).sum(),
            Self::Records { records, next, .. } => records_bytes(records) + next.len(),
        }
    }
}
