//! Tests of anti-entropy sessions between two in-memory stores, without nodes or a network.

use super::*;
use crate::index::digest::{Age, root};
use crate::model::id::{Epoch, KeyspaceId, PartitionId};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::exchange::{Found, Work, record_bytes};
use crate::protocol::job::WriteJob;
use crate::replica::absorb;
use crate::testing::{Disk, PARTITION_BITS, Rules, formed, job, version};
use bytes::Bytes;
use proptest::prelude::*;

const CODE: u64 = 7;
const MESSAGE_BYTES: usize = 64 << 10;

fn range(age: Age) -> Range {
    Range { partition: PartitionId(3), copies_min: 3, epoch: Epoch(9), age, purged: Epoch(0), closed: Epoch(0) }
}

/// Keys of partition 3 of a last-write-wins keyspace.
fn keys() -> impl Iterator<Item = Key> {
    keys_of(crate::testing::LWW)
}

/// Keys of a keyspace in partition 3.
fn keys_of(keyspace: KeyspaceId) -> impl Iterator<Item = Key> {
    let keys =
        (0u64..).map(move |i| Key { keyspace, partition_key: Bytes::from(format!("key {i}")), sort_key: Bytes::new() });
    keys.filter(|key| key.place(PARTITION_BITS).partition == PartitionId(3))
}

fn job_of(key: &Key, node: u64, at: u64, epoch: u64) -> WriteJob {
    let value = format!("{at:0100}");
    let version = Version { epoch: Epoch(epoch), ..version(node, at, Hlc(at), Some(&value)) };
    WriteJob { fresh: false, durability: Durability::Os, ..job(key, version) }
}

fn write(disk: &Disk, jobs: &[WriteJob]) {
    for jobs in jobs.chunks(512) {
        let _ = absorb(disk.ports(&Rules::Work), jobs);
    }
}

fn merge(disk: &Disk, records: Vec<(Key, Record)>) {
    let state = formed(1, (1, 1, 1));
    let jobs = records.into_iter().flat_map(|(key, record)| {
        let policy = state.keyspaces[&key.keyspace].policy();
        let of = move |version| WriteJob { fresh: false, policy, durability: Durability::Os, ..job(&key, version) };
        record.into_versions().into_iter().map(of)
    });
    write(disk, &jobs.collect::<Vec<_>>());
}

/// Computes the peer's answer to a request.
fn answer(disk: &Disk, ask: &SyncAsk, code: u64, bytes_max: usize) -> SyncAnswer {
    let found = |work: &Work| found(disk.ports(&Rules::Work), work, bytes_max);
    let (work, mine) = match ask.clone() {
        SyncAsk::Root { code: theirs, .. } if theirs != code => return SyncAnswer::Drift,
        SyncAsk::Root { range, root, .. } => (Work::Sums(range), root),
        SyncAsk::Sketches { range, nonce, sketches } => (Work::List { range, nonce, sketches }, 0),
        SyncAsk::Pull { range, buckets, after } => (Work::Page { range, buckets, after, whole: false }, 0),
        SyncAsk::Mend { range, nonce, records, wants, after } => {
            let sent = records.iter().map(|(key, record)| (key.clone(), record.digest())).collect();
            merge(disk, records);
            (Work::Fetch { range, nonce, sent, wants, after }, 0)
        }
    };
    match found(&work) {
        Found::Sums(Some(sums)) if root(&sums) == mine => SyncAnswer::Same,
        Found::Sums(Some(sums)) => SyncAnswer::Sums(sums.into_iter().map(|sum| sum as u64).collect()),
        Found::Lists { lists, covered } => SyncAnswer::Lists { lists, covered },
        Found::Records { records, more, next } => SyncAnswer::Records { records, more, next, refused: 0 },
        other => panic!("{other:?}"),
    }
}

/// Runs a session between the two stores. `meanwhile` runs before each answer, and returns false to cut the link; the
/// result is then `None`.
fn session(
    pair: (&Disk, &Disk),
    age: Age,
    steps_max: u32,
    meanwhile: &mut dyn FnMut(u32) -> bool,
) -> Option<(End, Tally)> {
    run(pair, Session::new(range(age), CODE, pair.0.stats_nonce(), steps_max, PARTITION_BITS), MESSAGE_BYTES, meanwhile)
}

fn run(
    (a, b): (&Disk, &Disk),
    (mut session, mut turn): (Session, Turn),
    bytes_max: usize,
    meanwhile: &mut dyn FnMut(u32) -> bool,
) -> Option<(End, Tally)> {
    loop {
        turn = match turn {
            Turn::Work(work) => session.found(found(a.ports(&Rules::Work), &work, bytes_max)),
            Turn::Ask(ask) => {
                if !meanwhile(session.tally().steps) {
                    return None;
                }
                assert!(ask.bytes() < 3 * bytes_max.max(MESSAGE_BYTES), "{} bytes", ask.bytes());
                let answer = answer(b, &ask, CODE, bytes_max);
                assert!(answer.bytes() < 3 * bytes_max.max(MESSAGE_BYTES), "{} bytes", answer.bytes());
                session.answered(&ask, answer)
            }
            Turn::Absorb(records) => {
                merge(a, records);
                session.absorbed(0)
            }
            Turn::Done(end) => return Some((end, session.tally())),
        }
    }
}

impl Disk {
    /// A nonce that changes whenever the store commits a batch.
    fn stats_nonce(&self) -> u64 {
        crate::port::Store::stats(self).batches
    }
}

fn calm(pair: (&Disk, &Disk), age: Age) -> (End, Tally) {
    session(pair, age, 100_000, &mut |_| true).unwrap()
}

fn equal(a: &Disk, b: &Disk) -> bool {
    Age::ALL.iter().all(|age| a.digests(|d| d.sums(range(*age))) == b.digests(|d| d.sums(range(*age))))
}

/// Two owners that hold the same `count` keys.
fn twins(count: usize) -> (Disk, Disk, Vec<Key>) {
    let keys: Vec<Key> = keys().take(count).collect();
    let jobs: Vec<_> = keys.iter().zip(1..).map(|(key, at)| job_of(key, 1, at, 2)).collect();
    let (a, b) = (Disk::default(), Disk::default());
    write(&a, &jobs);
    write(&b, &jobs);
    (a, b, keys)
}

#[test]
fn equal_owners_exchange_one_small_message_each() {
    let (a, b, _) = twins(3_000);
    let (end, tally) = calm((&a, &b), Age::Closed);
    assert_eq!((end, tally.steps, tally.sent + tally.received), (End::Clean, 1, 0));
    assert!(tally.bytes < 128, "{} bytes", tally.bytes);
}

#[test]
fn one_difference_is_repaired_in_three_round_trips() {
    let (a, b, keys) = twins(20_000);
    for (at, changed) in [(1 << 40, &a), (1 << 41, &b)] {
        write(changed, &[job_of(&keys[777], 2, at, 2)]);
        let (end, tally) = calm((&a, &b), Age::Closed);
        assert_eq!(end, End::Mended);
        assert!(equal(&a, &b));
        assert!(tally.steps <= 3, "{tally:?}");
        assert!(tally.bytes < 16 << 10, "{tally:?}");
    }
}

#[test]
fn many_differences_cost_little_more_than_their_records() {
    costs(20_000, 1_000);
}

/// All keys are in one partition. Run with `cargo test -p mks-logic --release --lib -- --ignored million --nocapture`.
#[test]
#[ignore = "minutes without --release"]
fn of_a_million_keys_differences_cost_little_more_than_their_records() {
    costs(1_000_000, 1_000);
    let (a, b, keys) = twins(1_000_000);
    let (end, tally) = calm((&a, &b), Age::Closed);
    println!("clean: {tally:?}");
    assert_eq!((end, tally.steps), (End::Clean, 1));
    write(&b, &[job_of(&keys[777], 2, 1 << 40, 2)]);
    let (end, tally) = calm((&a, &b), Age::Closed);
    println!("one: {tally:?}");
    assert!(end == End::Mended && equal(&a, &b));
    assert!(tally.steps <= 3 && tally.bytes < 64 << 10, "{tally:?}");
}

fn costs(count: usize, changes: usize) {
    let (a, b, keys) = twins(count);
    let mut bytes = 0;
    for (i, key) in keys.iter().step_by(count / changes).enumerate() {
        let (job, disk) = (job_of(key, 2, (1 << 40) + i as u64, 2), if i % 2 == 0 { &a } else { &b });
        bytes += record_bytes(key, &Record::of(job.version.clone())) as u64;
        write(disk, &[job]);
    }
    let (end, tally) = calm((&a, &b), Age::Closed);
    println!("{changes} of {count}: {bytes} bytes of records, {tally:?}");
    assert_eq!(end, End::Mended);
    assert!(equal(&a, &b));
    assert!(tally.bytes <= 3 * bytes + (256 << 10), "{tally:?} for records of {bytes} bytes");
}

#[test]
fn an_empty_owner_is_filled_from_either_side() {
    let (full, _, keys) = twins(5_000);
    for flip in [false, true] {
        let empty = Disk::default();
        let pair = if flip { (&empty, &full) } else { (&full, &empty) };
        let (end, tally) = calm(pair, Age::Closed);
        assert_eq!(end, End::Mended);
        assert!(equal(&full, &empty));
        assert_eq!(tally.sent + tally.received, keys.len() as u64, "each record travels once");
        // About 1,000 buckets, and 13 messages full of records.
        assert!(tally.steps < 40, "many buckets to a page: {tally:?}");
    }
}

/// Keys with the same partition key share a bucket. An initiator with few of them cuts few slices, so each slice covers
/// many of the peer's keys.
#[test]
fn an_owner_with_one_item_syncs_with_thousands_under_one_partition_key() {
    const ITEMS: u64 = 12_000;
    let partition_key = keys().next().unwrap().partition_key;
    let item = |i: u64| {
        let sort_key = Bytes::from(format!("{i}"));
        Key { keyspace: crate::testing::LWW, partition_key: partition_key.clone(), sort_key }
    };
    let job = |i: u64| WriteJob { durability: Durability::Os, ..job(&item(i), version(1, i, Hlc(i), Some(""))) };
    let (few, many) = (Disk::default(), Disk::default());
    write(&few, &[job(ITEMS + 1)]);
    write(&many, &(1..=ITEMS).map(job).collect::<Vec<_>>());

    let (end, tally) = hand_over((&few, &many), 1 << 20);
    assert_eq!((end, tally.sent, tally.received), (End::Mended, 1, 0));
    assert_eq!(many.record(&item(ITEMS + 1)).versions().len(), 1);

    let session = Session::new(range(Age::Any), CODE, 1, 1_000, PARTITION_BITS);
    let (end, tally) = run((&few, &many), session, 1 << 20, &mut |_| true).unwrap();
    assert_eq!((end, tally.received), (End::Mended, ITEMS), "a completed session has fetched every item");
    assert!(equal(&few, &many));
}

/// Runs a push-only session from the former owner `a` to the owner `b`.
fn hand_over((a, b): (&Disk, &Disk), bytes_max: usize) -> (End, Tally) {
    let (session, turn) = Session::new(range(Age::Any), CODE, 1, 100, PARTITION_BITS);
    run((a, b), (session.giving(), turn), bytes_max, &mut |step| step < 100_000).expect("the session terminates")
}

#[test]
fn old_records_are_handed_over_once_and_lose_to_newer_ones() {
    let (old, heir, keys) = twins(3_000);
    write(&heir, &keys.iter().map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let only_there = &keys[..20];
    let younger = |key| job_of(key, 3, 1 << 41, 2);
    write(&old, &only_there.iter().map(younger).collect::<Vec<_>>());
    for bytes_max in [1, 5_000, 1 << 20] {
        let (end, tally) = hand_over((&old, &heir), bytes_max);
        assert_eq!(end, End::Mended, "{tally:?}");
        assert!((keys.len() as u64 - 20..=keys.len() as u64).contains(&tally.sent), "each is sent once: {tally:?}");
        assert!(only_there.iter().all(|key| heir.record(key) == old.record(key)));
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
    let session = Session::new(range(Age::Closed), CODE, 1, 10_000, PARTITION_BITS);
    assert_eq!(run((&a, &b), session, 5_000, &mut |_| true).unwrap().0, End::Mended);
    for disk in [&a, &b] {
        let counts: Vec<usize> = keys.iter().map(|key| disk.record(key).versions().len()).collect();
        assert_eq!(counts, vec![2; keys.len()]);
    }
    assert!(equal(&a, &b));
}

#[test]
fn disk_reads_do_not_grow_with_the_number_of_messages() {
    let (all, _, keys) = twins(20_000);
    let half = Disk::default();
    write(&half, &keys.iter().zip(1..).step_by(2).map(|(key, at)| job_of(key, 1, at, 2)).collect::<Vec<_>>());
    for (pair, given) in [((&half, &all), (0, 10_000)), ((&all, &Disk::default()), (20_000, 0))] {
        let before = all.scanned();
        let session = Session::new(range(Age::Closed), CODE, 1, 100_000, PARTITION_BITS);
        let (end, tally) = run(pair, session, 5_000, &mut |_| true).unwrap();
        assert_eq!((end, (tally.sent, tally.received)), (End::Mended, given));
        assert!(tally.steps > 200 && equal(pair.0, pair.1), "{tally:?}");
        let read = all.scanned() - before;
        assert!(read < 5 * keys.len() as u64, "{read} records were read for {tally:?}");
    }
}

#[test]
fn a_session_gives_up_if_the_local_disk_stores_nothing() {
    let (_, full, keys) = twins(5_000);
    let (mut session, mut turn) = Session::new(range(Age::Closed), CODE, 1, 4_096, PARTITION_BITS);
    let (disk, mut answers) = (Disk::default(), 0);
    write(&disk, &keys.iter().map(|key| job_of(key, 0, 1, 2)).collect::<Vec<_>>());
    let end = loop {
        turn = match turn {
            Turn::Work(work) => session.found(found(disk.ports(&Rules::Work), &work, 5_000)),
            Turn::Ask(ask) => session.answered(&ask, answer(&full, &ask, CODE, 5_000)),
            Turn::Absorb(records) => {
                answers += 1;
                session.absorbed(records.len())
            }
            Turn::Done(end) => break end,
        }
    };
    assert_eq!((end, answers, session.is_taken()), (End::Partial, IN_VAIN_MAX, false));
}

#[test]
fn an_owner_with_a_full_disk_still_sends_its_newer_records() {
    let (a, full, keys) = twins(2_000);
    let newer = |key: &Key| job_of(key, 2, 1 << 40, 2);
    write(&a, &self::keys().skip(2_000).take(2_000).map(|key| newer(&key)).collect::<Vec<_>>());
    write(&full, &keys.iter().map(newer).collect::<Vec<_>>());
    let (mut session, mut turn) = Session::new(range(Age::Closed), CODE, 1, 1_000, PARTITION_BITS);
    loop {
        turn = match turn {
            Turn::Work(work) => session.found(found(a.ports(&Rules::Work), &work, 5_000)),
            Turn::Ask(SyncAsk::Mend { range, nonce, records, wants, after }) => {
                let refused = records.len() as u32;
                let sent = records.iter().map(|(key, record)| (key.clone(), record.digest())).collect();
                let fetch = Work::Fetch { range, nonce, sent, wants: wants.clone(), after: after.clone() };
                let Found::Records { records, more, next } = found(full.ports(&Rules::Work), &fetch, 5_000) else {
                    panic!("expected records")
                };
                let asked = SyncAsk::Mend { range, nonce, records: Vec::new(), wants, after };
                session.answered(&asked, SyncAnswer::Records { records, more, next, refused })
            }
            Turn::Ask(ask) => session.answered(&ask, answer(&full, &ask, CODE, 5_000)),
            Turn::Absorb(records) => {
                merge(&a, records);
                session.absorbed(0)
            }
            Turn::Done(_) => break,
        }
    }
    assert!(keys.iter().all(|key| a.record(key) == full.record(key)));
}

#[test]
fn a_fetch_succeeds_even_if_the_previous_owner_refuses_records() {
    let (heir, full, _) = twins(300);
    let mut more = keys().skip(300).map(|key| job_of(&key, 2, 1 << 40, 2));
    write(&heir, &more.by_ref().take(50).collect::<Vec<_>>());
    write(&full, &more.take(50).collect::<Vec<_>>());
    let (mut session, mut turn) = Session::new(range(Age::Any), CODE, 1, 1_000, PARTITION_BITS);
    let mut refusals = 0;
    let end = loop {
        turn = match turn {
            Turn::Work(work) => session.found(found(heir.ports(&Rules::Work), &work, MESSAGE_BYTES)),
            Turn::Ask(ask) => {
                let mut answer = answer(&full, &ask, CODE, MESSAGE_BYTES);
                if let (SyncAsk::Mend { records, .. }, SyncAnswer::Records { refused, .. }) = (&ask, &mut answer) {
                    *refused = records.len() as u32;
                    refusals += *refused;
                }
                session.answered(&ask, answer)
            }
            Turn::Absorb(records) => {
                merge(&heir, records);
                session.absorbed(0)
            }
            Turn::Done(end) => break end,
        }
    };
    assert!(refusals > 0);
    assert_eq!(end, End::Mended);
}

#[test]
fn a_hot_key_does_not_block_the_fetch_of_a_partition() {
    let (a, b, keys) = twins(500);
    let hot = &keys[7];
    write(&b, &[job_of(hot, 2, 1 << 40, 2)]);
    let session = Session::new(range(Age::Any), CODE, 1, 1_000, PARTITION_BITS);
    let ended = run((&a, &b), session, MESSAGE_BYTES, &mut |step| {
        write(&b, &[job_of(hot, 2, (1 << 40) + u64::from(step), 2)]);
        true
    });
    let (end, tally) = ended.unwrap();
    assert_eq!(end, End::Mended);
    assert!(tally.steps <= 1 + 2 * u32::from(LOOKS_MAX) + 1, "{tally:?}");
}

#[test]
fn plugin_drift_is_reported_and_no_record_is_transferred() {
    let (a, b, keys) = twins(100);
    write(&b, &[job_of(&keys[7], 2, 1 << 40, 2)]);
    let (mut session, turn) = Session::new(range(Age::Closed), CODE + 1, 1, 100, PARTITION_BITS);
    let Turn::Work(work) = turn else { panic!("{turn:?}") };
    let Turn::Ask(ask) = session.found(found(a.ports(&Rules::Work), &work, MESSAGE_BYTES)) else { panic!() };
    assert_eq!(session.answered(&ask, answer(&b, &ask, CODE, MESSAGE_BYTES)), Turn::Done(End::PluginDrift));
    assert!(!equal(&a, &b));
}

#[test]
fn a_session_terminates_despite_concurrent_writes() {
    let (a, b, keys) = twins(2_000);
    write(&b, &keys.iter().step_by(3).map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let mut at = 1 << 41;
    let ended = session((&a, &b), Age::Closed, 200, &mut |step| {
        for key in keys.iter().skip(step as usize % 7).step_by(11) {
            at += 1;
            write(if at % 2 == 0 { &a } else { &b }, &[job_of(key, 2, at, 2)]);
        }
        true
    });
    let (end, tally) = ended.unwrap();
    assert!(matches!(end, End::Mended | End::Cut), "{end:?}");
    assert!(tally.steps <= 200);
    // After the writes stop, one more session makes the owners equal.
    calm((&a, &b), Age::Closed);
    assert!(equal(&a, &b));
}

#[test]
fn later_sessions_continue_after_a_session_reaches_its_step_limit() {
    let (a, b, keys) = twins(2_000);
    write(&b, &keys.iter().map(|key| job_of(key, 2, 1 << 40, 2)).collect::<Vec<_>>());
    let mut rounds = 0;
    while session((&a, &b), Age::Closed, 8, &mut |_| true).unwrap().0 == End::Cut {
        rounds += 1;
        assert!(rounds < 50);
    }
    assert!(rounds > 0 && equal(&a, &b));
}

#[test]
fn the_next_session_recovers_from_a_link_lost_at_any_message() {
    for lost in 1.. {
        let (a, b, keys) = twins(300);
        write(&a, &[job_of(&keys[1], 2, 1 << 40, 2), job_of(&keys[2], 2, 1 << 40, 2)]);
        write(&b, &[job_of(&keys[2], 3, 1 << 41, 2), job_of(&keys[3], 3, 1 << 40, 2)]);
        if session((&a, &b), Age::Closed, 1_000, &mut |step| step < lost).is_some() {
            assert!(lost > 3);
            return;
        }
        assert_eq!(calm((&a, &b), Age::Closed).0, End::Mended);
        assert!(equal(&a, &b), "lost at {lost}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Two owners with arbitrary records of arbitrary epochs are equal after one session for each age in each
    /// direction.
    #[test]
    fn owners_become_equal(
        left in prop::collection::vec((0usize..400, 1u64..4, 1u64..1_000), 0..300),
        right in prop::collection::vec((0usize..400, 1u64..4, 1u64..1_000), 0..300),
    ) {
        let (a, b, keys) = twins(300);
        let keys: Vec<Key> = keys.into_iter().chain(self::keys().skip(300)).take(400).collect();
        let job = |(key, node, at): (usize, u64, u64)| job_of(&keys[key], node, at + 400, 6 + at % 4);
        write(&a, &left.into_iter().map(job).collect::<Vec<_>>());
        write(&b, &right.into_iter().map(job).collect::<Vec<_>>());
        for pair in [(&a, &b), (&b, &a)] {
            for age in Age::ALL {
                let (end, _) = calm(pair, age);
                prop_assert!(matches!(end, End::Mended | End::Clean), "{:?}", end);
            }
        }
        prop_assert!(equal(&a, &b));
    }

    #[test]
    fn an_invalid_answer_ends_a_session(covered: u32, bucket in 0u16..1_024, bits in 0u8..16, prints: Vec<u64>) {
        let (mut session, _) = Session::new(range(Age::Closed), CODE, 1, 100, PARTITION_BITS);
        let Turn::Ask(root) = session.found(Found::Sums(Some(crate::index::digest::nothing()))) else { panic!() };
        let list = List { bucket, bits, slices: vec![0], prints, more: true };
        let turn = session.answered(&root, SyncAnswer::Lists { lists: vec![list], covered });
        prop_assert_eq!(turn, Turn::Done(End::Nonsense));
        prop_assert_eq!(session.answered(&root, SyncAnswer::Sums(vec![1; 3])), Turn::Done(End::Nonsense));
    }
}
