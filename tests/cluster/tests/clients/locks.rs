//! Scenarios for locks.

use super::driver::{Driver, Key, number};
use super::suite::{LINEARIZABLE, Suite, eventually};
use serde_json::{Value, json};

/// No scenario lasts until the first renewal of such a lock.
const LONG_TTL_MS: u64 = 3_600_000;
/// Such a lock is renewed every 20 s, and a renewal may take 40 s.
const RENEWED_TTL_MS: u64 = 60_000;

/// The request for a lock that is never renewed.
pub(super) fn lock(key: &Key, wait: bool) -> Value {
    key.op_with("lock", json!({"ttl_ms": LONG_TTL_MS, "wait": wait}))
}

/// Hands a lock from each library to the next one.
pub(super) fn all_clients_share_one_lock(suite: &Suite) {
    let mut holder = &suite.observer;
    let key = holder.key_in(LINEARIZABLE);
    let mut token = number(&holder.ok(lock(&key, false)));
    for driver in &suite.drivers {
        assert_eq!(driver.ok(lock(&key, false)), Value::Null, "{} took the lock of {}", driver.name, holder.name);
        let requests = || suite.traffic.receivers(&key.name).len();
        let before = requests();
        let waiting = driver.send(lock(&key, true));
        eventually("the client has asked for the lock again", || requests() >= before + 2);
        holder.ok(key.op("unlock"));
        let next = number(&waiting.ok());
        assert!(next > token, "the fencing token of {} is not above that of {}", driver.name, holder.name);
        token = next;
        holder = driver;
    }
    holder.ok(key.op("unlock"));
    assert!(suite.observer.values(&key).is_empty());
}

pub(super) fn a_release_reports_a_loss_and_spares_the_next_holder(suite: &Suite, driver: &Driver) {
    let key = driver.key_in(LINEARIZABLE);
    driver.ok(lock(&key, true));
    suite.observer.ok(key.put("the next holder"));
    assert_eq!(driver.send(key.op("unlock")).error()["reason"], "LOCK_LOST");
    assert_eq!(suite.observer.values(&key), ["the next holder"]);
}

/// Two locks that a client has acquired before nodes fail.
pub(super) struct Locks {
    kept: Key,
    first_expiry: u64,
    deleted: Key,
}

pub(super) fn acquire_two_and_lose_one(suite: &Suite, driver: &Driver) -> Locks {
    let [kept, deleted] = [(); 2].map(|()| driver.key_in(LINEARIZABLE));
    for key in [&kept, &deleted] {
        driver.ok(key.op_with("lock", json!({"ttl_ms": RENEWED_TTL_MS, "wait": true})));
    }
    suite.observer.ok(deleted.op("delete"));
    let first_expiry = expiry(suite, &kept);
    Locks { kept, first_expiry, deleted }
}

fn expiry(suite: &Suite, key: &Key) -> u64 {
    suite.observer.ok(key.op("get"))["expires_ms"].as_u64().expect("the lock exists, and has a lifetime")
}

impl Locks {
    pub(super) fn assert_renewed_and_lost(&self, suite: &Suite, driver: &Driver) {
        let name = driver.name;
        eventually(&format!("{name} renews its lock"), || expiry(suite, &self.kept) > self.first_expiry);
        eventually(&format!("{name} notices the loss"), || driver.ok(self.deleted.op("held")) == false);
        assert!(suite.observer.values(&self.deleted).is_empty(), "{name} has written a lost lock again");
        assert_eq!(driver.ok(self.kept.op("held")), true, "{name}");
        driver.ok(self.kept.op("unlock"));
    }
}
