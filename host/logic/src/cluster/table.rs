//! One number for all that says whom a request goes to: nodes that are in the same epoch have the same one.

use super::{Copies, State};
use crate::model::id::KeyspaceId;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// See [`State::table_digest`]. Four bytes: it shall show a fault, and nobody makes one up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TableDigest(pub u32);

impl State {
    /// Hash of who owns what, and how many of them must answer, in both tables where there are two. It reads them all:
    /// once for each epoch, and never for a request.
    ///
    /// Which partitions are cut over is not part of it: that goes on within an epoch, and nodes hear of it one by one.
    #[must_use]
    pub fn table_digest(&self) -> TableDigest {
        let next = self.change.as_ref().map(|change| &change.next);
        let mut words = Vec::from([self.cluster as u64]);
        for ring in self.ring.iter().chain(next) {
            words.push(u64::from(ring.width()));
            words.extend(ring.iter().flat_map(|(_, owners)| owners).map(|owner| owner.0));
        }
        let mut copies = |id: KeyspaceId, Copies { n, r, w }| {
            words.push(u64::from(id.0) << 32 | u64::from(u32::from_be_bytes([0, n, r, w])));
        };
        self.keyspaces.iter().for_each(|(id, keyspace)| copies(*id, keyspace.copies()));
        // What there shall be follows what there is, so that the ids say which is which.
        self.change.iter().flat_map(|change| &change.copies).for_each(|(id, then)| copies(*id, *then));
        let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        TableDigest(xxh3_64(&bytes) as u32)
    }
}
