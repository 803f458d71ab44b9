//! Tests the requests for a partition that has lost acknowledged writes.

use super::list::{all, note};
use crate::cluster::{Entry, LEVEL, Loss};
use crate::model::id::KeyspaceId;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::error::OpError;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{LWW, PARTITION_BITS, TALLIES, key};

/// A cluster in which the partition of the notes has a loss.
fn with_loss(keyspace: KeyspaceId) -> TestCluster {
    let mut cluster = TestCluster::new(&Limits::default());
    let partitions = [note(keyspace, "").place(PARTITION_BITS).partition].into();
    cluster.state.level = LEVEL;
    cluster.state.losses.open.insert(keyspace, Loss { partitions, ..Loss::default() });
    cluster.publish_state();
    cluster
}

fn get() -> Request {
    Request::new(Operation::Get { key: note(LWW, "a") })
}

fn put() -> Request {
    Request::new(Operation::Put { key: note(LWW, "a"), value: "new".into() })
}

#[test]
fn requests_that_need_the_latest_value_fail_until_the_loss_is_accepted() {
    let requests = [
        (LWW, get()),
        (LWW, Request { quorum: Some(3), ..get() }),
        (LWW, Request::new(Operation::List(all(LWW)))),
        (LWW, Request { keeps_ttl: true, ..put() }),
        (LWW, Request { ttl_ms: Some(1_000), ..Request::new(Operation::Touch { key: note(LWW, "a") }) }),
        (TALLIES, Request::new(Operation::View { key: note(TALLIES, "a"), query: "".into() })),
        (TALLIES, Request::new(Operation::Apply { key: note(TALLIES, "a"), operation: "1".into() })),
    ];
    for (keyspace, request) in requests {
        let mut cluster = with_loss(keyspace);
        let keyspace = cluster.state.keyspaces[&keyspace].name.clone();
        let lost = Err(OpError::DataLost { keyspace: keyspace.clone() });
        assert_eq!(cluster.run(1, request.clone()), lost, "{request:?}");
        cluster.apply(&Entry::AcceptLoss { keyspace, seen: None });
        assert_ne!(cluster.run(1, request.clone()), lost, "{request:?}");
    }
}

#[test]
fn blind_writes_reads_of_one_owner_and_other_partitions_go_on() {
    let mut cluster = with_loss(LWW);
    let mut keys = ["a", "b", "c", "d"].map(key).into_iter();
    let elsewhere = keys.find(|key| !cluster.state.losses.include((LWW, key.place(PARTITION_BITS).partition)));
    for request in [
        put(),
        Request { quorum: Some(1), ..get() },
        Request { quorum: Some(1), ..Request::new(Operation::List(all(LWW))) },
        Request::new(Operation::Delete { key: note(LWW, "a") }),
        Request::new(Operation::Get { key: elsewhere.unwrap() }),
    ] {
        cluster.run(1, request).unwrap();
    }
}

#[test]
fn a_keyspace_whose_quorums_need_not_overlap_goes_on() {
    let mut cluster = with_loss(LWW);
    cluster.state.keyspaces.get_mut(&LWW).unwrap().r = 1;
    cluster.publish_state();
    cluster.run(1, get()).unwrap();
}
