//! The names of a benchmark's keys.
//!
//! Runs that build on each other use the shared keys, which are never deleted. Any other run has keys with a random
//! prefix. So it can delete them without touching those of users or of other runs.

use bytes::Bytes;
use mks_proto::v1::Key;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// The records of a group after the load. Scans in smaller groups would often end early. In larger ones, etcd would
/// spend its time on counting the keys beyond a scan's limit.
const GROUP_RECORDS: u64 = 1_000;

/// The start of each shared key.
pub(crate) const SHARED_PREFIX: &str = "key-";

/// The shared key with this number. All keys have 16 bytes, so that runs with different key counts are comparable.
pub(crate) fn key_of(number: u64) -> Bytes {
    format!("{SHARED_PREFIX}{number:012}").into()
}

/// Whether [`key_of`] can return this partition key.
pub(crate) fn is_shared(partition_key: &[u8]) -> bool {
    let number = partition_key.strip_prefix(SHARED_PREFIX.as_bytes());
    number.is_some_and(|digits| digits.len() == 12 && digits.iter().all(u8::is_ascii_digit))
}

/// The hash with which YCSB spreads record numbers: FNV-1a, without its sign.
pub(crate) fn scramble(number: u64) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    number.to_le_bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, step).cast_signed().unsigned_abs()
}

/// How the number of a record becomes its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout {
    /// The partition key has the number. The first 16 million keys are as long as the shared ones.
    Numbered,
    /// The partition key has the number's hash, so that records are not inserted in the order of their keys.
    Hashed,
    /// The partition key names a group, and the sort key is the number's hash. Only sort keys have an order to scan.
    Grouped(Groups),
}

/// The number of partition keys that the records share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Groups(u64);

impl Groups {
    pub(crate) fn of(records: u64) -> Self {
        Self((records / GROUP_RECORDS).max(1))
    }

    pub(crate) const fn group(self, number: u64) -> u64 {
        number % self.0
    }
}

/// The keys of a run that deletes them at its end.
#[derive(Debug)]
pub(crate) struct OwnKeys {
    pub(crate) prefix: String,
    layout: Layout,
    /// A sparse bitmap of the numbers that were put, in words of 64.
    written: Mutex<HashMap<u64, u64>>,
    is_closed: AtomicBool,
}

impl OwnKeys {
    pub(crate) fn new(layout: Layout) -> Self {
        let random = mks_client::request_id();
        let letters: String = random.iter().rev().take(5).map(|byte| char::from(b'A' + byte % 26)).collect();
        Self { prefix: format!("bench{letters}"), layout, written: Mutex::default(), is_closed: AtomicBool::new(false) }
    }

    /// The key with this number.
    pub(crate) fn key(&self, keyspace: &str, number: u64) -> Key {
        let prefix = &self.prefix;
        let hash = scramble(number);
        let (partition_key, sort_key) = match self.layout {
            Layout::Numbered => (format!("{prefix}{number:06x}"), String::new()),
            Layout::Hashed => (format!("{prefix}{hash:016x}"), String::new()),
            Layout::Grouped(groups) => (format!("{prefix}{:06x}", groups.group(number)), format!("{hash:016x}")),
        };
        Key { keyspace: keyspace.to_owned(), partition_key: partition_key.into(), sort_key: sort_key.into() }
    }

    /// Remembers to delete the key with this number.
    pub(crate) fn note_put(&self, number: u64) {
        *self.written.lock().entry(number / 64).or_default() |= 1 << (number % 64);
    }

    /// The numbers of the keys that may exist.
    pub(crate) fn written(&self) -> impl Iterator<Item = u64> {
        let words = self.written.lock().clone();
        let numbers = |(index, word): (u64, u64)| {
            (0..64).filter(move |bit| (word >> bit) & 1 == 1u64).map(move |bit: u64| index * 64 + bit)
        };
        words.into_iter().flat_map(numbers)
    }

    /// Ends the load early.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}
