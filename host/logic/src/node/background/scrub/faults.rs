//! What was found wrong on this node's disk.

use crate::model::id::Place;
use alloc::collections::VecDeque;

/// Faults that are kept for status pages.
const FAULTS_KEPT: usize = 16;

/// What is wrong with a place on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultKind {
    /// A record fails its checksum.
    Damaged,
    /// Records of a bucket are not those that were written, although each can be read.
    Altered,
    /// The storage engine can't read the bucket, because one of its files is damaged.
    Unreadable,
}

impl FaultKind {
    /// The name on status pages and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Altered => "altered",
            Self::Unreadable => "unreadable",
        }
    }
}

/// Data on this node's disk that is not what was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskFault {
    /// The bucket that holds it.
    pub place: Place,
    /// [`crate::index::digest::key_hash`] of the record's engine key; `None` if the record is not known.
    pub key: Option<u64>,
    /// What is wrong.
    pub kind: FaultKind,
    /// When it was found, Unix milliseconds.
    pub found_ms: u64,
    /// When it was replaced by what the other owners hold, Unix milliseconds; `None`: not yet.
    pub mended_ms: Option<u64>,
}

/// The latest faults, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Faults(VecDeque<DiskFault>);

impl Faults {
    pub(super) fn iter(&self) -> impl Iterator<Item = &DiskFault> {
        self.0.iter()
    }

    /// Adds a fault. False: it is there already, and not repaired yet.
    pub(super) fn add(&mut self, fault: DiskFault) -> bool {
        let is_same = |known: &DiskFault| DiskFault { found_ms: fault.found_ms, ..*known } == fault;
        if self.0.iter().any(is_same) {
            return false;
        }
        if self.0.len() == FAULTS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back(fault);
        true
    }

    /// The faults that match are repaired since `now_ms`.
    pub(super) fn repaired(&mut self, now_ms: u64, matches: impl Fn(&DiskFault) -> bool) {
        for fault in self.0.iter_mut().filter(|fault| fault.mended_ms.is_none() && matches(fault)) {
            fault.mended_ms = Some(now_ms);
        }
    }
}
