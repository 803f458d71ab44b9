//! Tests of causal keyspaces: writes with a causal context, and the allocation of dots.

use super::super::*;
use crate::index::digest::{Age, Range};
use crate::index::dots::Allocated;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::kind::KeyspaceKind;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Policy;
use crate::protocol::job::{ScrubOutcome, ScrubWork};
use crate::protocol::write::WriteOrigin;
use crate::testing::{CARTS, Disk, FakeResolver, PARTITION_BITS, allocated, formed, job, key, version};
use proptest::prelude::*;

fn cart() -> Key {
    Key { keyspace: CARTS, ..key("cart") }
}

/// Builds a client's write at time `at`, as the coordinator passes it to its own store. The write has no dot yet.
fn local_write(at: u64, value: &str, superseded: &Context) -> WriteJob {
    let version = version(1, 0, Hlc(at), Some(value));
    WriteJob { allocate_dot: Some(at), policy: policy(), ..job(&cart(), version).with_superseded(superseded.clone()) }
}

fn policy() -> Policy {
    formed(1, (1, 1, 1)).keyspaces[&CARTS].policy()
}

/// Returns a copy of a write with its dot filled in. The other owners receive the write in this form, from the
/// coordinator or from a hint.
fn replicated(job: &WriteJob, counter: u64, origin: WriteOrigin) -> WriteJob {
    let mut job = WriteJob { allocate_dot: None, ..job.clone().with_origin(origin) };
    job.write.version.dot.counter = counter;
    job
}

fn commit_group(disk: &Disk, jobs: &[WriteJob]) -> Vec<WriteOutcome> {
    merge_writes(disk.ports(&FakeResolver::Work), jobs).0
}

/// The values and the causal context that a read returns.
fn read(disk: &Disk) -> (Vec<String>, Context) {
    let record = disk.record(&cart());
    let text = |v: &Version| v.value.as_ref().map_or("deleted".into(), |v| String::from_utf8_lossy(v).into_owned());
    (record.versions().iter().map(text).collect(), record.context())
}

#[test]
fn blind_writes_are_siblings_and_a_write_supersedes_its_context() {
    let disk = Disk::default();
    let nothing = Context::default();
    let both = [local_write(10, "milk", &nothing), local_write(11, "eggs", &nothing)];
    assert_eq!(commit_group(&disk, &both), [allocated(10, 0), allocated(11, 4)]);
    let (seen, context) = read(&disk);
    assert_eq!((seen, context.spans().len()), (vec!["milk".into(), "eggs".into()], 1));
    assert_eq!(commit_group(&disk, &[local_write(12, "bread", &nothing)]), [allocated(12, 8)]);
    // This write's causal context covers the siblings "milk" and "eggs", but not the later sibling "bread".
    assert_eq!(commit_group(&disk, &[local_write(20, "milk, eggs", &context)]), [allocated(13, 5)]);
    assert_eq!(read(&disk).0, ["bread", "milk, eggs"]);
    disk.restart();
    assert_eq!(read(&disk).0, ["bread", "milk, eggs"]);
}

#[test]
fn a_late_copy_does_not_resurrect_a_superseded_version() {
    let (here, there) = (Disk::default(), Disk::default());
    let first = local_write(10, "milk", &Context::default());
    commit_group(&here, std::slice::from_ref(&first));
    let second = local_write(20, "eggs", &read(&here).1);
    assert_eq!(commit_group(&here, std::slice::from_ref(&second)), [allocated(11, 0)]);
    assert_eq!(commit_group(&there, &[replicated(&second, 11, WriteOrigin::Client)]), [WriteOutcome::Stored]);
    // "eggs" supersedes "milk", but arrived first. The late "milk" must be acknowledged, not rejected as stale, whether
    // it comes from the coordinator or from a hint.
    for origin in [WriteOrigin::Client, WriteOrigin::Repair] {
        assert_eq!(commit_group(&there, &[replicated(&first, 10, origin)]), [WriteOutcome::Stored]);
        assert_eq!(read(&there), read(&here));
    }
}

#[test]
fn a_delete_with_the_full_context_supersedes_all_siblings() {
    let disk = Disk::default();
    commit_group(&disk, &[local_write(10, "milk", &Context::default()), local_write(11, "eggs", &Context::default())]);
    let mut delete = local_write(20, "", &read(&disk).1);
    delete.write.version = version(1, 0, Hlc(20), None);
    commit_group(&disk, &[delete]);
    assert_eq!(read(&disk).0, ["deleted"]);
}

#[test]
fn a_retimestamped_write_keeps_its_dot_and_earlier_contexts_cover_it() {
    let disk = Disk::default();
    let first = local_write(10, "milk", &Context::default());
    commit_group(&disk, std::slice::from_ref(&first));
    let seen = read(&disk).1;
    let mut again = replicated(&first, 10, WriteOrigin::Client);
    again.write.version.written = Hlc(30);
    assert_eq!(commit_group(&disk, std::slice::from_ref(&again)), [WriteOutcome::Stored]);
    assert_eq!(disk.record(&cart()).latest(), Some(Hlc(30)));
    assert_eq!(
        commit_group(&disk, &[replicated(&first, 10, WriteOrigin::Repair)]),
        [WriteOutcome::Stored],
        "the older timestamp changes nothing"
    );
    assert_eq!(disk.record(&cart()).latest(), Some(Hlc(30)));
    commit_group(&disk, &[local_write(40, "eggs", &seen)]);
    assert_eq!(commit_group(&disk, &[again]), [WriteOutcome::Stored]);
    assert_eq!(read(&disk).0, ["eggs"]);
}

#[test]
fn the_dots_of_a_lost_record_are_never_allocated_again() {
    let (disk, other) = (Disk::default(), Disk::default());
    let writes: Vec<WriteJob> = (10..13).map(|at| local_write(at, "v", &Context::default())).collect();
    commit_group(&disk, &writes);
    commit_group(&other, &[replicated(&writes[0], 10, WriteOrigin::Client)]);
    disk.damage(&cart());
    disk.restart();
    let restore = ScrubWork::Restore { key: cart(), record: other.record(&cart()) };
    assert_eq!(crate::replica::scrub::work(disk.ports(&FakeResolver::Work), &restore), ScrubOutcome::Restored);
    // The restore lost the last two of three writes. Their dots must not be reused, even after a repair delivers the
    // first write again.
    commit_group(&disk, &[replicated(&writes[0], 10, WriteOrigin::Repair)]);
    assert_eq!(commit_group(&disk, &[local_write(50, "new", &Context::default())]), [allocated(50, 1)]);
    assert_eq!(commit_group(&disk, &[local_write(60, "newer", &Context::default())]), [allocated(51, 4)]);
}

#[test]
fn siblings_are_bounded_until_a_write_supersedes_them() {
    let disk = Disk::default();
    for at in 1..=SIBLINGS_MAX as u64 {
        assert!(commit_group(&disk, &[local_write(at, "v", &Context::default())])[0].is_stored());
    }
    let refused = WriteOutcome::Refused(Refused::TooManySiblings);
    assert_eq!(commit_group(&disk, &[local_write(100, "one more", &Context::default())]), [refused]);
    let (seen, context) = read(&disk);
    assert_eq!(seen.len(), SIBLINGS_MAX, "none was lost");
    assert!(commit_group(&disk, &[local_write(101, "all of them", &context)])[0].is_stored());
    assert_eq!(read(&disk).0, ["all of them"]);
}

#[test]
fn one_write_too_many_does_not_fail_the_others_of_its_commit() {
    let disk = Disk::default();
    let jobs = Vec::from_iter((0..=SIBLINGS_MAX as u64).map(|at| local_write(10 + at, "v", &Context::default())));
    let mut outcomes = commit_group(&disk, &jobs);
    assert_eq!(outcomes.pop(), Some(WriteOutcome::Refused(Refused::TooManySiblings)));
    assert!(outcomes.iter().all(WriteOutcome::is_stored), "{outcomes:?}");
    let (seen, context) = read(&disk);
    assert_eq!(seen.len(), SIBLINGS_MAX);
    assert!(commit_group(&disk, &[local_write(200, "all of them", &context)])[0].is_stored());
    assert_eq!(read(&disk).0, ["all of them"]);
}

#[test]
fn a_context_with_a_future_dot_is_refused_and_changes_nothing() {
    let disk = Disk::default();
    commit_group(&disk, &[local_write(10, "milk", &Context::default())]);
    let forged = [Dot { counter: 1 << 60, ..version(1, 0, Hlc(1), None).dot }].into_iter().collect();
    assert_eq!(commit_group(&disk, &[local_write(20, "lost?", &forged)]), [WriteOutcome::Refused(Refused::Damaged)]);
    assert_eq!(read(&disk).0, ["milk"]);
}

#[test]
fn a_version_that_a_resolver_drops_in_a_causal_keyspace_is_superseded() {
    let disk = Disk::default();
    let lww = formed(1, (1, 1, 1)).keyspaces[&crate::testing::LWW].policy();
    let resolved = |at, value| WriteJob {
        policy: Policy { kind: KeyspaceKind::Siblings, ..lww },
        ..local_write(at, value, &Context::default())
    };
    commit_group(&disk, &[resolved(10, "milk"), resolved(11, "eggs")]);
    assert_eq!(read(&disk).0, ["eggs"]);
    let dropped = Dot { counter: 10, ..version(1, 0, Hlc(1), None).dot };
    assert!(disk.record(&cart()).superseded().covers(dropped));
}

#[test]
fn owners_keep_siblings_and_never_call_an_at_read_resolver() {
    let disk = Disk::default();
    let policy = formed(1, (1, 1, 1)).keyspaces[&crate::testing::UNIONS].policy();
    let blind = |at, value| WriteJob { policy, ..local_write(at, value, &Context::default()) };
    let (_, stats) = merge_writes(disk.ports(&FakeResolver::Fail), &[blind(10, "milk"), blind(11, "eggs")]);
    assert_eq!((read(&disk).0, stats.conflicts, stats.unresolved), (vec!["milk".to_string(), "eggs".into()], 0, 0));
    let merged = merge(&FakeResolver::Fail, policy, [disk.record(&cart())]);
    assert_eq!(merged.versions().len(), 2);
    let more: Vec<WriteJob> = (20..20 + SIBLINGS_MAX as u64).map(|at| blind(at, "more")).collect();
    let outcomes: Vec<WriteOutcome> =
        more.iter().flat_map(|job| commit_group(&disk, std::slice::from_ref(job))).collect();
    let refused = WriteOutcome::Refused(Refused::TooManySiblings);
    assert!(outcomes.ends_with(&[refused.clone(), refused]), "{outcomes:?}");
}

#[derive(Clone, Debug)]
enum Act {
    /// A client writes through an owner, with the context of an earlier read or with no context.
    Write {
        owner: usize,
        saw: Option<usize>,
    },
    Read {
        owner: usize,
    },
    /// A test step in which one owner sends its record to another owner, one version at a time.
    Replicate {
        from: usize,
        to: usize,
    },
    Restart {
        owner: usize,
    },
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        (0usize..3, prop::option::of(0usize..3)).prop_map(|(owner, saw)| Act::Write { owner, saw }),
        (0usize..3).prop_map(|owner| Act::Read { owner }),
        (0usize..3, 0usize..3).prop_map(|(from, to)| Act::Replicate { from, to }),
        (0usize..3).prop_map(|owner| Act::Restart { owner }),
    ];
    prop::collection::vec(act, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Clients read and write at three owners, which repair each other in any order. In the end all owners have equal
    /// records and digests. Exactly the versions that no write superseded remain.
    #[test]
    fn owners_converge_to_the_versions_that_no_write_superseded(acts in acts()) {
        let disks = [Disk::default(), Disk::default(), Disk::default()];
        let replicate = |from: usize, to: usize| {
            let (versions, superseded) = disks[from].record(&cart()).into_parts();
            for version in versions {
                let copy = job(&cart(), version).with_superseded(superseded.clone());
                let copy = WriteJob { policy: policy(), ..copy.into_repair() };
                assert_eq!(commit_group(&disks[to], &[copy]), [WriteOutcome::Stored]);
            }
        };
        let (mut contexts, mut writes) = (vec![Context::default(); 3], Vec::new());
        for (at, act) in (100u64..).zip(acts) {
            match act {
                Act::Write { owner, saw } => {
                    let superseded = saw.map(|saw| contexts[saw].clone()).unwrap_or_default();
                    let mut write = local_write(at, &at.to_string(), &superseded);
                    write.write.version.dot.node = NodeId(1 + owner as u64);
                    write.write.origin = WriteOrigin::Repair;
                    let outcomes = commit_group(&disks[owner], &[write]);
                    let WriteOutcome::DotAllocated { dot: Allocated { counter, .. }, .. } = outcomes[0] else {
                        panic!("{outcomes:?}")
                    };
                    let dot = Dot { node: NodeId(1 + owner as u64), counter, ..version(1, 0, Hlc(1), None).dot };
                    writes.push((at, dot, superseded));
                }
                Act::Read { owner } => contexts[owner] = disks[owner].record(&cart()).context(),
                Act::Replicate { from, to } => replicate(from, to),
                Act::Restart { owner } => disks[owner].restart(),
            }
        }
        for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1)] {
            replicate(from, to);
        }
        let lives = |dot: Dot| !writes.iter().any(|(_, _, superseded)| superseded.covers(dot));
        let expected: Vec<u64> = writes.iter().filter(|(_, dot, _)| lives(*dot)).map(|(at, ..)| *at).collect();
        let partition = cart().place(PARTITION_BITS).partition;
        let (epoch, purged, closed) = (Epoch(1), Epoch(0), Epoch(0));
        let range = Range { partition, copies_min: 1, epoch, age: Age::Open, purged, closed };
        for disk in &disks {
            let mut there: Vec<u64> = read(disk).0.iter().map(|value| value.parse().unwrap()).collect();
            there.sort_unstable();
            prop_assert_eq!(&there, &expected);
            prop_assert_eq!(disk.record(&cart()), disks[0].record(&cart()));
            prop_assert_eq!(disk.digests(|d| d.bucket_digests(range)), disks[0].digests(|d| d.bucket_digests(range)));
            prop_assert_eq!(disk.recomputed().bucket_digests(range), disks[0].digests(|d| d.bucket_digests(range)));
        }
    }
}

#[test]
fn superseded_dots_apply_only_after_all_their_successors_are_stored() {
    let (here, there) = (Disk::default(), Disk::default());
    let old = replicated(&local_write(10, "milk", &Context::default()), 10, WriteOrigin::Repair);
    commit_group(&there, std::slice::from_ref(&old));
    commit_group(&here, std::slice::from_ref(&old));
    let seen = read(&here).1;
    let one = replicated(&local_write(11, "eggs", &seen), 11, WriteOrigin::Repair);
    let two = replicated(&local_write(12, "bread", &Context::default()), 12, WriteOrigin::Repair);
    commit_group(&here, &[one.clone(), two.clone()]);
    // Deliver only the second sibling, as if the first had been lost. It must be refused, because it would delete the
    // old value that both siblings replace.
    let last = WriteJob { required_dots: vec![one.write.version.dot], ..two.with_superseded(seen) };
    assert_eq!(commit_group(&there, std::slice::from_ref(&last)), [WriteOutcome::Refused(Refused::Busy)]);
    assert_eq!(read(&there).0, ["milk"]);
    let first = one.with_superseded(Context::default());
    assert_eq!(commit_group(&there, &[first, last]), [WriteOutcome::Stored, WriteOutcome::Stored]);
    assert_eq!(read(&there), read(&here));
    assert_eq!(read(&there).0, ["eggs", "bread"]);
}

/// Commits a version, and returns the coordinators of the concurrent writes that the commit finds.
fn concurrent(disk: &Disk, version: Version, superseded: Context) -> Vec<u64> {
    let write = WriteJob { policy: policy(), ..job(&cart(), version).into_repair().with_superseded(superseded) };
    let found = merge_writes(disk.ports(&FakeResolver::Work), &[write]).1.concurrent;
    found.iter().flat_map(|writes| &writes.coordinators).map(|node| node.0).collect()
}

#[test]
fn each_concurrent_write_is_found_once_in_any_order_of_arrival() {
    for order in [[1, 2, 3, 2], [3, 2, 1, 3], [2, 3, 3, 1], [3, 1, 2, 1]] {
        let disk = Disk::default();
        let write = |node| concurrent(&disk, version(node, 1, Hlc(node), Some("v")), Context::default());
        let mut found = order.map(write).concat();
        found.sort_unstable();
        assert_eq!(found, [2, 3], "{order:?}");
        assert!(concurrent(&disk, version(1, 2, Hlc(9), Some("merged")), read(&disk).1).is_empty());
    }
}

#[test]
fn owners_find_the_same_write_although_one_got_a_new_timestamp() {
    for arrivals in [[(1, 1), (2, 2), (1, 3)], [(2, 2), (1, 3), (1, 1)]] {
        let disk = Disk::default();
        let write = |(node, at)| concurrent(&disk, version(node, 1, Hlc(at), Some("v")), Context::default());
        assert_eq!(arrivals.map(write).concat(), [2], "{arrivals:?}");
    }
}

#[test]
fn a_write_beside_a_deleted_or_expired_value_is_not_concurrent() {
    for gone in [version(1, 1, Hlc(1), None), Version { expires_ms: 5, ..version(1, 1, Hlc(1), Some("v")) }] {
        let disk = Disk::default();
        concurrent(&disk, gone, Context::default());
        assert!(concurrent(&disk, version(2, 1, Hlc::from_ms(6), Some("v")), Context::default()).is_empty());
    }
}
