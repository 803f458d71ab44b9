//! Tests that a causal keyspace refuses what needs an order: operations with a question, and those of some data types.
//! The tests of `replica::decide` cover linearizable keyspaces.

use crate::cluster::LEVEL;
use crate::model::id::Key;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::port::Role;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{TALLIES, key};
use bytes::Bytes;

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(&Limits::default());
    cluster.state.level = LEVEL;
    cluster.publish_state();
    cluster
}

fn tally() -> Key {
    Key { keyspace: TALLIES, ..key("k") }
}

fn apply() -> Request {
    Request::new(Operation::Apply { key: tally(), operation: "x".into() })
}

fn value(cluster: &mut TestCluster) -> Option<Bytes> {
    match cluster.run(1, Request::new(Operation::View { key: tally(), query: Bytes::new() })) {
        Ok(Answer::Viewed { answer, .. }) => answer,
        reply => panic!("{reply:?}"),
    }
}

#[track_caller]
fn assert_refused(reply: &Reply, remedy: &str) {
    assert!(matches!(reply, Err(OpError::Invalid(text)) if text.contains(remedy)), "{reply:?}");
}

#[test]
fn an_operation_with_a_question_is_refused_and_does_not_count() {
    let mut cluster = cluster();
    for keeps_ttl in [false, true] {
        let asking = Request { question: Some(Bytes::new()), keeps_ttl, ..apply() };
        assert_refused(&cluster.run(1, asking), "--linearizable");
    }
    assert_eq!(value(&mut cluster), None);
}

#[test]
fn a_data_type_that_lacks_its_order_keeps_its_values_but_takes_no_operations() {
    let mut cluster = cluster();
    cluster.run(1, apply()).unwrap();
    let before = value(&mut cluster);
    let keyspace = cluster.state.keyspaces.get_mut(&TALLIES).unwrap();
    (keyspace.resolver, keyspace.role) = ("stock".into(), Role::DocumentType);
    cluster.publish_state();

    for request in [apply(), Request::new(Operation::Put { key: tally(), value: "x".into() })] {
        assert_refused(&cluster.run(2, request), "`mks doctor`");
    }
    assert!(before.is_some() && value(&mut cluster) == before);
    cluster.run(3, Request::new(Operation::Delete { key: tally() })).unwrap();
    assert_eq!(value(&mut cluster), None);
}
