//! Finds the records with an intent or a note when a node starts.

use crate::index::expiry;
use crate::model::id::{Key, PartitionId};
use crate::model::version::Version;
use crate::port::{Store, StoreError, Table};
use crate::replica::read::read;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// Returns the keys on which a transaction has not finished, with their versions. It leaves damaged records to scrub.
///
/// # Errors
/// When the store can't read its index.
pub fn load_unsettled(store: &dyn Store, partition_bits: u8) -> Result<Vec<(Key, Version)>, StoreError> {
    let mut listed = Vec::new();
    for partition in 0..1_u32 << partition_bits {
        let (start, end) = expiry::unsettled_span(PartitionId(partition as u16));
        store.scan(Table::Digests, &start, Some(&end), &mut |entry, _| {
            listed.extend(expiry::read_entry_key(entry).map(|(_, engine_key)| engine_key.to_vec()));
            ControlFlow::Continue(())
        })?;
    }
    let load = |engine_key: Vec<u8>| {
        let version = read(store, &engine_key).ok()?.into_versions().pop()?;
        Key::from_engine_key(&engine_key).filter(|_| version.holds().is_unsettled()).map(|key| (key, version))
    };
    Ok(listed.into_iter().filter_map(load).collect())
}
