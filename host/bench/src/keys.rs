//! The names of a benchmark's keys.
//!
//! Runs that build on each other use the shared keys, which are never deleted. Any other run has keys with a random
//! prefix. So it can delete them without touching those of users or of other runs.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// The shared key with this number. All keys have 16 bytes, so that runs with different key counts are comparable.
pub(crate) fn key_of(number: u64) -> Bytes {
    format!("key-{number:012}").into()
}

/// The keys of a run that deletes them at its end.
#[derive(Debug)]
pub(crate) struct OwnKeys {
    pub(crate) prefix: String,
    /// A sparse bitmap of the numbers that were put, in words of 64.
    written: Mutex<HashMap<u64, u64>>,
    is_closed: AtomicBool,
}

impl OwnKeys {
    pub(crate) fn new() -> Self {
        let random = mks_client::request_id();
        let letters: String = random.iter().rev().take(5).map(|byte| char::from(b'A' + byte % 26)).collect();
        Self { prefix: format!("bench{letters}"), written: Mutex::default(), is_closed: AtomicBool::new(false) }
    }

    /// The key with this number. The first 16 million are as long as the shared keys.
    pub(crate) fn key(&self, number: u64) -> Bytes {
        format!("{}{number:06x}", self.prefix).into()
    }

    /// Returns the key with this number, and remembers to delete it.
    pub(crate) fn key_for_put(&self, number: u64) -> Bytes {
        *self.written.lock().entry(number / 64).or_default() |= 1 << (number % 64);
        self.key(number)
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
