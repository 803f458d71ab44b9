//! The content of objects: records in the order of their keys, or the component of a plugin.
//!
//! ```text
//! per record: u32 length of the key | u32 length of the record | engine key | record as the owner stores it
//! ```

use crate::codec::file_bytes_max;
use crate::error::{Error, Result};
use crate::manifest::{Object, Piece, StoredPlugin};
use crate::repository::Repository;
use crate::system::blocking;
use bytes::{Buf as _, Bytes};
use mks_logic::backup::record_digest;
use mks_logic::model::id::{Key, KeyspaceId, PartitionId, Place};
use mks_logic::model::record::{DecodeError, Record};
use std::ops::Range;

/// The bytes that an object needs for each record, beside its key and its content.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 8;

pub(crate) fn append_record(content: &mut Vec<u8>, key: &[u8], record: &[u8]) {
    content.extend_from_slice(&(key.len() as u32).to_le_bytes());
    content.extend_from_slice(&(record.len() as u32).to_le_bytes());
    content.extend_from_slice(key);
    content.extend_from_slice(record);
}

fn take_record(content: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let (key, record) = (content.try_get_u32_le().ok()? as usize, content.try_get_u32_le().ok()? as usize);
    (key.checked_add(record)? <= content.len()).then(|| (content.split_to(key), content.split_to(record)))
}

/// Checks that records belong to some buckets of one keyspace in one partition, and that their keys rise.
#[derive(Debug)]
pub(crate) struct Checker {
    keyspace: KeyspaceId,
    partition: PartitionId,
    buckets: Range<u16>,
    last_key: Bytes,
}

impl Checker {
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

/// Checks the records of an object, gives each to `visit`, and returns the sum of their digests.
pub(crate) fn parse(piece: &Piece, mut content: Bytes, mut visit: impl FnMut(Bytes, Bytes)) -> Result<u128> {
    let path = piece.object.id.path();
    let malformed = || Error::damaged(&path, "its records are not those that the manifest describes");
    let mut checker = Checker::new(piece.keyspace_id, piece.partition, piece.buckets.clone());
    let mut digest = 0_u128;
    for _ in 0..piece.object.records {
        let (key, encoded) = take_record(&mut content).ok_or_else(malformed)?;
        let (_, record) = checker.check(&key, &encoded).map_err(|error| match error {
            DecodeError::FutureFormat(format) => Error::future_format(&format!("a record in {path}"), format.into()),
            DecodeError::Malformed | DecodeError::Damaged => malformed(),
        })?;
        digest = digest.wrapping_add(record_digest(&key, &record));
        visit(key, encoded);
    }
    if content.is_empty() { Ok(digest) } else { Err(malformed()) }
}

impl Repository {
    /// Reads an object, and runs `then` with its checked content on a thread that may block.
    pub(crate) async fn read_object<T: Send + 'static>(
        &self,
        object: Object,
        then: impl FnOnce(Bytes) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (path, bytes, codec) = (object.id.path(), object.bytes as usize, self.files.codec.clone());
        let file = self.files.get(&path, file_bytes_max(bytes)).await?;
        let file = file.ok_or_else(|| Error::damaged(&path, "it is missing"))?;
        blocking(move || then(codec.decode_object(object.id, file, bytes)?)).await
    }

    /// Reads the records of one object, in the order of their keys: each engine key with its encoded record.
    ///
    /// All are checked, so [`Key::from_engine_key`] and [`Record::decode`] accept them.
    ///
    /// # Errors
    /// If the store fails, or the object is damaged. The error says which records that affects.
    pub async fn records(&self, piece: &Piece) -> Result<Vec<(Bytes, Bytes)>> {
        let owned = piece.clone();
        let read = self.read_object(piece.object, move |content| {
            let mut records = Vec::new();
            parse(&owned, content, |key, record| records.push((key, record))).map(|_| records)
        });
        read.await.map_err(|error| affecting(error, &describe(&piece.keyspace, piece.partition, piece.object.records)))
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
        let (hash, path) = (plugin.info.hash, plugin.object.id.path());
        let check = move |content: Bytes| {
            let is_it = blake3::hash(&content) == hash;
            is_it
                .then_some(content)
                .ok_or_else(|| Error::damaged(&path, "it is not the plugin that the manifest names"))
        };
        self.read_object(plugin.object, check).await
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
