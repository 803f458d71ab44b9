//! Keeps the latest disk faults that scrub found, for status pages.

use crate::model::id::Place;
use alloc::collections::VecDeque;

/// The number of recent disk faults that are kept for status pages.
const FAULTS_KEPT: usize = 16;

/// The kind of corruption that scrub found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultKind {
    /// A record fails its checksum.
    Damaged,
    /// The disk has lost or reverted records. Each remaining record is intact, but their combined hash differs from the
    /// hash of what was written.
    Altered,
    /// The storage engine can't read the bucket, because one of its files is damaged.
    Unreadable,
}

impl FaultKind {
    /// The name of this kind of disk fault, as shown on status pages and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Altered => "altered",
            Self::Unreadable => "unreadable",
        }
    }
}

/// Corruption that was found on this node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskFault {
    /// The bucket with the corrupt data.
    pub place: Place,
    /// The hash of the record's storage key ([`crate::index::digest::key_hash`]); `None` if the record is not known.
    pub key: Option<u64>,
    pub kind: FaultKind,
    /// The time at which scrub found the corrupt or unreadable data, in Unix milliseconds.
    pub found_ms: u64,
    /// The value of [`super::ScrubStats::findings`] after scrub last found this fault.
    pub last_finding: u64,
    /// When the data was restored from the other owners, in Unix milliseconds; `None`: not yet.
    pub restored_ms: Option<u64>,
}

/// The latest disk faults that scrub found, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Faults(VecDeque<DiskFault>);

impl Faults {
    pub(super) fn iter(&self) -> impl Iterator<Item = &DiskFault> {
        self.0.iter()
    }

    /// Adds a disk fault to the list. Returns false if the same fault is already listed and still unrepaired.
    pub(super) fn add(&mut self, fault: DiskFault) -> bool {
        let DiskFault { found_ms, last_finding, .. } = fault;
        let is_same = |known: &&mut DiskFault| DiskFault { found_ms, last_finding, ..**known } == fault;
        if let Some(known) = self.0.iter_mut().find(is_same) {
            known.last_finding = last_finding;
            return false;
        }
        if self.0.len() == FAULTS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back(fault);
        true
    }

    /// Records `now_ms` as the repair time of each unrepaired disk fault that the predicate `matches` accepts.
    pub(super) fn mark_restored(&mut self, now_ms: u64, matches: impl Fn(&DiskFault) -> bool) {
        for fault in self.0.iter_mut().filter(|fault| fault.restored_ms.is_none() && matches(fault)) {
            fault.restored_ms = Some(now_ms);
        }
    }
}
