//! Tests of the errors that requests get in a cluster with regions.

use super::coordinator::{get, put};
use super::solo::{Solo, reply, sends, tag};
use crate::cluster::{Entry, LEVEL, RegionChange, State};
use crate::model::id::NodeId;
use crate::protocol::error::{MissedQuorum, OpError};
use crate::protocol::message::{Message, Tag};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use crate::testing::{LWW, formed, key, non_owner, owners};

/// Five members in one region, of which `restarted` waits for its admission.
fn region_with_restarted(restarted: NodeId) -> State {
    let mut state = State { level: LEVEL, ..formed(5, (3, 2, 2)) };
    let change = RegionChange::Add { name: "eu".into(), nodes: [].into(), is_witness: false, copies: None };
    state.apply(&Entry::Region { change, seen: None }).unwrap();
    state.members.get_mut(&restarted).unwrap().boot_id = 99;
    state
}

#[test]
fn a_restarted_owner_without_neighbors_names_its_restart_only_for_writes() {
    let me = owners(&formed(5, (3, 2, 2)), &key("k"))[0];
    let mut solo = Solo::member(me.0, &region_with_restarted(me));
    for peer in (1..=5).map(NodeId).filter(|peer| *peer != me) {
        solo.link(peer, false);
    }
    assert_eq!(solo.refusal(put("v")), Err(OpError::NoAdmittedOwner));
    let mut out = solo.submit(get());
    out.extend(solo.after(60_000));
    assert!(matches!(reply(&out), Some(Err(OpError::Timeout { write: false, .. }))), "{out:?}");
}

#[test]
fn a_write_that_only_restarted_owners_get_names_their_restart() {
    let plain = formed(5, (3, 2, 2));
    let owner = owners(&plain, &key("k"))[0];
    for me in [owner, non_owner(&plain, &key("k"))] {
        let mut solo = Solo::member(me.0, &region_with_restarted(owner));
        let mut out = solo.submit(put("v"));
        while let Some((to, _)) = sends(&out).pop() {
            out = solo.receive(to, Message::Forwarded { tag: tag(&out), reply: Err(OpError::NotAdmitted) });
        }
        assert_eq!(reply(&out), Some(Err(OpError::NoAdmittedOwner)), "through {me}");
    }
}

/// The regions `eu` and `us`, which both have the keyspace `LWW`, and the witness region of node 7.
fn two_regions() -> State {
    let mut state = State { level: LEVEL, ..formed(3, (3, 2, 2)) };
    state.members = formed(7, (3, 2, 2)).members;
    for (name, nodes) in [("eu", 1..=3), ("us", 4..=6), ("tie", 7..=7)] {
        let (nodes, is_witness) = (nodes.map(NodeId).collect(), name == "tie");
        let change = RegionChange::Add { name: name.into(), nodes, is_witness, copies: None };
        state.apply(&Entry::Region { change, seen: None }).unwrap();
    }
    state.apply(&state.due().unwrap()).unwrap();
    state.keyspaces.get_mut(&LWW).unwrap().n = 6;
    state
}

#[test]
fn a_batch_with_an_unknown_outcome_counts_the_owners_of_its_regions() {
    let delete = Item { key: key("k"), value: None, context: None, expires_ms: None, condition: None };
    let batch = Request::new(Operation::Batch { items: [delete].into() });
    for (reach, needed, owners) in [(Reach::Own, 2, 3), (Reach::All, 4, 6)] {
        assert_eq!(
            Request { reach, ..batch.clone() }.unknown_outcome(&two_regions(), NodeId(4)),
            OpError::Timeout { write: true, acks: 0, needed, owners, hints: 0, missed: MissedQuorum::Unknown }
        );
    }
}

#[test]
fn a_forwarded_request_that_times_out_counts_the_owners_of_its_regions() {
    let state = two_regions();
    for (reach, counts) in [
        (Reach::Own, "3 owners answered in time; the request needs 2."),
        (Reach::All, "6 owners answered in time; the request needs 4."),
    ] {
        let mut solo = Solo::member(7, &state);
        solo.submit(Request { reach, ..put("v") });
        let error = reply(&solo.after(60_000)).unwrap().unwrap_err().to_string();
        assert!(error.starts_with(&format!("this node does not know how many of {counts}")), "{error}");
    }
}

#[test]
fn a_restarted_owner_names_its_restart_if_a_write_is_for_its_earlier_process() {
    let plain = formed(5, (3, 2, 2));
    let (me, from) = (owners(&plain, &key("k"))[0], non_owner(&plain, &key("k")));
    let mut solo = Solo::member(me.0, &region_with_restarted(me));
    let tag = Tag(7);
    let out = solo.receive(from, Message::Forward { tag, request: put("v").into(), remaining_ms: 100 });
    assert_eq!(sends(&out), [(from, Message::Forwarded { tag, reply: Err(OpError::NotAdmitted) })]);
}
