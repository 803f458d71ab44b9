//! A node forwards a request only to an owner whose release supports all of the request.

use super::solo::{Solo, reply, sends};
use crate::model::id::NodeId;
use crate::model::time::Hlc;
use crate::protocol::error::OpError;
use crate::protocol::event::Input;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{PARTITION_BITS, formed, key};

/// Creates a cluster of two nodes at feature level 0. Returns node 1, the id of node 2, and a get request. Only node 2
/// owns the requested key.
fn non_owner() -> (Solo, NodeId, Request) {
    let state = formed(2, (1, 1, 1));
    let owners = |key: &crate::model::id::Key| state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace).all();
    let key = (0..).map(|number| key(&number.to_string())).find(|key| owners(key)[..] == [NodeId(2)]).unwrap();
    (Solo::joining(NodeId(1), &state), NodeId(2), Request::new(Operation::Get { key }))
}

#[test]
fn a_session_token_is_forwarded_only_to_an_owner_that_reports_support() {
    let (mut solo, owner, plain) = non_owner();
    let with_token = Request { session: Some(Box::default()), ..plain.clone() };
    assert_eq!(sends(&solo.submit(plain)).len(), 1, "every release supports a plain get");
    assert_eq!(solo.refusal(with_token.clone()), Err(OpError::NoOwner), "the owner's release is unknown");
    solo.feed(Input::Supports { peer: owner, level: 0 });
    assert_eq!(solo.refusal(with_token.clone()), Err(OpError::NotUpgraded { nodes: vec![owner] }));
    solo.feed(Input::Supports { peer: owner, level: 1 });
    assert_eq!(sends(&solo.submit(with_token)).len(), 1);
}

#[test]
fn after_a_broken_link_an_owners_level_is_trusted_only_after_its_next_frame() {
    let (mut solo, owner, plain) = non_owner();
    let with_token = Request { session: Some(Box::default()), ..plain };
    solo.feed(Input::Supports { peer: owner, level: 1 });
    solo.link(owner, false);
    solo.link(owner, true);
    assert_eq!(reply(&solo.submit(with_token.clone())), Some(Err(OpError::NoOwner)), "it may run an older release");
    solo.feed(Input::Clock { from: owner, clock: Hlc::from_ms(solo.now.wall_ms).into() });
    assert_eq!(sends(&solo.submit(with_token)).len(), 1);
}
