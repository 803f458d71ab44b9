//! The files of an unfinished backup. They are the stored format, in postcard, so their fields must not change.

use crate::layout::{ObjectId, is_name};
use crate::manifest::StoredRun;
use mks_logic::model::time::Hlc;
use serde::{Deserialize, Serialize};

/// For this long after it began, a backup that resumes skips its finished partitions.
const RESUME_MS_MAX: u64 = 24 * 3_600_000;

/// When and how a backup began.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The id that the manifest will have.
    pub(crate) id: u128,
    pub(crate) sequence: u64,
    pub(crate) cluster: u128,
    pub(crate) began_ms: u64,
    pub(crate) schedule: Option<String>,
    pub(crate) hints: u64,
    /// Whether the caller chose the name.
    pub(crate) is_named: bool,
    /// The keyspaces that the caller chose, sorted. Empty: all.
    pub(crate) keyspaces: Vec<String>,
}

impl Attempt {
    pub(crate) fn is_valid(&self) -> bool {
        self.schedule.as_deref().is_none_or(is_name) && self.began_ms <= Hlc::LAST.ms()
    }

    pub(crate) const fn is_fresh(&self, now_ms: u64) -> bool {
        self.began_ms.abs_diff(now_ms) < RESUME_MS_MAX
    }
}

/// One keyspace in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub(crate) keyspace: u32,
    pub(crate) clock: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) runs: Vec<StoredRun>,
}

/// A finished partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The [`Attempt::id`] under which the partition was read.
    pub(crate) attempt: u128,
    pub(crate) slices: Vec<Slice>,
}

/// The objects that no delete may remove, as a manifest is about to refer to them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim(pub(crate) Vec<ObjectId>);
