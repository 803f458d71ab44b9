//! Remembers the destination of each of the caller's request ids: the address of a node, or the name of a region.
//! That node recognizes a retry soonest, and with any form of id. Only that region has the receipt of an operation.

use super::link::Link;
use parking_lot::Mutex;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

/// The client remembers at least this many ids, as a node does by default.
const IDS_MIN: usize = 65_536;

/// The latest request ids, each with the destination of its last attempt.
#[derive(Debug, Default)]
pub(crate) struct SentIds(Mutex<Generations>);

/// Both maps lead from the hash of an id to the hash of a destination.
#[derive(Debug, Default)]
struct Generations {
    young: HashMap<u64, u64>,
    old: HashMap<u64, u64>,
}

impl SentIds {
    /// Notes an attempt. `id` is `None` if the caller gave none.
    pub(crate) fn record(&self, id: Option<&[u8]>, destination: &str) {
        let Some(id) = id else { return };
        let mut ids = self.0.lock();
        if ids.young.len() >= IDS_MIN {
            ids.old = std::mem::take(&mut ids.young);
        }
        ids.young.insert(xxh3_64(id), xxh3_64(destination.as_bytes()));
    }

    /// The one of `links` whose node got `id`.
    pub(crate) fn receiver<'a>(&self, id: &[u8], links: &[&'a Link]) -> Option<&'a Link> {
        let address = self.latest(id)?;
        links.iter().copied().find(|link| xxh3_64(link.address.as_bytes()) == address)
    }

    /// Whether the last attempt with `id` was recorded with this destination.
    pub(crate) fn went_to(&self, id: &[u8], destination: &str) -> bool {
        self.latest(id) == Some(xxh3_64(destination.as_bytes()))
    }

    fn latest(&self, id: &[u8]) -> Option<u64> {
        let id = xxh3_64(id);
        let ids = self.0.lock();
        ids.young.get(&id).or_else(|| ids.old.get(&id)).copied()
    }
}
