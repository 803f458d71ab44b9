//! Collects the linearizable reads of the keys on which the owners of an interval differ.

use super::ListOp;
use crate::model::id::Key;
use crate::model::record::Record;
use crate::model::version::Version;
use alloc::vec::Vec;

/// The keys of one interval that are read, in the order of the page. Each has its record once its read has ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmed(Vec<(Key, Option<Record>)>);

impl Confirmed {
    /// The record that Paxos has chosen for `key`, if it was read.
    pub(super) fn record(&self, key: &Key) -> Option<&Record> {
        self.0.iter().find(|(read, _)| read == key)?.1.as_ref()
    }

    pub(super) const fn has_begun(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.iter().any(|(_, record)| record.is_none())
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = &Version> {
        self.0.iter().filter_map(|(_, record)| record.as_ref()).flat_map(Record::versions)
    }
}

impl ListOp {
    /// Whether the page may show only what Paxos has chosen.
    #[must_use]
    pub fn confirming(self, confirms: bool) -> Self {
        Self { confirmed: confirms.then(Confirmed::default), ..self }
    }

    /// Returns up to `most` of the `differing` keys, which the caller must read before it merges the interval again.
    /// Returns none if the page needs no such reads, or has had them.
    pub fn begin_confirming<'a>(
        &mut self,
        differing: impl DoubleEndedIterator<Item = &'a Key>,
        most: usize,
    ) -> Vec<Key> {
        let Some(confirmed) = self.confirmed.as_mut().filter(|confirmed| !confirmed.has_begun()) else {
            return Vec::new();
        };
        let keys: Vec<Key> = match self.listing.span.reverse {
            true => differing.rev().take(most).cloned().collect(),
            false => differing.take(most).cloned().collect(),
        };
        confirmed.0 = keys.iter().map(|key| (key.clone(), None)).collect();
        keys
    }

    /// Records the value, if any, that the read with this index has found.
    pub fn confirm(&mut self, read: usize, chosen: Option<Version>) {
        if let Some((_, record)) = self.confirmed.as_mut().and_then(|confirmed| confirmed.0.get_mut(read)) {
            *record = Some(chosen.map(Record::of).unwrap_or_default());
        }
    }
}
