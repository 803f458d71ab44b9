//! Tests the estimation of keyspace sizes, with an in-memory store and a small read budget.

use super::*;
use mks_logic::model::id::{Dot, Epoch};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::{Change, Durability};
use mks_store::{Engine, Options};

const PARTITION_BITS: u8 = 2;
const KEYSPACE: KeyspaceId = KeyspaceId(1);
const SMALL_BUDGET: Cost = Cost { records: 1_000, bytes: 1 << 20 };
const NOW_MS: u64 = 5_000;

/// Builds a record whose value expires at `expires_ms`. Builds a tombstone if `expires_ms` is `None`.
fn record(partition_key: &str, sort_key: u32, expires_ms: Option<u64>) -> Change {
    let sort_key = Bytes::copy_from_slice(&sort_key.to_be_bytes());
    let key = Key { keyspace: KEYSPACE, partition_key: partition_key.to_owned().into(), sort_key };
    let (dot, value) = (Dot { counter: 1, ..Dot::default() }, expires_ms.map(|_| Bytes::from_static(b"value")));
    let (expires_ms, digest) = (expires_ms.unwrap_or(0), value_digest(value.as_deref()));
    let version = Version {
        dot,
        written: Hlc::from_ms(1),
        epoch: Epoch(1),
        expires_ms,
        digest,
        value,
        lineage: Lineage::NONE,
        trail: None,
    };
    Change::Put {
        table: Table::Records,
        key: key.engine_key(PARTITION_BITS).into(),
        value: Record::of(version).encode(),
    }
}

fn small_keys(count: u32) -> impl Iterator<Item = Change> {
    (0..count).map(|index| record(&format!("k{index}"), 0, Some(0)))
}

/// Stores `records`, and estimates the size of their keyspace. The simulated cluster has four partitions, and the node
/// owns `owned` of them, starting at partition 0.
fn sampled(records: impl IntoIterator<Item = Change>, owned: u16) -> (Estimate, Scan) {
    let store = mks_store::open(&Options { engine: Engine::Memory, ..Options::default() }).expect("it needs no disk");
    store.apply(records.into_iter().collect(), Durability::Os).expect("the batch is valid");
    let owned: Vec<_> =
        (0..owned).map(|id| (PartitionId(id), StoredKeyspaces::from([(KEYSPACE, PurgeRule::Latest)]))).collect();
    let mut scan = Scan::new(SMALL_BUDGET, NOW_MS);
    scan.partitions(&*store, &owned).expect("memory is readable");
    (scan.estimates(&owned, 1 << PARTITION_BITS)[&KEYSPACE], scan)
}

#[test]
fn a_small_store_is_counted_exactly() {
    let ended = [record("deleted", 0, None), record("expired", 0, Some(NOW_MS - 1))];
    let (estimate, scan) = sampled(small_keys(10).chain(ended).chain([record("brief", 0, Some(NOW_MS + 9))]), 4);
    assert!(estimate.is_exact && estimate.node == estimate.cluster, "{estimate:?}");
    assert!(estimate.cluster.keys == 11 && estimate.cluster.dead_bytes > 0, "{estimate:?}");
    assert_eq!(scan.next_expiry_ms, NOW_MS + 9);
}

#[test]
fn a_large_store_is_scaled_to_the_node_and_to_the_cluster() {
    let (estimate, scan) = sampled(small_keys(20_000), 2);
    assert!(scan.cost.records < 1_100, "{:?}", scan.cost);
    assert!(!estimate.is_exact && !estimate.is_lower_bound, "{estimate:?}");
    assert!((17_000..23_000).contains(&estimate.cluster.keys), "{estimate:?}");
    assert!((8_500..11_500).contains(&estimate.node.keys), "{estimate:?}");
}

#[test]
fn a_huge_partition_key_is_cut_short_and_reported() {
    let huge = (0..5_000).map(|sort_key| record("huge", sort_key, Some(0)));
    let (estimate, _) = sampled(small_keys(100).chain(huge), 4);
    assert!(estimate.is_lower_bound && !estimate.is_exact, "{estimate:?}");
    assert_eq!(estimate.cluster.keys, 100 + SMALL_BUDGET.records / KEY_SHARE);
}

#[test]
fn data_outside_the_sample_is_noticed_from_the_size_of_the_store() {
    let scan = Scan { cost: SMALL_BUDGET, ..Scan::new(SMALL_BUDGET, NOW_MS) };
    let stats = |records_estimate, disk_bytes| StoreStats { records_estimate, disk_bytes, ..StoreStats::default() };
    assert!(scan.has_missed_data(&stats(1_000_000, 1 << 30), 1, 10));
    assert!(!scan.has_missed_data(&stats(1_000_000, 10 << 20), 1, 10), "the engine may count old versions");
    assert!(!scan.has_missed_data(&stats(1_000_000, 1 << 30), 10, 10), "all buckets were read");
}
