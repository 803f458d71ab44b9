//! Follows a delete from its epoch to its purge in a small test cluster. `tests/sim` tests tombstone GC under faults.

use super::*;
use crate::model::context::Context;
use crate::model::limits::Limits;
use crate::node::test_cluster::Town;
use crate::port::Durability;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::job::{HintWork, WriteJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica::{absorb, hint};
use crate::testing::{PARTITION_BITS, Rules, job, key, version};

fn limits() -> Limits {
    Limits { sync_period_ms: 1 << 40, scrub_period_ms: 1 << 40, seals: true, move_keep_ms: 0, ..Limits::default() }
}

/// Advances the epoch `count` times, and runs the cluster for a second after each.
fn epochs(town: &mut Town, count: u64) {
    for _ in 0..count {
        town.apply(&Entry::Advance);
        town.pass(1_000);
    }
}

/// Three nodes that have run for enough epochs to report `Drained`.
fn town() -> Town {
    let mut town = Town::new(&limits());
    epochs(&mut town, 4);
    town
}

fn delete(town: &mut Town, name: &str) {
    let request = Request::new(Operation::Delete { key: key(name) });
    town.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    town.deliver();
    assert!(town.replies.pop().is_some_and(|(_, reply)| reply.is_ok()), "{name}");
    town.pass(1_000);
}

/// The nodes that store a record of the key.
fn holders(town: &Town, name: &str) -> Vec<u64> {
    let ids = town.nodes.keys().map(|id| id.0);
    ids.filter(|id| !town.disk(*id).record(&key(name)).is_empty()).collect()
}

#[test]
fn a_tombstone_is_purged_two_epochs_after_the_delete() {
    let mut town = town();
    delete(&mut town, "k");
    epochs(&mut town, 1);
    assert_eq!(holders(&town, "k"), [1, 2, 3]);
    let epoch = Epoch(town.state.epoch.0 - 1);
    town.apply(&Entry::Advance);
    town.pass(5_000);
    assert_eq!(holders(&town, "k"), []);
    let partition = key("k").place(PARTITION_BITS).partition;
    assert!(town.state.sealed(partition).epoch >= epoch);
    let sealing = |id| town.nodes[&NodeId(id)].0.sealing();
    assert_eq!((sealing(1).undrained, sealing(1).confirming, sealing(1).purging), (None, 0, 0));
    assert_eq!([1, 2, 3].map(|id| sealing(id).purged), [1, 1, 1]);
    assert!(town.are_equal());
}

#[test]
fn an_owner_that_lacks_a_tombstone_gets_it_before_the_watermark_advances() {
    let mut town = town();
    let (epoch, stamp) = (town.state.epoch, Hlc::from_ms(town.now.wall_ms));
    let jobs = |stamp, value: Option<&str>| {
        let version = Version { epoch, ..version(1, 1 + stamp % 2, Hlc(stamp), value) };
        [WriteJob { fresh: false, ..job(&key("k"), version) }]
    };
    for id in 1..=3 {
        assert!(absorb(town.disk(id).ports(&Rules::Work), &jobs(stamp.0, Some("old"))).0[0].is_held());
    }
    assert!(absorb(town.disk(2).ports(&Rules::Work), &jobs(stamp.0 + 1, None)).0[0].is_held());
    // The clocks of idle nodes don't advance, so they pass the tombstone's timestamp one epoch later.
    epochs(&mut town, 4);
    town.pass(5_000);
    assert_eq!(holders(&town, "k"), []);
}

#[test]
fn a_node_that_is_down_blocks_tombstone_gc_until_it_is_back() {
    let mut town = town();
    let away = town.nodes.remove(&NodeId(3)).unwrap();
    for id in [1, 2].map(NodeId) {
        town.feed(id, Input::Link { peer: NodeId(3), up: false });
    }
    delete(&mut town, "k");
    epochs(&mut town, 5);
    assert_eq!(town.state.undrained().collect::<Vec<_>>(), [NodeId(3)]);
    let why = town.nodes[&NodeId(1)].0.sealing().undrained;
    assert!(matches!(why, Some((_, Undrained::Hints(NodeId(3))))), "{why:?}");
    assert_eq!(holders(&town, "k"), [1, 2]);
    town.nodes.insert(NodeId(3), away);
    town.tell();
    for (id, peer) in [(1, 3), (2, 3), (3, 1), (3, 2)].map(|(id, peer)| (NodeId(id), NodeId(peer))) {
        town.feed(id, Input::Link { peer, up: true });
    }
    epochs(&mut town, 3);
    town.pass(10_000);
    assert_eq!(holders(&town, "k"), []);
}

#[test]
fn late_copies_of_closed_epochs_are_refused_and_new_writes_need_later_timestamps() {
    let mut town = town();
    epochs(&mut town, 2);
    let closed = town.state.closed();
    assert!(closed.epoch > Epoch(0) && closed.clock > Hlc::ZERO);
    let mut say = |version: Version, fresh| {
        let (key, past, durability) = (key("k"), Context::default(), Durability::Os);
        let table = town.state.table_digest();
        let message =
            Message::Write { tag: Tag(7), key, version, past, fresh, ordered: false, table, durability, receipt: None };
        town.feed(NodeId(1), Input::Peer { from: NodeId(2), clock: closed.clock.into(), message });
        let answers = core::mem::take(&mut town.wire).into_iter();
        let outcome = |(_, _, message)| match message {
            Message::Written { tag: Tag(7), outcome } => Some(outcome),
            _ => None,
        };
        answers.filter_map(outcome).next_back().expect("node 1 responds")
    };
    let of = |epoch, stamp| Version { epoch, ..version(2, 9, stamp, Some("late")) };
    let refused = WriteOutcome::Refused(Refused::Closed);
    let (now, above) = (Epoch(closed.epoch.0 + 2), closed.clock.next());
    assert_eq!(say(of(closed.epoch, above), false), refused, "of a closed epoch");
    assert_eq!(say(of(now, closed.clock), false), refused, "of a clock that was set back");
    assert_eq!(say(of(now, closed.clock), true), WriteOutcome::StaleStamp { latest: closed.clock });
    assert_eq!(say(of(now, above), true), WriteOutcome::Held);
}

#[test]
fn a_node_is_not_drained_of_an_epoch_while_it_keeps_a_hint_of_it() {
    let mut town = town();
    let (epoch, stamp) = (town.state.epoch, Hlc::from_ms(town.now.wall_ms));
    let version = Version { epoch, ..version(1, 9, stamp, Some("hinted")) };
    let Version { dot, written, .. } = version;
    let partition = key("k").place(PARTITION_BITS).partition;
    // No node has this id, so the hint is never delivered.
    let id = crate::protocol::job::HintId { owner: NodeId(9), partition, epoch, written, dot };
    let kept = crate::protocol::job::Hint { id, key: key("k"), version, past: Context::default(), counted: true };
    let work = |work| [crate::protocol::job::HintJob { job: JobId(1), work }];
    hint::work(town.disk(1), &work(HintWork::Keep(kept, Durability::Sync)));
    epochs(&mut town, 3);
    assert!(town.state.closed().epoch < epoch);
    assert_eq!(town.state.undrained().collect::<Vec<_>>(), [NodeId(1)]);
    hint::work(town.disk(1), &work(HintWork::Drop([id].into())));
    town.pass(3_000);
    assert!(town.state.closed().epoch >= epoch);
}

#[test]
fn a_moved_partitions_watermark_advances_after_former_owners_dropped_it() {
    let mut town = town();
    delete(&mut town, "k");
    town.join(4, &limits());
    town.apply(&Entry::Change { wish: crate::cluster::Wish::Weight { node: NodeId(4), weight: 300 }, seen: None });
    town.lead();
    town.pass(20_000);
    assert!(town.state.change.is_none());
    assert!(!(1..=4).any(|id| town.state.is_leftover(NodeId(id))));
    epochs(&mut town, 4);
    town.pass(10_000);
    assert_eq!(holders(&town, "k"), []);
    let closed = town.state.closed().epoch;
    assert!((0..1 << PARTITION_BITS).all(|p| town.state.sealed(PartitionId(p)).epoch == closed));
}

#[test]
fn deletes_get_timestamps_above_the_closed_clock_after_clocks_were_set_back() {
    let mut town = town();
    let closed = town.state.closed().clock;
    town.now.wall_ms -= 7_200_000;
    for (id, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)].map(|(id, peer)| (NodeId(id), NodeId(peer))) {
        town.feed(id, Input::Clock { from: peer, clock: town.clocks(peer) });
    }
    delete(&mut town, "k");
    let stamps = [1, 2, 3].map(|id| town.disk(id).record(&key("k")).latest());
    assert!(stamps.iter().all(|stamp| *stamp > Some(closed)), "{stamps:?} and {closed:?}");
    epochs(&mut town, 4);
    town.pass(5_000);
    assert_eq!(holders(&town, "k"), []);
}
