//! Tests of clock skew, and of clocks that were set back.

use super::solo::{Solo, own_write, reply, sends, tag, timestamp, write_of};
use crate::model::id::{Epoch, NodeId};
use crate::model::time::{AHEAD_MAX_MS, Clocks, Hlc};
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::Job;
use crate::protocol::message::{Message, Refused, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::WriteOrigin;
use crate::testing::{formed, key, version};
use bytes::Bytes;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const HOUR_MS: u64 = 3_600_000;

fn put(name: &str) -> Request {
    Request::new(Operation::Put { key: key(name), value: Bytes::from_static(b"v") })
}

/// Node 1 of three, with N = 3 and R = W = 2.
fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

/// Feeds the node under test a fake clock reading from `peer`. The hybrid clock is `by_ms` ahead, and the wall clock is
/// correct.
fn ahead(solo: &mut Solo, peer: NodeId, by_ms: u64) {
    let wall_ms = solo.now.wall_ms;
    solo.feed(Input::Clock { from: peer, clock: Clocks { hybrid: Hlc::from_ms(wall_ms + by_ms), wall_ms } });
}

/// Sends a client's write from node 2 with a timestamp `ahead_ms` in the future. Returns the refusal, if any.
fn refusal(solo: &mut Solo, ahead_ms: u64, clock: Clocks) -> Option<WriteOutcome> {
    let version = version(2, 1, Hlc::from_ms(solo.now.wall_ms + ahead_ms), Some("v"));
    let mut message = write_of(&key("k"), version, WriteOrigin::Client);
    if let Message::Write { ring_digest, .. } = &mut message {
        *ring_digest = solo.node.view.state.ring_digest();
    }
    match &solo.feed(Input::Peer { from: N2, clock, message })[..] {
        [Effect::Disk(Job::Write(_))] => None,
        [Effect::Send { message: Message::Written { outcome, .. }, .. }] => Some(outcome.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn timestamps_keep_rising_after_all_clocks_were_set_back() {
    let mut solo = solo();
    solo.now.wall_ms += 2 * HOUR_MS;
    let clock = Clocks { hybrid: timestamp(2 * HOUR_MS), wall_ms: solo.now.wall_ms };
    for from in [N2, N3] {
        solo.feed(Input::Clock { from, clock });
    }
    let (_, before) = own_write(&solo.submit(put("k")));
    assert!(before.written >= timestamp(2 * HOUR_MS));

    solo.now.wall_ms -= 2 * HOUR_MS;
    let off = solo.refusal(put("k"));
    assert_eq!(off, Err(OpError::ClockOff { offset_ms: -2 * HOUR_MS as i64 }), "it has the peers' old clocks");
    ahead(&mut solo, N2, 2 * HOUR_MS);
    ahead(&mut solo, N3, 2 * HOUR_MS);
    assert_eq!(solo.node.clock_off(solo.now), None);
    let (_, after) = own_write(&solo.submit(put("k")));
    assert!(after.written > before.written);
    let clock = Clocks { hybrid: after.written, wall_ms: solo.now.wall_ms };
    assert_eq!(refusal(&mut solo, 2 * HOUR_MS, clock), None);
}

#[test]
fn a_node_that_starts_after_clocks_were_set_back_follows_the_others() {
    let mut solo = solo();
    ahead(&mut solo, N2, 2 * HOUR_MS);
    assert!(own_write(&solo.submit(put("k"))).1.written > timestamp(2 * HOUR_MS));
}

#[test]
fn one_wrong_clock_does_not_move_other_nodes_into_the_future() {
    let mut solo = solo();
    let clock = timestamp(2 * HOUR_MS).into();
    assert_eq!(refusal(&mut solo, 2 * HOUR_MS, clock), Some(WriteOutcome::Refused(Refused::TimestampFromFuture)));
    assert!(own_write(&solo.submit(put("k"))).1.written < timestamp(1_000));
    // Node 2's clock is correct again. This node's timestamps must not reflect the two hours by which node 2 was ahead.
    ahead(&mut solo, N2, 0);
    assert!(own_write(&solo.submit(put("k"))).1.written < timestamp(1_000));
}

#[test]
fn a_timestamp_years_ahead_affects_only_its_own_key() {
    let mut solo = solo();
    let latest = timestamp(10 * 365 * AHEAD_MAX_MS);
    let out = solo.submit(put("k"));
    let again = solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest });
    assert!(own_write(&again).1.written > latest);
    assert_eq!(sends(&again).len(), 2, "every owner gets the new version");
    assert!(own_write(&solo.submit(put("other"))).1.written < timestamp(1_000));
    assert_eq!(refusal(&mut solo, 10 * 365 * AHEAD_MAX_MS, timestamp(0).into()), None, "an owner accepts such a write");
}

#[test]
fn each_attempt_of_a_write_has_a_later_timestamp_than_the_previous_one() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let out = solo.submit(put("k"));
    // An owner refuses the write, and reports a stored timestamp far in the future. This node does not advance its
    // clock that far.
    let latest = timestamp(2 * AHEAD_MAX_MS);
    let first = solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest });
    solo.written(N2, tag(&first), WriteOutcome::StaleEpoch { current: Epoch(4) });
    state.epoch = Epoch(4);
    let second = solo.set_state(&state);
    assert!(own_write(&second).1.written > own_write(&first).1.written);
}

#[test]
fn the_maximum_timestamp_on_one_owner_counts_as_its_refusal() {
    let mut solo = solo();
    let out = solo.submit(put("k"));
    solo.store_local(&out);
    let latest = Hlc(u64::MAX);
    assert_eq!(reply(&solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest })), None);
    assert!(matches!(reply(&solo.written(N3, tag(&out), WriteOutcome::Stored)), Some(Ok(_))));
    let beyond = Hlc::LAST.ms() + 1 - solo.now.wall_ms;
    let refused = refusal(&mut solo, beyond, timestamp(0).into());
    assert_eq!(refused, Some(WriteOutcome::Refused(Refused::TimestampFromFuture)));
}

#[test]
fn nodes_that_write_above_the_same_timestamp_get_different_ones() {
    let written = [1, 2, 3].map(|me| {
        let mut solo = Solo::member(me, &formed(3, (3, 2, 2)));
        let out = solo.submit(put("k"));
        let peer = if me == 2 { N3 } else { N2 };
        let again = solo.written(peer, tag(&out), WriteOutcome::StaleTimestamp { latest: timestamp(HOUR_MS) });
        own_write(&again).1.written
    });
    assert!(written[0] != written[1] && written[1] != written[2] && written[0] != written[2], "{written:?}");
}

#[test]
fn a_ttl_counts_from_the_wall_clock() {
    let mut solo = solo();
    ahead(&mut solo, N2, 2 * HOUR_MS);
    let out = solo.submit(Request { ttl_ms: Some(60_000), ..put("k") });
    let (_, version) = own_write(&out);
    assert_eq!(version.expires_ms, solo.now.wall_ms + 60_000);
    let again = solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest: timestamp(3 * HOUR_MS) });
    assert_eq!(own_write(&again).1.expires_ms, version.expires_ms);
}

#[test]
fn a_retimestamped_write_ignores_a_wall_clock_that_has_jumped() {
    let mut solo = solo();
    let out = solo.submit(put("k"));
    solo.now.wall_ms += 2 * HOUR_MS;
    let clock = Clocks { hybrid: timestamp(7), wall_ms: timestamp(0).ms() };
    let message = Message::Written { tag: tag(&out), outcome: WriteOutcome::StaleTimestamp { latest: timestamp(5) } };
    let again = solo.feed(Input::Peer { from: N2, clock, message });
    let written = own_write(&again).1.written;
    assert!(written > timestamp(7) && written < timestamp(1_000), "{written:?}");
}
