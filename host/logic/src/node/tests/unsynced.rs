//! Tests that a causal version leaves its coordinator only after the fsync that also stores its receipt.

use super::solo::{Solo, own_read, own_write, sends, tag};
use crate::cluster::RingDigest;
use crate::model::id::{Dot, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{TALLIES, done, formed, key};

fn tally(name: &str) -> Key {
    Key { keyspace: TALLIES, ..key(name) }
}

fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

/// Runs an operation up to its write on the node's own disk.
fn start_operation(solo: &mut Solo, key: Key, durability: Durability) -> Vec<Effect> {
    let operation = Operation::Apply { key, operation: "a".into() };
    let reads = solo.submit(Request { durability: Some(durability), ..Request::new(operation) });
    let absent = ReadOutcome::Record(Record::default());
    solo.feed(done(own_read(&reads), Outcome::Found(absent.clone())));
    solo.found(sends(&reads)[0].0, tag(&reads), absent)
}

fn start_write(solo: &mut Solo) -> (JobId, Version) {
    let (job, version) = own_write(&start_operation(solo, tally("a"), Durability::Sync));
    (job, Version { dot: Dot { counter: 5, ..version.dot }, ..version })
}

/// Lets a peer read the key, and the disk find `version`.
fn serve_read(solo: &mut Solo, version: &Version) -> Vec<Effect> {
    let (epoch, ring_digest) = (solo.node.view.state.epoch, RingDigest::default());
    let read = Message::Read { tag: Tag(77), key: tally("a"), epoch, ring_digest, want: Want::Record };
    let job = own_read(&solo.receive(NodeId(2), read));
    solo.feed(done(job, Outcome::Found(ReadOutcome::Record(Record::of(version.clone())))))
}

fn answer(effects: &[Effect]) -> Option<ReadOutcome> {
    let found = |(_, message)| if let Message::Found { outcome, .. } = message { Some(outcome) } else { None };
    sends(effects).into_iter().find_map(found)
}

#[test]
fn a_read_of_an_unsynced_version_is_answered_after_the_fsync() {
    let mut solo = solo();
    let (job, version) = start_write(&mut solo);
    assert_eq!(answer(&serve_read(&mut solo, &version)), None);
    let (new, superseded) = (Box::new(version.clone()), Default::default());
    let applied = WriteOutcome::Applied { version: new, superseded, reply: None, answer: None };
    let out = solo.feed(done(job, Outcome::Written(applied)));
    assert_eq!(answer(&out), Some(ReadOutcome::Record(Record::of(version))));
}

#[test]
fn a_read_of_an_unsynced_version_fails_with_the_fsync() {
    let mut solo = solo();
    let (job, version) = start_write(&mut solo);
    serve_read(&mut solo, &version);
    let out = solo.feed(done(job, Outcome::Written(WriteOutcome::Refused(Refused::Store))));
    assert_eq!(answer(&out), Some(ReadOutcome::Refused(Refused::Store)));
}

#[test]
fn a_read_of_an_older_version_does_not_wait_for_a_queued_write() {
    let mut solo = solo();
    let (_, version) = start_write(&mut solo);
    let older = Version { written: Hlc(version.written.0 - 1), ..version };
    assert_eq!(answer(&serve_read(&mut solo, &older)), Some(ReadOutcome::Record(Record::of(older))));
}

#[test]
fn an_operation_without_an_fsync_gets_one_if_it_may_contain_an_unsynced_one() {
    let mut solo = solo();
    start_write(&mut solo);
    let durabilities = ["a", "b"].map(|name| {
        let out = start_operation(&mut solo, tally(name), Durability::Os);
        out.iter().find_map(|e| if let Effect::Disk(Job::Write(job)) = e { Some(job.write.durability) } else { None })
    });
    assert_eq!(durabilities, [Some(Durability::Sync), Some(Durability::Os)]);
}
