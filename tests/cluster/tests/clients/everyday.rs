//! Scenarios without faults.

use super::driver::{Driver, Key, number};
use super::suite::{CAUSAL, COUNTERS, IDS, LINEARIZABLE, PLAIN, Suite, eventually};
use serde_json::{Value, json};
use std::hash::{BuildHasher as _, RandomState};

const HOUR_MS: u64 = 3_600_000;
const BURST: u64 = 600;
const UPDATES: u64 = 30;
/// More keys than one request takes.
const MANY: usize = 1_100;

pub(super) fn keyspaces_are_created_listed_and_dropped(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(driver.name);
    let create = |linearizable: bool, if_not_exists: bool| {
        key.op_with("create_keyspace", json!({"linearizable": linearizable, "if_not_exists": if_not_exists}))
    };
    let is_listed = || driver.ok(json!({"op": "list_keyspaces"})).as_array().unwrap().contains(&driver.name.into());
    assert_eq!(driver.refusal(key.put("early")), "UNKNOWN_KEYSPACE");
    assert_eq!(driver.refusal(key.op("get")), "UNKNOWN_KEYSPACE");
    assert_eq!(driver.ok(create(true, true)), true);
    suite.runtime.block_on(suite.cluster.wait_same_epoch());
    assert_eq!(driver.ok(create(true, true)), false);
    assert_eq!(driver.refusal(create(true, false)), "EXISTS");
    assert_eq!(driver.refusal(create(false, true)), "EXISTS");
    assert!(is_listed());
    assert_ne!(number(&driver.ok(key.put("value"))), 0, "a linearizable keyspace has revisions");
    driver.ok(key.op("drop_keyspace"));
    eventually("the keyspace is gone", || !is_listed());
}

pub(super) fn values_are_stored_listed_and_deleted(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    assert!(driver.values(&key).is_empty());
    // Clients send a large value in a call of its own.
    for value in ["", "größe \u{1F5DD}\n\0", &"large".repeat(20_000)] {
        driver.ok(key.put(value));
        assert_eq!(driver.values(&key), [value]);
        assert_eq!(suite.observer.values(&key), [value]);
    }
    driver.ok(key.op("delete"));
    assert!(driver.values(&key).is_empty());

    for sort_key in ["b", "c", "a"] {
        driver.ok(key.op_with("put", json!({"sort_key": sort_key, "value": sort_key.to_uppercase()})));
    }
    assert_eq!(driver.ok(key.op("range")), json!(["A", "B", "C"]));
}

pub(super) fn many_keys_are_written_read_and_scanned(_: &Suite, driver: &Driver) {
    let (key, other) = (driver.key_in(PLAIN), driver.key_in(PLAIN));
    let mut names = Vec::from_iter((0..MANY).map(|number| format!("{number:04}")));
    driver.ok(key.op_with("put_many", json!({"sort_keys": names})));
    driver.ok(other.put("another prefix"));
    assert_eq!(driver.ok(key.op("range")), json!(names));
    let mut scanned: Vec<String> = serde_json::from_value(driver.ok(key.op("scan"))).unwrap();
    scanned.sort();
    assert_eq!(scanned, names);

    names.reverse();
    let mut expected = json!(names);
    (names[1], expected[1]) = ("absent".to_owned(), Value::Null);
    assert_eq!(driver.ok(key.op_with("get_many", json!({"sort_keys": names}))), expected);
}

/// Unlike the ids of the libraries, this one has no creation time.
pub(super) fn a_request_id_of_the_caller_works_at_once_and_counts_once(_: &Suite, driver: &Driver) {
    let hasher = RandomState::new();
    let uuid_v4 = |key: &Key| format!("0b6d1c1e-52c4-4a0f-9d57-{:012x}", hasher.hash_one(&key.name) >> 16);
    for key in [driver.key_in(COUNTERS), driver.key_in(IDS)] {
        for _ in 0..2 {
            driver.ok(key.op_with("add", json!({"amount": "5", "request_id": uuid_v4(&key)})));
        }
        assert_eq!(driver.ok(key.op("count")), "5");
    }
    let key = driver.key_in(PLAIN);
    driver.ok(key.put("first"));
    driver.ok(key.op_with("put", json!({"value": "second", "request_id": uuid_v4(&key)})));
    assert_eq!(driver.values(&key), ["second"]);
}

pub(super) fn siblings_are_shown_and_merged(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(CAUSAL);
    driver.ok(key.put("milk"));
    driver.ok(key.put("eggs"));
    assert_eq!(driver.values(&key), ["eggs", "milk"]);
    let context = driver.ok(key.op("get"))["context"].take();
    suite.observer.ok(key.put("tea"));
    driver.ok(key.op_with("put", json!({"value": "both", "context": context})));
    assert_eq!(driver.values(&key), ["both", "tea"]);
}

pub(super) fn conditions_and_updates_are_atomic(_: &Suite, driver: &Driver) {
    let key = driver.key_in(LINEARIZABLE);
    let create = key.op_with("put", json!({"value": "first", "if_absent": true}));
    let revision = driver.ok(create.clone());
    assert_eq!(driver.refusal(create), "CONDITION_FAILED");
    assert_eq!(driver.ok(key.op("get"))["revision"], revision);
    let replace = key.op_with("put", json!({"value": "second", "if_revision": revision}));
    assert!(number(&driver.ok(replace.clone())) > number(&revision));
    assert_eq!(driver.refusal(replace), "CONDITION_FAILED");

    for update in [(); 4].map(|()| driver.send(key.op_with("append", json!({"value": "+"})))) {
        update.ok();
    }
    assert_eq!(driver.values(&key), ["second++++"]);
}

pub(super) fn lifetimes_are_changed_and_kept(_: &Suite, driver: &Driver) {
    let expiry = |key: &Key| driver.ok(key.op("get"))["expires_ms"].as_u64();
    for key in [driver.key_in(PLAIN), driver.key_in(LINEARIZABLE)] {
        let touch = |ttl_ms: Value| driver.ok(key.op_with("touch", json!({"ttl_ms": ttl_ms})));
        assert_eq!(touch(HOUR_MS.into()), false);
        driver.ok(key.op_with("put", json!({"value": "old", "ttl_ms": HOUR_MS})));
        let first = expiry(&key).unwrap();
        driver.ok(key.op_with("put", json!({"value": "new", "keep_ttl": true})));
        assert_eq!(expiry(&key), Some(first));
        assert_eq!(touch((3 * HOUR_MS).into()), true);
        assert!((first + HOUR_MS..first + 3 * HOUR_MS).contains(&expiry(&key).unwrap()));
        assert_eq!(touch(Value::Null), true);
        assert_eq!(expiry(&key), None);
        assert_eq!(driver.values(&key), ["new"]);
        driver.ok(key.op("delete"));
        assert_eq!(touch(HOUR_MS.into()), false);
        assert!(driver.values(&key).is_empty());
    }

    let key = driver.key_in(LINEARIZABLE);
    driver.ok(key.op_with("put", json!({"value": "a", "ttl_ms": HOUR_MS})));
    let first = expiry(&key).unwrap();
    driver.ok(key.op_with("append", json!({"value": "b", "keep_ttl": true})));
    assert_eq!(expiry(&key), Some(first));
    driver.ok(key.op_with("append", json!({"value": "c"})));
    assert_eq!(expiry(&key), Some(first), "an update without a lifetime keeps it too");
    assert_eq!(driver.values(&key), ["abc"]);
}

pub(super) fn counters_return_their_values(_: &Suite, driver: &Driver) {
    let (loose, key) = (driver.key_in(COUNTERS), driver.key_in(IDS));
    for key in [&loose, &key] {
        assert_eq!(driver.ok(key.op("count")), "0");
        driver.ok(key.op_with("add", json!({"amount": "-3"})));
    }
    assert_eq!(driver.ok(key.draw()), "-2");
    // A float can't hold these numbers.
    assert_eq!(driver.ok(key.op_with("add_and_get", json!({"amount": "9007199254740995"}))), "9007199254740993");
    assert_eq!(driver.ok(key.op("count")), "9007199254740993");
    for request in [loose.draw(), loose.op_with("hit", json!({"ttl_ms": 60_000}))] {
        assert_eq!(driver.refusal(request), "INVALID");
    }
    assert_eq!(driver.ok(loose.op("count")), "-3");
}

/// A key remembers only 256 writes.
pub(super) fn a_burst_on_one_key_succeeds(_: &Suite, driver: &Driver) {
    let key = driver.key_in(IDS);
    let draws = Vec::from_iter((0..BURST).map(|_| driver.send(key.draw())));
    let mut ids = Vec::from_iter(draws.into_iter().map(|draw| number(&draw.ok())));
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=BURST));
}

pub(super) fn concurrent_updates_take_a_few_attempts_each(_: &Suite, driver: &Driver) {
    let key = driver.key_in(LINEARIZABLE);
    let updates = Vec::from_iter((0..UPDATES).map(|_| driver.send(key.op_with("append", json!({"value": "+"})))));
    let attempts: u64 = updates.into_iter().map(|update| update.ok().as_u64().unwrap()).sum();
    assert_eq!(driver.values(&key), ["+".repeat(UPDATES as usize)]);
    assert!(attempts <= 4 * UPDATES, "{UPDATES} updates took {attempts} attempts");
}
