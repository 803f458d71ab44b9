//! Tests of the node as a replica.

use super::solo::{Solo, sends, timestamp, write_of};
use crate::cluster::{RingDigest, State};
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::{Checked, Job, JobId, Outcome, ReadJob, Scanned, ScrubJob, ScrubOutcome, ScrubWork};
use crate::protocol::message::{Message, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use crate::protocol::write::WriteOrigin;
use crate::testing::{PARTITION_BITS, done, formed, key, non_owner, version};

const N2: NodeId = NodeId(2);

fn read_of(key: &Key, epoch: Epoch) -> Message {
    let ring_digest = RingDigest::default();
    Message::Read { tag: Tag(78), key: key.clone(), epoch, ring_digest, want: Want::Digest }
}

fn recent(written_ms: u64) -> Version {
    version(2, 1, timestamp(written_ms), Some("v"))
}

/// Extracts the node's answer to a peer, which must be the only answer that it sent.
fn outcome(effects: &[Effect]) -> WriteOutcome {
    match &sends(effects)[..] {
        [(N2, Message::Written { tag: Tag(77), outcome })] => outcome.clone(),
        other => panic!("{other:?}"),
    }
}

fn refused(refused: Refused) -> WriteOutcome {
    WriteOutcome::Refused(refused)
}

/// Extracts the disk job that the node started for scrub.
fn scrub_job(effects: &[Effect]) -> Option<ScrubJob> {
    let job = |effect: &Effect| if let Effect::Disk(Job::Scrub(job)) = effect { Some(job.clone()) } else { None };
    effects.iter().find_map(job)
}

#[test]
fn a_write_is_acknowledged_after_the_store_has_it() {
    let mut solo = Solo::member(1, &formed(3, (3, 2, 2)));
    let out = solo.receive(N2, write_of(&key("k"), recent(0), WriteOrigin::Client));
    let [Effect::Disk(Job::Write(job))] = &out[..] else { panic!("{out:?}") };
    let out = solo.feed(done(job.job, Outcome::Written(WriteOutcome::Stored)));
    assert_eq!(outcome(&out), WriteOutcome::Stored);
    assert_eq!(solo.feed(done(job.job, Outcome::Written(WriteOutcome::Stored))), [], "a job completes only once");
    assert_eq!(solo.node.load().jobs, 0);
}

#[test]
fn an_early_message_waits_for_its_epoch() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let early = Version { epoch: Epoch(3), ..recent(0) };
    assert_eq!(solo.receive(N2, write_of(&key("k"), early, WriteOrigin::Client)), []);
    assert_eq!(solo.receive(N2, read_of(&key("k"), Epoch(2))), []);
    state.epoch = Epoch(2);
    assert!(matches!(solo.set_state(&state)[..], [Effect::Disk(Job::Read(_))]));
    state.epoch = Epoch(3);
    assert!(matches!(solo.set_state(&state)[..], [Effect::Disk(Job::Write(_))]));
    assert!(solo.node.early.messages.is_empty());
}

#[test]
fn early_messages_are_bounded() {
    let limits = Limits { early_messages_max: 1, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    let early = || Version { epoch: Epoch(3), ..recent(0) };
    assert_eq!(solo.receive(N2, write_of(&key("k"), early(), WriteOrigin::Client)), []);
    assert_eq!(outcome(&solo.receive(N2, write_of(&key("k"), early(), WriteOrigin::Client))), refused(Refused::Busy));
    let out = solo.receive(N2, read_of(&key("k"), Epoch(3)));
    let busy = ReadOutcome::Refused(Refused::Busy);
    assert_eq!(sends(&out), [(N2, Message::Found { tag: Tag(78), outcome: busy })]);
}

#[test]
fn a_new_write_may_be_one_epoch_old_but_not_two() {
    let mut state = formed(3, (3, 2, 2));
    state.epoch = Epoch(5);
    let mut solo = Solo::member(1, &state);
    let of = |epoch| Version { epoch: Epoch(epoch), ..recent(0) };
    assert!(matches!(
        solo.receive(N2, write_of(&key("k"), of(4), WriteOrigin::Client))[..],
        [Effect::Disk(Job::Write(_))]
    ));
    let stale = WriteOutcome::StaleEpoch { current: Epoch(5) };
    assert_eq!(outcome(&solo.receive(N2, write_of(&key("k"), of(3), WriteOrigin::Client))), stale);
    assert!(
        matches!(solo.receive(N2, write_of(&key("k"), of(3), WriteOrigin::Repair))[..], [Effect::Disk(Job::Write(_))]),
        "a repair may be older"
    );
}

#[test]
fn a_peer_with_a_different_ring_in_the_same_epoch_is_refused() {
    let state = formed(4, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let ours = state.ring_digest();
    let mine = ["a", "b", "c", "d"].map(key).into_iter().find(|k| non_owner(&state, k).0 != 1).unwrap();
    let ask = |solo: &mut Solo, epoch, theirs| {
        let mut message = read_of(&mine, epoch);
        if let Message::Read { ring_digest, .. } = &mut message {
            *ring_digest = theirs;
        }
        sends(&solo.receive_raw(N2, message)).pop().map(|(_, answer)| answer)
    };
    let found = |outcome| Some(Message::Found { tag: Tag(78), outcome });
    let other = ReadOutcome::Refused(Refused::RingMismatch);
    assert_eq!(ask(&mut solo, Epoch(1), ours), None, "the read goes to the disk");
    assert_eq!(ask(&mut solo, Epoch(1), RingDigest(!ours.0)), found(other.clone()));
    assert_eq!(solo.node.take_forked(), [N2].into());
    // Each request carries its epoch and a hash of the coordinator's ring. The ring changes in epoch 2, but the owner
    // still checks a request from epoch 1 against the old ring's hash.
    let next = State { epoch: Epoch(2), keyspaces: Default::default(), ..state.clone() };
    solo.set_state(&next);
    assert_ne!(next.ring_digest(), ours);
    assert_ne!(ask(&mut solo, Epoch(1), ours), found(other.clone()));
    assert_eq!(ask(&mut solo, Epoch(1), next.ring_digest()), found(other));
    assert_eq!(solo.node.stats().forks, 2);
    // A node that starts in epoch 2 doesn't know the ring of epoch 1. So it answers `StaleEpoch` instead of counting a
    // ring mismatch.
    let mut late = Solo::member(1, &next);
    assert_eq!(ask(&mut late, Epoch(1), ours), found(ReadOutcome::StaleEpoch { current: Epoch(2) }));
    assert_eq!(late.node.stats().forks, 0);
}

#[test]
fn writes_for_other_owners_and_invalid_writes_are_refused() {
    let state = formed(4, (3, 2, 2));
    let away = ["a", "b", "c", "d", "e", "f"].map(key).into_iter().find(|k| non_owner(&state, k).0 == 1).unwrap();
    let mut solo = Solo::member(1, &state);
    assert_eq!(outcome(&solo.receive(N2, write_of(&away, recent(0), WriteOrigin::Client))), refused(Refused::NotOwner));
    let unknown = Key { keyspace: KeyspaceId(9), ..key("k") };
    assert_eq!(
        outcome(&solo.receive(N2, write_of(&unknown, recent(0), WriteOrigin::Client))),
        refused(Refused::UnknownKeyspace)
    );
    let long = Key { sort_key: vec![0; 5_000].into(), ..key("k") };
    assert_eq!(outcome(&solo.receive(N2, write_of(&long, recent(0), WriteOrigin::Client))), refused(Refused::Damaged));
    assert_eq!(
        solo.receive(NodeId(99), write_of(&key("k"), recent(0), WriteOrigin::Client)),
        [],
        "a non-member gets no answer"
    );
    assert_eq!(solo.node.stats().invalid_messages, 2);
}

#[test]
fn queued_large_values_are_bounded_in_bytes() {
    let limits = Limits { operations_bytes_max: 20_000, ..Limits::default() };
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::bounded(1, &state, limits);
    let large = |epoch| Version { epoch: Epoch(epoch), value: Some(vec![0; 10_000].into()), ..recent(0) };
    let write = |solo: &mut Solo, epoch| solo.receive(N2, write_of(&key("k"), large(epoch), WriteOrigin::Client));
    // Small values that other nodes have admitted may take three times the budget.
    let jobs: Vec<_> = (0..6).flat_map(|_| write(&mut solo, 1)).collect();
    assert_eq!(outcome(&write(&mut solo, 1)), refused(Refused::Busy), "they wait for the disk");
    let Effect::Disk(Job::Write(job)) = &jobs[0] else { panic!("{jobs:?}") };
    solo.feed(done(job.job, Outcome::Written(WriteOutcome::Stored)));
    assert!(matches!(write(&mut solo, 1)[..], [Effect::Disk(Job::Write(_))]));
    // The node is in cluster epoch 1, so it queues writes from epoch 2 until it gets there. Their values count towards
    // the memory limit for pending writes.
    assert_eq!((write(&mut solo, 2), write(&mut solo, 2)), (vec![], vec![]));
    assert_eq!(outcome(&write(&mut solo, 2)), refused(Refused::Busy));
    state.epoch = Epoch(2);
    solo.set_state(&state);
    assert_eq!((solo.node.early.bytes, solo.node.load().jobs), (0, 6));
}

#[test]
fn an_owner_with_a_full_disk_queue_answers_busy() {
    let limits = Limits { disk_jobs_max: 1, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    solo.receive(N2, write_of(&key("k"), recent(0), WriteOrigin::Client));
    assert_eq!(outcome(&solo.receive(N2, write_of(&key("k"), recent(0), WriteOrigin::Client))), refused(Refused::Busy));
}

/// Tests that scrub never replaces a damaged record with an empty answer from a new owner. A new owner answers "no
/// record" for every key until it has fetched the partition.
#[test]
fn scrub_does_not_restore_an_empty_record_from_a_future_owner() {
    let mut state = formed(1, (1, 1, 1));
    state.members.extend(formed(2, (1, 1, 1)).members);
    state.requested_changes += 1;
    let due = state.due().expect("node 2 is due to get partitions");
    state.apply(&due).expect("a change begins");
    let moves = |key: &Key| state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace).all().len() == 2;
    let key = (0..).map(|i| key(&format!("key {i}"))).find(moves).unwrap();
    let mut solo = Solo::member(1, &state);
    let read = Job::Read(ReadJob { job: JobId(0), key: key.clone(), want: Want::Record });
    let failed = read.done(Outcome::Found(ReadOutcome::Refused(Refused::DamagedRecord)));
    let check = scrub_job(&solo.feed(Input::Done(failed))).expect("scrub checks the record");
    let damaged = vec![key.engine_key(PARTITION_BITS).into()];
    let outcome = ScrubOutcome::Checked(Checked { damaged, ..Checked::default() });
    let out = solo.feed(done(check.job, Outcome::Scrubbed(outcome)));
    let (other, message) = sends(&out).remove(0);
    let Message::Read { tag, .. } = message else { panic!("{message:?}") };
    let out = solo.found(other, tag, ReadOutcome::Record(Record::default()));
    assert_eq!(scrub_job(&out), None, "the record stays damaged");
}

#[test]
fn scrub_starts_the_next_partition_at_bucket_0_if_the_current_one_moves_away() {
    let (all_own, one_owns) = (formed(3, (3, 2, 2)), formed(3, (1, 1, 1)));
    let stays = |partition: &PartitionId| one_owns.holds(NodeId(1), *partition, 1);
    let (kept, gone): (Vec<_>, Vec<_>) = all_own.partitions().partition(stays);
    let (kept, gone) = (kept[0], gone[0]);
    let mut solo = Solo::member(1, &all_own);
    let first = scrub_job(&solo.feed(Input::Scrub { partition: Some(gone) })).expect("a scrub job");
    solo.feed(Input::Scrub { partition: Some(kept) });
    let read_up_to = |bucket| ScrubOutcome::Scanned(Scanned { next: Some(bucket), ..Scanned::default() });
    let second = scrub_job(&solo.feed(done(first.job, Outcome::Scrubbed(read_up_to(9))))).expect("the rest");
    assert_eq!(second.work, ScrubWork::Scan { partition: gone, bucket: 9 });
    solo.set_state(&one_owns);
    let third = scrub_job(&solo.feed(done(second.job, Outcome::Scrubbed(read_up_to(12)))));
    assert_eq!(third.expect("the next one").work, ScrubWork::Scan { partition: kept, bucket: 0 });
}
