//! Tests puts, gets, touches and validators in a causal keyspace whose data type has documents. The simulator's plan
//! `documents` covers linearizable ones.

use super::inspectors::{cluster_with, validate};
use crate::model::id::Key;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::port::Role;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{TALLIES, key};
use bytes::Bytes;

fn cluster() -> TestCluster {
    let mut cluster = cluster_with(&Limits::default());
    cluster.state.keyspaces.get_mut(&TALLIES).unwrap().role = Role::DocumentType;
    cluster.publish_state();
    cluster
}

fn document() -> Key {
    Key { keyspace: TALLIES, ..key("k") }
}

fn put(value: &'static str) -> Request {
    Request::new(Operation::Put { key: document(), value: value.into() })
}

fn touch(expires_ms: u64) -> Request {
    Request { expires_ms: Some(expires_ms), ..Request::new(Operation::Touch { key: document() }) }
}

/// The value and its expiry time.
fn get(cluster: &mut TestCluster) -> Option<(Bytes, u64)> {
    let reply = cluster.run(2, Request::new(Operation::Get { key: document() }));
    let Ok(Answer::Found { versions, .. }) = reply else { panic!("{reply:?}") };
    assert!(versions.len() <= 1, "{versions:?}");
    versions.first().map(|version| (version.value.clone().unwrap(), version.expires_ms))
}

#[test]
fn the_retry_of_a_put_does_not_undo_a_later_put() {
    let mut cluster = cluster();
    let first = |retried| Request { request_id: Some(7), retried, ..put("first") };
    cluster.run(1, first(false)).unwrap();
    cluster.run(1, put("second")).unwrap();
    cluster.run(3, first(true)).unwrap();
    assert_eq!(get(&mut cluster), Some(("second".into(), 0)));
}

#[test]
fn a_touch_changes_only_the_lifetime_and_creates_no_value() {
    const LATER_MS: u64 = 1 << 42;
    let mut cluster = cluster();
    drop(cluster.run(1, touch(LATER_MS)));
    assert_eq!(get(&mut cluster), None);
    cluster.run(1, put("value")).unwrap();
    cluster.run(3, touch(LATER_MS)).unwrap();
    assert_eq!(get(&mut cluster), Some(("value".into(), LATER_MS)));
}

#[test]
fn the_validator_judges_the_value_that_a_write_would_leave() {
    let mut cluster = cluster();
    cluster.run(1, put("bad")).unwrap();
    validate(&mut cluster, TALLIES);
    let operation = || Request::new(Operation::Apply { key: document(), operation: "anything".into() });
    for request in [operation(), put("worse")] {
        assert!(matches!(cluster.run(1, request), Err(OpError::ValueRefused { .. })));
    }
    assert_eq!(get(&mut cluster), Some(("bad".into(), 0)));
    cluster.run(1, put("ok")).unwrap();
    cluster.run(1, operation()).unwrap();
}
