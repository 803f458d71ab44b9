//! Writes that arrive late keep their place in the order of their key.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::node::test_cluster::Town;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::Message;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::key;
use alloc::collections::VecDeque;

const LATE: NodeId = NodeId(3);

/// Messages in flight: from, to, what.
type Wire = VecDeque<(NodeId, NodeId, Message)>;

impl Town {
    /// A client asks a node; messages wait on the wire.
    fn ask(&mut self, node: u64, ticket: u64, request: Request) {
        self.now.wall_ms += 1;
        self.now.mono_us += 1_000;
        self.feed(NodeId(node), Input::Client { ticket: Ticket(ticket), request });
    }

    /// Takes the writes for one node off the wire and delivers the rest.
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
        self.ask(node, ticket, Request { quorum: Some(2), ..Request::new(Operation::Get { key: key("k") }) });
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

/// `A` is stored by nodes 1 and 2 and read; `B` replaces it on all three.
fn overwritten(deadline_ms: u64) -> (Town, Wire) {
    let mut town = Town::new(&Limits::default());
    town.ask(1, 1, put("A", deadline_ms));
    let late = town.deliver_but(LATE);
    assert_eq!((late.len(), town.reply(1)), (1, None), "two of three do not make W = 3");
    assert_eq!(town.read(2, 2), b"A");
    town.ask(2, 3, put("B", 10_000));
    town.deliver();
    assert!(matches!(town.reply(3), Some(Ok(Answer::Written { acks: 3, .. }))), "{:?}", town.reply(3));
    (town, late)
}

#[test]
fn a_write_that_was_read_and_replaced_does_not_come_back_with_the_last_replica() {
    let (mut town, late) = overwritten(10_000);
    town.wire.extend(late);
    town.deliver();
    assert!(matches!(town.reply(1), Some(Ok(Answer::Written { acks: 3, .. }))), "{:?}", town.reply(1));
    for (node, ticket) in [(1, 4), (2, 5), (3, 6)] {
        assert_eq!(town.read(node, ticket), b"B", "node {node}");
    }
}

#[test]
fn a_retry_of_such_a_write_does_not_bring_it_back_either() {
    let (mut town, _) = overwritten(200);
    town.pass(300);
    assert!(matches!(town.reply(1), Some(Err(_))), "{:?}", town.reply(1));
    town.ask(1, 4, put("A", 10_000));
    town.deliver();
    assert!(matches!(town.reply(4), Some(Ok(Answer::Written { acks: 3, .. }))), "{:?}", town.reply(4));
    assert_eq!(town.read(3, 5), b"B");
}
