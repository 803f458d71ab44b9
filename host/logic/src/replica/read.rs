//! Reads one record, or its digest, from this node's store.

use super::ports::{MetaCache, Ports};
use crate::model::id::Key;
use crate::model::record::{DecodeError, Record};
use crate::port::{Store, StoreError, Table};
use crate::protocol::message::{ReadOutcome, Refused, Want};

/// Converts a store error into the refusal that is sent to the coordinator.
#[must_use]
pub fn refusal(error: &StoreError) -> Refused {
    match error {
        StoreError::Full(_) => Refused::DiskFull,
        StoreError::Corrupt(_) | StoreError::Fatal(_) | StoreError::Io(_) => Refused::Store,
    }
}

/// Answers a digest read from the metadata cache, without disk access. Returns `None` on a cache miss.
#[must_use]
pub fn cached_digest(meta_cache: &dyn MetaCache, key: &Key, partition_bits: u8) -> Option<ReadOutcome> {
    meta_cache.get(&key.engine_key(partition_bits)).map(|meta| ReadOutcome::Digest(meta.digest))
}

/// Reads this owner's record of `key`, or its digest. A cached digest needs no disk access.
#[must_use]
pub fn find(ports: Ports<'_>, key: &Key, want: Want) -> ReadOutcome {
    let key = key.engine_key(ports.partition_bits);
    let record = || read(ports.store, &key);
    let found = match want {
        Want::Record => record().map(ReadOutcome::Record),
        Want::Digest => ports.meta_cache.digest(&key, &record).map(ReadOutcome::Digest),
    };
    found.unwrap_or_else(ReadOutcome::Refused)
}

pub(super) fn read(store: &dyn Store, key: &[u8]) -> Result<Record, Refused> {
    let bytes = store.get(Table::Records, key).map_err(|error| refusal(&error))?;
    Record::decode(&bytes.unwrap_or_default()).map_err(|error| match error {
        DecodeError::FutureFormat(_) => Refused::Store,
        DecodeError::Malformed | DecodeError::Damaged => Refused::DamagedRecord,
    })
}
