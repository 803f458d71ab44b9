//! Scenarios for the choice of a node.
//!
//! On a busy machine any node may seem slow, and a client rightly avoids it. So these scenarios wait for a series of
//! requests that all go to the expected nodes. A series is too long to pass by chance.

use super::driver::{Driver, Key};
use super::suite::{NODES, ONE_COPY, PLAIN, Suite, eventually};
use mks_client::Retry;
use mks_client::v1::RingRequest;
use mks_logic::model::id::{self, KeyspaceId};
use serde_json::{Value, json};
use std::time::Duration;

const SLOW: Duration = Duration::from_millis(200);

fn vectors() -> Vec<Value> {
    serde_json::from_str(include_str!("../../../clients/routing.json")).unwrap()
}

#[test]
fn nodes_place_the_keys_of_the_test_vectors_as_the_rules_say() {
    for vector in vectors() {
        let field = |name: &str| vector[name].as_u64().unwrap();
        let key = id::Key {
            keyspace: KeyspaceId(field("keyspace_id").try_into().unwrap()),
            partition_key: vector["partition_key"].as_str().unwrap().to_owned().into(),
            sort_key: "has no effect".into(),
        };
        let place = key.place(field("partitions").ilog2().try_into().unwrap());
        assert_eq!(u64::from(place.partition.0), field("partition"), "{vector}");
        let hash = u128::from_str_radix(vector["hash"].as_str().unwrap(), 16).unwrap();
        assert_eq!((hash * u128::from(field("partitions"))) >> 64, u128::from(field("partition")), "{vector}");
    }
}

/// Asks a node for the first owner of a key.
fn first_owner(suite: &Suite, key: &Key) -> u64 {
    let request = &RingRequest { key: Some(mks_client::key(&key.keyspace, key.name.clone())) };
    let client = suite.cluster.node(3).client();
    let ring = client.admin(Retry::Read, |mut admin| async move { admin.ring(request.clone()).await });
    suite.runtime.block_on(ring).unwrap().ranges[0].owners[0]
}

/// A new key whose first owner is this node.
pub(super) fn key_on(suite: &Suite, keyspace: &str, node: u64) -> Key {
    std::iter::repeat_with(|| suite.observer.key_in(keyspace)).find(|key| first_owner(suite, key) == node).unwrap()
}

/// Whether a get and a put of the key both go to this node first.
fn goes_to(suite: &Suite, driver: &Driver, key: &Key, node: u64) -> bool {
    [key.op("get"), key.op_with("put", json!({"value": "", "idempotent": true}))].into_iter().all(|mut request| {
        let mark = driver.mark();
        request["sort_key"] = mark.as_str().into();
        driver.ok(request);
        suite.traffic.receivers(&mark).first() == Some(&node)
    })
}

/// Uses the keys of the test vectors, because the hash has other code for each range of lengths.
pub(super) fn requests_go_to_owners(suite: &Suite, driver: &Driver) {
    let with_owner = |vector: Value| {
        let key = Key { keyspace: ONE_COPY.into(), name: vector["partition_key"].as_str().unwrap().into() };
        (first_owner(suite, &key), key)
    };
    let keys: Vec<_> = vectors().into_iter().map(with_owner).collect();
    assert!(NODES.iter().all(|node| keys.iter().any(|(owner, _)| owner == node)), "a node owns none of the keys");
    for series in keys.chunks(7) {
        eventually("requests go to owners", || series.iter().all(|(owner, key)| goes_to(suite, driver, key, *owner)));
    }
}

/// Waits until the client has a connection to each node.
pub(super) fn all_nodes_are_used(suite: &Suite, driver: &Driver) {
    for node in NODES {
        let key = key_on(suite, ONE_COPY, node);
        eventually(&format!("the client uses node {node}"), || goes_to(suite, driver, &key, node));
    }
}

/// Makes all other nodes slow, and waits until each client prefers `fast`.
pub(super) fn requests_avoid_slow_nodes(suite: &Suite, fast: u64) {
    for node in NODES {
        suite.traffic.set_delay(node, if node == fast { Duration::ZERO } else { SLOW });
    }
    suite.each(|suite, driver| {
        eventually("requests avoid slow nodes", || {
            (0..10).all(|_| goes_to(suite, driver, &driver.key_in(PLAIN), fast))
        });
    });
}

pub(super) fn end_delays(suite: &Suite) {
    for node in NODES {
        suite.traffic.set_delay(node, Duration::ZERO);
    }
}
