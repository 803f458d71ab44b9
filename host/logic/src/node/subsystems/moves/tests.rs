//! Tests partition moves step by step in a small test cluster. `tests/sim` tests them under faults.

use crate::cluster::{ChangeRequest, Copies, Entry, Keyspace, MemberState};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::port::{Durability, Read as _, StoreError, Table};
use crate::protocol::answer::Answer;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::job::{MoveOutcome, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica::merge_writes;
use crate::replica::moves::{MoveDirection, MoveError, Phase};
use crate::testing::{FIRST, FakeResolver, LWW, PARTITION_BITS, job, key, version};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

fn limits() -> Limits {
    Limits { sync_period_ms: 1 << 40, scrub_period_ms: 1 << 40, move_keep_ms: 0, ..Limits::default() }
}

const KEYS: u64 = 60;

fn name(i: u64) -> String {
    format!("key {i}")
}

/// Three nodes with identical records, and a fourth node that has joined and owns nothing yet.
fn growing() -> TestCluster {
    growing_within(&limits())
}

fn growing_within(limits: &Limits) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    for i in 0..KEYS {
        (1..=3).for_each(|id| cluster.write(id, &name(i), 10 + i));
    }
    cluster.join(4, limits);
    cluster
}

/// How long a former owner keeps its copy of a partition that has moved, in these tests. A ring change finishes well
/// within this time.
const KEPT_MS: u64 = 60_000;

/// Builds a test cluster that has grown from three nodes to four. The three old nodes have not yet deleted their copies
/// of the partitions that moved.
fn grown() -> TestCluster {
    let mut cluster = growing_within(&Limits { move_keep_ms: KEPT_MS, ..limits() });
    for id in 1..=3 {
        cluster.repair(id);
        cluster.advance(1_000);
    }
    assert!(cluster.are_equal());
    cluster.apply_due();
    cluster.advance(10_000);
    assert_eq!(cluster.state.change, None);
    for (id, (node, _)) in cluster.nodes.iter().filter(|(id, _)| id.0 != 4) {
        let moves = node.moves();
        assert!(!moves.is_empty() && moves.iter().all(|one| one.phase == Phase::Kept), "{id}: {moves:?}");
    }
    cluster
}

fn owners(cluster: &TestCluster, key: &Key) -> Vec<NodeId> {
    cluster.state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace).all().into_vec()
}

/// The nodes that store a record of `key`.
fn holders(cluster: &TestCluster, key: &Key) -> Vec<NodeId> {
    cluster.nodes.keys().copied().filter(|id| !cluster.disk(id.0).record(key).is_empty()).collect()
}

fn check_everything_is_where_it_belongs(cluster: &TestCluster) {
    for i in 0..KEYS {
        let (key, mut owners) = (key(&name(i)), owners(cluster, &key(&name(i))));
        owners.sort();
        assert_eq!(holders(cluster, &key), owners, "{key:?}");
    }
    for (id, (node, disk)) in &cluster.nodes {
        assert_eq!(node.moves(), [], "{id}");
        let (stored, recomputed) = (disk.digests(|digests| digests.held()), disk.recomputed().held());
        assert_eq!(stored, recomputed, "{id}: the digests include dropped records");
    }
}

#[test]
fn a_joining_node_fetches_its_partitions_and_the_old_owners_drop_them() {
    let mut cluster = growing();
    cluster.apply_due();
    cluster.advance(10_000);
    assert_eq!(cluster.state.change, None);
    assert_eq!(cluster.state.ring.as_ref().map(|ring| ring.owned_by(NodeId(4), 3)), Some(12));
    check_everything_is_where_it_belongs(&cluster);
}

#[test]
fn a_wide_partition_key_moves_in_bulk_although_it_has_new_writes_and_comparisons_end_early() {
    const ITEMS: u64 = 2_000;
    let mut cluster = growing_within(&Limits { sync_message_bytes_max: 2_000, sync_steps_max: 8, ..limits() });
    for id in 1..=3 {
        cluster.repair(id);
        cluster.advance(10_000);
    }
    assert!(cluster.are_equal());
    let write = |cluster: &TestCluster, id: u64, name: &str, items: core::ops::Range<u64>| {
        let item = |i: u64| {
            let item = Key { sort_key: Bytes::from(format!("{i:04}")), ..key(name) };
            job(&item, version(1, i + 1, Hlc(i + 1), Some("value"))).into_repair()
        };
        drop(merge_writes(cluster.disk(id).ports(&FakeResolver::Work), &items.map(item).collect::<Vec<_>>()));
    };
    let mut planned = cluster.state.clone();
    planned.apply(&planned.due().unwrap()).unwrap();
    let gains =
        |name: &String| planned.owners_of(key(name).place(PARTITION_BITS).partition, LWW).all().contains(&NodeId(4));
    let wide = (0..KEYS).map(name).find(gains).unwrap();
    (1..=3).for_each(|id| write(&cluster, id, &wide, 0..ITEMS));
    write(&cluster, 4, &wide, ITEMS - 100..ITEMS);
    let scanned = |cluster: &TestCluster| (1..=3).map(|id| cluster.disk(id).scanned()).sum::<u64>();
    let before = scanned(&cluster);
    cluster.apply_due();
    cluster.advance(60_000);
    assert_eq!(cluster.state.change, None);
    // Each comparison of the wide bucket would read it several times.
    let (read, received) = (scanned(&cluster) - before, cluster.stats(4).records_received);
    assert!(read < 5 * ITEMS && (ITEMS..ITEMS + KEYS).contains(&received), "{read} read, {received} received");
}

/// Deleting a partition makes the storage engine rewrite the data next to it. Deleting in key order rewrites each part
/// of the disk only once.
#[test]
fn a_node_drops_partitions_one_at_a_time_in_key_order() {
    let mut cluster = growing();
    cluster.drops = Some(Vec::new());
    cluster.apply_due();
    cluster.advance(10_000);
    let mut order: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
    loop {
        let drops = cluster.drops.replace(Vec::new()).unwrap();
        let nodes: BTreeSet<NodeId> = drops.iter().map(|(node, ..)| *node).collect();
        assert_eq!(nodes.len(), drops.len(), "one at a time: {drops:?}");
        if drops.is_empty() {
            break;
        }
        for (node, partition, done) in drops {
            order.entry(node).or_default().push(partition);
            cluster.feed(node, Input::Done(done));
        }
    }
    assert_eq!(order.len(), 3);
    assert!(order.values().all(|partitions| partitions.is_sorted() && partitions.len() > 1), "{order:?}");
    cluster.advance(10_000);
    check_everything_is_where_it_belongs(&cluster);
}

#[test]
fn a_reverted_change_transfers_only_newer_writes() {
    let mut cluster = grown();
    let key = (0..KEYS).map(|i| key(&name(i))).find(|key| owners(&cluster, key).contains(&NodeId(4))).unwrap();
    let value = Bytes::from_static(b"new");
    let put = Request::new(Operation::Put { key: key.clone(), value });
    cluster.feed(NodeId(4), Input::Client { ticket: Ticket(7), request: put });
    cluster.deliver();
    let new = cluster.disk(4).record(&key).latest();
    let received = |cluster: &TestCluster| (1..=3).map(|id| cluster.stats(id).records_received).sum::<u64>();
    let before = received(&cluster);
    cluster.apply(&Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: false }, seen: None });
    cluster.apply_due();
    cluster.advance(10_000);
    assert!(cluster.state.removed.contains_key(&NodeId(4)), "{:?}", cluster.state.change);
    assert_eq!(received(&cluster) - before, 1, "all other records were retained");
    cluster.nodes.remove(&NodeId(4));
    assert!((1..=3).all(|id| cluster.disk(id).record(&key).latest() == new));
    check_everything_is_where_it_belongs(&cluster);
    cluster.advance(2 * KEPT_MS);
    check_everything_is_where_it_belongs(&cluster);
}

#[test]
fn retained_partitions_are_dropped_after_their_period_or_if_the_disk_is_full() {
    let mut cluster = grown();
    cluster.disk(1).fail(Some(StoreError::Full("no space".into())));
    cluster.advance(2_000);
    cluster.disk(1).fail(None);
    cluster.advance(3_000);
    let left: Vec<bool> = (1..=3).map(|id| cluster.nodes[&NodeId(id)].0.moves().is_empty()).collect();
    assert_eq!(left, [true, false, false], "only node 1 needed the space");
    cluster.advance(KEPT_MS);
    check_everything_is_where_it_belongs(&cluster);
}

#[test]
fn a_leaving_node_hands_over_its_records_before_it_is_removed() {
    let mut cluster = growing();
    cluster.apply_due();
    cluster.advance(10_000);
    let lonely = (0..KEYS).map(|i| key(&name(i))).find(|key| owners(&cluster, key).contains(&NodeId(4))).unwrap();
    let text = String::from_utf8(lonely.partition_key.to_vec()).unwrap();
    cluster.write(4, &text, 9_000);
    cluster.apply(&Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: false }, seen: None });
    cluster.apply_due();
    cluster.advance(20_000);
    assert!(cluster.state.removed.contains_key(&NodeId(4)), "{:?}", cluster.state.change);
    let latest = |id: &NodeId| cluster.disk(id.0).record(&lonely).latest().map(|written| written.0);
    let know = owners(&cluster, &lonely).iter().filter(|id| latest(id) == Some(9_000)).count();
    assert!(know >= 2, "at least W owners have the write that only node 4 had");
    assert!(holders(&cluster, &lonely).contains(&NodeId(4)), "a leaving node does not drop its records");
}

/// Requests that a keyspace's replication factor change to `copies`.
fn alter(cluster: &mut TestCluster, keyspace: KeyspaceId, copies: u8) {
    let Copies { n, r, w } = Copies::majority(copies);
    let keyspace = Keyspace { n, r, w, ..cluster.state.keyspaces[&keyspace].clone() };
    cluster.apply(&Entry::AlterKeyspace { keyspace });
}

/// Stores a write of an earlier epoch on node 4 only.
fn write_alone(cluster: &TestCluster, key: &Key, at: u64) {
    let version = Version { epoch: Epoch(cluster.state.epoch.0 - 3), ..version(4, at, Hlc(at), Some("v")) };
    let jobs = [job(key, version).into_repair()];
    assert_eq!(merge_writes(cluster.disk(4).ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
}

/// Lowers the replication factor of the keyspace [`FIRST`], so that node 4 starts to delete its records of that
/// keyspace. The deletions finish only when the test calls [`complete_drops`].
///
/// Returns the cluster, and keys of another keyspace ([`LWW`]) that node 4 still owns in the same partitions.
fn narrowing() -> (TestCluster, Vec<Key>) {
    let mut cluster = growing();
    cluster.apply_due();
    cluster.advance(10_000);
    let first = |key: &Key| owners(&cluster, key)[0] == NodeId(4);
    let keys = (0..KEYS).map(|i| key(&name(i))).filter(|key| owners(&cluster, key).contains(&NodeId(4)) && !first(key));
    let keys: Vec<Key> = keys.collect();
    let partitions: BTreeSet<PartitionId> = keys.iter().map(|key| key.place(PARTITION_BITS).partition).collect();
    let narrow = (0..KEYS).map(|i| Key { keyspace: FIRST, ..key(&name(i)) });
    for key in narrow.filter(|key| partitions.contains(&key.place(PARTITION_BITS).partition)) {
        write_alone(&cluster, &key, 8_000);
    }
    cluster.drops = Some(Vec::new());
    alter(&mut cluster, FIRST, 1);
    cluster.apply_due();
    cluster.advance(10_000);
    (cluster, keys)
}

/// Completes the partition deletions that the test has paused. If `all` is false, node 4 is told that records remain.
fn complete_drops(cluster: &mut TestCluster, all: bool) {
    for (node, partition, mut done) in core::mem::take(cluster.drops.as_mut().unwrap()) {
        if node == NodeId(4) && !all {
            done.outcome = Outcome::Moved(MoveOutcome::Dropped { records: 1, next: Some(partition.engine_keys().0) });
        }
        cluster.feed(node, Input::Done(done));
    }
}

fn check_that_owners_have(cluster: &TestCluster, key: &Key, at: u64) {
    let knows = |id: &&NodeId| cluster.disk(id.0).record(key).latest().is_some_and(|latest| latest.0 == at);
    assert!(owners(cluster, key).iter().filter(knows).count() >= 2, "only node 4 has {key:?}");
}

#[test]
fn a_node_that_leaves_during_a_partial_drop_hands_over_the_remaining_records() {
    let (mut cluster, keys) = narrowing();
    cluster.apply(&Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: false }, seen: None });
    cluster.apply_due();
    // Let node 4 delete its records one batch at a time. Between the batches, node 4 checks which partitions it still
    // stores.
    for _ in 0..100 {
        cluster.advance(100);
        complete_drops(&mut cluster, false);
    }
    assert!(cluster.state.members.contains_key(&NodeId(4)), "node 4 is still dropping");
    keys.iter().for_each(|key| write_alone(&cluster, key, 9_000));
    for _ in 0..200 {
        complete_drops(&mut cluster, true);
        cluster.advance(100);
    }
    assert!(cluster.state.removed.contains_key(&NodeId(4)), "{:?}", cluster.nodes[&NodeId(4)].0.moves());
    let first = keys.iter().min_by_key(|key| key.place(PARTITION_BITS)).unwrap();
    check_that_owners_have(&cluster, first, 9_000);
}

/// Applies a pending change that takes some of `keys` from node 4 while it is deleting other records. Checks that node
/// 4 still hands those keys over.
fn check_lost_keys_are_handed_over(mut cluster: TestCluster, keys: &[Key]) {
    cluster.apply_due();
    for _ in 0..100 {
        if cluster.state.change.is_some() {
            complete_drops(&mut cluster, false);
            cluster.advance(100);
        }
    }
    assert_eq!(cluster.state.change, None);
    let lost: Vec<&Key> = keys.iter().filter(|key| !owners(&cluster, key).contains(&NodeId(4))).collect();
    assert!(!lost.is_empty());
    lost.iter().for_each(|key| write_alone(&cluster, key, 9_000));
    complete_drops(&mut cluster, false);
    for _ in 0..200 {
        complete_drops(&mut cluster, true);
        cluster.advance(100);
    }
    lost.iter().for_each(|key| check_that_owners_have(&cluster, key, 9_000));
}

#[test]
fn a_partition_lost_during_another_drop_is_handed_over_first() {
    let (mut cluster, keys) = narrowing();
    cluster.join(5, &limits());
    check_lost_keys_are_handed_over(cluster, &keys);
}

#[test]
fn a_keyspace_whose_n_is_lowered_during_another_drop_is_handed_over_first() {
    let (mut cluster, keys) = narrowing();
    alter(&mut cluster, LWW, 2);
    check_lost_keys_are_handed_over(cluster, &keys);
}

#[test]
fn a_node_that_was_never_accepted_delivers_its_hints_before_it_leaves() {
    let mut cluster = growing();
    cluster.state.members.get_mut(&NodeId(4)).unwrap().state = MemberState::Joining;
    cluster.publish_state();
    let key = key("kept");
    let owner = owners(&cluster, &key)[0];
    let links = |cluster: &mut TestCluster, up| {
        for (a, b) in [(NodeId(4), owner), (owner, NodeId(4))] {
            cluster.feed(a, Input::Link { peer: b, up });
        }
    };
    links(&mut cluster, false);
    let coordinator = NodeId(if owner.0 == 1 { 2 } else { 1 });
    let version = Version { epoch: cluster.state.epoch, ..version(coordinator.0, 900, Hlc(900), Some("kept")) };
    let (superseded, durability) = (Context::default(), Durability::Sync);
    let ring_digest = cluster.state.ring_digest();
    let keep =
        Message::StoreHint { tag: Tag(1), owner, key: key.clone(), version, superseded, ring_digest, durability };
    let clock = Hlc::from_ms(cluster.now.wall_ms).into();
    cluster.feed(NodeId(4), Input::Peer { from: coordinator, clock, message: keep });
    cluster.apply(&Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: false }, seen: None });
    cluster.apply_due();
    cluster.advance(10_000);
    assert!(cluster.state.members.contains_key(&NodeId(4)), "an acknowledged write is on its disk alone");
    assert!(!holders(&cluster, &key).contains(&owner));
    links(&mut cluster, true);
    cluster.advance(10_000);
    assert!(cluster.state.removed.contains_key(&NodeId(4)));
    assert!(holders(&cluster, &key).contains(&owner));
}

#[test]
fn a_partition_is_not_cut_over_before_enough_old_owners_were_compared() {
    let mut cluster = growing();
    for (a, b) in [(4, 2), (4, 3)] {
        cluster.feed(NodeId(a), Input::Link { peer: NodeId(b), up: false });
    }
    cluster.apply_due();
    cluster.advance(10_000);
    assert!(cluster.state.change.as_ref().is_some_and(|change| change.waits.len() == 12), "one old owner is too few");
    let moves = cluster.nodes[&NodeId(4)].0.moves();
    assert_eq!(moves.len(), 12);
    assert!(moves.iter().all(|one| (one.way, one.compared, one.needed) == (MoveDirection::In, 1, 2)), "{moves:?}");
    let waits = |error: &Option<MoveError>| matches!(error, Some(MoveError::Unreachable(NodeId(2 | 3))));
    assert!(moves.iter().all(|one| waits(&one.error)), "the error names an unreachable owner");
    cluster.feed(NodeId(4), Input::Link { peer: NodeId(2), up: true });
    cluster.advance(10_000);
    assert_eq!(cluster.state.change, None);
    check_everything_is_where_it_belongs(&cluster);
}

#[test]
fn a_partition_is_not_cut_over_to_a_node_whose_disk_is_full() {
    let mut cluster = growing();
    cluster.disk(4).fail(Some(StoreError::Full("no space".into())));
    cluster.apply_due();
    cluster.advance(10_000);
    assert!(cluster.state.change.as_ref().is_some_and(|change| change.waits.len() == 12));
    let moves = cluster.nodes[&NodeId(4)].0.moves();
    assert!(moves.iter().any(|one| matches!(one.error, Some(MoveError::Partial(_) | MoveError::Store))), "{moves:?}");
    cluster.disk(4).fail(None);
    cluster.advance(10_000);
    check_everything_is_where_it_belongs(&cluster);
}

/// Returns a key of a partition that moves to node 4, and the node that loses the partition.
fn moving(cluster: &TestCluster) -> (Key, NodeId) {
    let change = cluster.state.change.as_ref().expect("a change is in progress");
    let of = |i| {
        let key = key(&name(i));
        let tables = cluster.state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace);
        let loses = tables
            .old
            .iter()
            .copied()
            .find(|node| !change.next.owners(key.place(PARTITION_BITS).partition, 3).contains(node));
        loses.map(|loses| (key, loses))
    };
    (0..KEYS).find_map(of).expect("a key that moves")
}

#[test]
fn a_former_owner_answers_reads_of_an_old_epoch_with_the_current_epoch() {
    let mut cluster = growing();
    cluster.apply_due();
    let (key, loser) = moving(&cluster);
    let before = cluster.state.epoch;
    cluster.advance(10_000);
    let current = cluster.state.epoch;
    let mut ask = |epoch| {
        let (clock, mut out) = (Hlc(1).into(), Vec::new());
        let (node, _) = cluster.nodes.get_mut(&loser).unwrap();
        let digests = &node.view.ring_digests;
        let ring_digest = digests.of(if digests.knows(epoch) { epoch } else { current });
        let message = Message::Read { tag: Tag(99), key: key.clone(), epoch, ring_digest, want: Want::Digest };
        node.step(cluster.now, Input::Peer { from: NodeId(4), clock, message }, &FakeResolver::Work, &mut out);
        out.into_iter().find_map(|effect| match effect {
            Effect::Send { message: Message::Found { outcome, .. }, .. } => Some(outcome),
            _ => None,
        })
    };
    let stale = Some(ReadOutcome::StaleEpoch { current });
    assert_eq!((ask(before), ask(Epoch(current.0 - 1))), (stale.clone(), stale));
    assert_eq!(ask(current), Some(ReadOutcome::Refused(Refused::NotOwner)));
}

#[test]
fn a_write_in_flight_when_a_change_begins_gets_a_quorum_in_both_rings() {
    let mut cluster = growing();
    let value = Bytes::from_static(b"new");
    let ticket = Ticket(7);
    let (key, coordinator) = {
        let mut then = cluster.state.clone();
        then.apply(&then.due().unwrap()).unwrap();
        let moves = |key: &Key| then.owners_of(key.place(PARTITION_BITS).partition, key.keyspace).next.is_some();
        let key = (0..KEYS).map(|i| key(&name(i))).find(moves).unwrap();
        let owner = owners(&cluster, &key)[0];
        (key, owner)
    };
    let put = Request::new(Operation::Put { key: key.clone(), value });
    cluster.feed(coordinator, Input::Client { ticket, request: put });
    // The coordinator sent the write under the old ring. The owners switch to the new ring before the write arrives.
    cluster.apply_due();
    let written = cluster.replies.iter().find_map(|(to, reply)| match reply {
        Ok(Answer::Written { written, .. }) if *to == ticket => Some(*written),
        _ => None,
    });
    let written = written.expect("the write is acknowledged");
    let tables = cluster.state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace);
    let holds = |id: &&NodeId| cluster.disk(id.0).record(&key).latest() == Some(written);
    assert!(tables.old.iter().filter(holds).count() >= 2);
    assert!(tables.next.unwrap().iter().filter(holds).count() >= 2);
}

#[test]
fn lowering_n_drops_surplus_copies_and_raising_n_fetches_them_again() {
    let mut cluster = TestCluster::new(&limits());
    for i in 0..KEYS {
        (1..=3).for_each(|id| cluster.write(id, &name(i), 10 + i));
    }
    // Send the cluster state to all nodes. They need each keyspace's replication factor to compute their anti-entropy
    // digests.
    cluster.publish_state();
    for n in [2, 3, 1, 3] {
        alter(&mut cluster, LWW, n);
        cluster.apply_due();
        cluster.advance(20_000);
        assert_eq!(
            (cluster.state.change.as_ref(), cluster.state.keyspaces[&LWW].copies()),
            (None, Copies::majority(n))
        );
        for key in (0..KEYS).map(|i| key(&name(i))) {
            let (mut owners, holders) = (owners(&cluster, &key), holders(&cluster, &key));
            owners.sort();
            assert_eq!((holders, owners.len()), (owners, usize::from(n)), "{n} copies of {key:?}");
        }
        for (node, _) in cluster.nodes.values() {
            assert_eq!(node.moves(), []);
        }
    }
}

#[test]
fn a_damaged_record_on_a_non_owner_is_removed_when_scrub_finds_it() {
    let mut cluster = TestCluster::new(&limits());
    cluster.publish_state();
    alter(&mut cluster, LWW, 2);
    cluster.apply_due();
    cluster.advance(20_000);
    let key = key(&name(1));
    let owners = owners(&cluster, &key);
    let third = (1..=3).find(|id| !owners.contains(&NodeId(*id))).unwrap();
    cluster.write(third, &name(1), 10);
    cluster.disk(third).damage(&key);
    cluster.disk(third).restart();
    cluster.publish_state();
    let is_there = |cluster: &TestCluster| {
        let found = cluster.disk(third).get(Table::Records, &key.engine_key(PARTITION_BITS));
        found.unwrap().is_some()
    };
    assert!(is_there(&cluster));
    cluster.feed(NodeId(third), Input::Scrub { partition: None });
    cluster.advance(20_000);
    assert!(!is_there(&cluster));
}

#[test]
fn a_node_reports_a_drop_only_when_a_power_cut_can_not_undo_it() {
    let mut cluster = TestCluster::new(&limits());
    let keyspace = Keyspace { name: "trial".into(), ..cluster.state.keyspaces[&LWW].clone() };
    cluster.apply(&Entry::CreateKeyspace { keyspace });
    cluster.disk(3).fail(Some(StoreError::Io("no fsync".into())));
    cluster.apply(&Entry::DropKeyspace { keyspace: "trial".into(), seen: None });
    cluster.advance(5_000);
    assert_eq!(cluster.state.held_names["trial"].waits, [NodeId(3)].into());
    cluster.disk(3).fail(None);
    cluster.advance(5_000);
    assert!(cluster.state.held_names.is_empty());
}
