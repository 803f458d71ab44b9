//! Reads one record, or its digest, from this node's store.

use super::ports::{Outlines, Ports};
use crate::model::id::Key;
use crate::model::record::{DecodeError, Record};
use crate::port::{Store, StoreError, Table};
use crate::protocol::message::{ReadOutcome, Refused, Want};

/// How a peer hears of a store's error.
#[must_use]
pub fn refusal(error: &StoreError) -> Refused {
    match error {
        StoreError::Full(_) => Refused::DiskFull,
        StoreError::Corrupt(_) | StoreError::Fatal(_) | StoreError::Io(_) => Refused::Store,
    }
}

/// The digest of what this owner holds of `key`, where that takes no disk.
#[must_use]
pub fn remembered(outlines: &dyn Outlines, key: &Key, partition_bits: u8) -> Option<ReadOutcome> {
    outlines.get(&key.engine_key(partition_bits)).map(|outline| ReadOutcome::Digest(outline.digest))
}

/// What this owner holds of `key`. A digest that is remembered costs no disk.
#[must_use]
pub fn find(ports: Ports<'_>, key: &Key, want: Want) -> ReadOutcome {
    let key = key.engine_key(ports.partition_bits);
    let record = || read(ports.store, &key);
    let found = match want {
        Want::Record => record().map(ReadOutcome::Record),
        Want::Digest => ports.outlines.digest(&key, &record).map(ReadOutcome::Digest),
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
