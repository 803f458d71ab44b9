//! Tests that a write that reaches a replica late does not overwrite a newer write of the same key.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::Message;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::key;
use alloc::collections::VecDeque;

const LATE: NodeId = NodeId(3);

/// Messages in flight: sender, receiver and message.
type Wire = VecDeque<(NodeId, NodeId, Message)>;

impl TestCluster {
    /// Submits a client request to a node, without delivering the resulting messages.
    fn submit(&mut self, node: u64, ticket: u64, request: Request) {
        self.now.wall_ms += 1;
        self.now.mono_us += 1_000;
        self.feed(NodeId(node), Input::Client { ticket: Ticket(ticket), request });
    }

    /// Delivers all pending messages except the writes addressed to node `late`. Returns those writes, so that the test
    /// can deliver them later.
    fn deliver_but(&mut self, late: NodeId) -> Wire {
        let is_late =
            |(_, to, message): &(NodeId, NodeId, Message)| *to == late && matches!(message, Message::Write { .. });
        let (kept, rest) = core::mem::take(&mut self.wire).into_iter().partition(is_late);
        self.wire = rest;
        self.deliver();
        kept
    }

    fn reply(&self, ticket: u64) -> Option<&Reply> {
        self.replies.iter().find(|(of, _)| *of == Ticket(ticket)).map(|(_, reply)| reply)
    }

    fn read(&mut self, node: u64, ticket: u64) -> Vec<u8> {
        self.submit(node, ticket, Request { quorum: Some(2), ..Request::new(Operation::Get { key: key("k") }) });
        self.deliver();
        match self.reply(ticket) {
            Some(Ok(Answer::Found { versions, .. })) => versions[0].value.clone().unwrap_or_default().to_vec(),
            other => panic!("{other:?}"),
        }
    }
}

fn put(value: &'static str, deadline_ms: u64) -> Request {
    let operation = Operation::Put { key: key("k"), value: value.into() };
    let request_id = Some(u128::from(value.as_bytes()[0]));
    Request { quorum: Some(3), deadline_ms: Some(deadline_ms), request_id, ..Request::new(operation) }
}

/// Writes `A`, but holds back its message to node 3. Then reads `A`, and overwrites it with `B` on all three nodes.
/// Returns the cluster and the held-back message.
fn overwritten(deadline_ms: u64) -> (TestCluster, Wire) {
    let mut cluster = TestCluster::new(&Limits::default());
    cluster.submit(1, 1, put("A", deadline_ms));
    let late = cluster.deliver_but(LATE);
    assert_eq!((late.len(), cluster.reply(1)), (1, None), "two of three do not make W = 3");
    assert_eq!(cluster.read(2, 2), b"A");
    cluster.submit(2, 3, put("B", 10_000));
    cluster.deliver();
    assert!(matches!(cluster.reply(3), Some(Ok(Answer::Written { acks: 3, .. }))), "{:?}", cluster.reply(3));
    (cluster, late)
}

#[test]
fn an_overwritten_value_does_not_return_when_it_reaches_the_last_replica() {
    let (mut cluster, late) = overwritten(10_000);
    cluster.wire.extend(late);
    cluster.deliver();
    assert!(matches!(cluster.reply(1), Some(Ok(Answer::Written { acks: 3, .. }))), "{:?}", cluster.reply(1));
    for (node, ticket) in [(1, 4), (2, 5), (3, 6)] {
        assert_eq!(cluster.read(node, ticket), b"B", "node {node}");
    }
}

#[test]
fn an_overwritten_value_does_not_return_when_its_write_is_retried() {
    let (mut cluster, _) = overwritten(200);
    cluster.advance(300);
    assert!(matches!(cluster.reply(1), Some(Err(_))), "{:?}", cluster.reply(1));
    cluster.submit(1, 4, put("A", 10_000));
    cluster.deliver();
    assert!(matches!(cluster.reply(4), Some(Err(OpError::Overtaken))), "{:?}", cluster.reply(4));
    assert_eq!(cluster.read(3, 5), b"B");
}
