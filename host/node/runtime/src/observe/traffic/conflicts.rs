//! Keeps the latest conflicts of each keyspace, as examples for the dashboard.

use bytes::Bytes;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::port::Columns;
use mks_logic::replica::shadow::{Sample, SampleValue};
use mks_os::clock::wall_ms;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

const SAMPLES_PER_KEYSPACE: usize = 8;

/// The latest conflicts of each keyspace. A key has one at most, so that a busy key does not push out the others.
#[derive(Debug, Default)]
pub struct Conflicts(Mutex<BTreeMap<KeyspaceId, VecDeque<Sample>>>);

impl Conflicts {
    /// The conflicts of all keyspaces, newest first.
    #[must_use]
    pub fn latest(&self) -> Vec<Sample> {
        let mut all: Vec<_> = self.0.lock().values().flatten().cloned().collect();
        all.sort_by_key(|sample| Reverse(sample.at_ms));
        all
    }

    pub fn record(&self, sample: Sample) {
        let mut all = self.0.lock();
        let samples = all.entry(sample.key.keyspace).or_default();
        samples.retain(|other| other.key != sample.key);
        samples.push_front(Sample { at_ms: wall_ms(), ..sample });
        samples.truncate(SAMPLES_PER_KEYSPACE);
    }

    /// Adds the `value` that a read has merged from `versions` to the example with these versions, if there is one.
    pub fn note_merge(&self, key: &Key, versions: &Columns, value: &Bytes) {
        let is_same = |sample: &&mut Sample| {
            let dots = versions.rows(0).map(|row| versions.dot(row));
            sample.key == *key && sample.versions.iter().map(|version| version.dot).eq(dots)
        };
        if let Some(sample) = self.0.lock().get_mut(&key.keyspace).into_iter().flatten().find(is_same) {
            sample.active = Some(SampleValue::new(value));
            sample.versions.iter_mut().for_each(|version| version.active = false);
        }
    }

    /// Removes the conflicts of dropped keyspaces.
    pub(crate) fn retain(&self, exists: impl Fn(&KeyspaceId) -> bool) {
        self.0.lock().retain(|keyspace, _| exists(keyspace));
    }
}
