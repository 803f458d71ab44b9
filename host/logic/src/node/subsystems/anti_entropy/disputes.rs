//! Detects disputed records, which anti-entropy repairs repeatedly although no client writes them.
//!
//! If a resolver gives different results on two owners, each owner rejects the version that the other keeps. Then every
//! comparison finds the same difference. This module remembers a bounded number of received records, and counts how
//! often each arrives again unchanged.

use super::AntiEntropy;
use crate::model::id::Key;
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::node::shared::view::NodeView;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of keys for which this node counts repeated anti-entropy repairs.
const KEYS_MAX: u64 = 512;
/// Once anti-entropy has received the same record this many times, the owners are assumed to disagree on it
/// permanently. A few repeats are normal: an owner that has just joined, or lost its disk, gets the same record from
/// several owners.
const TIMES_MIN: u32 = 5;
/// A record's count of repeated repairs expires after this many anti-entropy periods without another repair.
const PERIODS: u64 = 4;

/// A record that anti-entropy received from a peer, and how often it has arrived unchanged.
#[derive(Debug)]
struct ReceivedRecord {
    key: Key,
    digest: u64,
    times: u32,
    at: MonoUs,
    is_reported: bool,
}

impl ReceivedRecord {
    fn is_disputed(&self) -> bool {
        self.times >= TIMES_MIN
    }
}

/// The records that anti-entropy has recently received, in a bounded table indexed by a hash of the partition key.
#[derive(Debug, Default)]
pub(super) struct Disputes(BTreeMap<u64, ReceivedRecord>);

impl Disputes {
    /// Counts a record that another owner sent because this node's copy differs.
    pub(super) fn note(&mut self, now: MonoUs, period_us: u64, key: &Key, record: &Record) {
        let place = xxh3_64(&key.partition_key) % KEYS_MAX;
        let digest = record.digest();
        let new = || ReceivedRecord { key: key.clone(), digest, times: 0, at: now, is_reported: false };
        let received = self.0.entry(place).or_insert_with(new);
        if received.key != *key && now < received.at + PERIODS * period_us {
            return;
        }
        if (&received.key, received.digest) != (key, digest) {
            *received = new();
        }
        received.times = received.times.saturating_add(1);
        received.at = now;
    }
}

impl AntiEntropy {
    /// Keys on which the owners still disagree after repeated comparisons.
    pub(crate) fn disputed_keys(&self, view: &NodeView, now: MonoUs) -> Vec<Key> {
        let forget_us = PERIODS * view.limits.sync_period_ms * 1_000;
        let lasts = |received: &&ReceivedRecord| received.is_disputed() && now < received.at + forget_us;
        self.disputes.0.values().filter(lasts).map(|received| received.key.clone()).collect()
    }

    /// Returns the keys on which owners keep disagreeing despite anti-entropy. Each key is returned only once.
    pub(crate) fn take_disputed_keys(&mut self) -> Vec<Key> {
        let disputed = self.disputes.0.values_mut().filter(|received| received.is_disputed());
        let news = disputed.filter(|received| !received.is_reported);
        news.map(|received| {
            received.is_reported = true;
            received.key.clone()
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Hlc;
    use crate::testing::{key, version};

    const PERIOD_US: u64 = 1_000;

    fn record(counter: u64) -> Record {
        Record::of(version(1, counter, Hlc(counter), Some("v")))
    }

    fn times(disputes: &Disputes) -> Vec<u32> {
        disputes.0.values().map(|received| received.times).collect()
    }

    #[test]
    fn only_a_record_that_repeats_unchanged_is_disputed() {
        let mut disputes = Disputes::default();
        for i in 0..u64::from(TIMES_MIN) {
            disputes.note(i * PERIOD_US, PERIOD_US, &key("a"), &record(7));
        }
        assert!(disputes.0.values().all(ReceivedRecord::is_disputed));
        disputes.note(6 * PERIOD_US, PERIOD_US, &key("a"), &record(8));
        assert_eq!(times(&disputes), [1], "a new write resets the count");
    }

    #[test]
    fn a_key_keeps_its_slot_until_it_is_forgotten() {
        let mut disputes = Disputes::default();
        let place = |name: &str| xxh3_64(name.as_bytes()) % KEYS_MAX;
        let other = (0..).map(|i| alloc::format!("b{i}")).find(|name| place(name) == place("a")).unwrap();
        disputes.note(0, PERIOD_US, &key("a"), &record(7));
        disputes.note(1, PERIOD_US, &key(&other), &record(7));
        disputes.note(2, PERIOD_US, &key("a"), &record(7));
        assert_eq!(times(&disputes), [2]);
        disputes.note(2 + PERIODS * PERIOD_US, PERIOD_US, &key(&other), &record(7));
        assert_eq!(times(&disputes), [1]);
    }
}
