//! Scenarios in which a node gets a request, and the connection breaks before the client has the answer.

use super::driver::{Driver, Key, Pending, number};
use super::locks::lock;
use super::suite::{CAUSAL, COUNTERS, IDS, LINEARIZABLE, PLAIN, Suite, eventually};
use serde_json::{Value, json};

/// Sends a request, and withholds its answer. The connection breaks when `meanwhile` has returned.
pub(super) fn lose_answer(suite: &Suite, driver: &Driver, request: Value, meanwhile: impl FnOnce()) -> Pending {
    let mark = request["key"].as_str().unwrap().to_owned();
    let before = suite.traffic.receivers(&mark).len();
    let _withheld = suite.traffic.lose_answer(&mark);
    let pending = driver.send(request);
    eventually("a node has the request", || suite.traffic.receivers(&mark).len() > before);
    meanwhile();
    pending
}

fn wait_for_addition(suite: &Suite, key: &Key) {
    eventually("the addition is stored", || suite.observer.ok(key.op("count")) != "0");
}

pub(super) fn a_read_is_repeated(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    suite.observer.ok(key.put("value"));
    assert_eq!(lose_answer(suite, driver, key.op("get"), || ()).ok()["values"], json!(["value"]));
}

pub(super) fn an_addition_counts_once(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(COUNTERS);
    lose_answer(suite, driver, key.op_with("add", json!({"amount": "5"})), || wait_for_addition(suite, &key)).ok();
    assert_eq!(suite.observer.ok(key.op("count")), "5");
    let key = driver.key_in(IDS);
    driver.ok(key.op_with("add", json!({"amount": "5"})));
    let hit = lose_answer(suite, driver, key.op_with("hit", json!({"ttl_ms": 1})), || {
        eventually("the hit is stored, and has not shortened the lifetime", || {
            suite.observer.ok(key.op("count")) == "6"
        });
    });
    assert_eq!(hit.ok(), "6");
}

pub(super) fn an_id_is_that_of_the_first_attempt(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(IDS);
    let id = lose_answer(suite, driver, key.draw(), || {
        wait_for_addition(suite, &key);
        assert_eq!(suite.observer.ok(key.draw()), "2");
    });
    assert_eq!(id.ok(), "1");
    assert_eq!(driver.ok(key.draw()), "3");
}

pub(super) fn a_conditional_put_learns_that_it_has_won(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(LINEARIZABLE);
    let request = key.op_with("put", json!({"value": "first", "if_absent": true}));
    let mut revision = Value::Null;
    let put = lose_answer(suite, driver, request, || {
        eventually("the put is stored", || suite.observer.values(&key) == ["first"]);
        revision = suite.observer.ok(key.op("get"))["revision"].take();
        suite.observer.ok(key.put("later"));
    });
    assert_eq!(put.ok(), revision);
    assert_eq!(suite.observer.values(&key), ["later"]);
}

fn wait_for_value(suite: &Suite, key: &Key, value: &str) {
    eventually("the put is stored", || suite.observer.values(key) == [value]);
}

/// The client's own earlier put is no reason for an unknown outcome.
pub(super) fn a_plain_put_is_retried(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    driver.ok(key.put("first"));
    lose_answer(suite, driver, key.put("second"), || ()).ok();
    assert!(suite.traffic.receivers(&key.name).len() > 2);
    assert_eq!(suite.observer.values(&key), ["second"]);
}

pub(super) fn a_batch_is_retried(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    let is_stored = || suite.observer.ok(key.op("range")) == json!(["a"]);
    let batch = key.op_with("put_many", json!({"sort_keys": ["a"]}));
    lose_answer(suite, driver, batch, || eventually("the batch is stored", is_stored)).ok();
    assert!(is_stored());
}

/// Loses the answer to `put`, which stores "first". Another client replaces that value before the connection breaks.
fn overtake(suite: &Suite, driver: &Driver, key: &Key, put: Value) -> Pending {
    lose_answer(suite, driver, put, || {
        wait_for_value(suite, key, "first");
        suite.observer.ok(key.put("later"));
    })
}

pub(super) fn a_retry_spares_a_later_put(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    if let Err(error) = overtake(suite, driver, &key, key.put("first")).wait() {
        assert!(error["reason"] == "OUTCOME_UNKNOWN" && error["may_have_happened"] == true, "{error}");
    }
    assert_eq!(suite.observer.values(&key), ["later"]);
}

pub(super) fn an_idempotent_put_succeeds_beside_another_writer(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(PLAIN);
    overtake(suite, driver, &key, key.op_with("put", json!({"value": "first", "idempotent": true}))).ok();
}

pub(super) fn a_causal_put_leaves_one_sibling(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(CAUSAL);
    lose_answer(suite, driver, key.put("first"), || wait_for_value(suite, &key, "first")).ok();
    assert_eq!(suite.observer.values(&key), ["first"]);
}

pub(super) fn a_lock_is_acquired_and_released(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(LINEARIZABLE);
    let is_free = || suite.observer.values(&key).is_empty();
    let token = lose_answer(suite, driver, lock(&key, false), || eventually("the lock is taken", || !is_free())).ok();
    assert_eq!(token, suite.observer.ok(key.op("get"))["revision"]);

    let release = lose_answer(suite, driver, key.op("unlock"), || {
        assert!(number(&suite.observer.ok(lock(&key, true))) > number(&token));
    });
    release.ok();
    // This fails if the retry has removed the next holder's lock.
    suite.observer.ok(key.op("unlock"));
}
