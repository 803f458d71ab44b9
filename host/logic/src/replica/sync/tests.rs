//! Tests of anti-entropy sessions between two in-memory stores, without nodes or a network.

mod sections;

use super::*;
use crate::index::digest::{Age, root};
use crate::model::id::{Epoch, KeyspaceId, PartitionId};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::exchange::{Found, Work, record_bytes};
use crate::protocol::job::WriteJob;
use crate::replica::merge_writes;
use crate::testing::{Disk, FakeResolver, PARTITION_BITS, formed, job, version};
use bytes::Bytes;
use proptest::prelude::*;

const PLUGIN_HASH: u64 = 7;
const MESSAGE_BYTES: usize = 64 << 10;

fn range(age: Age) -> Range {
    Range { partition: PartitionId(3), copies_min: 3, epoch: Epoch(9), age, purged: Epoch(0), closed: Epoch(0) }
}

/// Keys of partition 3 of a last-write-wins keyspace.
fn keys() -> impl Iterator<Item = Key> {
    keys_of(crate::testing::LWW)
}

/// Generates keys of `keyspace` that hash to partition 3.
fn keys_of(keyspace: KeyspaceId) -> impl Iterator<Item = Key> {
    let keys =
        (0u64..).map(move |i| Key { keyspace, partition_key: Bytes::from(format!("key {i}")), sort_key: Bytes::new() });
    keys.filter(|key| key.place(PARTITION_BITS).partition == PartitionId(3))
}

fn job_of(key: &Key, node: u64, at: u64, epoch: u64) -> WriteJob {
    let value = format!("{at:0100}");
    let version = Version { epoch: Epoch(epoch), ..version(node, at, Hlc(at), Some(&value)) };
    job(key, version).into_repair().with_durability(Durability::Os)
}

fn write(disk: &Disk, jobs: &[WriteJob]) {
    for jobs in jobs.chunks(512) {
        let _ = merge_writes(disk.ports(&FakeResolver::Work), jobs);
    }
}

fn merge(disk: &Disk, records: Vec<(Key, Record)>) {
    let state = formed(1, (1, 1, 1));
    let jobs = records.into_iter().flat_map(|(key, record)| {
        let policy = state.keyspaces[&key.keyspace].policy();
        let of = move |version| WriteJob { policy, ..job(&key, version).into_repair().with_durability(Durability::Os) };
        record.into_versions().into_iter().map(of)
    });
    write(disk, &jobs.collect::<Vec<_>>());
}

/// Computes the peer's answer to a request.
fn answer(disk: &Disk, ask: &SyncAsk, plugin_hash: u64, bytes_max: usize) -> SyncAnswer {
    let found = |work: &Work| found(disk.ports(&FakeResolver::Work), work, bytes_max);
    let (work, mine) = match ask.clone() {
        SyncAsk::Root { plugin: theirs, .. } if theirs != plugin_hash => return SyncAnswer::Drift,
        SyncAsk::Root { range, root, .. } => (Work::Digests(range), root),
        SyncAsk::Sketches { range, nonce, sketches } => (Work::List { range, nonce, sketches }, 0),
        SyncAsk::Pull { range, buckets, after } => (Work::Page { range, buckets, after, must_be_intact: false }, 0),
        SyncAsk::Repair { range, nonce, records, wants, after } => {
            let sent = records.iter().map(|(key, record)| (key.clone(), record.digest())).collect();
            merge(disk, records);
            (Work::Fetch { range, nonce, sent, wants, after }, 0)
        }
    };
    match found(&work) {
        Found::Digests(Some(digests)) if root(&digests) == mine => SyncAnswer::Same,
        Found::Digests(Some(digests)) => SyncAnswer::Digests(digests.into_iter().map(|digest| digest as u64).collect()),
        Found::Lists { lists, covered } => SyncAnswer::Lists { lists, covered },
        Found::Records { records, more, next } => SyncAnswer::Records { records, more, next, refused: 0 },
        other => panic!("{other:?}"),
    }
}

/// Runs an anti-entropy session, with the first store as the initiator and the second as its peer. The callback
/// `meanwhile` runs before the peer answers each request. If it returns false, the session is aborted and the result is
/// `None`.
fn session(
    pair: (&Disk, &Disk),
    age: Age,
    steps_max: u32,
    meanwhile: &mut dyn FnMut(u32) -> bool,
) -> Option<(End, SessionStats)> {
    run(
        pair,
        Session::new(range(age), PLUGIN_HASH, pair.0.stats_nonce(), steps_max, PARTITION_BITS),
        MESSAGE_BYTES,
        meanwhile,
    )
}

fn run(
    pair: (&Disk, &Disk),
    (mut session, action): (Session, SyncAction),
    bytes_max: usize,
    meanwhile: &mut dyn FnMut(u32) -> bool,
) -> Option<(End, SessionStats)> {
    drive(pair, &mut session, action, bytes_max, meanwhile)
}

fn drive(
    (a, b): (&Disk, &Disk),
    session: &mut Session,
    mut action: SyncAction,
    bytes_max: usize,
    meanwhile: &mut dyn FnMut(u32) -> bool,
) -> Option<(End, SessionStats)> {
    loop {
        action = match action {
            SyncAction::Work(work) | SyncAction::Pause(work) => {
                session.found(found(a.ports(&FakeResolver::Work), &work, bytes_max))
            }
            SyncAction::Ask(ask) => {
                if !meanwhile(session.stats().steps) {
                    return None;
                }
                assert!(ask.bytes() < 3 * bytes_max.max(MESSAGE_BYTES), "{} bytes", ask.bytes());
                let answer = answer(b, &ask, PLUGIN_HASH, bytes_max);
                assert!(answer.bytes() < 3 * bytes_max.max(MESSAGE_BYTES), "{} bytes", answer.bytes());
                session.answered(&ask, answer)
            }
            SyncAction::Merge(records) => {
                merge(a, records);
                session.merged(0)
            }
            SyncAction::Done(end) => return Some((end, session.stats())),
        }
    }
}

impl Disk {
    /// Returns the seed for an anti-entropy session's record fingerprints. It is the store's commit count, so sessions
    /// get a new seed after each write.
    fn stats_nonce(&self) -> u64 {
        crate::port::Store::stats(self).batches
    }
}

fn undisturbed(pair: (&Disk, &Disk), age: Age) -> (End, SessionStats) {
    session(pair, age, 100_000, &mut |_| true).unwrap()
}

fn equal(a: &Disk, b: &Disk) -> bool {
    Age::ALL
        .iter()
        .all(|age| a.digests(|d| d.bucket_digests(range(*age))) == b.digests(|d| d.bucket_digests(range(*age))))
}

/// Two owners that hold the same `count` keys.
fn equal_owners(count: usize) -> (Disk, Disk, Vec<Key>) {
    let keys: Vec<Key> = keys().take(count).collect();
    let jobs: Vec<_> = keys.iter().zip(1..).map(|(key, at)| job_of(key, 1, at, 2)).collect();
    let (a, b) = (Disk::default(), Disk::default());
    write(&a, &jobs);
    write(&b, &jobs);
    (a, b, keys)
}

#[test]
fn equal_owners_exchange_one_small_message_each() {
    let (a, b, _) = equal_owners(3_000);
    let (end, stats) = undisturbed((&a, &b), Age::Closed);
    assert_eq!((end, stats.steps, stats.sent + stats.received), (End::Clean, 1, 0));
    assert!(stats.bytes < 128, "{} bytes", stats.bytes);
}

#[test]
fn one_difference_is_repaired_in_three_round_trips() {
    let (a, b, keys) = equal_owners(20_000);
    for (at, changed) in [(1 << 40, &a), (1 << 41, &b)] {
        write(changed, &[job_of(&keys[777], 2, at, 2)]);
        let (end, stats) = undisturbed((&a, &b), Age::Closed);
        assert_eq!(end, End::Repaired);
        assert!(equal(&a, &b));
        assert!(stats.steps <= 3, "{stats:?}");
        assert!(stats.bytes < 16 << 10, "{stats:?}");
    }
}

#[test]
fn many_differences_cost_little_more_than_their_records() {
    costs(20_000, 1_000);
}

/// Measures the cost of anti-entropy on one partition with a million keys.
///
/// Run with `cargo test -p mks-logic --release --lib -- --ignored million --nocapture`.
#[test]
#[ignore = "minutes without --release"]
fn of_a_million_keys_differences_cost_little_more_than_their_records() {
    costs(1_000_000, 1_000);
    let (a, b, keys) = equal_owners(1_000_000);
    let (end, stats) = undisturbed((&a, &b), Age::Closed);
    println!("clean: {stats:?}");
    assert_eq!((end, stats.steps), (End::Clean, 1));
    write(&b, &[job_of(&keys[777], 2, 1 << 40, 2)]);
    let (end, stats) = undisturbed((&a, &b), Age::Closed);
    println!("one: {stats:?}");
    assert!(end == End::Repaired && equal(&a, &b));
    assert!(stats.steps <= 3 && stats.bytes < 64 << 10, "{stats:?}");
}

fn costs(count: usize, changes: usize) {
    let (a, b, keys) = equal_owners(count);
    let mut bytes = 0;
    for (i, key) in keys.iter().step_by(count / changes).enumerate() {
        let (job, disk) = (job_of(key, 2, (1 << 40) + i as u64, 2), if i % 2 == 0 { &a } else { &b });
        bytes += record_bytes(key, &Record::of(job.write.version.clone())) as u64;
        write(disk, &[job]);
    }
    let (end, stats) = undisturbed((&a, &b), Age::Closed);
    println!("{changes} of {count}: {bytes} bytes of records, {stats:?}");
    assert_eq!(end, End::Repaired);
    assert!(equal(&a, &b));
    assert!(stats.bytes <= 3 * bytes + (256 << 10), "{stats:?} for records of {bytes} bytes");
}

#[test]
fn an_empty_owner_is_filled_from_either_side() {
    let (full, _, keys) = equal_owners(5_000);
    for flip in [false, true] {
        let empty = Disk::default();
        let pair = if flip { (&empty, &full) } else { (&full, &empty) };
        let (end, stats) = undisturbed(pair, Age::Closed);
        assert_eq!(end, End::Repaired);
        assert!(equal(&full, &empty));
        assert_eq!(stats.sent + stats.received, keys.len() as u64, "each record travels once");
        // Check that anti-entropy packs many hash buckets into each request. The test's 5,000 records fit into 13
        // requests, whereas one request per bucket would take about 1,000.
        assert!(stats.steps < 40, "many buckets to a page: {stats:?}");
    }
}

/// Anti-entropy must work if the initiator has one key in a bucket and the peer has thousands. The initiator then
/// splits the bucket far too coarsely for the peer.
#[test]
fn an_owner_with_one_item_syncs_with_thousands_under_one_partition_key() {
    const ITEMS: u64 = 12_000;
    let partition_key = keys().next().unwrap().partition_key;
    let item = |i: u64| {
        let sort_key = Bytes::from(format!("{i}"));
        Key { keyspace: crate::testing::LWW, partition_key: partition_key.clone(), sort_key }
    };
    let job = |i: u64| job(&item(i), version(1, i, Hlc(i), Some(""))).with_durability(Durability::Os);
    let (few, many) = (Disk::default(), Disk::default());
    write(&few, &[job(ITEMS + 1)]);
    write(&many, &(1..=ITEMS).map(job).collect::<Vec<_>>());

    let (end, stats) = hand_over((&few, &many), 1 << 20);
    assert_eq!((end, stats.sent, stats.received), (End::Repaired, 1, 0));
    assert_eq!(many.record(&item(ITEMS + 1)).versions().len(), 1);

    let session = Session::new(range(Age::Any), PLUGIN_HASH, 1, 1_000, PARTITION_BITS);
    let (end, stats) = run((&few, &many), session, 1 << 20, &mut |_| true).unwrap();
    assert_eq!((end, stats.received), (End::Repaired, ITEMS), "a completed session has fetched every item");
    assert!(equal(&few, &many));
}

/// A write of the sort key `i` under one partition key.
fn item_job(i: u64) -> WriteJob {
    job_of(&Key { sort_key: Bytes::from(format!("{i:06}")), ..keys().next().unwrap() }, 1, i, 2)
}

#[test]
fn a_bucket_that_is_mostly_missing_is_read_a_bounded_number_of_times() {
    const ITEMS: u64 = 20_000;
    let (few, many) = (Disk::default(), Disk::default());
    write(&few, &[item_job(1), item_job(ITEMS + 1)]);
    write(&many, &(1..=ITEMS).map(item_job).collect::<Vec<_>>());
    let (session, action) = Session::new(range(Age::Any), PLUGIN_HASH, 1, 100_000, PARTITION_BITS);
    let (end, stats) = run((&few, &many), (session.copying(None), action), 5_000, &mut |_| true).unwrap();
    assert_eq!((end, stats.sent, stats.received), (End::Repaired, 1, ITEMS));
    let read = few.scanned() + many.scanned();
    assert!(read < 10 * ITEMS && equal(&few, &many), "{read} records were read for {stats:?}");
}

#[test]
fn a_copy_goes_on_where_the_last_session_has_ended_and_sends_each_record_once() {
    let (new, (old, _, keys)) = (Disk::default(), equal_owners(3_000));
    write(&old, &(1..=3_000).map(item_job).collect::<Vec<_>>());
    // These writes have reached both owners since the move began.
    write(&new, &keys.iter().zip(1..).step_by(3).map(|(key, at)| job_of(key, 1, at, 2)).collect::<Vec<_>>());
    let (mut cursor, mut received, mut sessions) = (Some(CopyCursor::default()), 0, 0);
    let before = old.scanned();
    while cursor.is_some() {
        let (session, action) = Session::new(range(Age::Any), PLUGIN_HASH, 1, 10, PARTITION_BITS);
        let mut session = session.copying(cursor);
        drive((&new, &old), &mut session, action, 5_000, &mut |_| true);
        (cursor, received, sessions) = (session.copy_cursor(), received + session.stats().received, sessions + 1);
    }
    assert!(equal(&new, &old) && sessions > 10 && received <= 6_000, "{received} records in {sessions} sessions");
    assert!(old.scanned() - before < 6_600, "{} records were read", old.scanned() - before);
}

/// Runs an anti-entropy session in which the former owner `a` only sends records to the owner `b`.
fn hand_over((a, b): (&Disk, &Disk), bytes_max: usize) -> (End, SessionStats) {
    let (session, action) = Session::new(range(Age::Any), PLUGIN_HASH, 1, 100, PARTITION_BITS);
    run((a, b), (session.push_only(), action), bytes_max, &mut |step| step < 100_000).expect("the session terminates")
}

#[test]
fn old_records_are_handed_over_once_and_lose_to_newer_ones() {
    let (old, new_owner, keys) = equal_owners(3_000);
    write(&new_owner, &keys.iter().map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let only_there = &keys[..20];
    let younger = |key| job_of(key, 3, 1 << 41, 2);
    write(&old, &only_there.iter().map(younger).collect::<Vec<_>>());
    for bytes_max in [1, 5_000, 1 << 20] {
        let (end, stats) = hand_over((&old, &new_owner), bytes_max);
        assert_eq!(end, End::Repaired, "{stats:?}");
        assert!((keys.len() as u64 - 20..=keys.len() as u64).contains(&stats.sent), "each is sent once: {stats:?}");
        assert!(only_there.iter().all(|key| new_owner.record(key) == old.record(key)));
    }
}

#[test]
fn siblings_that_exceed_one_answer_arrive_in_later_answers() {
    let (a, b) = (Disk::default(), Disk::default());
    let keys: Vec<Key> = keys_of(crate::testing::CARTS).take(400).collect();
    let policy = formed(1, (1, 1, 1)).keyspaces[&crate::testing::CARTS].policy();
    for (node, disk) in [(1, &a), (2, &b)] {
        let jobs = keys.iter().zip(1..).map(|(key, at)| WriteJob { policy, ..job_of(key, node, at, 2) });
        write(disk, &jobs.collect::<Vec<_>>());
    }
    let session = Session::new(range(Age::Closed), PLUGIN_HASH, 1, 10_000, PARTITION_BITS);
    assert_eq!(run((&a, &b), session, 5_000, &mut |_| true).unwrap().0, End::Repaired);
    for disk in [&a, &b] {
        let counts: Vec<usize> = keys.iter().map(|key| disk.record(key).versions().len()).collect();
        assert_eq!(counts, vec![2; keys.len()]);
    }
    assert!(equal(&a, &b));
}

#[test]
fn disk_reads_do_not_grow_with_the_number_of_messages() {
    let (all, _, keys) = equal_owners(20_000);
    let half = Disk::default();
    write(&half, &keys.iter().zip(1..).step_by(2).map(|(key, at)| job_of(key, 1, at, 2)).collect::<Vec<_>>());
    for (pair, given) in [((&half, &all), (0, 10_000)), ((&all, &Disk::default()), (20_000, 0))] {
        let before = all.scanned();
        let session = Session::new(range(Age::Closed), PLUGIN_HASH, 1, 100_000, PARTITION_BITS);
        let (end, stats) = run(pair, session, 5_000, &mut |_| true).unwrap();
        assert_eq!((end, (stats.sent, stats.received)), (End::Repaired, given));
        assert!(stats.steps > 200 && equal(pair.0, pair.1), "{stats:?}");
        let read = all.scanned() - before;
        assert!(read < 5 * keys.len() as u64, "{read} records were read for {stats:?}");
    }
}

#[test]
fn a_session_gives_up_if_the_local_disk_stores_nothing() {
    let (_, full, keys) = equal_owners(5_000);
    let (mut session, mut action) = Session::new(range(Age::Closed), PLUGIN_HASH, 1, 4_096, PARTITION_BITS);
    let (disk, mut answers) = (Disk::default(), 0);
    write(&disk, &keys.iter().map(|key| job_of(key, 0, 1, 2)).collect::<Vec<_>>());
    let end = loop {
        action = match action {
            SyncAction::Work(work) | SyncAction::Pause(work) => {
                session.found(found(disk.ports(&FakeResolver::Work), &work, 5_000))
            }
            SyncAction::Ask(ask) => session.answered(&ask, answer(&full, &ask, PLUGIN_HASH, 5_000)),
            SyncAction::Merge(records) => {
                answers += 1;
                session.merged(records.len())
            }
            SyncAction::Done(end) => break end,
        }
    };
    assert_eq!((end, answers, session.stored_all()), (End::Partial, FAILED_MERGES_MAX, false));
}

#[test]
fn an_owner_with_a_full_disk_still_sends_its_newer_records() {
    let (a, full, keys) = equal_owners(2_000);
    let newer = |key: &Key| job_of(key, 2, 1 << 40, 2);
    write(&a, &self::keys().skip(2_000).take(2_000).map(|key| newer(&key)).collect::<Vec<_>>());
    write(&full, &keys.iter().map(newer).collect::<Vec<_>>());
    let (mut session, mut action) = Session::new(range(Age::Closed), PLUGIN_HASH, 1, 1_000, PARTITION_BITS);
    loop {
        action = match action {
            SyncAction::Work(work) | SyncAction::Pause(work) => {
                session.found(found(a.ports(&FakeResolver::Work), &work, 5_000))
            }
            SyncAction::Ask(SyncAsk::Repair { range, nonce, records, wants, after }) => {
                let refused = records.len() as u32;
                let sent = records.iter().map(|(key, record)| (key.clone(), record.digest())).collect();
                let fetch = Work::Fetch { range, nonce, sent, wants: wants.clone(), after: after.clone() };
                let Found::Records { records, more, next } = found(full.ports(&FakeResolver::Work), &fetch, 5_000)
                else {
                    panic!("expected records")
                };
                let asked = SyncAsk::Repair { range, nonce, records: Vec::new(), wants, after };
                session.answered(&asked, SyncAnswer::Records { records, more, next, refused })
            }
            SyncAction::Ask(ask) => session.answered(&ask, answer(&full, &ask, PLUGIN_HASH, 5_000)),
            SyncAction::Merge(records) => {
                merge(&a, records);
                session.merged(0)
            }
            SyncAction::Done(_) => break,
        }
    }
    assert!(keys.iter().all(|key| a.record(key) == full.record(key)));
}

#[test]
fn a_fetch_succeeds_even_if_the_previous_owner_refuses_records() {
    let (new_owner, full, _) = equal_owners(300);
    let mut more = keys().skip(300).map(|key| job_of(&key, 2, 1 << 40, 2));
    write(&new_owner, &more.by_ref().take(50).collect::<Vec<_>>());
    write(&full, &more.take(50).collect::<Vec<_>>());
    let (mut session, mut action) = Session::new(range(Age::Any), PLUGIN_HASH, 1, 1_000, PARTITION_BITS);
    let mut refusals = 0;
    let end = loop {
        action = match action {
            SyncAction::Work(work) | SyncAction::Pause(work) => {
                session.found(found(new_owner.ports(&FakeResolver::Work), &work, MESSAGE_BYTES))
            }
            SyncAction::Ask(ask) => {
                let mut answer = answer(&full, &ask, PLUGIN_HASH, MESSAGE_BYTES);
                if let (SyncAsk::Repair { records, .. }, SyncAnswer::Records { refused, .. }) = (&ask, &mut answer) {
                    *refused = records.len() as u32;
                    refusals += *refused;
                }
                session.answered(&ask, answer)
            }
            SyncAction::Merge(records) => {
                merge(&new_owner, records);
                session.merged(0)
            }
            SyncAction::Done(end) => break end,
        }
    };
    assert!(refusals > 0);
    assert_eq!(end, End::Repaired);
}

#[test]
fn a_hot_key_does_not_block_the_fetch_of_a_partition() {
    let (a, b, keys) = equal_owners(500);
    let hot = &keys[7];
    write(&b, &[job_of(hot, 2, 1 << 40, 2)]);
    let session = Session::new(range(Age::Any), PLUGIN_HASH, 1, 1_000, PARTITION_BITS);
    let ended = run((&a, &b), session, MESSAGE_BYTES, &mut |step| {
        write(&b, &[job_of(hot, 2, (1 << 40) + u64::from(step), 2)]);
        true
    });
    let (end, stats) = ended.unwrap();
    assert_eq!(end, End::Repaired);
    assert!(stats.steps <= 1 + 2 * u32::from(ATTEMPTS_MAX) + 1, "{stats:?}");
}

#[test]
fn plugin_drift_is_reported_and_no_record_is_transferred() {
    let (a, b, keys) = equal_owners(100);
    write(&b, &[job_of(&keys[7], 2, 1 << 40, 2)]);
    let (mut session, action) = Session::new(range(Age::Closed), PLUGIN_HASH + 1, 1, 100, PARTITION_BITS);
    let SyncAction::Work(work) = action else { panic!("{action:?}") };
    let SyncAction::Ask(ask) = session.found(found(a.ports(&FakeResolver::Work), &work, MESSAGE_BYTES)) else {
        panic!()
    };
    assert_eq!(
        session.answered(&ask, answer(&b, &ask, PLUGIN_HASH, MESSAGE_BYTES)),
        SyncAction::Done(End::PluginDrift)
    );
    assert!(!equal(&a, &b));
}

#[test]
fn a_session_terminates_despite_concurrent_writes() {
    let (a, b, keys) = equal_owners(2_000);
    write(&b, &keys.iter().step_by(3).map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let mut at = 1 << 41;
    let ended = session((&a, &b), Age::Closed, 200, &mut |step| {
        for key in keys.iter().skip(step as usize % 7).step_by(11) {
            at += 1;
            write(if at % 2 == 0 { &a } else { &b }, &[job_of(key, 2, at, 2)]);
        }
        true
    });
    let (end, stats) = ended.unwrap();
    assert!(matches!(end, End::Repaired | End::StepLimit), "{end:?}");
    assert!(stats.steps <= 200);
    // After the writes stop, one more anti-entropy session must leave both owners with the same records.
    undisturbed((&a, &b), Age::Closed);
    assert!(equal(&a, &b));
}

#[test]
fn later_sessions_continue_after_a_session_reaches_its_step_limit() {
    let (a, b, keys) = equal_owners(2_000);
    write(&b, &keys.iter().map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let mut rounds = 0;
    while session((&a, &b), Age::Closed, 8, &mut |_| true).unwrap().0 == End::StepLimit {
        rounds += 1;
        assert!(rounds < 50);
    }
    assert!(rounds > 0 && equal(&a, &b));
}

#[test]
fn the_next_session_recovers_from_a_link_lost_at_any_message() {
    for lost in 1.. {
        let (a, b, keys) = equal_owners(300);
        write(&a, &[job_of(&keys[1], 2, 1 << 40, 2), job_of(&keys[2], 2, 1 << 40, 2)]);
        write(&b, &[job_of(&keys[2], 3, 1 << 41, 2), job_of(&keys[3], 3, 1 << 40, 2)]);
        if session((&a, &b), Age::Closed, 1_000, &mut |step| step < lost).is_some() {
            assert!(lost > 3);
            return;
        }
        assert_eq!(undisturbed((&a, &b), Age::Closed).0, End::Repaired);
        assert!(equal(&a, &b), "lost at {lost}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Anti-entropy makes two owners equal, whatever records they start with and whichever epochs those are from.
    #[test]
    fn owners_become_equal(
        left in prop::collection::vec((0usize..400, 1u64..4, 1u64..1_000), 0..300),
        right in prop::collection::vec((0usize..400, 1u64..4, 1u64..1_000), 0..300),
    ) {
        let (a, b, keys) = equal_owners(300);
        let keys: Vec<Key> = keys.into_iter().chain(self::keys().skip(300)).take(400).collect();
        let job = |(key, node, at): (usize, u64, u64)| job_of(&keys[key], node, at + 400, 6 + at % 4);
        write(&a, &left.into_iter().map(job).collect::<Vec<_>>());
        write(&b, &right.into_iter().map(job).collect::<Vec<_>>());
        for pair in [(&a, &b), (&b, &a)] {
            for age in Age::ALL {
                let (end, _) = undisturbed(pair, age);
                prop_assert!(matches!(end, End::Repaired | End::Clean), "{:?}", end);
            }
        }
        prop_assert!(equal(&a, &b));
    }

    #[test]
    fn an_invalid_answer_ends_a_session(covered: u32, bucket in 0u16..1_024, bits in 0u8..16, prints: Vec<u64>) {
        let (mut session, _) = Session::new(range(Age::Closed), PLUGIN_HASH, 1, 100, PARTITION_BITS);
        let zeroed = Found::Digests(Some(crate::index::digest::zeroed()));
        let SyncAction::Ask(root) = session.found(zeroed) else { panic!() };
        let list = List { section: Section::whole(bucket), bits, slices: vec![0], prints, more: true };
        let action = session.answered(&root, SyncAnswer::Lists { lists: vec![list], covered });
        prop_assert_eq!(action, SyncAction::Done(End::InvalidAnswer));
        prop_assert_eq!(session.answered(&root, SyncAnswer::Digests(vec![1; 3])), SyncAction::Done(End::InvalidAnswer));
    }
}
