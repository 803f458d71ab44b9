//! Remembers the node that got each of the caller's request ids. Only that node recognizes the retry of a put.

use super::link::Link;
use parking_lot::Mutex;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

/// The client remembers at least this many ids, as a node does by default.
const IDS_MIN: usize = 65_536;

/// The latest request ids, each with the node of its last attempt.
#[derive(Debug, Default)]
pub(crate) struct SentIds(Mutex<Generations>);

/// Both maps lead from the hash of an id to the hash of an address.
#[derive(Debug, Default)]
struct Generations {
    young: HashMap<u64, u64>,
    old: HashMap<u64, u64>,
}

impl SentIds {
    /// Notes an attempt. `id` is `None` if the caller gave none.
    pub(crate) fn record(&self, id: Option<&[u8]>, address: &str) {
        let Some(id) = id else { return };
        let mut ids = self.0.lock();
        if ids.young.len() >= IDS_MIN {
            ids.old = std::mem::take(&mut ids.young);
        }
        ids.young.insert(xxh3_64(id), xxh3_64(address.as_bytes()));
    }

    /// The one of `links` whose node got `id`.
    pub(crate) fn receiver<'a>(&self, id: &[u8], links: &[&'a Link]) -> Option<&'a Link> {
        let id = xxh3_64(id);
        let ids = self.0.lock();
        let address = *ids.young.get(&id).or_else(|| ids.old.get(&id))?;
        links.iter().copied().find(|link| xxh3_64(link.address.as_bytes()) == address)
    }
}
