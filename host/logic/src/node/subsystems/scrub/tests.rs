//! Tests that periodic scrubs, requested scrubs and client reads find corruption, and that the other owners restore the
//! data.

use super::faults::FaultKind;
use super::{DiskFault, ScrubStats};
use crate::cluster::{LEVEL, MemberState, Rebuild};
use crate::index::digest::key_hash;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::port::{Change, Durability, Store, StoreError, Table};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::{Message, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica::merge_writes;
use crate::testing::{FakeResolver, PARTITION_BITS, job, key, version};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

const KEYS: u64 = 60;

/// Disables periodic anti-entropy and scrub, so that only the scrub under test repairs records.
fn limits() -> Limits {
    Limits { sync_period_ms: 1 << 40, scrub_period_ms: 1 << 40, ..Limits::default() }
}

/// Three owners with identical records.
fn equal(limits: &Limits) -> TestCluster {
    let cluster = TestCluster::new(limits);
    for i in 0..KEYS {
        let version = Version { epoch: cluster.state.epoch, ..version(1, 1 + i, Hlc(10 + i), Some("v")) };
        for id in 1..=3 {
            let jobs = [job(&key(&format!("key {i}")), version.clone()).into_repair()];
            assert_eq!(merge_writes(cluster.disk(id).ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
        }
    }
    assert!(cluster.are_equal());
    cluster
}

fn stats(cluster: &TestCluster, id: u64) -> ScrubStats {
    cluster.nodes[&NodeId(id)].0.scrub_stats()
}

fn faults(cluster: &TestCluster, id: u64) -> Vec<DiskFault> {
    cluster.nodes[&NodeId(id)].0.disk_faults().copied().collect()
}

fn scrub(cluster: &mut TestCluster, id: u64) {
    cluster.feed(NodeId(id), Input::Scrub { partition: None });
    cluster.deliver();
}

fn holds_all(cluster: &TestCluster, id: u64) -> bool {
    (0..KEYS).all(|i| {
        let key = key(&format!("key {i}"));
        cluster.disk(id).record(&key) == cluster.disk(1).record(&key)
    })
}

#[test]
fn the_periodic_scrub_reads_every_record_once_per_period() {
    let mut cluster = equal(&Limits { scrub_period_ms: 60_000, ..limits() });
    cluster.advance(61_000);
    let seen = stats(&cluster, 2);
    assert!(seen.passes >= 1 && seen.records >= KEYS, "{seen:?}");
    assert_eq!((seen.damaged, seen.altered, seen.unreadable, seen.waiting), (0, 0, 0, 0));
    cluster.advance(600_000);
    let later = stats(&cluster, 2);
    assert!((9..=11).contains(&(later.passes - seen.passes)), "{later:?}");
}

#[test]
fn a_pass_respects_the_rate_limit() {
    let mut cluster = equal(&Limits { scrub_bytes_per_second: 4 << 10, ..limits() });
    cluster.nodes.get_mut(&NodeId(2)).unwrap().0.scrub.next_pass = 0;
    cluster.advance(8_000);
    // The scrub may read 4 KiB per second, and each partition counts as at least 4 KiB. So 8 seconds cover about 8
    // partitions, plus one for the initial burst that the rate limit allows.
    let done = stats(&cluster, 2).partitions_done;
    assert!((7..=10).contains(&done), "{done} partitions");
    cluster.advance(10_000);
    assert_eq!((stats(&cluster, 2).passes, stats(&cluster, 2).records), (1, KEYS));
    // With a rate of zero, the node scrubs only on request.
    let mut cluster = equal(&Limits { scrub_bytes_per_second: 0, scrub_period_ms: 1_000, ..limits() });
    cluster.advance(10_000);
    assert_eq!(stats(&cluster, 2).records, 0);
    scrub(&mut cluster, 2);
    assert_eq!((stats(&cluster, 2).records, stats(&cluster, 2).demanded), (KEYS, 0));
}

#[test]
fn a_damaged_record_is_reported_and_restored_from_the_other_owners() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    assert!(holds_all(&cluster, 2) && cluster.are_equal());
    let seen = stats(&cluster, 2);
    assert_eq!((seen.damaged, seen.restored, seen.waiting, seen.demanded), (1, 1, 1, 0));
    let [fault] = faults(&cluster, 2)[..] else { panic!("{:?}", faults(&cluster, 2)) };
    assert_eq!(fault.place, key("key 7").place(PARTITION_BITS));
    assert_eq!(fault.key, Some(key_hash(&key("key 7").engine_key(PARTITION_BITS))));
    assert_eq!(fault.kind, FaultKind::Damaged);
    assert!(fault.restored_ms.is_some());
    cluster.advance(120_000);
    assert_eq!(stats(&cluster, 2).waiting, 0);
}

#[test]
fn a_restore_waits_until_every_other_owner_responds() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: false });
    scrub(&mut cluster, 2);
    cluster.advance(120_000);
    let seen = stats(&cluster, 2);
    assert_eq!((seen.damaged, seen.restored, seen.waiting), (1, 0, 1), "node 3 may hold what node 1 does not");
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: true });
    cluster.advance(180_000);
    assert_eq!((stats(&cluster, 2).restored, stats(&cluster, 2).waiting), (1, 0));
    assert!(holds_all(&cluster, 2) && cluster.are_equal());
}

#[test]
fn a_record_that_is_still_damaged_is_found_by_each_scrub_and_listed_once() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: false });
    for _ in 0..2 {
        let before = stats(&cluster, 2);
        scrub(&mut cluster, 2);
        cluster.advance(1_000);
        let [fault] = faults(&cluster, 2)[..] else { panic!("{:?}", faults(&cluster, 2)) };
        assert!(fault.last_finding > before.findings);
        assert_eq!(stats(&cluster, 2).damaged, 1);
    }
}

#[test]
fn two_owners_that_damaged_the_same_record_get_it_from_the_third() {
    let mut cluster = equal(&limits());
    for id in [2, 3] {
        cluster.disk(id).damage(&key("key 7"));
        cluster.disk(id).restart();
        scrub(&mut cluster, id);
    }
    // A repair may fetch an outdated copy, so the node serves the record only after anti-entropy. Allow time for that.
    cluster.advance(180_000);
    assert!([2, 3].iter().all(|id| holds_all(&cluster, *id)) && cluster.are_equal());
}

/// Restoring a damaged record must not wait for a dead owner. That would deadlock: the dead owner's replacement can
/// fetch the partition only after the restore.
#[test]
fn a_restore_does_not_wait_for_a_dead_owner() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: false });
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    assert_eq!((stats(&cluster, 2).restored, stats(&cluster, 2).waiting), (0, 1));
    cluster.state.members.get_mut(&NodeId(3)).unwrap().state = MemberState::Dead;
    cluster.state.epoch.0 += 1;
    cluster.publish_state();
    cluster.advance(300_000);
    assert_eq!((stats(&cluster, 2).restored, stats(&cluster, 2).waiting), (1, 0));
    let (damaged_partition, bits) = (key("key 7").place(PARTITION_BITS).partition, PARTITION_BITS);
    assert!(!cluster.nodes[&NodeId(2)].0.scrub.may_lack_writes_in(damaged_partition, bits));
}

#[test]
fn a_restore_from_too_few_owners_waits_until_the_loss_is_recorded() {
    let place = (key("key 7").keyspace, key("key 7").place(PARTITION_BITS).partition);
    for (damaged, dead, is_lost) in [(&[2][..], None, false), (&[2], Some(3), true), (&[2, 3], None, true)] {
        let mut cluster = equal(&limits());
        cluster.state.level = LEVEL;
        if let Some(dead) = dead {
            cluster.state.members.get_mut(&NodeId(dead)).unwrap().state = MemberState::Dead;
        }
        cluster.publish_state();
        for id in damaged {
            cluster.disk(*id).damage(&key("key 7"));
            cluster.disk(*id).restart();
        }
        scrub(&mut cluster, 2);
        for _ in 0..600 {
            assert!(stats(&cluster, 2).restored == 0 || cluster.state.losses.include(place) == is_lost);
            cluster.advance(100);
        }
        assert_eq!((stats(&cluster, 2).restored, cluster.state.losses.include(place)), (1, is_lost));
    }
}

/// Starts a rebuild of each of the nodes `rebuilt`, while node 2 has a damaged record.
fn damaged_beside_rebuilds(rebuilt: &[u64]) -> TestCluster {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    let waits = BTreeSet::from([key("key 7").place(PARTITION_BITS).partition]);
    let rebuild = Rebuild { id: 1, began: cluster.state.epoch, receipts_lost_ms: 0, partitions: 1, waits };
    cluster.state.rebuilds.latest.extend(rebuilt.iter().map(|id| (NodeId(*id), rebuild.clone())));
    cluster.publish_state();
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    cluster
}

#[test]
fn a_damaged_record_needs_a_rebuild_only_if_no_complete_owner_is_left() {
    let seen = stats(&damaged_beside_rebuilds(&[3]), 2);
    assert_eq!((seen.restored, seen.needs_rebuild), (1, false));
    let seen = stats(&damaged_beside_rebuilds(&[1, 3]), 2);
    assert_eq!((seen.restored, seen.needs_rebuild, seen.waiting), (0, true, 1));
}

#[test]
fn a_read_that_hits_a_damaged_record_succeeds_and_triggers_a_restore() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    let get = Request::new(Operation::Get { key: key("key 7") });
    cluster.feed(NodeId(2), Input::Client { ticket: Ticket(1), request: get });
    cluster.deliver();
    let [(Ticket(1), Reply::Ok(Answer::Found { versions, .. }))] = &cluster.replies[..] else {
        panic!("{:?}", cluster.replies)
    };
    assert_eq!(versions[0].value.as_deref(), Some(&b"v"[..]));
    cluster.advance(1_000);
    assert!(holds_all(&cluster, 2) && cluster.are_equal());
    assert_eq!(stats(&cluster, 2).restored, 1);
}

/// Returns a cluster in which node 2 has lost an acknowledged write: its record was damaged, and then restored from
/// owners that did not have the write yet.
fn restored_too_soon() -> TestCluster {
    let mut cluster = equal(&limits());
    cluster.write(2, "key 7", 500);
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    assert_eq!(stats(&cluster, 2).restored, 1);
    cluster.write(1, "key 7", 500);
    assert!(!holds_all(&cluster, 2), "no other owner had the write yet");
    cluster
}

/// Returns node 2's response when another owner reads "key 7".
fn read_from_node_2(cluster: &mut TestCluster) -> ReadOutcome {
    let (clock, epoch) = (Hlc::from_ms(cluster.now.wall_ms).into(), cluster.state.epoch);
    let (ring_digest, want) = (cluster.state.ring_digest(), Want::Record);
    let message = Message::Read { tag: Tag(9), key: key("key 7"), epoch, ring_digest, want };
    cluster.feed(NodeId(2), Input::Peer { from: NodeId(3), clock, message });
    let Some((_, _, Message::Found { outcome, .. })) = cluster.wire.pop_back() else { panic!("no answer") };
    outcome
}

#[test]
fn a_restored_record_is_served_only_when_no_acknowledged_write_can_be_missing() {
    let mut cluster = restored_too_soon();
    assert_eq!(
        read_from_node_2(&mut cluster),
        ReadOutcome::Refused(Refused::Busy),
        "a read quorum could miss the write"
    );
    cluster.advance(55_000);
    assert_eq!(read_from_node_2(&mut cluster), ReadOutcome::Refused(Refused::Busy), "the write may still be in flight");
    cluster.advance(60_000);
    assert!(holds_all(&cluster, 2));
    assert_eq!(read_from_node_2(&mut cluster), ReadOutcome::Record(cluster.disk(1).record(&key("key 7"))));
}

#[test]
fn a_restart_does_not_make_a_restored_record_readable_early() {
    let mut cluster = restored_too_soon();
    cluster.restart(2, &limits());
    assert_eq!(read_from_node_2(&mut cluster), ReadOutcome::Refused(Refused::Busy), "the store lists the record");
    cluster.advance(120_000);
    assert_eq!(read_from_node_2(&mut cluster), ReadOutcome::Record(cluster.disk(1).record(&key("key 7"))));
    cluster.restart(2, &limits());
    assert_eq!(
        read_from_node_2(&mut cluster),
        ReadOutcome::Record(cluster.disk(1).record(&key("key 7"))),
        "the mark was cleared"
    );
}

/// Simulates silent corruption: stores a record with a valid checksum, the same dot and another value.
fn corrupt_silently(cluster: &TestCluster, id: u64, name: &Key) {
    let right = cluster.disk(id).record(name).versions()[0].clone();
    let value = bytes::Bytes::from_static(b"lie");
    let wrong = Version { digest: crate::model::version::value_digest(Some(&value)), value: Some(value), ..right };
    let put = Change::Put {
        table: Table::Records,
        key: name.engine_key(PARTITION_BITS).into(),
        value: Record::of(wrong).encode(),
    };
    cluster.disk(id).apply(vec![put], Durability::Sync).unwrap();
    cluster.disk(id).restart();
}

#[test]
fn a_silently_corrupted_record_is_restored() {
    let mut cluster = equal(&limits());
    let name = key("key 7");
    corrupt_silently(&cluster, 2, &name);
    assert!(!holds_all(&cluster, 2) && cluster.are_equal(), "the digests don't show the corruption");
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    assert!(holds_all(&cluster, 2) && cluster.are_equal());
    let [fault] = faults(&cluster, 2)[..] else { panic!("{:?}", faults(&cluster, 2)) };
    assert_eq!((fault.place, fault.key, fault.kind), (name.place(PARTITION_BITS), None, FaultKind::Altered));
    assert!(fault.restored_ms.is_some() && cluster.nodes[&NodeId(2)].0.scrub.distrusted.is_empty());
    // The corrupt value never spread to the other owners.
    assert!([1, 3].iter().all(|id| holds_all(&cluster, *id) && faults(&cluster, *id).is_empty()));
}

#[test]
fn a_comparison_that_started_before_corruption_was_found_does_not_count() {
    let place = |i: &u64| key(&format!("key {i}")).place(PARTITION_BITS);
    let (first, second) = (0..KEYS)
        .flat_map(|i| (0..i).map(move |j| (i, j)))
        .find(|(i, j)| place(i).partition == place(j).partition && place(i).bucket != place(j).bucket)
        .expect("there are many keys");
    for passed in 0..12 {
        let mut cluster = equal(&limits());
        corrupt_silently(&cluster, 2, &key(&format!("key {first}")));
        cluster.feed(NodeId(2), Input::Scrub { partition: None });
        for _ in 0..passed {
            let Some((from, to, message)) = cluster.wire.pop_front() else { break };
            let clock = Hlc::from_ms(cluster.now.wall_ms).into();
            cluster.feed(to, Input::Peer { from, clock, message });
        }
        corrupt_silently(&cluster, 2, &key(&format!("key {second}")));
        scrub(&mut cluster, 2);
        cluster.advance(1_000);
        assert!(holds_all(&cluster, 2), "after {passed} messages");
        assert!(cluster.nodes[&NodeId(2)].0.scrub.distrusted.is_empty());
    }
}

#[test]
fn a_vanished_record_is_a_loss_only_if_a_write_quorum_may_lack_it() {
    let losses = [false, true].map(|is_n1_dead| {
        let mut cluster = equal(&limits());
        cluster.state.level = LEVEL;
        if is_n1_dead {
            cluster.state.members.get_mut(&NodeId(1)).unwrap().state = MemberState::Dead;
        }
        cluster.publish_state();
        let key = key("key 7").engine_key(PARTITION_BITS).into();
        cluster.disk(2).apply(vec![Change::Delete { table: Table::Records, key }], Durability::Sync).unwrap();
        scrub(&mut cluster, 2);
        cluster.advance(1_000);
        cluster.state.losses.open.values().map(|loss| loss.partitions.len()).sum::<usize>()
    });
    assert_eq!(losses, [0, 1]);
}

#[test]
fn lost_records_are_restored_when_the_other_owners_are_reachable() {
    let mut cluster = equal(&limits());
    for i in 0..20 {
        let key = key(&format!("key {i}")).engine_key(PARTITION_BITS).into();
        cluster.disk(2).apply(vec![Change::Delete { table: Table::Records, key }], Durability::Sync).unwrap();
    }
    for peer in [1, 3].map(NodeId) {
        cluster.feed(NodeId(2), Input::Link { peer, up: false });
    }
    scrub(&mut cluster, 2);
    cluster.advance(90_000);
    assert!(stats(&cluster, 2).altered > 10 && !cluster.are_equal());
    for peer in [1, 3].map(NodeId) {
        cluster.feed(NodeId(2), Input::Link { peer, up: true });
    }
    cluster.advance(60_000);
    assert!(holds_all(&cluster, 2) && cluster.are_equal());
    assert!(faults(&cluster, 2).iter().all(|fault| fault.restored_ms.is_some()));
}

#[test]
fn a_scrub_that_a_full_disk_keeps_from_recording_damage_counts_as_failed() {
    let mut cluster = equal(&limits());
    cluster.disk(2).damage(&key("key 7"));
    cluster.disk(2).restart();
    cluster.disk(2).fail(Some(StoreError::Full("no space".into())));
    scrub(&mut cluster, 2);
    let seen = stats(&cluster, 2);
    assert_eq!((seen.failed, seen.damaged, seen.demanded), (1, 0, 0));
}

#[test]
fn a_repair_that_waits_for_one_owner_does_not_compare_the_others_again() {
    let mut cluster = equal(&limits());
    corrupt_silently(&cluster, 2, &key("key 0"));
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: false });
    scrub(&mut cluster, 2);
    cluster.advance(1_000);
    let after_first_owner = cluster.stats(2);
    cluster.advance(3 * limits().sync_answer_ms);
    assert_eq!(cluster.stats(2), after_first_owner);

    let is_waiting = |cluster: &TestCluster| !cluster.nodes[&NodeId(2)].0.scrub.distrusted.is_empty();
    assert!(is_waiting(&cluster));
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(3), up: true });
    cluster.advance(1_000);
    assert!(!is_waiting(&cluster));
}

#[test]
fn a_pass_goes_on_after_a_restart_and_its_end_is_remembered() {
    // Each scan counts as 4 KiB, so a pass takes minutes.
    let limits =
        Limits { scrub_period_ms: 1_000, scrub_bytes_per_second: 200, background_percent_min: 100, ..limits() };
    let mut cluster = equal(&limits);
    while stats(&cluster, 2).partitions_done < stats(&cluster, 2).partitions / 2 || stats(&cluster, 2).records == 0 {
        cluster.advance(1_000);
    }
    cluster.restart(2, &limits);
    while stats(&cluster, 2).passes == 0 {
        cluster.advance(1_000);
    }
    let after = stats(&cluster, 2);
    assert!(after.records < KEYS && after.last_pass_ms > 0, "{after:?}");
    cluster.restart(2, &limits);
    assert_eq!(stats(&cluster, 2).last_pass_ms, after.last_pass_ms);
}

#[test]
fn a_new_rate_applies_at_once() {
    let mut cluster = equal(&Limits { scrub_period_ms: 1_000, scrub_bytes_per_second: 1, ..limits() });
    cluster.advance(2_000);
    cluster.feed(NodeId(2), Input::Rates(Limits::default().rates()));
    cluster.advance(2_000);
    assert_eq!([1, 2].map(|id| stats(&cluster, id).passes > 0), [false, true]);
}
