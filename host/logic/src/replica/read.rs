//! Reads one record, its digest or the receipt of a write from this node's store.

pub(super) mod unsettled;

use super::ports::{MetaCache, Ports};
use crate::index::metadata::RecordMeta;
use crate::index::receipt::{self, Receipt};
use crate::model::id::{Dot, Key};
use crate::model::record::{DecodeError, Record};
use crate::model::version::{Lineage, Version};
use crate::port::{Store, StoreError, Table};
use crate::protocol::job::ReceiptJob;
use crate::protocol::message::{ReadOutcome, Refused, Want};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// Converts a store error into the refusal that is sent to the coordinator.
#[must_use]
pub fn refusal(error: &StoreError) -> Refused {
    match error {
        StoreError::Full(_) => Refused::DiskFull,
        StoreError::MemoryFull(_) => Refused::MemoryFull,
        StoreError::Corrupt(_) | StoreError::Fatal(_) | StoreError::Io(_) => Refused::Store,
    }
}

/// Answers a read from the cache, without disk access. Returns `None` on a cache miss.
#[must_use]
pub fn find_cached(cache: &dyn MetaCache, engine_key: &[u8], want: Want) -> Option<ReadOutcome> {
    match want {
        Want::Digest => cache.digest(engine_key).map(ReadOutcome::Digest),
        Want::Record => Record::decode(&cache.record(engine_key)?).ok().map(ReadOutcome::Record),
    }
}

/// Reads this owner's record of `key`, or its digest, from the cache or else from the store.
#[must_use]
pub fn find(ports: Ports<'_>, key: &Key, want: Want) -> ReadOutcome {
    let key = key.engine_key(ports.partition_bits);
    find_cached(ports.meta_cache, &key, want).unwrap_or_else(|| {
        match (ports.meta_cache.load(&key, want, &|| read_encoded(ports.store, &key)), want) {
            (Ok(record), Want::Record) => ReadOutcome::Record(record),
            (Ok(record), Want::Digest) => ReadOutcome::Digest(record.digest()),
            (Err(refused), _) => ReadOutcome::Refused(refused),
        }
    })
}

/// Finds an earlier attempt of a write by its receipt: see [`WriteOutcome::DedupAnswer`].
///
/// [`WriteOutcome::DedupAnswer`]: crate::protocol::message::WriteOutcome::DedupAnswer
pub(super) fn find_attempt(ports: Ports<'_>, job: &ReceiptJob) -> Result<Option<(Dot, Record)>, Refused> {
    let receipt = receipt::find(ports.store, job.id).map_err(|error| refusal(&error))?;
    let Some(Receipt { dot, written, epoch, .. }) = receipt else { return Ok(None) };
    // One batch has stored the receipt and the record, but the cache may not have that record yet.
    let record = read(ports.store, &job.key.engine_key(ports.partition_bits))?;
    // Only the receipt of a put or a delete has an epoch. An operation is a part of all later states.
    let Some(epoch) = epoch else { return Ok(Some((dot, record))) };
    let without_value =
        || Version { dot, written, epoch, expires_ms: 0, digest: 0, value: None, lineage: Lineage::NONE, trail: None };
    let stored = record.versions().iter().find(|version| version.dot == dot).cloned();
    let version = stored.or_else(|| record.superseded().covers(dot).then(without_value));
    Ok(Some((dot, version.map(Record::of).unwrap_or_default())))
}

pub(super) fn read(store: &dyn Store, key: &[u8]) -> Result<Record, Refused> {
    Ok(read_encoded(store, key)?.0)
}

fn read_encoded(store: &dyn Store, key: &[u8]) -> Result<(Record, Bytes), Refused> {
    decode(store.get(Table::Records, key))
}

/// Reads the metadata of records from the cache, and all that it lacks from the store together.
pub(super) fn read_metas(ports: Ports<'_>, keys: &[Bytes]) -> Vec<Result<RecordMeta, Refused>> {
    let (mut positions, mut missing) = (Vec::new(), Vec::new());
    let cached = |(at, key): (usize, &Bytes)| {
        ports.meta_cache.get(key).ok_or_else(|| {
            positions.push(at);
            missing.push(key.clone());
            Refused::Store
        })
    };
    let mut metas: Vec<_> = keys.iter().enumerate().map(cached).collect();
    ports.store.get_each(Table::Records, &missing, &mut |at, stored| {
        let meta = decode(stored).map(|(record, _)| RecordMeta::of(&record));
        metas[positions[at]] = meta.inspect(|meta| ports.meta_cache.put(&missing[at], meta.clone()));
        ControlFlow::Continue(())
    });
    metas
}

fn decode(stored: Result<Option<Bytes>, StoreError>) -> Result<(Record, Bytes), Refused> {
    let encoded = stored.map_err(|error| refusal(&error))?.unwrap_or_default();
    match Record::decode(&encoded) {
        Ok(record) => Ok((record, encoded)),
        Err(DecodeError::FutureFormat(_)) => Err(Refused::Store),
        Err(DecodeError::Malformed | DecodeError::Damaged) => Err(Refused::DamagedRecord),
    }
}
