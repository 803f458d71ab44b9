//! Counts the requests and the plugin work of each keyspace, and samples the keys of the requests.
//!
//! Nothing of this appears in `/metrics`: a user who may see the metrics may lack the right to read the keys.

mod conflicts;
mod keys;

pub use conflicts::Conflicts;
pub use keys::{KeySample, busiest, estimate_rates};

use mks_logic::cluster::access::Right;
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::protocol::operation::Operation;
use mks_logic::replica::ConcurrentWrites;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

/// The number of accesses that the first keyspace of a period may keep in its sample. Each further keyspace may keep
/// half as many as the one before. A busy keyspace is usually the first, and can't crowd out the keys of a quiet one.
const SAMPLE_MAX: usize = 128;
/// The number of accesses that every keyspace may keep in its sample.
const SAMPLE_MIN: usize = 4;

/// The requests to one keyspace that this node received from clients.
#[derive(Debug)]
pub struct Requests {
    /// Each key that a range or a scan has found counts as one read.
    pub reads: u64,
    /// Each item of a batch counts as one write.
    pub writes: u64,
    pub keys: KeySample,
}

/// The work of one keyspace's resolver or data type on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PluginWork {
    /// The decisions of the resolver, including those about overwrites.
    pub conflicts: u64,
    /// The writes of this coordinator that became siblings.
    pub concurrent_writes: u64,
    pub time: Duration,
}

impl std::ops::AddAssign for PluginWork {
    fn add_assign(&mut self, other: Self) {
        self.conflicts += other.conflicts;
        self.concurrent_writes += other.concurrent_writes;
        self.time += other.time;
    }
}

/// The traffic between two calls of [`Traffic::take`].
#[derive(Debug, Default)]
pub struct Period {
    pub requests: BTreeMap<KeyspaceId, Requests>,
    pub plugins: BTreeMap<KeyspaceId, PluginWork>,
}

/// Collects the traffic of the current period. The event loop and the disk threads share no lock in it.
#[derive(Debug, Default)]
pub struct Traffic {
    /// The requests, and the state of the random number generator that samples them.
    requests: Mutex<(BTreeMap<KeyspaceId, Requests>, u64)>,
    plugins: Mutex<BTreeMap<KeyspaceId, PluginWork>>,
    pub conflicts: Conflicts,
}

impl Traffic {
    /// Counts an operation that a client has sent to this node, unless only its answer tells how many keys it reads.
    pub fn request(&self, operation: &Operation) {
        let (keyspaces, rng) = &mut *self.requests.lock();
        operation.for_each_access(|access| {
            let Some(key) = access.key else { return };
            let requests = requests_of(keyspaces, access.keyspace);
            let is_read = matches!(access.kind.right(), Right::Read);
            *(if is_read { &mut requests.reads } else { &mut requests.writes }) += 1;
            requests.keys.offer(key, is_read, next_random(rng));
        });
    }

    /// Counts the keys that a range or a scan has found.
    pub fn listed(&self, keyspace: KeyspaceId, keys: u64) {
        requests_of(&mut self.requests.lock().0, keyspace).reads += keys;
    }

    /// Counts calls of a keyspace's resolver or data type.
    pub fn plugin(&self, keyspace: KeyspaceId, work: PluginWork) {
        *self.plugins.lock().entry(keyspace).or_default() += work;
    }

    /// Keeps a conflict as an example, and counts those of its writes that this node, `me`, has coordinated.
    pub fn conflict(&self, me: NodeId, ConcurrentWrites { coordinators, sample }: ConcurrentWrites) {
        let concurrent_writes = coordinators.iter().filter(|node| **node == me).count() as u64;
        self.plugin(sample.key.keyspace, PluginWork { concurrent_writes, ..PluginWork::default() });
        self.conflicts.record(sample);
    }

    /// Ends the current period, and returns its traffic.
    pub fn take(&self) -> Period {
        let requests = take(&mut self.requests.lock().0);
        Period { requests, plugins: take(&mut *self.plugins.lock()) }
    }
}

fn requests_of(keyspaces: &mut BTreeMap<KeyspaceId, Requests>, keyspace: KeyspaceId) -> &mut Requests {
    let capacity = SAMPLE_MAX.unbounded_shr(keyspaces.len() as u32).max(SAMPLE_MIN);
    keyspaces.entry(keyspace).or_insert_with(|| Requests { reads: 0, writes: 0, keys: KeySample::new(capacity) })
}

/// A linear congruential generator with Knuth's constants. It costs one multiplication, and its high bits are uniform.
const fn next_random(state: &mut u64) -> u32 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> u32::BITS) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::Key;
    use mks_proto::v1::BusyKey;

    fn key(keyspace: u32, name: &str) -> Key {
        Key { keyspace: KeyspaceId(keyspace), partition_key: name.to_owned().into(), sort_key: Default::default() }
    }

    fn get(traffic: &Traffic, keyspace: u32, name: &str) {
        traffic.request(&Operation::Get { key: key(keyspace, name) });
    }

    fn keys_of(period: &Period, keyspace: u32) -> Vec<BusyKey> {
        busiest(estimate_rates([&period.requests[&KeyspaceId(keyspace)].keys], 1.0), usize::MAX)
    }

    #[test]
    fn a_light_load_is_counted_exactly() {
        let traffic = Traffic::default();
        ["a", "b", "b"].into_iter().for_each(|name| get(&traffic, 1, name));
        traffic.request(&Operation::Delete { key: key(1, "b") });
        traffic.listed(KeyspaceId(1), 20);
        let period = traffic.take();
        let keys = keys_of(&period, 1);
        let rates: Vec<_> =
            keys.iter().map(|key| (&key.partition_key[..], key.reads_per_second, key.writes_per_second)).collect();
        assert_eq!(rates, [(&b"b"[..], 2.0, 1.0), (&b"a"[..], 1.0, 0.0)]);
        let Requests { reads, writes, .. } = period.requests[&KeyspaceId(1)];
        assert_eq!((reads, writes), (23, 1));
        assert!(traffic.take().requests.is_empty());
    }

    #[test]
    fn only_the_hot_key_of_a_heavy_load_is_reported_even_if_it_comes_last() {
        let traffic = Traffic::default();
        (0..15_000).for_each(|number| get(&traffic, 1, &number.to_string()));
        (0..5_000).for_each(|_| get(&traffic, 1, "hot"));
        let [hot] = &keys_of(&traffic.take(), 1)[..] else { panic!("one key stands out") };
        assert_eq!(hot.partition_key, "hot");
        assert!((3_000.0..7_000.0).contains(&hot.reads_per_second), "{hot:?}");
    }

    #[test]
    fn a_busy_keyspace_does_not_hide_the_keys_of_quiet_ones() {
        let traffic = Traffic::default();
        (0..10_000).for_each(|_| get(&traffic, 1, "busy"));
        (2..100).for_each(|keyspace| get(&traffic, keyspace, "quiet"));
        let period = traffic.take();
        assert!((2..100).all(|keyspace| keys_of(&period, keyspace)[0].partition_key == "quiet"));
    }

    #[test]
    fn a_long_key_is_truncated() {
        let traffic = Traffic::default();
        get(&traffic, 1, &"k".repeat(4_000));
        let keys = keys_of(&traffic.take(), 1);
        assert_eq!((keys[0].partition_key.len(), keys[0].truncated), (128, true));
    }

    #[test]
    fn the_rates_of_one_key_on_several_nodes_are_added() {
        let busy = |name: &'static str, reads_per_second| BusyKey {
            partition_key: name.into(),
            reads_per_second,
            ..BusyKey::default()
        };
        let reported = vec![busy("a", 2.0), busy("b", 3.0), busy("c", 1.0), busy("a", 2.0)];
        assert_eq!(busiest(reported, 2), [busy("a", 4.0), busy("b", 3.0)]);
    }
}
