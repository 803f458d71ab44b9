//! Token-aware routing: maps a key to its owners and their connections. Any node serves any key, so a stale route only
//! costs one hop.

use super::link::Link;
use super::region::Home;
use mks_proto::v1::{Key, RingResponse};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A snapshot of the ring, the keyspaces and the connections to the members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Routes {
    pub(crate) stage: Stage,
    /// The seed addresses, followed by those of all other connected members. All are in the client's region.
    pub(crate) addresses: Vec<String>,
    pub(crate) home: Home,
    pub(crate) ring: RingResponse,
    pub(crate) keyspaces: HashMap<String, Placement>,
    /// The open connections, by node id. Members in other regions have none, so they never count as owners.
    pub(crate) links: HashMap<u64, Link>,
    /// Asks the discovery task for an early refresh.
    pub(crate) outdated: Arc<Notify>,
    pub(crate) usage: Arc<Usage>,
    /// Which of the members comes first among equals, so that not all clients choose the same one.
    pub(crate) rotation: usize,
}

/// How far a client is with its first look at the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Stage {
    /// Requests wait, because an address may lead to another region.
    Awaited,
    /// Requests go to the seeds.
    Unknown,
    #[default]
    Known,
}

/// Whether a client has made a request since its last refresh. An idle client does not refresh its routes.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    is_used: AtomicBool,
    became_used: Notify,
}

impl Usage {
    pub(crate) fn note(&self) {
        if !self.is_used.load(Ordering::Relaxed) && !self.is_used.swap(true, Ordering::Relaxed) {
            self.became_used.notify_one();
        }
    }

    /// Waits for a use since the last such wait.
    pub(crate) async fn wait(&self) {
        self.became_used.notified().await;
        self.is_used.store(false, Ordering::Relaxed);
    }
}

/// Whether a keyspace orders all requests for a key, and records the rejection of a retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyspaceKind {
    /// Any keyspace that is not linearizable.
    Plain,
    Linearizable,
}

/// The settings of a keyspace that determine where a request goes: its id, which seeds the hash, N, and its kind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    pub(crate) id: u32,
    pub(crate) copies: usize,
    pub(crate) kind: KeyspaceKind,
}

/// The name of a key's keyspace.
pub(crate) fn keyspace_of(key: &Key) -> &str {
    if key.keyspace.is_empty() { "default" } else { &key.keyspace }
}

/// What all spellings of a key have in common.
pub(crate) fn name_of(key: &Key) -> (&str, &[u8], &[u8]) {
    (keyspace_of(key), &key.partition_key, &key.sort_key)
}

impl Routes {
    /// The connected owners of a key, in the order of the ring.
    pub(crate) fn owners(&self, key: &Key) -> Vec<&Link> {
        let links = self.owner_ids(key).into_iter().flatten().filter_map(|owner| self.links.get(owner));
        links.filter(|link| link.is_open()).collect()
    }

    /// All connected members, in the order of their addresses, rotated.
    pub(crate) fn members(&self) -> Vec<&Link> {
        let mut links: Vec<_> = self.links.values().filter(|link| link.is_open()).collect();
        links.sort_by_cached_key(|link| self.addresses.iter().position(|address| *address == link.address));
        let first = self.rotation.checked_rem(links.len()).unwrap_or(0);
        links.rotate_left(first);
        links
    }

    pub(crate) fn add(&mut self, node: u64, link: Link) {
        if !self.addresses.contains(&link.address) {
            self.addresses.push(link.address.clone());
        }
        self.links.insert(node, link);
    }

    fn owner_ids(&self, key: &Key) -> Option<&[u64]> {
        let placement = self.keyspaces.get(keyspace_of(key))?;
        // The top bits of this hash are the partition. Stored data depends on that, so it never changes.
        let hash = xxh3_64_with_seed(&key.partition_key, placement.id.into());
        let partition = ((u128::from(hash) * u128::from(self.ring.partitions)) >> u64::BITS) as u32;
        let range = self.ring.ranges.get(self.ring.ranges.partition_point(|range| range.last < partition))?;
        let owners = if range.cut_over && !range.next.is_empty() { &range.next } else { &range.owners };
        Some(&owners[..placement.copies.min(owners.len())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request::key;
    use mks_proto::v1::RingRange;

    /// A test in `mks_logic::model::id` asserts that the same key is in partition 189.
    #[test]
    fn a_key_has_the_owners_of_its_partition_and_the_next_ones_after_a_cutover() {
        let range =
            |first, last, owner| RingRange { first, last, owners: vec![owner, 8, 9], next: vec![5], cut_over: false };
        let ranges = vec![range(0, 188, 1), range(189, 189, 2), range(190, 255, 3)];
        let ring = RingResponse { partitions: 256, ranges, ..RingResponse::default() };
        let keyspaces = [("default".to_owned(), Placement { id: 7, copies: 2, kind: KeyspaceKind::Plain })].into();
        let mut routes = Routes { ring, keyspaces, ..Routes::default() };
        assert_eq!(routes.owner_ids(&key("", "user:42")), Some(&[2, 8][..]));
        assert_eq!(routes.owner_ids(&key("unknown", "user:42")), None);
        routes.ring.ranges[1].cut_over = true;
        assert_eq!(routes.owner_ids(&key("default", "user:42")), Some(&[5][..]));
    }
}
