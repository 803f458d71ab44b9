//! Jobs that verify the records on this node's disk, and restore damaged ones.

use super::JobId;
use crate::model::id::{Key, PartitionId};
use crate::model::record::Record;
use alloc::vec::Vec;
use bytes::Bytes;

/// See [`super::Job::Scrub`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScrubJob {
    pub job: JobId,
    /// What to do.
    pub work: ScrubWork,
}

/// What is done with records that nobody asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubWork {
    /// Compare records with the sums kept, from this bucket of a partition on, as many as are looked at in one go.
    /// Records may change meanwhile.
    Look {
        /// Which partition.
        partition: PartitionId,
        /// The first bucket.
        bucket: u16,
    },
    /// Compare one bucket for certain, and set its sums right.
    Check {
        /// Which partition.
        partition: PartitionId,
        /// Which bucket.
        bucket: u16,
    },
    /// Put what the other owners hold in the place of a damaged record.
    Mend {
        /// Which record.
        key: Key,
        /// What they hold; empty: nothing.
        record: Record,
    },
    /// These were mended, and compared since: a process that starts need not doubt them.
    Trust {
        /// Which records.
        keys: Vec<Key>,
    },
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubOutcome {
    /// See [`ScrubWork::Look`].
    Looked(Looked),
    /// See [`ScrubWork::Check`].
    Checked(Checked),
    /// The record is what the other owners hold, and is served once it was compared with them.
    Mended,
    /// See [`ScrubWork::Trust`].
    Trusted,
    /// The engine can't read this bucket: its file is damaged.
    Unreadable {
        /// Which one.
        bucket: u16,
    },
    /// The store could not now; nothing was done.
    Failed,
}

/// What a look at some buckets saw.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Looked {
    /// Records looked at.
    pub records: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Where the next look goes on; `None`: this was the end of the partition.
    pub next: Option<u16>,
    /// Buckets that seemed wrong; a write that came meanwhile may be all that it is.
    pub suspects: Vec<u16>,
}

/// What a check of one bucket found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// Records looked at.
    pub records: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Engine keys of records that are damaged. They stay where they are, and are not served.
    pub damaged: Vec<Bytes>,
    /// Sums were not those of the records: the disk lost or changed something, whether or not it is known what.
    pub differed: bool,
}
