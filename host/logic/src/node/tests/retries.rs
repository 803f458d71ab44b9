//! Tests of requests that a client, a forwarding node or a coordinator sends again.

use super::solo::{Solo, own_read, own_write, reply, sends, tag};
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::record::Record;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, Outcome};
use crate::protocol::message::{Message, ReadOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::allocated;
use crate::testing::{CARTS, done, formed, key, non_owner};

fn put(key: Key, value: &'static str) -> Request {
    let request = Request::new(Operation::Put { key, value: value.into() });
    Request { request_id: Some(5), deadline_ms: Some(100), ..request }
}

/// A client retries a put with a causal context that covers the dot of the first attempt. The retry needs a new dot:
/// with the old dot, the put would supersede itself.
#[test]
fn a_retry_whose_context_covers_the_first_attempt_overwrites_it() {
    let mut solo = Solo::member(1, &formed(3, (3, 2, 2)));
    let cart = Key { keyspace: CARTS, ..key("cart") };
    let sent = solo.submit(put(cart.clone(), "v"));
    solo.feed(done(own_write(&sent).0, Outcome::Written(allocated(40, 0))));
    assert!(matches!(reply(&solo.after(101)), Some(Err(OpError::Timeout { acks: 1, .. }))));
    let first = Dot { node: NodeId(1), incarnation: Incarnation(1), counter: 40 };
    let context: Context = [first].into_iter().collect();
    let out = solo.retry_without_receipt(Request { context: Some(context.clone()), ..put(cart, "v") });
    assert_eq!(own_write(&out).1.dot.counter, 0, "the retry gets a new dot");
    assert!(matches!(&out[0], Effect::Disk(Job::Write(job)) if job.write.superseded == context), "{out:?}");
}

#[test]
fn a_write_is_forwarded_to_the_next_owner_if_the_first_cannot_coordinate() {
    let state = formed(5, (3, 2, 2));
    for local_error in [OpError::ClockOff { offset_ms: 900 }, OpError::NotAdmitted] {
        let mut solo = Solo::member(non_owner(&state, &key("k")).0, &state);
        let out = solo.submit(put(key("k"), "v"));
        let first = sends(&out)[0].0;
        let out = solo.receive(first, Message::Forwarded { tag: tag(&out), reply: Err(local_error) });
        let [(second, Message::Forward { .. })] = &sends(&out)[..] else { panic!("{out:?}") };
        assert_ne!(first, *second);
    }
}

/// The forwarding node must resend the read, because the owner's reply may have been lost with the old connection.
#[test]
fn a_read_is_forwarded_again_when_the_owner_reconnects() {
    let state = formed(5, (3, 2, 2));
    let mut solo = Solo::joining(non_owner(&state, &key("k")), &state);
    let asked = sends(&solo.submit(Request::new(Operation::Get { key: key("k") }))).remove(0);
    let again = sends(&solo.link(asked.0, true));
    let ([(to, Message::Forward { tag: second, .. })], Message::Forward { tag: first, .. }) = (&again[..], &asked.1)
    else {
        panic!("{again:?}")
    };
    assert_eq!((*to, second), (asked.0, first));
    let sent = sends(&solo.submit(put(key("k"), "v"))).remove(0).0;
    assert!(
        !sends(&solo.link(sent, true))
            .iter()
            .any(|(_, message)| { matches!(message, Message::Forward { request, .. } if !request.operation.reads()) })
    );
}

/// Tests that the coordinator restarts a read if the epoch advances twice during the read and the keyspace's R grows.
/// The answers so far may no longer form a quorum.
#[test]
fn a_read_restarts_if_its_quorum_may_have_grown() {
    let mut state = formed(5, (5, 2, 4));
    let mut solo = Solo::member(1, &state);
    let out = solo.submit(Request::new(Operation::Get { key: key("k") }));
    let [(peer, _)] = sends(&out)[..] else { panic!("{out:?}") };
    solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(Record::default()))));
    state.epoch = Epoch(state.epoch.0 + 2);
    state.keyspaces.values_mut().for_each(|keyspace| (keyspace.r, keyspace.w) = (3, 3));
    solo.set_state(&state);
    let out = solo.found(peer, tag(&out), ReadOutcome::Digest(Record::default().digest()));
    assert_eq!((reply(&out), sends(&out).len()), (None, 2), "{out:?}");
}
