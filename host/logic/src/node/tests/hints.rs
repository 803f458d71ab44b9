//! Tests of hinted handoff.

use super::solo::{Solo, reply, sends, tag, timestamp};
use crate::model::id::{Epoch, NodeId};
use crate::model::limits::Limits;
use crate::model::version::Version;
use crate::node::HintDropped;
use crate::port::{Change, Durability, Store, StoreError, Table};
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::{HintWork, Job, Outcome};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica::hint;
use crate::testing::{Disk, PARTITION_BITS, done, formed, key};
use bytes::Bytes;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const STORED: WriteOutcome = WriteOutcome::Stored;
const BUSY: WriteOutcome = WriteOutcome::Refused(Refused::Busy);

fn put(value: &str) -> Request {
    Request::new(Operation::Put { key: key("k"), value: Bytes::copy_from_slice(value.as_bytes()) })
}

/// Node 1 of a cluster of three nodes, with an in-memory disk for its hints.
struct Fixture {
    solo: Solo,
    disk: Disk,
}

impl Fixture {
    fn new(limits: Limits) -> Self {
        Self { solo: Solo::bounded(1, &formed(3, (3, 2, 2)), limits), disk: Disk::default() }
    }

    /// Executes the hint reads and writes among `effects` on the test's store. Returns the node's other effects.
    fn work(&mut self, effects: Vec<Effect>) -> Vec<Effect> {
        let mut others = Vec::new();
        for effect in effects {
            let Effect::Disk(Job::Hint(job)) = effect else {
                others.push(effect);
                continue;
            };
            let outcome = hint::work(&self.disk, std::slice::from_ref(&job)).remove(0);
            let out = self.solo.feed(done(job.job, Outcome::Hinted(outcome)));
            others.extend(self.work(out));
        }
        others
    }

    /// Runs a put that nodes 1 and 2 acknowledge.
    fn put(&mut self, value: &str) -> (Tag, Vec<Effect>) {
        let out = self.solo.submit(put(value));
        self.solo.store_local(&out);
        let won = self.solo.written(N2, tag(&out), STORED);
        assert!(reply(&won).is_some());
        (tag(&out), self.work(won))
    }

    /// Runs puts while node 3 is down, so that each leaves a hint.
    fn with_hints(limits: Limits, values: &[&str]) -> Self {
        let mut fixture = Self::new(limits);
        fixture.solo.link(N3, false);
        values.iter().for_each(|value| drop(fixture.put(value)));
        fixture
    }

    fn link(&mut self, up: bool) -> Vec<(Tag, Version)> {
        let out = self.solo.link(N3, up);
        hinted(&self.work(out))
    }

    fn answer(&mut self, tag: Tag, outcome: WriteOutcome) -> Vec<(Tag, Version)> {
        let out = self.solo.written(N3, tag, outcome);
        hinted(&self.work(out))
    }

    fn after(&mut self, ms: u64) -> Vec<(Tag, Version)> {
        let out = self.solo.after(ms);
        hinted(&self.work(out))
    }

    fn pending(&self) -> u64 {
        self.solo.node.hints().map(|(owner, pending)| if owner == N3 { pending.count } else { panic!("{owner}") }).sum()
    }

    fn dropped(&self, why: HintDropped) -> u64 {
        self.solo.node.stats().hints_dropped[why as usize]
    }
}

/// Extracts the hints that the node sent to node 3.
fn hinted(effects: &[Effect]) -> Vec<(Tag, Version)> {
    let hint = |(to, message)| match message {
        Message::Write { tag, write: Write { version, origin, durability, .. }, .. } => {
            assert_eq!((to, origin, durability), (N3, WriteOrigin::Repair, Durability::Sync));
            (tag, version)
        }
        other => panic!("{other:?}"),
    };
    sends(effects).into_iter().map(hint).collect()
}

fn values(hints: &[(Tag, Version)]) -> Vec<&[u8]> {
    hints.iter().map(|(_, version)| version.value.as_deref().unwrap()).collect()
}

#[test]
fn a_put_that_all_owners_acknowledge_leaves_no_hint() {
    let mut fixture = Fixture::new(Limits::default());
    let out = fixture.solo.submit(put("v"));
    let mut after = fixture.solo.store_local(&out);
    after.extend(fixture.solo.written(N2, tag(&out), STORED));
    after.extend(fixture.solo.written(N3, tag(&out), STORED));
    assert!(matches!(after[..], [Effect::Reply { .. }]), "{after:?}");
    assert!(fixture.solo.is_quiet() && fixture.disk.stats().batches == 0);
}

#[test]
fn an_owner_that_was_down_gets_its_hints_in_order() {
    let mut fixture = Fixture::with_hints(Limits::default(), &["1", "2", "3"]);
    assert_eq!((fixture.pending(), fixture.disk.hints().len(), fixture.disk.stats().fsyncs), (3, 3, 0));
    assert!(fixture.solo.is_quiet(), "no write lingers for an owner that is down");
    let sent = fixture.link(true);
    assert_eq!(values(&sent), [b"1", b"2", b"3"]);
    for (tag, _) in &sent {
        assert_eq!((fixture.pending(), fixture.disk.hints().len()), (3, 3), "kept until all are acknowledged");
        assert_eq!(fixture.answer(*tag, STORED), []);
    }
    assert!(fixture.disk.hints().is_empty() && fixture.pending() == 0);
    let stats = fixture.solo.node.stats();
    assert_eq!((stats.hints_kept, stats.hints_replayed, stats.hints_dropped), (3, 3, [0; 5]));
}

#[test]
fn hints_whose_answers_may_be_lost_are_sent_again_at_once() {
    let mut fixture = Fixture::with_hints(Limits::default(), &["1", "2"]);
    let sent = fixture.link(true);
    assert_eq!(fixture.answer(sent[0].0, STORED), []);
    let out = fixture.solo.feed(Input::Arrived { peer: N3 });
    let again = hinted(&fixture.work(out));
    assert_eq!(values(&again), [b"2"]);
    assert_eq!(fixture.answer(again[0].0, STORED), []);
    assert_eq!(fixture.pending(), 0);
}

#[test]
fn a_slow_owner_gets_a_hint_after_the_linger_time() {
    let mut fixture = Fixture::new(Limits::default());
    let (first, _) = fixture.put("late");
    let (second, _) = fixture.put("in time");
    assert_eq!(fixture.after(Limits::default().hint_after_ms - 1), []);
    fixture.solo.written(N3, second, STORED);
    fixture.after(1);
    assert_eq!((fixture.pending(), fixture.solo.is_quiet()), (1, true));
    assert_eq!(fixture.solo.written(N3, first, STORED), [], "a late ack does not cancel the hint");
    assert_eq!(values(&fixture.after(Limits::default().hint_retry_ms)), [b"late"]);
}

#[test]
fn beyond_the_linger_limit_a_write_is_hinted_at_once() {
    let mut fixture = Fixture::new(Limits { lingering_max: 1, ..Limits::default() });
    fixture.put("lingers");
    assert_eq!(fixture.pending(), 0);
    fixture.put("does not");
    assert_eq!(fixture.pending(), 1);
}

#[test]
fn a_temporary_refusal_leaves_a_hint_and_a_permanent_one_does_not() {
    for (refused, pending) in [(Refused::Busy, 1), (Refused::DiskFull, 1), (Refused::Store, 1), (Refused::NotOwner, 0)]
    {
        let mut fixture = Fixture::new(Limits::default());
        let (tag, _) = fixture.put("v");
        fixture.answer(tag, WriteOutcome::Refused(refused));
        assert_eq!((fixture.pending(), fixture.solo.is_quiet()), (pending, true), "{refused}");
    }
}

#[test]
fn a_write_that_an_owner_finds_stale_after_the_reply_is_resent_as_a_repair() {
    for refusal in
        [WriteOutcome::StaleTimestamp { latest: timestamp(9) }, WriteOutcome::StaleEpoch { current: Epoch(9) }]
    {
        let mut fixture = Fixture::new(Limits::default());
        let (tag, _) = fixture.put("v");
        let out = fixture.solo.written(N3, tag, refusal);
        let [(N3, Message::Write { tag: again, write: Write { origin: WriteOrigin::Repair, .. }, .. })] =
            sends(&out)[..]
        else {
            panic!("{out:?}")
        };
        fixture.answer(again, STORED);
        assert_eq!((fixture.pending(), fixture.solo.is_quiet()), (0, true));
    }
}

#[test]
fn a_timed_out_write_is_hinted_and_a_failed_one_without_acks_is_not() {
    let mut fixture = Fixture::new(Limits::default());
    let out = fixture.solo.submit(Request { quorum: Some(3), deadline_ms: Some(100), ..put("v") });
    fixture.solo.store_local(&out);
    fixture.solo.written(N2, tag(&out), STORED);
    fixture.after(100);
    assert_eq!(fixture.pending(), 1);
    let mut fixture = Fixture::new(Limits::default());
    let out = fixture.solo.submit(put("v"));
    fixture.solo.written(N2, tag(&out), BUSY);
    let out = fixture.solo.written(N3, tag(&out), BUSY);
    assert!(matches!(out[..], [Effect::Reply { .. }]), "{out:?}");
}

#[test]
fn hints_are_bounded_in_bytes_and_dropped_ones_need_anti_entropy() {
    let all = Fixture::with_hints(Limits::default(), &["1"]).solo.node.hints().next().unwrap().1.bytes;
    for limits in [
        Limits { hint_bytes_per_owner_max: 2 * all, ..Limits::default() },
        Limits { hint_bytes_max: 2 * all, ..Limits::default() },
    ] {
        let mut fixture = Fixture::with_hints(limits, &["1", "2", "3", "4"]);
        assert_eq!((fixture.pending(), fixture.disk.hints().len(), fixture.dropped(HintDropped::NoSpace)), (2, 2, 2));
        let needs_sync = fixture.solo.node.take_needs_sync();
        let place = (N3, key("k").place(PARTITION_BITS).partition, Epoch(1));
        assert_eq!((needs_sync.places.into_iter().collect::<Vec<_>>(), needs_sync.everything), (vec![place], false));
        assert!(fixture.solo.node.take_needs_sync().places.is_empty(), "reported once");
    }
    let limits = Limits { hint_bytes_max: 0, needs_sync_max: 0, ..Limits::default() };
    assert!(Fixture::with_hints(limits, &["1"]).solo.node.take_needs_sync().everything);
}

#[test]
fn only_one_window_is_in_flight_and_a_busy_owner_gets_a_pause() {
    let limits = Limits { hint_window_max: 2, ..Limits::default() };
    let mut fixture = Fixture::with_hints(limits, &["1", "2", "3"]);
    let sent = fixture.link(true);
    assert_eq!(values(&sent), [b"1", b"2"]);
    assert_eq!(fixture.answer(sent[0].0, BUSY), []);
    assert_eq!(fixture.answer(sent[1].0, STORED), [], "the owner is busy");
    let soon = Limits::default().hint_retry_ms / 8;
    assert_eq!(fixture.after(soon - 1), []);
    let sent = fixture.after(1);
    assert_eq!(values(&sent), [b"1", b"3"], "a short pause, then a new pass without the delivered hint");
    fixture.answer(sent[0].0, STORED);
    fixture.answer(sent[1].0, STORED);
    assert_eq!(fixture.pending(), 0);
}

#[test]
fn a_refused_hint_does_not_block_the_others() {
    let limits = Limits { hint_window_max: 1, ..Limits::default() };
    let mut fixture = Fixture::with_hints(limits, &["1", "2"]);
    let damaged = || WriteOutcome::Refused(Refused::DamagedRecord);
    let sent = fixture.link(true);
    assert_eq!((values(&sent), fixture.answer(sent[0].0, damaged())), (vec![&b"1"[..]], vec![]));
    let sent = fixture.after(Limits::default().hint_retry_ms);
    assert_eq!(values(&sent), [b"2"]);
    let sent = fixture.answer(sent[0].0, STORED);
    assert_eq!(values(&sent), [b"1"], "another pass");
    assert_eq!((fixture.answer(sent[0].0, damaged()), fixture.pending()), (vec![], 1));
}

#[test]
fn an_unanswered_window_is_sent_again() {
    let mut fixture = Fixture::with_hints(Limits::default(), &["1"]);
    let lost = fixture.link(true);
    // No resend after `hint_retry_ms` alone: the node first waits out the longer timeout for the acknowledgement.
    assert_eq!(fixture.after(Limits::default().hint_retry_ms), []);
    assert_eq!(fixture.after(Limits::default().sync_answer_ms), [], "a pause follows");
    assert_eq!(values(&fixture.after(Limits::default().hint_retry_ms)), [b"1"]);
    assert_eq!(fixture.link(false), []);
    let sent = fixture.link(true);
    assert_eq!(values(&sent), [b"1"], "a new link starts a new pass");
    fixture.answer(lost[0].0, STORED);
    assert_eq!(fixture.pending(), 1, "an answer with an old tag is ignored");
    fixture.answer(sent[0].0, STORED);
    assert_eq!(fixture.pending(), 0);
}

#[test]
fn pending_hints_survive_a_restart() {
    let before = Fixture::with_hints(Limits::default(), &["1", "2"]);
    let mut fixture = Fixture { solo: Solo::new(1, Limits::default()), disk: before.disk };
    let out = fixture.solo.set_state(&formed(3, (3, 2, 2)));
    fixture.work(out);
    assert_eq!(fixture.pending(), 2);
    let sent = fixture.link(true);
    assert_eq!(values(&sent), [b"1", b"2"]);
    sent.iter().for_each(|(tag, _)| drop(fixture.answer(*tag, STORED)));
    assert!(fixture.solo.node.hints.is_empty() && fixture.disk.hints().is_empty());
}

#[test]
fn hints_of_a_removed_member_are_removed_and_no_more_are_kept() {
    let mut fixture = Fixture::with_hints(Limits::default(), &["1", "2"]);
    let mut state = formed(3, (3, 2, 2));
    state.members.remove(&N3);
    let out = fixture.solo.set_state(&state);
    fixture.work(out);
    assert_eq!((fixture.pending(), fixture.disk.hints().len(), fixture.dropped(HintDropped::Removed)), (0, 0, 2));
    // Node 3 was removed, but the ring still lists it as an owner. A new write must leave no hint for node 3.
    fixture.put("3");
    assert_eq!((fixture.pending(), fixture.disk.hints().len()), (0, 0));
}

#[test]
fn a_damaged_hint_is_dropped_and_the_others_arrive() {
    let mut fixture = Fixture::with_hints(Limits::default(), &["1", "2"]);
    let (id, value) = fixture.disk.hints().remove(0);
    let change = Change::Put { table: Table::Hints, key: id.engine_key(), value: value.slice(1..) };
    fixture.disk.apply(vec![change], Durability::Os).unwrap();
    let sent = fixture.link(true);
    assert_eq!(values(&sent), [b"2"]);
    fixture.answer(sent[0].0, STORED);
    assert_eq!((fixture.pending(), fixture.disk.hints().len(), fixture.dropped(HintDropped::Damaged)), (0, 0, 1));
    assert_eq!(fixture.solo.node.take_needs_sync().places.len(), 1);
}

#[test]
fn a_hint_that_the_local_store_refuses_is_dropped() {
    let mut fixture = Fixture::new(Limits::default());
    fixture.solo.link(N3, false);
    fixture.disk.fail(Some(StoreError::Full("no space".into())));
    fixture.put("v");
    assert_eq!((fixture.pending(), fixture.dropped(HintDropped::Store)), (0, 1));
    assert_eq!(fixture.solo.node.take_needs_sync().places.len(), 1);
}

#[test]
fn a_hint_that_the_owner_refuses_permanently_is_dropped() {
    for refused in [Refused::NotOwner, Refused::Damaged] {
        let mut fixture = Fixture::with_hints(Limits::default(), &["1"]);
        let sent = fixture.link(true);
        fixture.answer(sent[0].0, WriteOutcome::Refused(refused));
        assert_eq!((fixture.pending(), fixture.dropped(HintDropped::Refused)), (0, 1));
        assert!(fixture.disk.hints().is_empty());
    }
}

#[test]
fn stored_hints_are_counted_once_at_startup() {
    let mut solo = Solo::new(1, Limits::default());
    let out = solo.set_state(&formed(3, (3, 2, 2)));
    assert!(
        matches!(&out[..], [Effect::Disk(Job::Hint(job)), ..] if job.work == HintWork::Count { after: None }),
        "{out:?}"
    );
    assert_eq!(solo.set_state(&formed(3, (3, 2, 2))), []);
}

#[test]
fn many_stored_hints_are_counted_in_parts_and_then_delivered() {
    let value = "v".repeat(400 << 10);
    let Fixture { disk, .. } = Fixture::with_hints(Limits::default(), &[value.as_str(); 7]);
    let mut fixture = Fixture { solo: Solo::new(1, Limits::default()), disk };
    let out = fixture.solo.set_state(&formed(3, (3, 2, 2)));
    let [Effect::Disk(Job::Hint(first)), ..] = &out[..] else { panic!("{out:?}") };
    let outcome = hint::work(&fixture.disk, std::slice::from_ref(first)).remove(0);
    let rest = fixture.solo.feed(done(first.job, Outcome::Hinted(outcome)));
    assert_eq!((fixture.pending(), fixture.link(true).len()), (3, 0));
    fixture.work(rest);
    assert!(fixture.pending() == 7 && !fixture.after(1_000).is_empty());
}

#[test]
fn the_window_shrinks_to_what_a_busy_owner_accepts_and_pauses_are_short() {
    let values: Vec<String> = (0..60).map(|i| i.to_string()).collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    let mut fixture = Fixture::with_hints(Limits::default(), &values);
    let (mut out, mut sizes, mut waited_ms) = (fixture.link(true), Vec::new(), 0);
    while fixture.pending() > 0 && waited_ms < 60_000 {
        sizes.push(out.len());
        for (i, (tag, _)) in std::mem::take(&mut out).into_iter().enumerate() {
            out.extend(fixture.answer(tag, if i < 4 { STORED } else { BUSY }));
        }
        if out.is_empty() {
            out = fixture.after(125);
            waited_ms += 125;
        }
    }
    assert_eq!((sizes[0], sizes[1]), (60, 8), "{sizes:?}");
    assert!(waited_ms < 3_000, "full pauses would take 15 s: {waited_ms} ms, {sizes:?}");
}
