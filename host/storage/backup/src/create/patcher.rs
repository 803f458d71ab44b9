//! Stores the changed records of a run as a patch, unless storing the whole run again is better.
//!
//! A run's index is written once. Each patch comes with the changes of that index so far. So the next backup reads two
//! small objects, however many patches the run has.

use super::chunker::{CheckedRecord, ObjectSizes, RecordSink, encode_object, encode_records};
use crate::error::{Error, Result};
use crate::files::{Files, unless_damaged};
use crate::format::codec::{Codec, from_postcard, to_postcard};
use crate::format::manifest::{Object, PATCHES_MAX, Patched, Patching, StoredRun};
use bytes::Bytes;
use mks_logic::backup::{RunIndex, RunPatch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// How the patches of a run change its index. This is the stored format, in postcard.
#[derive(Debug, Default, Serialize, Deserialize)]
struct IndexChanges {
    /// The positions in the run's index of the records that are gone.
    removed: BTreeSet<u32>,
    added: RunIndex,
}

impl IndexChanges {
    fn between(first: &RunIndex, now: &RunIndex) -> Self {
        let removed = (0..).zip(first.keys()).filter(|(_, id)| !now.contains_key(id)).map(|(at, _)| at);
        let added = now.iter().filter(|(id, _)| !first.contains_key(id)).map(|(id, entry)| (*id, *entry));
        Self { removed: removed.collect(), added: added.collect() }
    }

    fn applied_to(self, first: &RunIndex) -> RunIndex {
        let kept = (0..).zip(first).filter(|(at, _)| !self.removed.contains(at));
        kept.map(|(_, (id, entry))| (*id, *entry)).chain(self.added).collect()
    }
}

#[derive(Debug)]
pub(crate) struct RunPatcher {
    run: StoredRun,
    /// The stored index of the run's object, and its content.
    index_object: Object,
    first_index: RunIndex,
    patch: RunPatch,
    /// The records that the run lacks, and their size.
    added: Vec<CheckedRecord>,
    added_bytes: usize,
}

impl RecordSink for RunPatcher {
    fn add(&mut self, item: CheckedRecord) {
        if item.index_entry().is_some_and(|entry| self.patch.add(item.bucket, item.digest, entry)) {
            self.added_bytes += item.bytes();
            self.added.push(item);
        }
    }

    fn has_given_up(&self) -> bool {
        self.added_bytes > self.run.objects[0].bytes as usize / 2
    }
}

impl RunPatcher {
    /// Reads the index of `run`, and compares it with an owner's `digests`. Returns `None` if the run can't be patched.
    pub(crate) async fn begin(files: &Files, run: &StoredRun, digests: &[(u16, u128)]) -> Result<Option<Self>> {
        let Some(patching) = &run.patching else { return Ok(None) };
        if run.patches().len() >= PATCHES_MAX {
            return Ok(None);
        }
        let changes = match &patching.patched {
            Some(patched) => read_index(files, patched.index_changes).await?,
            None => Some(IndexChanges::default()),
        };
        let Some((first, changes)) = read_index(files, patching.index).await?.zip(changes) else { return Ok(None) };
        let patch = RunPatch::begin(changes.applied_to(&first), &run.buckets, digests);
        Ok(Some(Self {
            run: run.clone(),
            index_object: patching.index,
            first_index: first,
            patch,
            added: Vec::new(),
            added_bytes: 0,
        }))
    }

    /// The buckets whose records the patcher needs.
    pub(crate) fn reads(&self) -> Vec<Range<u16>> {
        self.patch.reads.clone()
    }

    /// Returns the patched run, and its new objects with their files. Returns `None` if the run should be stored again.
    pub(crate) fn finish(self, codec: &Codec, sizes: ObjectSizes) -> Option<(StoredRun, Vec<(Object, Bytes)>)> {
        if self.added.is_empty() && self.patch.removed.is_empty() && self.patch.digest == self.run.digest {
            return Some((self.run, Vec::new()));
        }
        let bytes: usize = self.patch.index.values().map(|entry| entry.bytes as usize).sum();
        let stored: usize = self.run.objects.iter().chain(self.run.patches()).map(|object| object.bytes as usize).sum();
        // A restore reads replaced records too. They may add half to the size of the run.
        if self.has_given_up() || stored + self.added_bytes > bytes + bytes / 2 || bytes > sizes.max {
            return None;
        }
        let Self { run, index_object: index, first_index, patch, added, .. } = self;
        let (object, file) = encode_records(codec, to_postcard(&patch.removed), &added);
        let changes = to_postcard(&IndexChanges::between(&first_index, &patch.index));
        let (index_changes, changes_file) = encode_object(codec, &changes);
        let patched = Patched {
            patches: [run.patches(), &[object]].concat(),
            index_changes,
            records: patch.index.len() as u32,
            living: patch.index.values().filter(|entry| entry.is_living).count() as u32,
            bytes: bytes as u32,
        };
        let run = StoredRun { digest: patch.digest, patching: Some(Patching { index, patched: Some(patched) }), ..run };
        Some((run, vec![(object, file), (index_changes, changes_file)]))
    }
}

/// Reads an index or its changes. Returns `None` if the object is damaged.
async fn read_index<T: DeserializeOwned + Send + 'static>(files: &Files, object: Object) -> Result<Option<T>> {
    let decode = move |content: Bytes| {
        from_postcard(&content).ok_or_else(|| Error::damaged(&object.id.path(), "its content is malformed"))
    };
    unless_damaged(files.read_object(object, decode).await.map(Some))
}
