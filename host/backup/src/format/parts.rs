//! The files of an unfinished backup. They are the stored format, in postcard, so their fields must not change.

use super::codec::{Document, from_postcard, to_postcard};
use super::layout::{ObjectId, is_name};
use super::manifest::{StoredRun, patching_of, set_patching};
use mks_logic::model::time::Hlc;
use serde::{Deserialize, Serialize};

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
}

impl Document for Attempt {}

/// One keyspace in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeyspaceSlice {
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
    pub(crate) slices: Vec<KeyspaceSlice>,
}

impl Document for Checkpoint {
    fn appendix(&self) -> Option<Vec<u8>> {
        let patching = patching_of(self.slices.iter().flat_map(|slice| &slice.runs));
        (!patching.is_empty()).then(|| to_postcard(&patching))
    }

    fn with_appendix(mut self, appendix: &[u8]) -> Option<Self> {
        let runs = self.slices.iter_mut().flat_map(|slice| &mut slice.runs).collect();
        set_patching(runs, from_postcard(appendix)?).map(|()| self)
    }
}

/// The objects that no delete may remove, as a manifest is about to refer to them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim(pub(crate) Vec<ObjectId>);

impl Document for Claim {}
