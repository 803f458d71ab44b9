//! Tests of read repair.

use super::solo::{Solo, own_read, own_write, reply, sends, tag, timestamp};
use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::node::Stats;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Tag, Want, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::testing::{done, formed, key, version};

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn get() -> Request {
    Request::new(Operation::Get { key: key("k") })
}

fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

fn old() -> Version {
    version(2, 1, timestamp(1), Some("old"))
}

fn new() -> Version {
    version(3, 1, timestamp(2), Some("new"))
}

fn record(version: Version) -> ReadOutcome {
    ReadOutcome::Record(Record::of(version))
}

fn digest(version: Version) -> ReadOutcome {
    ReadOutcome::Digest(Record::of(version).digest())
}

/// Extracts the read repairs that the node sent: receiver, tag and version.
fn repairs(effects: &[Effect]) -> Vec<(NodeId, Tag, Version)> {
    let repair = |(to, message)| match message {
        Message::Write {
            tag,
            write: Write { version, origin: WriteOrigin::Repair, durability: Durability::Os, .. },
            ..
        } => Some((to, tag, version)),
        _ => None,
    };
    sends(effects).into_iter().filter_map(repair).collect()
}

/// Runs a get in which node 1 reads `mine` and another owner answers with `theirs`. Returns that owner and node 1's
/// resulting effects.
fn differing(solo: &mut Solo, mine: ReadOutcome, theirs: Version) -> (NodeId, Vec<Effect>) {
    let out = solo.submit(get());
    let [(peer, _)] = sends(&out)[..] else { panic!("{out:?}") };
    solo.feed(done(own_read(&out), Outcome::Found(mine)));
    solo.found(peer, tag(&out), digest(theirs.clone()));
    (peer, solo.found(peer, tag(&out), record(theirs)))
}

#[test]
fn a_stale_peer_is_repaired_after_the_reply() {
    let mut solo = solo();
    let (peer, out) = differing(&mut solo, record(new()), old());
    assert!(matches!(out[0], Effect::Reply { .. }), "the client does not wait for the repair: {out:?}");
    let [(to, tag, version)] = &repairs(&out)[..] else { panic!("{out:?}") };
    assert_eq!((*to, version), (peer, &new()), "the repair keeps the version and its dot");
    assert_eq!(solo.node.stats(), Stats { repairs: [1, 0, 0, 0, 0], records_fetched: 1, ..Stats::default() });
    assert!(!solo.is_quiet());
    solo.written(peer, *tag, WriteOutcome::Stored);
    assert!(solo.is_quiet());
}

#[test]
fn a_peer_without_the_key_is_repaired() {
    let mut solo = solo();
    let out = solo.submit(get());
    let [(peer, _)] = sends(&out)[..] else { panic!("{out:?}") };
    solo.feed(done(own_read(&out), Outcome::Found(record(new()))));
    solo.found(peer, tag(&out), digest(old()));
    let out = solo.found(peer, tag(&out), ReadOutcome::Record(Record::default()));
    assert_eq!(repairs(&out).len(), 1);
    assert_eq!(solo.node.stats().repairs, [0, 1, 0, 0, 0]);
}

#[test]
fn a_stale_local_store_is_repaired() {
    let mut solo = solo();
    let (_, out) = differing(&mut solo, record(old()), new());
    assert_eq!(repairs(&out), []);
    let Some(Effect::Disk(Job::Write(job))) = out.iter().find(|e| matches!(e, Effect::Disk(Job::Write(_)))) else {
        panic!("{out:?}")
    };
    assert_eq!(
        (&job.write.version, job.write.origin, job.write.durability),
        (&new(), WriteOrigin::Repair, Durability::Os)
    );
    assert_eq!(solo.node.stats().repairs, [0, 0, 1, 0, 0]);
    solo.feed(done(own_write(&out).0, Outcome::Written(WriteOutcome::Stored)));
    assert!(solo.is_quiet());
}

#[test]
fn an_owner_that_answers_after_the_reply_is_repaired_too() {
    let mut solo = solo();
    let first = solo.submit(get());
    let read_tag = tag(&first);
    let [(peer, _)] = sends(&first)[..] else { panic!("{first:?}") };
    let hedge = solo.after(Limits::default().hedge_after_ms);
    let [(late, Message::Read { want: Want::Record, .. })] = sends(&hedge)[..] else { panic!("{hedge:?}") };
    solo.feed(done(own_read(&first), Outcome::Found(record(new()))));
    let out = solo.found(peer, read_tag, digest(new()));
    assert!(reply(&out).is_some() && repairs(&out).is_empty());
    assert!(solo.is_idle() && !solo.is_quiet());
    let out = solo.found(late, read_tag, record(old()));
    let [(to, _, version)] = &repairs(&out)[..] else { panic!("{out:?}") };
    assert_eq!((*to, version), (late, &new()));
    assert_eq!(solo.found(late, read_tag, record(old())), [], "the read is over");
}

#[test]
fn a_read_lingers_for_slow_owners_only_for_a_limited_time() {
    let mut solo = solo();
    let first = solo.submit(get());
    let [(peer, _)] = sends(&first)[..] else { panic!("{first:?}") };
    solo.after(Limits::default().hedge_after_ms);
    solo.feed(done(own_read(&first), Outcome::Found(record(new()))));
    solo.found(peer, tag(&first), digest(new()));
    solo.after(Limits::default().repair_after_ms - 1);
    assert!(!solo.is_quiet());
    solo.after(1);
    assert!(solo.is_quiet());
}

#[test]
fn the_number_of_lingering_reads_is_bounded() {
    let limits = Limits { lingering_max: 1, operations_max: 1, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    for _ in 0..3 {
        let first = solo.submit(get());
        let [(peer, _)] = sends(&first)[..] else { panic!("{first:?}") };
        solo.after(Limits::default().hedge_after_ms);
        solo.feed(done(own_read(&first), Outcome::Found(record(new()))));
        assert!(reply(&solo.found(peer, tag(&first), digest(new()))).is_some(), "lingering blocks no new read");
    }
    assert_eq!((solo.node.ops.tags().len(), solo.node.ops.lingering()), (1, 1));
}

#[test]
fn repairs_in_flight_are_bounded_and_expire_without_an_answer() {
    let limits = Limits { repairs_max: 1, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    assert_eq!(repairs(&differing(&mut solo, record(new()), old()).1).len(), 1);
    assert_eq!(repairs(&differing(&mut solo, record(new()), old()).1).len(), 0);
    assert_eq!((solo.node.stats().repairs, solo.node.stats().repairs_dropped), ([1, 0, 0, 0, 0], 1));
    solo.after(Limits::default().repair_after_ms);
    assert_eq!(repairs(&differing(&mut solo, record(new()), old()).1).len(), 1);
}

#[test]
fn an_owner_without_a_link_is_not_repaired() {
    let mut solo = solo();
    let out = solo.submit(Request { quorum: Some(3), ..get() });
    solo.feed(done(own_read(&out), Outcome::Found(record(new()))));
    solo.found(N2, tag(&out), digest(new()));
    solo.found(N3, tag(&out), digest(old()));
    solo.link(N3, false);
    let out = solo.found(N3, tag(&out), record(old()));
    assert_eq!((repairs(&out).len(), solo.node.stats().repairs_dropped), (0, 1));
}
