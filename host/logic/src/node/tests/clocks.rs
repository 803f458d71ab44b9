//! Claims about clocks that are wrong, and about clocks that were set back.

use super::solo::{Solo, own_write, reply, sends, stamp, tag, write_of};
use crate::model::id::{Epoch, NodeId};
use crate::model::time::{AHEAD_MAX_MS, Clocks, Hlc};
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::Job;
use crate::protocol::message::{Message, Refused, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{formed, key, version};
use bytes::Bytes;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const HOUR_MS: u64 = 3_600_000;

fn put(name: &str) -> Request {
    Request::new(Operation::Put { key: key(name), value: Bytes::from_static(b"v") })
}

/// Node 1 of three, all of them owners, majorities needed.
fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

/// A peer's hybrid clock is ahead by this much, and its wall clock is right.
fn ahead(solo: &mut Solo, peer: NodeId, by_ms: u64) {
    let wall_ms = solo.now.wall_ms;
    solo.feed(Input::Clock { from: peer, clock: Clocks { hybrid: Hlc::from_ms(wall_ms + by_ms), wall_ms } });
}

/// What this node answers a fresh write of node 2 that is stamped so far ahead; `None`: its disk gets it.
fn refusal(solo: &mut Solo, ahead_ms: u64, clock: Clocks) -> Option<WriteOutcome> {
    let version = version(2, 1, Hlc::from_ms(solo.now.wall_ms + ahead_ms), Some("v"));
    let mut message = write_of(&key("k"), version, true);
    if let Message::Write { table, .. } = &mut message {
        *table = solo.node.state.table_digest();
    }
    match &solo.feed(Input::Peer { from: N2, clock, message })[..] {
        [Effect::Disk(Job::Write(_))] => None,
        [Effect::Send { message: Message::Written { outcome, .. }, .. }] => Some(outcome.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn writes_go_on_above_the_clocks_after_all_of_them_were_set_back() {
    let mut solo = solo();
    solo.now.wall_ms += 2 * HOUR_MS;
    let clock = Clocks { hybrid: stamp(2 * HOUR_MS), wall_ms: solo.now.wall_ms };
    for from in [N2, N3] {
        solo.feed(Input::Clock { from, clock });
    }
    let (_, before) = own_write(&solo.ask(put("k")));
    assert!(before.written >= stamp(2 * HOUR_MS));

    solo.now.wall_ms -= 2 * HOUR_MS;
    let off = solo.refusal(put("k"));
    assert_eq!(off, Err(OpError::ClockOff { offset_ms: -2 * HOUR_MS as i64 }), "it has not heard the others since");
    ahead(&mut solo, N2, 2 * HOUR_MS);
    ahead(&mut solo, N3, 2 * HOUR_MS);
    assert_eq!(solo.node.clock_off(solo.now), None);
    let (_, after) = own_write(&solo.ask(put("k")));
    assert!(after.written > before.written);
    let clock = Clocks { hybrid: after.written, wall_ms: solo.now.wall_ms };
    assert_eq!(refusal(&mut solo, 2 * HOUR_MS, clock), None);
}

#[test]
fn a_node_that_starts_after_clocks_were_set_back_follows_the_others() {
    let mut solo = solo();
    ahead(&mut solo, N2, 2 * HOUR_MS);
    assert!(own_write(&solo.ask(put("k"))).1.written > stamp(2 * HOUR_MS));
}

#[test]
fn one_wrong_clock_takes_no_other_node_into_the_future() {
    let mut solo = solo();
    let clock = stamp(2 * HOUR_MS).into();
    assert_eq!(refusal(&mut solo, 2 * HOUR_MS, clock), Some(WriteOutcome::Refused(Refused::StampFromFuture)));
    assert!(own_write(&solo.ask(put("k"))).1.written < stamp(1_000));
    // Its clock is right again, and nothing was stamped meanwhile.
    ahead(&mut solo, N2, 0);
    assert!(own_write(&solo.ask(put("k"))).1.written < stamp(1_000));
}

#[test]
fn a_key_that_was_written_years_ahead_is_written_above_that_and_no_other_key_is() {
    let mut solo = solo();
    let latest = stamp(10 * 365 * AHEAD_MAX_MS);
    let out = solo.ask(put("k"));
    let again = solo.written(N2, tag(&out), WriteOutcome::StaleStamp { latest });
    assert!(own_write(&again).1.written > latest);
    assert_eq!(sends(&again).len(), 2, "every owner gets the new version");
    assert!(own_write(&solo.ask(put("other"))).1.written < stamp(1_000));
    assert_eq!(refusal(&mut solo, 10 * 365 * AHEAD_MAX_MS, stamp(0).into()), None, "as an owner it takes such a write");
}

#[test]
fn an_attempt_in_another_epoch_or_of_a_retry_has_a_later_timestamp_than_the_one_before() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let request = Request { request_id: Some(7), ..put("k") };
    let out = solo.ask(request.clone());
    // Further ahead than this node's clock follows.
    let latest = stamp(2 * AHEAD_MAX_MS);
    let first = solo.written(N2, tag(&out), WriteOutcome::StaleStamp { latest });
    solo.written(N2, tag(&first), WriteOutcome::StaleEpoch { current: Epoch(4) });
    state.epoch = Epoch(4);
    let second = solo.learn(&state);
    assert!(own_write(&second).1.written > own_write(&first).1.written);

    assert!(matches!(reply(&solo.after(60_000)), Some(Err(OpError::Timeout { .. }))));
    state.epoch = Epoch(8);
    solo.learn(&state);
    let third = solo.ask(request);
    assert!(own_write(&third).1.written > own_write(&second).1.written);
}

#[test]
fn a_timestamp_that_leaves_no_room_above_it_is_one_owners_trouble() {
    let mut solo = solo();
    let out = solo.ask(put("k"));
    solo.held_here(&out);
    let latest = Hlc(u64::MAX);
    assert_eq!(reply(&solo.written(N2, tag(&out), WriteOutcome::StaleStamp { latest })), None);
    assert!(matches!(reply(&solo.written(N3, tag(&out), WriteOutcome::Held)), Some(Ok(_))));
    let beyond = Hlc::LAST.ms() + 1 - solo.now.wall_ms;
    let refused = refusal(&mut solo, beyond, stamp(0).into());
    assert_eq!(refused, Some(WriteOutcome::Refused(Refused::StampFromFuture)));
}

#[test]
fn nodes_that_write_above_the_same_timestamp_get_different_ones() {
    let written = [1, 2, 3].map(|me| {
        let mut solo = Solo::member(me, &formed(3, (3, 2, 2)));
        let out = solo.ask(put("k"));
        let peer = if me == 2 { N3 } else { N2 };
        let again = solo.written(peer, tag(&out), WriteOutcome::StaleStamp { latest: stamp(HOUR_MS) });
        own_write(&again).1.written
    });
    assert!(written[0] != written[1] && written[1] != written[2] && written[0] != written[2], "{written:?}");
}

#[test]
fn a_lifetime_counts_from_the_wall_clock() {
    let mut solo = solo();
    ahead(&mut solo, N2, 2 * HOUR_MS);
    let out = solo.ask(Request { ttl_ms: Some(60_000), ..put("k") });
    let (_, version) = own_write(&out);
    assert_eq!(version.expires_ms, solo.now.wall_ms + 60_000);
    let again = solo.written(N2, tag(&out), WriteOutcome::StaleStamp { latest: stamp(3 * HOUR_MS) });
    assert_eq!(own_write(&again).1.expires_ms, version.expires_ms);
}

#[test]
fn a_write_that_is_stamped_again_after_the_clock_was_set_wrong_stays_near() {
    let mut solo = solo();
    let out = solo.ask(put("k"));
    solo.now.wall_ms += 2 * HOUR_MS;
    let clock = Clocks { hybrid: stamp(7), wall_ms: stamp(0).ms() };
    let message = Message::Written { tag: tag(&out), outcome: WriteOutcome::StaleStamp { latest: stamp(5) } };
    let again = solo.feed(Input::Peer { from: N2, clock, message });
    let written = own_write(&again).1.written;
    assert!(written > stamp(7) && written < stamp(1_000), "{written:?}");
}
