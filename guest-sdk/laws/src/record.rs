//! A model of the versions that a replica stores for a key, and of how a resolver's answer changes them.

use crate::law::show;
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};

/// The unique id of a version: (node, incarnation, counter).
type Dot = (u64, u64, u64);

/// One version of a key, as passed to a resolver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The id of the node that coordinated the write.
    pub node: u64,
    /// The coordinator's incarnation, which changes each time that node starts.
    pub incarnation: u64,
    /// The sequence number of the write at its coordinator. Each incarnation (start) of a node counts separately.
    pub counter: u64,
    /// The timestamp of the write, from a hybrid logical clock.
    pub written: u64,
    /// True if the version is a delete.
    pub tombstone: bool,
    /// The value, which is empty for a tombstone.
    pub value: Vec<u8>,
    /// The size of the value in bytes. For a resolver that uses only metadata, it may exceed `value.len()` to simulate
    /// a large value.
    pub size: u32,
}

impl Version {
    /// Returns a hash of the value and its size, so equal values have equal digests. Real nodes use a different hash
    /// function.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
        let more = u64::from(self.size) - self.value.len() as u64;
        Random::new(self.value.iter().fold(0xCBF2_9CE4_8422_2325 ^ more, fold)).bits()
    }

    pub(crate) fn dot(&self) -> Dot {
        (self.node, self.incarnation, self.counter)
    }
}

/// A resolver's result for one conflict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Keep only the version at this index.
    Keep(usize),
    /// Keep the versions at these indexes, which must be strictly ascending.
    KeepSome(Vec<usize>),
    /// Keep all versions as siblings.
    KeepAll,
    /// Replace all versions with this value.
    Merged(Vec<u8>),
    /// The resolver needs the values to decide, so the node must call `by_value`. Only `by_metadata` may return this.
    AskByValue,
}

/// Builds the version that stores `value`, the result of merging `versions`. It gets their latest timestamp, and a dot
/// derived from a hash of `value`. An existing version with that value and timestamp is reused.
pub(crate) fn merged(versions: &[Version], value: &[u8]) -> Version {
    let written = versions.iter().map(|version| version.written).max().unwrap_or(0);
    let is_it = |version: &&Version| !version.tombstone && version.value == value && version.written == written;
    let known = versions.iter().filter(is_it).max_by_key(|version| version.dot()).cloned();
    known.unwrap_or_else(|| {
        let (value, size) = (value.to_vec(), u32::try_from(value.len()).unwrap_or(u32::MAX));
        let unnamed = Version { node: 0, incarnation: 0, counter: 0, written, tombstone: false, value, size };
        Version { counter: unnamed.digest(), ..unnamed }
    })
}

/// What one replica stores for one key. A version is indexed by the dots of its writes: one dot, or several for a
/// merged value. `seen` holds every dot received.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Record {
    versions: BTreeMap<BTreeSet<Dot>, BTreeMap<Vec<u8>, Version>>,
    seen: BTreeSet<Dot>,
}

impl Record {
    pub(crate) fn add(&mut self, version: &Version) {
        let dots = BTreeSet::from([version.dot()]);
        self.seen.insert(version.dot());
        self.versions.entry(dots).or_default().insert(version.value.clone(), version.clone());
    }

    /// Returns the versions sorted by dot, the order in which a node passes them to a resolver.
    pub(crate) fn rows(&self) -> Vec<(BTreeSet<Dot>, Version)> {
        let mut rows: Vec<_> = Vec::new();
        for (dots, versions) in &self.versions {
            rows.extend(versions.values().map(|version| (dots.clone(), version.clone())));
        }
        rows.sort_by(|(_, a), (_, b)| (a.dot(), &a.value).cmp(&(b.dot(), &b.value)));
        rows
    }

    /// Merges another replica's record into this one. A version that either replica has seen but no longer stores was
    /// superseded, and is dropped.
    pub(crate) fn join(&mut self, theirs: &Self) {
        let keeps =
            |dots: &BTreeSet<Dot>, other: &Self| other.versions.contains_key(dots) || !dots.is_subset(&other.seen);
        self.versions.retain(|dots, _| keeps(dots, theirs));
        for (dots, versions) in &theirs.versions {
            if self.versions.contains_key(dots) || !dots.is_subset(&self.seen) {
                self.versions.entry(dots.clone()).or_default().extend(versions.clone());
            }
        }
        self.seen.extend(&theirs.seen);
    }

    /// Applies a resolver's `answer` to this record. `conflict` is the resolver's input, and must hold all of the
    /// record's versions.
    pub(crate) fn apply(&mut self, conflict: &[Version], answer: &Answer) {
        let rows = self.rows();
        debug_assert_eq!(rows.len(), conflict.len());
        let kept: Vec<usize> = match answer {
            Answer::Keep(row) => vec![*row],
            Answer::KeepSome(kept) => kept.clone(),
            Answer::KeepAll | Answer::AskByValue => return,
            Answer::Merged(value) => return self.merge(rows, value),
        };
        self.versions.clear();
        for (dots, version) in kept.into_iter().filter_map(|row| rows.get(row)) {
            self.versions.entry(dots.clone()).or_default().insert(version.value.clone(), version.clone());
        }
    }

    fn merge(&mut self, rows: Vec<(BTreeSet<Dot>, Version)>, value: &[u8]) {
        let dots: BTreeSet<Dot> = rows.iter().flat_map(|(dots, _)| dots.iter().copied()).collect();
        let versions: Vec<Version> = rows.into_iter().map(|(_, version)| version).collect();
        let merged = merged(&versions, value);
        self.versions.clear();
        self.versions.entry(dots).or_default().insert(value.to_vec(), merged);
    }

    /// Iterates over the dots and the value of each version. A delete has no value.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (&BTreeSet<Dot>, Option<&Vec<u8>>)> {
        self.versions.iter().flat_map(|(dots, versions)| {
            versions.values().map(move |version| (dots, (!version.tombstone).then_some(&version.value)))
        })
    }

    pub(crate) fn show(&self) -> String {
        let one = |(dots, version): &(BTreeSet<Dot>, Version)| {
            let dots: Vec<String> = dots.iter().map(|(n, i, c)| format!("{n}.{i}.{c}")).collect();
            let value = if version.tombstone { "a delete".to_owned() } else { show(&version.value) };
            format!("{value} ({})", dots.join(" "))
        };
        let mut rows = self.rows();
        rows.sort_by(|(a, v), (b, w)| (a, &v.value).cmp(&(b, &w.value)));
        format!("[{}]", rows.iter().map(one).collect::<Vec<_>>().join(", "))
    }
}
