//! A digest of everything that decides how requests are routed. Nodes in the same epoch must have equal digests.

use crate::cluster::{Copies, State};
use crate::model::id::KeyspaceId;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// A hash of the ring and of all N, R and W settings. Four bytes suffice, because it detects faults and not forgery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RingDigest(pub u32);

impl State {
    /// Hashes the current and the next ring, and N, R and W of all keyspaces. This reads both rings completely, so call
    /// it once per epoch and never per request.
    ///
    /// The hash ignores whether reads of a moving partition have switched to its new owners. That switch happens within
    /// an epoch, and at different times on different nodes.
    #[must_use]
    pub fn ring_digest(&self) -> RingDigest {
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
        // Also hash the pending changes of N, R or W. They need no separator, because they start with a repeated
        // keyspace id.
        self.change.iter().flat_map(|change| &change.copies).for_each(|(id, then)| copies(*id, *then));
        let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        RingDigest(xxh3_64(&bytes) as u32)
    }
}
