//! The files of an unfinished backup. They are the stored format, in postcard, so their fields must not change.

use super::codec::{Document, from_postcard, to_postcard};
use super::layout::{ObjectId, is_name};
use super::manifest::{RunDetails, StoredRun, patching_of, set_patching};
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
    /// Whether a segment has written it. The backup then takes it as it is, without comparing the partition again.
    #[serde(skip)]
    pub(crate) is_final: bool,
}

impl Document for Checkpoint {
    fn appendix(&self) -> Option<(u8, Vec<u8>)> {
        let runs = self.slices.iter().flat_map(|slice| &slice.runs);
        if self.is_final || runs.clone().any(|run| run.section_end.is_some()) {
            return Some((3, to_postcard(&(self.is_final, Vec::from_iter(runs.map(StoredRun::details))))));
        }
        let patching = patching_of(runs);
        (!patching.is_empty()).then(|| (2, to_postcard(&patching)))
    }

    fn with_appendix(mut self, format: u8, appendix: &[u8]) -> Option<Self> {
        let runs: Vec<_> = self.slices.iter_mut().flat_map(|slice| &mut slice.runs).collect();
        if format == 2 {
            return set_patching(runs, from_postcard(appendix)?).map(|()| self);
        }
        let (is_final, details): (bool, Vec<RunDetails>) = from_postcard(appendix)?;
        let fits = details.len() == runs.len();
        runs.into_iter().zip(details).for_each(|(run, details)| run.set_details(details));
        fits.then_some(Self { is_final, ..self })
    }
}

/// The objects that no delete may remove, as a manifest is about to refer to them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim(pub(crate) Vec<ObjectId>);

impl Document for Claim {}
