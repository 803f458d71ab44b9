//! Identifiers and keys. Each identifier is a newtype, so that a partition id can't be passed as a node id.

use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id!(
    /// Identifies a node: a process with a data directory. The operator chooses the id, and never reuses it for another
    /// directory.
    NodeId(u64),
    "n"
);
id!(
    /// Identifies a keyspace: a named set of keys with its own N, R, W, resolver, durability and TTL.
    KeyspaceId(u32),
    "k"
);
id!(
    /// Identifies a region. The epoch log assigns the id, and never reuses it.
    RegionId(u16),
    "r"
);
impl RegionId {
    /// Stands for the region of a member that has none.
    pub const NONE: Self = Self(0);
    /// No region has this id. A session that was used in more than one region has it.
    pub const SEVERAL: Self = Self(u16::MAX);
}
id!(
    /// Identifies a partition: one of the fixed ranges of the key hash (Dynamo's Q partitions).
    PartitionId(u16),
    "p"
);
id!(
    /// The version number of the cluster's configuration. Each write is stamped with the epoch that its coordinator was
    /// in.
    Epoch(u64),
    "e"
);
id!(
    /// A node's boot number. The cluster grants a new one through Raft at each start of the node. Zero: not granted
    /// yet.
    Incarnation(u64),
    "i"
);

impl Incarnation {
    /// What a process writes into its dots while the log has granted it nothing: 52 random bits of its boot id. The
    /// number is above all granted ones, below all timestamps, and exact in JSON.
    #[must_use]
    pub const fn provisional(boot_id: u128) -> Self {
        Self(1 << 52 | (boot_id >> 76) as u64)
    }
}

/// The unique id of one write, as in dotted version vectors: the coordinator, its boot number (incarnation) and a
/// counter.
///
/// A node that lost its disk gets a new boot number before it may write, so a dot is never used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Dot {
    /// The coordinator of the write.
    pub node: NodeId,
    /// The coordinator's boot number at the time of the write.
    pub incarnation: Incarnation,
    /// Distinguishes the writes that a node coordinates during one boot. The counter is at least 1.
    pub counter: u64,
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.node, self.incarnation, self.counter)
    }
}

/// The address of a record: its keyspace, partition key and sort key.
///
/// Records that share a partition key are stored together, ordered by sort key. Plain key-value clients leave the sort
/// key empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key {
    pub keyspace: KeyspaceId,
    /// The part of the key that is hashed to choose the partition, and so the owners.
    pub partition_key: Bytes,
    /// The part of the key by which records with the same partition key are sorted.
    pub sort_key: Bytes,
}

impl PartitionId {
    /// The lowest storage key that a record in the given bucket of the partition can have.
    #[must_use]
    pub fn bucket_start(self, bucket: u16) -> Bytes {
        [self.0.to_be_bytes(), bucket.to_be_bytes()].concat().into()
    }

    /// The storage key at which the records after `bucket` begin. `None` after the last bucket of all partitions.
    pub(crate) fn bucket_end(self, bucket: u16) -> Option<Bytes> {
        match bucket.checked_add(1) {
            Some(next) => Some(self.bucket_start(next)),
            None => self.0.checked_add(1).map(|next| Self(next).bucket_start(0)),
        }
    }

    /// The half-open range of the storage keys of the partition's records. The last partition ends at a bound above
    /// every valid key.
    pub(crate) fn engine_keys(self) -> (Bytes, Bytes) {
        let end = self.0.checked_add(1).map_or_else(|| alloc::vec![0xFF; 5], |next| next.to_be_bytes().to_vec());
        (Bytes::copy_from_slice(&self.0.to_be_bytes()), end.into())
    }
}

/// The position of a key on the ring, as computed by [`Key::place`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    /// The partition, which the top bits of the key hash select.
    pub partition: PartitionId,
    /// One of the partition's [`BUCKETS`] hash ranges, selected by the bits of the key hash that follow the partition's
    /// bits.
    pub bucket: u16,
}

impl Place {
    /// Parses the partition and bucket at the start of a record's [storage key](Key::engine_key). Returns `None` if the
    /// key is too short.
    #[must_use]
    pub fn of_engine_key(key: &[u8]) -> Option<Self> {
        let partition = PartitionId(u16::from_be_bytes(key.get(..2)?.try_into().ok()?));
        let bucket = u16::from_be_bytes(key.get(2..4)?.try_into().ok()?);
        Some(Self { partition, bucket })
    }
}

/// The number of buckets (hash ranges) in a partition. The records of a bucket are adjacent in the store.
pub const BUCKETS: u32 = 1024;

impl Key {
    /// Hashes the keyspace and the partition key, and splits the hash into partition (top `partition_bits`) and bucket.
    ///
    /// The hash is part of the stored format and must never change.
    #[must_use]
    pub fn place(&self, partition_bits: u8) -> Place {
        debug_assert!((1..=16).contains(&partition_bits));
        let hash = xxh3_64_with_seed(&self.partition_key, u64::from(self.keyspace.0));
        let partition = (hash >> (64 - u32::from(partition_bits))) as u16;
        let bucket = ((hash << partition_bits) >> (64 - BUCKETS.trailing_zeros())) as u16;
        Place { partition: PartitionId(partition), bucket }
    }

    /// The key under which engines store the record: partition, bucket, keyspace, escaped partition key, sort key.
    ///
    /// This layout makes each partition, each bucket, and the sort keys of each partition key a contiguous range.
    #[must_use]
    pub fn engine_key(&self, partition_bits: u8) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.engine_key_capacity());
        self.append_engine_key(partition_bits, &mut out);
        out
    }

    /// The length of the [storage key](Self::engine_key), if the partition key has no zero bytes.
    pub(crate) const fn engine_key_capacity(&self) -> usize {
        10 + self.partition_key.len() + self.sort_key.len()
    }

    /// Appends the [storage key](Self::engine_key) to `out`.
    pub fn append_engine_key(&self, partition_bits: u8, out: &mut Vec<u8>) {
        let place = self.place(partition_bits);
        out.extend_from_slice(&place.partition.0.to_be_bytes());
        out.extend_from_slice(&place.bucket.to_be_bytes());
        out.extend_from_slice(&self.keyspace.0.to_be_bytes());
        escape(&self.partition_key, out);
        out.extend_from_slice(&self.sort_key);
    }

    /// Parses a record's storage key. Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn from_engine_key(bytes: &[u8]) -> Option<Self> {
        let keyspace = KeyspaceId(u32::from_be_bytes(bytes.get(4..8)?.try_into().ok()?));
        let (partition_key, rest) = unescape(&bytes[8..])?;
        Some(Self { keyspace, partition_key: partition_key.into(), sort_key: Bytes::copy_from_slice(rest) })
    }
}

/// Appends `key` in an order-preserving encoding with a terminator: 00 becomes 00 FF, and 00 01 marks the end.
fn escape(key: &[u8], out: &mut Vec<u8>) {
    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xFF);
        }
    }
    out.extend_from_slice(&[0, 1]);
}

fn unescape(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut out = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    loop {
        match rest {
            [0, 1, tail @ ..] => return Some((out, tail)),
            [0, 0xFF, tail @ ..] => {
                out.push(0);
                rest = tail;
            }
            [0, ..] | [] => return None,
            [byte, tail @ ..] => {
                out.push(*byte);
                rest = tail;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(keyspace: u32, partition_key: Vec<u8>, sort_key: Vec<u8>) -> Key {
        Key { keyspace: KeyspaceId(keyspace), partition_key: partition_key.into(), sort_key: sort_key.into() }
    }

    proptest! {
        #[test]
        fn an_engine_key_round_trips(k: u32, p: Vec<u8>, s: Vec<u8>, bits in 1u8..=16) {
            let key = key(k, p, s);
            prop_assert_eq!(Place::of_engine_key(&key.engine_key(bits)), Some(key.place(bits)));
            prop_assert_eq!(Key::from_engine_key(&key.engine_key(bits)), Some(key));
        }

        #[test]
        fn sort_keys_of_one_partition_key_are_in_order(p: Vec<u8>, a: Vec<u8>, b: Vec<u8>) {
            let (x, y) = (key(1, p.clone(), a.clone()), key(1, p, b.clone()));
            prop_assert_eq!(x.engine_key(8).cmp(&y.engine_key(8)), a.cmp(&b));
        }

        #[test]
        fn parsing_arbitrary_bytes_as_an_engine_key_does_not_panic(bytes: Vec<u8>) {
            let _ = Key::from_engine_key(&bytes);
        }
    }

    #[test]
    fn the_place_of_a_key_never_changes() {
        let place = key(7, b"user:42".to_vec(), Vec::new()).place(8);
        assert_eq!((place.partition.0, place.bucket), (PLACE_FIXTURE.0, PLACE_FIXTURE.1));
    }

    /// The expected partition and bucket. If the key hash changes, existing clusters can no longer find their keys.
    const PLACE_FIXTURE: (u16, u16) = (189, 774);
}
