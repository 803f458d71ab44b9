//! Tests operations with a question in a causal keyspace. The tests of `replica::decide` cover linearizable ones.

use crate::cluster::LEVEL;
use crate::model::id::Key;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::Answer;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{TALLIES, key};
use bytes::Bytes;

#[test]
fn an_answer_has_its_operation_once_until_the_value_is_deleted() {
    // The retry cache keeps only the short answer.
    for bytes in [1, 2_000] {
        let mut cluster = TestCluster::new(&Limits::default());
        cluster.state.level = LEVEL;
        cluster.publish_state();
        let key = Key { keyspace: TALLIES, ..key("k") };
        let apply = Request::new(Operation::Apply { key: key.clone(), operation: "x".repeat(bytes).into() });
        let attempt = |retried| Request { question: Some(Bytes::new()), request_id: Some(7), retried, ..apply.clone() };
        for (node, retried) in [(1, false), (1, true), (2, true)] {
            let reply = cluster.run(node, attempt(retried));
            let Ok(Answer::Applied { answer: Some(answer), .. }) = reply else { panic!("{reply:?}") };
            assert_eq!(str::from_utf8(&answer).unwrap().matches('x').count(), bytes);
        }
        cluster.run(1, Request::new(Operation::Delete { key })).unwrap();
        assert_eq!(cluster.run(3, attempt(true)), Ok(Answer::Viewed { answer: None, revision: None, expires_ms: 0 }));
    }
}
