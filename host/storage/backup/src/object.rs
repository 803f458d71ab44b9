//! The content of objects: records in the order of their keys, a patch of such records, or the component of a plugin.
//!
//! ```text
//! per record: u32 length of the key | u32 length of the record | engine key | record as the owner stores it
//! patch:      the ids of the records that it removes, as a list in postcard | the records that it adds
//! ```

use crate::error::{Error, Result};
use crate::files::each;
use crate::format::manifest::{Object, Piece, StoredPlugin};
use crate::repository::Repository;
use crate::system::blocking;
use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use mks_logic::backup::{RecordId, record_digest};
use mks_logic::model::id::{Key, KeyspaceId, PartitionId, Place};
use mks_logic::model::record::{DecodeError, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The bytes that an object needs for each record, beside its key and its content.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 8;

pub(crate) fn append_record(content: &mut Vec<u8>, key: &[u8], record: &[u8]) {
    content.extend_from_slice(&(key.len() as u32).to_le_bytes());
    content.extend_from_slice(&(record.len() as u32).to_le_bytes());
    content.extend_from_slice(key);
    content.extend_from_slice(record);
}

fn take_record(content: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let key = content.try_get_u32_le().ok()? as usize;
    let record = content.try_get_u32_le().ok()? as usize;
    (key.checked_add(record)? <= content.len()).then(|| (content.split_to(key), content.split_to(record)))
}

/// Checks that records belong to some buckets of one keyspace in one partition, and that their keys rise.
#[derive(Debug)]
pub(crate) struct RecordChecker {
    keyspace: KeyspaceId,
    partition: PartitionId,
    buckets: Range<u16>,
    last_key: Bytes,
}

impl RecordChecker {
    pub(crate) const fn new(keyspace: KeyspaceId, partition: PartitionId, buckets: Range<u16>) -> Self {
        Self { keyspace, partition, buckets, last_key: Bytes::new() }
    }

    /// Returns the bucket and the decoded record.
    pub(crate) fn check(&mut self, key: &Bytes, record: &Bytes) -> Result<(u16, Record), DecodeError> {
        let is_here = |place: &Place| place.partition == self.partition && self.buckets.contains(&place.bucket);
        let place = Place::of_engine_key(key).filter(is_here).ok_or(DecodeError::Malformed)?;
        let is_ours = Key::from_engine_key(key).is_some_and(|key| key.keyspace == self.keyspace);
        if !is_ours || *key <= self.last_key || record.is_empty() {
            return Err(DecodeError::Malformed);
        }
        self.last_key = key.clone();
        Ok((place.bucket, Record::decode(record)?))
    }
}

/// A checked record of an object.
pub(crate) struct ParsedRecord {
    key: Bytes,
    encoded: Bytes,
    id: RecordId,
    digest: u128,
}

pub(crate) fn digest_of<'a>(records: impl IntoIterator<Item = &'a ParsedRecord>) -> u128 {
    records.into_iter().fold(0, |sum, record| sum.wrapping_add(record.digest))
}

fn malformed(object: &Object) -> Error {
    Error::damaged(&object.id.path(), "its records are not those that the manifest describes")
}

pub(crate) fn wrong_digest(object: &Object) -> Error {
    Error::damaged(&object.id.path(), "its records do not have the digest of their run")
}

/// Checks the records of `object`, which belongs to `piece`.
fn parse(piece: &Piece, object: &Object, mut content: Bytes) -> Result<Vec<ParsedRecord>> {
    let mut checker = RecordChecker::new(piece.keyspace_id, piece.partition, piece.buckets.clone());
    let mut records = Vec::new();
    for _ in 0..object.records {
        let (key, encoded) = take_record(&mut content).ok_or_else(|| malformed(object))?;
        let (bucket, record) = checker.check(&key, &encoded).map_err(|error| match error {
            DecodeError::FutureFormat(format) => {
                Error::future_format(&format!("a record in {}", object.id.path()), format.into())
            }
            DecodeError::Malformed | DecodeError::Damaged => malformed(object),
        })?;
        let digest = record_digest(&key, &record);
        records.push(ParsedRecord { key, encoded, id: RecordId::new(bucket, digest), digest });
    }
    if content.is_empty() { Ok(records) } else { Err(malformed(object)) }
}

struct Patch {
    removed: BTreeSet<RecordId>,
    added: Vec<ParsedRecord>,
}

fn parse_patch(piece: &Piece, object: &Object, content: &Bytes) -> Result<Patch> {
    let (removed, records) = postcard::take_from_bytes(content).map_err(|_| malformed(object))?;
    Ok(Patch { removed, added: parse(piece, object, content.slice_ref(records))? })
}

/// Applies patches, oldest first. Returns the records in the order of their keys.
fn apply(records: Vec<ParsedRecord>, patches: Vec<Patch>) -> Vec<ParsedRecord> {
    // Going backwards checks each record once: it stays unless a later patch has removed it.
    let mut removed = BTreeSet::new();
    let mut by_key = BTreeMap::new();
    let first = Patch { removed: BTreeSet::new(), added: records };
    for patch in patches.into_iter().rev().chain([first]) {
        for record in patch.added.into_iter().filter(|record| !removed.contains(&record.id)) {
            by_key.entry(record.key.clone()).or_insert(record);
        }
        removed.extend(patch.removed);
    }
    by_key.into_values().collect()
}

impl Repository {
    /// Reads the records of one piece, in the order of their keys: each engine key with its encoded record.
    ///
    /// All are checked, so [`Key::from_engine_key`] and [`Record::decode`] accept them.
    ///
    /// # Errors
    /// If the store fails, or an object is damaged. The error says which records that affects.
    pub async fn records(&self, piece: &Piece) -> Result<Vec<(Bytes, Bytes)>> {
        let read = self.read_piece(piece).await;
        let records =
            read.map_err(|error| affecting(error, &describe(&piece.keyspace, piece.partition, piece.records)))?;
        Ok(records.into_iter().map(|record| (record.key, record.encoded)).collect())
    }

    pub(crate) async fn read_piece(&self, piece: &Piece) -> Result<Vec<ParsedRecord>> {
        let shared = Arc::new(piece.clone());
        let owned = shared.clone();
        let records =
            self.files.read_object(piece.object, move |content| parse(&owned, &owned.object, content)).await?;
        let Some(latest) = piece.patches.last() else { return Ok(records) };
        let read_patch = |patch: Object| {
            let piece = shared.clone();
            self.files.read_object(patch, move |content| parse_patch(&piece, &patch, &content))
        };
        let patches = each(piece.patches.clone(), read_patch).try_collect().await?;
        let records = blocking(move || apply(records, patches)).await;
        if digest_of(&records) == piece.run_digest { Ok(records) } else { Err(wrong_digest(latest)) }
    }

    /// Reads the component of a plugin, and checks its hash.
    ///
    /// # Errors
    /// If the store fails, or the object is damaged.
    pub async fn plugin(&self, plugin: &StoredPlugin) -> Result<Bytes> {
        let read = self.read_component(plugin).await;
        read.map_err(|error| affecting(error, &format!("the plugin {}", plugin.info.full_name())))
    }

    pub(crate) async fn read_component(&self, plugin: &StoredPlugin) -> Result<Bytes> {
        let hash = plugin.info.hash;
        let path = plugin.object.id.path();
        let check = move |content: Bytes| {
            let is_it = blake3::hash(&content) == hash;
            is_it
                .then_some(content)
                .ok_or_else(|| Error::damaged(&path, "it is not the plugin that the manifest names"))
        };
        self.files.read_object(plugin.object, check).await
    }
}

pub(crate) fn describe(keyspace: &str, partition: PartitionId, records: u32) -> String {
    let plural = if records == 1 { "" } else { "s" };
    format!("{records} record{plural} of keyspace \"{keyspace}\", partition {}", partition.0)
}

fn affecting(mut error: Error, what: &str) -> Error {
    if error.is_of_one_file() {
        error.problem = format!("{}. Affected: {what}", error.problem);
    }
    error
}
