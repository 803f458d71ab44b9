//! Tests of what sessions read: large buckets, and buckets with writes in flight.

use super::*;

const ITEMS: u64 = 6_000;
/// A section then has about 25 items.
const BYTES_MAX: usize = 5_000;

fn newer(item: u64, at: u64) -> WriteJob {
    job_of(&item_job(item).write.key, 2, (1 << 40) + at, 2)
}

fn owner_of(items: impl Iterator<Item = u64>) -> Disk {
    let disk = Disk::default();
    write(&disk, &items.map(item_job).collect::<Vec<_>>());
    disk
}

fn splitting(steps_max: u32, earlier: Option<Section>) -> (Session, SyncAction) {
    let (session, action) = Session::new(range(Age::Any), PLUGIN_HASH, 1, steps_max, PARTITION_BITS);
    (session.resuming(earlier), action)
}

#[test]
fn a_few_differences_cost_one_read_of_the_bucket_on_each_owner() {
    let (a, b) = (owner_of(1..=ITEMS), owner_of(1..=ITEMS));
    write(&a, &[newer(17, 0), newer(ITEMS + 1, 0)]);
    write(&b, &[newer(3_000, 0), newer(0, 0)]);
    // The steps through equal sections don't count.
    let (end, stats) = run((&a, &b), splitting(10, None), BYTES_MAX, &mut |_| true).unwrap();
    assert!(end == End::Repaired && equal(&a, &b), "{stats:?}");
    assert!(a.scanned().max(b.scanned()) < ITEMS + ITEMS / 20, "{} and {}", a.scanned(), b.scanned());
}

#[test]
fn any_differences_cost_a_few_reads_of_the_bucket() {
    for (step_a, step_b) in [(1, 2), (2, 1), (2, 3), (1, 500), (500, 1), (1, 7), (7, 1)] {
        for hands_over in [false, true] {
            let (a, b) = (owner_of((1..=ITEMS).step_by(step_a)), owner_of((1..=ITEMS).step_by(step_b)));
            let (session, action) = splitting(100_000, None);
            let session = if hands_over { session.push_only() } else { session };
            let (end, stats) = run((&a, &b), (session, action), BYTES_MAX, &mut |_| true).unwrap();
            let read = a.scanned().max(b.scanned());
            assert!(end == End::Repaired && read < 4 * ITEMS, "{step_a}, {step_b}: {read} read, {stats:?}");
            assert!((1..=ITEMS).step_by(step_a).all(|item| !b.record(&item_job(item).write.key).is_empty()));
            assert!(hands_over || equal(&a, &b));
        }
    }
}

#[test]
fn a_hot_key_costs_only_its_section() {
    let (a, b) = (owner_of(1..=ITEMS), owner_of(1..=ITEMS));
    let (end, stats) = run((&a, &b), splitting(1_000, None), BYTES_MAX, &mut |step| {
        write(&b, &[newer(3_000, step.into())]);
        true
    })
    .unwrap();
    assert!(end == End::Repaired && (1..50).contains(&stats.received), "{stats:?}");
    assert!(b.scanned() < ITEMS + ITEMS / 10, "{} records were read", b.scanned());
}

#[test]
fn sessions_that_are_always_interrupted_reach_each_record() {
    let (a, b) = (owner_of(1..=ITEMS), owner_of(1..=ITEMS));
    write(&b, &[newer(ITEMS, 0)]);
    let mut position = None;
    for _ in 0..4 {
        let (mut session, action) = splitting(1_000, position);
        drive((&a, &b), &mut session, action, BYTES_MAX, &mut |step| step < 8);
        position = session.position();
    }
    assert!(equal(&a, &b));

    write(&b, &[newer(1, 0)]);
    let in_the_middle =
        Section { after: item_job(3_000).write.key.engine_key(PARTITION_BITS).into(), ..whole_bucket() };
    run((&a, &b), splitting(1_000, Some(in_the_middle)), BYTES_MAX, &mut |_| true);
    assert!(equal(&a, &b), "a session that ends has also compared the records before its start");
}

fn whole_bucket() -> Section {
    Section::whole(item_job(1).write.key.place(PARTITION_BITS).bucket)
}

#[test]
fn writes_in_flight_cost_no_read_and_hide_no_difference() {
    for has_missed_a_write in [false, true] {
        let (a, b) = (owner_of(1..=100), owner_of(1 + u64::from(has_missed_a_write)..=100));
        let (session, action) = splitting(1_000, None);
        // The peer is always one write behind.
        write(&a, &[newer(50, 1)]);
        let (end, _) = run((&a, &b), (session.beside_writes(), action), BYTES_MAX, &mut |step| {
            write(&b, &Vec::from_iter((step > 1).then(|| newer(50, u64::from(step) - 1))));
            write(&a, &[newer(50, u64::from(step) + 1)]);
            true
        })
        .unwrap();
        assert_eq!((end, a.scanned() + b.scanned() > 0), (End::Repaired, has_missed_a_write));
        assert!(!b.record(&item_job(1).write.key).is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn owners_of_a_large_bucket_become_equal(
        runs in prop::collection::vec((0u64..300, 1u64..100, 0usize..2, 0u64..3), 0..12),
        bytes_max in prop::sample::select(vec![1, 300, 2_000]),
    ) {
        let owners = [owner_of(150..151), owner_of(150..151)];
        for (first, count, owner, at) in runs {
            write(&owners[owner], &Vec::from_iter((first..first + count).map(|item| newer(item, at))));
        }
        let (end, _) = run((&owners[0], &owners[1]), splitting(100_000, None), bytes_max, &mut |_| true).unwrap();
        prop_assert!(matches!(end, End::Repaired | End::Clean) && equal(&owners[0], &owners[1]), "{:?}", end);
    }
}
