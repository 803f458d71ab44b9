//! Remembers the keys on which this owner stores an intent or a note, so that it can settle those that stay.
//!
//! Otherwise the transaction of a dead coordinator would stay half applied until somebody asks for each of its keys.

use crate::model::holds::{AttemptId, Holds, PATIENCE_MIN_MS};
use crate::model::id::Key;
use crate::model::time::{Hlc, MonoUs};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// How often the owner looks for attempts that are due, in microseconds.
const CHECK_EVERY_US: u64 = 250_000;
/// An owner waits for this many patiences. So the coordinator goes first, and then the requests that wait.
const PATIENCES: u64 = 2;

#[derive(Debug)]
struct Held {
    attempt: AttemptId,
    /// The highest ballot of a version that had it.
    ballot: Hlc,
    since: MonoUs,
    due: MonoUs,
}

/// The attempts that have not finished with the keys of this owner.
#[derive(Debug, Default)]
pub(crate) struct Unsettled {
    by_key: BTreeMap<Key, Vec<Held>>,
    check_at: MonoUs,
}

impl Unsettled {
    /// Notes a version of `key` that is about to be stored. Returns whether [`Self::stored`] must hear of it.
    pub(crate) fn note(&mut self, now_us: MonoUs, key: &Key, ballot: Hlc, holds: &Holds) -> bool {
        if !holds.is_unsettled() {
            return self.by_key.contains_key(key);
        }
        if self.by_key.is_empty() {
            self.check_at = now_us + CHECK_EVERY_US;
        }
        // A slice would keep a whole buffer of the network allocated.
        let [partition_key, sort_key] = [&key.partition_key, &key.sort_key].map(|part| Bytes::copy_from_slice(part));
        let all = self.by_key.entry(Key { keyspace: key.keyspace, partition_key, sort_key }).or_default();
        for (attempt, patience_ms) in holds.attempts(key) {
            match all.iter_mut().find(|held| held.attempt == attempt) {
                Some(held) => held.ballot = held.ballot.max(ballot),
                None => {
                    let due = now_us.saturating_add(patience_ms.saturating_mul(PATIENCES * 1_000));
                    all.push(Held { attempt, ballot, since: now_us, due });
                }
            }
        }
        true
    }

    /// Forgets the attempts that a stored version with this ballot no longer has.
    pub(crate) fn stored(&mut self, key: &Key, ballot: Hlc) {
        self.retain(key, |held| held.ballot >= ballot);
    }

    /// Forgets an attempt of which a majority of the key's owners has nothing left.
    pub(crate) fn settled(&mut self, key: &Key, attempt: &AttemptId) {
        self.retain(key, |held| held.attempt != *attempt);
    }

    fn retain(&mut self, key: &Key, stays: impl FnMut(&Held) -> bool) {
        let Some(all) = self.by_key.get_mut(key) else { return };
        all.retain(stays);
        if all.is_empty() {
            self.by_key.remove(key);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<MonoUs> {
        (!self.by_key.is_empty()).then_some(self.check_at)
    }

    /// Returns up to `max` attempts to settle now, the longest overdue first. Forgets the keys of other owners.
    pub(crate) fn take_due(
        &mut self,
        now_us: MonoUs,
        max: usize,
        owns: impl Fn(&Key) -> bool,
    ) -> Vec<(Key, AttemptId)> {
        if now_us < self.check_at || self.by_key.is_empty() {
            return Vec::new();
        }
        self.check_at = now_us + CHECK_EVERY_US;
        self.by_key.retain(|key, _| owns(key));
        let all = self.by_key.iter_mut().flat_map(|(key, all)| all.iter_mut().map(move |held| (key, held)));
        let mut due: Vec<(&Key, &mut Held)> = all.filter(|(_, held)| held.due <= now_us).collect();
        due.sort_by_key(|(_, held)| held.due);
        let taken = due.into_iter().take(max).map(|(key, held)| {
            held.due = now_us + PATIENCE_MIN_MS * 1_000;
            (key.clone(), held.attempt.clone())
        });
        taken.collect()
    }

    /// The keys that decide an attempt.
    pub(super) fn pivots(&self) -> impl Iterator<Item = &Key> {
        self.by_key.iter().filter(|(key, all)| all.iter().any(|held| held.attempt.pivot == **key)).map(|(key, _)| key)
    }

    /// The keys that an attempt has held since `since_us` or longer.
    pub(crate) fn held_since(&self, since_us: MonoUs) -> impl Iterator<Item = &Key> {
        self.by_key.iter().filter(move |(_, all)| all.iter().any(|held| held.since <= since_us)).map(|(key, _)| key)
    }
}
