//! Keeps the progress of scrub across restarts, in [`Table::Meta`].
//!
//! ```text
//! value = u64 end of the last pass, Unix ms | u32 partitions left | u16 partition | u16 bucket, all big-endian
//! ```

use crate::model::id::{BUCKETS, Key, PartitionId, Place};
use crate::port::{Change, Durability, Store, StoreError, Table};
use crate::protocol::job::{Pass, ScrubProgress};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

const KEY: &[u8] = b"scrub";

/// What scrub has stored before a restart.
#[derive(Clone, Debug, Default)]
pub struct StoredScrub {
    /// The records that may lack writes: see [`super::unsure`].
    pub unverified: Vec<Key>,
    pub progress: ScrubProgress,
}

/// Loads what a node's scrub needs at the start. Without readable progress, it begins a new pass.
///
/// # Errors
/// When the store can't read the unverified records.
pub fn load(store: &dyn Store) -> Result<StoredScrub, StoreError> {
    let progress = store.get(Table::Meta, KEY).ok().flatten().and_then(decode).unwrap_or_default();
    Ok(StoredScrub { unverified: super::unsure(store)?, progress })
}

pub(super) fn save(store: &dyn Store, ScrubProgress { pass, ended_ms }: ScrubProgress) -> Result<(), StoreError> {
    let mut value = Vec::from(ended_ms.to_be_bytes());
    if let Some(Pass { next, partitions_left }) = pass {
        value.put_u32(partitions_left as u32);
        value.put_u16(next.partition.0);
        value.put_u16(next.bucket);
    }
    store.apply(alloc::vec![Change::Put { table: Table::Meta, key: KEY.into(), value: value.into() }], Durability::Os)
}

fn decode(mut value: Bytes) -> Option<ScrubProgress> {
    let ended_ms = value.try_get_u64().ok()?;
    let mut pass = || {
        let partitions_left = value.try_get_u32().ok()? as usize;
        let next = Place { partition: PartitionId(value.try_get_u16().ok()?), bucket: value.try_get_u16().ok()? };
        (u32::from(next.bucket) < BUCKETS).then_some(Pass { next, partitions_left })
    };
    Some(ScrubProgress { pass: pass(), ended_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::Read as _;
    use crate::testing::Disk;

    #[test]
    fn the_stored_form_does_not_change() {
        let pass = Pass { next: Place { partition: PartitionId(3), bucket: 4 }, partitions_left: 2 };
        let bytes = [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 0, 3, 0, 4];
        for (pass, length) in [(Some(pass), 16), (None, 8)] {
            let (disk, progress) = (Disk::default(), ScrubProgress { pass, ended_ms: 1 });
            save(&disk, progress).unwrap();
            assert_eq!(disk.get(Table::Meta, b"scrub").unwrap().unwrap(), bytes[..length]);
            assert_eq!(load(&disk).unwrap().progress, progress);
        }
    }
}
