mod causal;
mod shadows;
mod typed;
mod valued;

use super::working_copy::SIBLING_BYTES_MAX;
use super::*;
use crate::index::digest::{Age, Range};
use crate::model::id::Epoch;
use crate::model::kind::KeyspaceKind;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::trail::Trail;
use crate::model::version::Version;
use crate::port::{Durability, Policy, Role, Store as _, StoreError};
use crate::protocol::job::Draft;
use crate::protocol::write::WriteOrigin;
use crate::testing::{ALONE, Disk, FIRST, FIRST_PLUGIN, FakeResolver, formed, job, key, version};
use proptest::prelude::*;

/// Merges the jobs as one group commit.
fn commit_group(disk: &Disk, rules: FakeResolver, jobs: &[WriteJob]) -> (Vec<WriteOutcome>, MergeStats) {
    merge_writes(disk.ports(&rules), jobs)
}

fn put(name: &str, node: u64, written: u64) -> WriteJob {
    job(&key(name), version(node, written, Hlc(written), Some(&format!("{node} at {written}"))))
}

/// Marks a write as coming from a repair or a hint, not from a client.
fn as_repair(job: WriteJob) -> WriteJob {
    job.into_repair()
}

fn versions_of(disk: &Disk, name: &str) -> Vec<Version> {
    disk.record(&key(name)).into_versions()
}

proptest! {
    #[test]
    fn the_record_does_not_depend_on_order_grouping_or_repetition(
        writes in prop::collection::vec((1u64..4, 1u64..6), 1..8),
        shuffle in prop::collection::vec((any::<prop::sample::Index>(), 1usize..4), 1..12),
    ) {
        let jobs: Vec<_> = writes.iter().map(|(node, written)| as_repair(put("k", *node, *written))).collect();
        let (one, other) = (Disk::default(), Disk::default());
        commit_group(&one, FakeResolver::Work, &jobs);
        for (at, count) in shuffle {
            let from = at.index(jobs.len());
            commit_group(&other, FakeResolver::Work, &jobs[from..jobs.len().min(from + count)]);
        }
        for job in jobs.iter().rev() {
            commit_group(&other, FakeResolver::Work, std::slice::from_ref(job));
        }
        prop_assert_eq!(versions_of(&one, "k"), versions_of(&other, "k"));
    }
}

#[test]
fn a_group_resolves_all_its_keys_in_one_commit() {
    let disk = Disk::default();
    let jobs = [put("a", 1, 10), put("b", 1, 10), put("a", 2, 11), put("b", 2, 12)];
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &jobs);
    assert_eq!(outcomes, vec![WriteOutcome::Stored; 4]);
    assert_eq!(stats, MergeStats { conflicts: 2, unresolved: 0, written: 2, ..MergeStats::default() });
    let disk_stats = disk.stats();
    assert_eq!((disk_stats.batches, disk_stats.fsyncs), (1, 1));
    assert_eq!(versions_of(&disk, "a"), [jobs[2].write.version.clone()]);
    assert_eq!(versions_of(&disk, "b"), [jobs[3].write.version.clone()]);
}

#[test]
fn if_the_resolver_changes_within_a_group_the_new_one_applies() {
    let disk = Disk::default();
    let (first, mut second) = (put("k", 1, 10), put("k", 2, 11));
    second.policy.resolver = FIRST_PLUGIN;
    commit_group(&disk, FakeResolver::Work, &[first.clone(), second]);
    assert_eq!(versions_of(&disk, "k"), [first.write.version]);
}

#[test]
fn a_client_write_with_a_stale_timestamp_is_rejected() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("k", 1, 10)]);
    for written in [9, 10] {
        let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &[put("k", 2, written)]);
        assert_eq!(outcomes, [WriteOutcome::StaleTimestamp { latest: Hlc(10) }]);
        assert_eq!(stats.written, 0);
    }
    // Two client writes to one key share a group commit. The second has an older timestamp than the first, so it must
    // be rejected as stale.
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[put("k", 2, 20), put("k", 1, 15)]);
    assert_eq!(outcomes, [WriteOutcome::Stored, WriteOutcome::StaleTimestamp { latest: Hlc(20) }]);
    assert_eq!(versions_of(&disk, "k").len(), 1);
}

#[test]
fn an_outdated_repair_is_acknowledged_without_a_write() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("k", 1, 10)]);
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &[as_repair(put("k", 2, 5))]);
    assert_eq!((outcomes, stats.written), (vec![WriteOutcome::Stored], 0));
    assert_eq!(versions_of(&disk, "k")[0].written, Hlc(10));
}

#[test]
fn a_duplicate_repair_is_acknowledged_and_changes_nothing() {
    let disk = Disk::default();
    let once = as_repair(put("k", 1, 10));
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &[once.clone(), once.clone()]);
    assert_eq!((outcomes, stats.written), (vec![WriteOutcome::Stored; 2], 1));
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &[once]);
    assert_eq!((outcomes, stats), (vec![WriteOutcome::Stored], MergeStats::default()));
}

#[test]
fn a_client_write_that_has_won_a_tie_as_a_repair_needs_a_new_timestamp() {
    let disk = Disk::default();
    let (earlier, later) = (put("k", 1, 10), put("k", 2, 10));
    commit_group(&disk, FakeResolver::Work, &[earlier, as_repair(later.clone())]);
    assert_eq!(versions_of(&disk, "k"), std::slice::from_ref(&later.write.version));
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[later]);
    assert_eq!(outcomes, [WriteOutcome::StaleTimestamp { latest: Hlc(10) }]);
}

#[test]
fn a_duplicate_write_is_made_as_durable_as_requested() {
    let disk = Disk::default();
    let weak = |job: WriteJob| job.with_durability(Durability::Os);
    commit_group(&disk, FakeResolver::Work, &[weak(put("k", 1, 10))]);
    assert_eq!(disk.synced_record(&key("k")), Record::default());
    // Duplicate and outdated writes change nothing. With the durability level `sync`, they must still trigger an fsync.
    for job in [put("k", 1, 10), put("k", 2, 5)].map(as_repair) {
        let disk = Disk::default();
        commit_group(&disk, FakeResolver::Work, &[weak(put("k", 1, 10))]);
        let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[job]);
        assert_eq!(outcomes, [WriteOutcome::Stored]);
        disk.lose_power();
        assert_eq!(versions_of(&disk, "k")[0].written, Hlc(10));
    }
    // Write an already stored version again, without asking for an fsync. The store must neither write nor fsync.
    commit_group(&disk, FakeResolver::Work, &[weak(as_repair(put("k", 1, 10)))]);
    assert_eq!((disk.stats().batches, disk.stats().fsyncs), (1, 0));
}

#[test]
fn one_job_that_asks_for_sync_syncs_the_group() {
    let disk = Disk::default();
    let weak = put("a", 1, 10).with_durability(Durability::Os);
    commit_group(&disk, FakeResolver::Work, &[weak, put("b", 1, 10)]);
    assert_eq!(disk.stats().fsyncs, 1);
    disk.lose_power();
    assert_eq!((versions_of(&disk, "a").len(), versions_of(&disk, "b").len()), (1, 1));
}

#[test]
fn a_full_disk_refuses_the_whole_group_and_writes_nothing() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("a", 1, 10)]);
    disk.fail(Some(StoreError::Full("no space".into())));
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[put("a", 2, 11), put("b", 1, 10), put("a", 2, 9)]);
    let full = WriteOutcome::Refused(Refused::DiskFull);
    assert_eq!(outcomes, [full.clone(), full, WriteOutcome::StaleTimestamp { latest: Hlc(11) }]);
    assert_eq!((versions_of(&disk, "a")[0].written, versions_of(&disk, "b").len()), (Hlc(10), 0));
    disk.fail(None);
    assert_eq!(commit_group(&disk, FakeResolver::Work, &[put("b", 1, 10)]).0, [WriteOutcome::Stored]);
}

#[test]
fn a_full_disk_takes_the_proposal_of_a_read_and_refuses_that_of_a_write() {
    let ballot = Hlc::from_ms(20);
    let proposal = |name, revision| {
        let mut job = put(name, 1, ballot.0).with_durability(Durability::Os);
        job.write.version.trail = Some(Trail::of_revision(revision).into());
        job
    };
    let first_of_round = Hlc(ballot.0 + 1 - Draft::COMMANDS_MAX as u64);
    let read = proposal("a", Hlc(first_of_round.0 - 1));
    let repair = proposal("b", Hlc(1)).into_repair();
    let disk = Disk::default();
    disk.fill_up_to_reserve();
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[read, repair, proposal("c", first_of_round)]);
    let full = WriteOutcome::Refused(Refused::DiskFull);
    assert_eq!(outcomes, [WriteOutcome::Stored, full.clone(), full]);
}

#[test]
fn a_write_has_an_unknown_outcome_if_the_disk_fills_up_before_its_fsync() {
    let disk = Disk::default();
    let (mut outcomes, _) = commit_group(&disk, FakeResolver::Work, &[put("a", 1, 10)]);
    disk.fail(Some(StoreError::Full("no space".into())));
    sync_writes(&disk, &mut outcomes);
    assert_eq!((outcomes, versions_of(&disk, "a").len()), (vec![WriteOutcome::Refused(Refused::Store)], 1));
}

#[test]
fn on_a_full_disk_the_writes_that_fit_still_succeed() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("a", 1, 10), put("b", 1, 10)]);
    disk.take_no_new_keys();
    let fsyncs = disk.stats().fsyncs;
    let jobs = [put("a", 1, 11), put("new", 1, 11), put("b", 1, 12), put("a", 1, 13)];
    let jobs = jobs.map(|job| job.with_durability(Durability::Sync));
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &jobs);
    assert_eq!(disk.stats().fsyncs, fsyncs + 1, "one fsync for all jobs");
    disk.lose_power();
    let (held, full) = (WriteOutcome::Stored, WriteOutcome::Refused(Refused::DiskFull));
    assert_eq!(outcomes, [held.clone(), full, held.clone(), held]);
    assert_eq!((versions_of(&disk, "a")[0].written, versions_of(&disk, "b")[0].written), (Hlc(13), Hlc(12)));
    assert_eq!((versions_of(&disk, "new").len(), stats.written), (0, 3));
}

#[test]
fn as_memory_runs_out_a_group_loses_new_keys_then_repairs_then_deletes_and_never_overwrites() {
    for (percent, refusals) in [(87, 0), (88, 1), (100, 2), (106, 3)] {
        let disk = Disk::default();
        commit_group(&disk, FakeResolver::Work, &[put("deleted", 1, 10), put("overwritten", 1, 10)]);
        disk.use_memory(percent);
        let delete = job(&key("deleted"), version(1, 11, Hlc(11), None));
        let jobs = [put("new", 1, 11), as_repair(put("missed", 1, 11)), delete, put("overwritten", 1, 11)];
        let jobs = jobs.map(|job| job.with_durability(Durability::Sync));
        let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &jobs);
        disk.lose_power();
        let mut expected = vec![WriteOutcome::Refused(Refused::MemoryFull); refusals];
        expected.resize(jobs.len(), WriteOutcome::Stored);
        assert_eq!((&outcomes, stats.written), (&expected, (jobs.len() - refusals) as u64), "{percent} %");
        for (job, outcome) in jobs.iter().zip(outcomes) {
            assert_eq!(
                disk.record(&job.write.key).versions().contains(&job.write.version),
                outcome.is_stored(),
                "{percent} %"
            );
        }
    }
}

#[test]
fn damaged_versions_and_writes_to_damaged_records_are_refused() {
    let disk = Disk::default();
    let mut damaged = put("k", 1, 10);
    damaged.write.version.digest ^= 1;
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[damaged, put("k", 1, 11)]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::Damaged), WriteOutcome::Stored]);
    disk.damage(&key("k"));
    disk.restart();
    let (outcomes, stats) = commit_group(&disk, FakeResolver::Work, &[put("k", 1, 12), put("other", 1, 1)]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::DamagedRecord), WriteOutcome::Stored]);
    assert_eq!(stats.written, 1, "a write does not overwrite a damaged record");
}

#[test]
fn a_client_write_replaces_a_damaged_record_that_has_no_other_replica() {
    let disk = Disk::default();
    let alone = |mut job: WriteJob| {
        job.write.key.keyspace = ALONE;
        job
    };
    let (first, second) = (alone(put("k", 1, 10)), alone(put("k", 1, 12)));
    commit_group(&disk, FakeResolver::Work, std::slice::from_ref(&first));
    disk.damage(&first.write.key);
    disk.restart();
    let damaged = [WriteOutcome::Refused(Refused::DamagedRecord)];
    assert_eq!(commit_group(&disk, FakeResolver::Work, &[as_repair(second.clone())]).0, damaged);
    assert_eq!(commit_group(&disk, FakeResolver::Work, std::slice::from_ref(&second)).0, [WriteOutcome::Stored]);
    assert_eq!(disk.record(&first.write.key).versions(), [second.write.version]);
}

#[test]
fn a_version_with_the_same_dot_is_overwritten_only_if_known_corrupt() {
    let disk = Disk::default();
    let right = put("k", 1, 10);
    let wrong = job(&key("k"), Version { dot: right.write.version.dot, ..put("k", 1, 11).write.version });
    commit_group(&disk, FakeResolver::Work, std::slice::from_ref(&wrong));
    commit_group(&disk, FakeResolver::Work, &[as_repair(right.clone())]);
    assert_eq!(versions_of(&disk, "k"), [wrong.write.version]);
    commit_group(&disk, FakeResolver::Work, &[as_repair(right.clone()).with_origin(WriteOrigin::Correction)]);
    assert_eq!(versions_of(&disk, "k"), [right.write.version]);
    let stored = disk.digests(|digests| digests.partitions().next());
    let range = |age| Range {
        partition: stored.unwrap().0,
        copies_min: 1,
        epoch: Epoch(1),
        age,
        purged: Epoch(0),
        closed: Epoch(0),
    };
    let kept = |age| disk.digests(|digests| digests.bucket_digests(range(age)));
    assert_eq!(Age::ALL.map(kept), Age::ALL.map(|age| disk.recomputed().bucket_digests(range(age))));
}

#[test]
fn all_siblings_are_kept_until_the_resolver_works_again() {
    for broken in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short] {
        let disk = Disk::default();
        commit_group(&disk, broken, &[put("k", 1, 10)]);
        let (outcomes, stats) = commit_group(&disk, broken, &[put("k", 2, 11)]);
        assert_eq!(outcomes, [WriteOutcome::Stored]);
        assert_eq!((stats.conflicts, stats.unresolved), (1, 1));
        assert_eq!(versions_of(&disk, "k").len(), 2);
        commit_group(&disk, FakeResolver::Work, &[put("k", 1, 12)]);
        assert_eq!(versions_of(&disk, "k"), [put("k", 1, 12).write.version]);
    }
}

#[test]
fn unresolved_siblings_are_bounded() {
    let disk = Disk::default();
    for i in 1..=SIBLINGS_MAX as u64 {
        assert_eq!(commit_group(&disk, FakeResolver::Fail, &[put("k", 1, i)]).0, [WriteOutcome::Stored]);
    }
    let next = put("k", 1, 1_000);
    let (outcomes, _) = commit_group(&disk, FakeResolver::Fail, &[next.clone(), put("other", 1, 1)]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::TooManySiblings), WriteOutcome::Stored]);
    assert_eq!(versions_of(&disk, "k").len(), SIBLINGS_MAX, "no sibling was lost");
    assert_eq!(commit_group(&disk, FakeResolver::Work, &[next]).0, [WriteOutcome::Stored]);
    assert_eq!(versions_of(&disk, "k").len(), 1);
}

#[test]
fn the_total_size_of_siblings_is_bounded() {
    let disk = Disk::default();
    let value = "x".repeat(SIBLING_BYTES_MAX / 3);
    let large = |i| job(&key("k"), version(1, i, Hlc(i), Some(&value)));
    let outcomes: Vec<_> = (1..=4).map(|i| commit_group(&disk, FakeResolver::Fail, &[large(i)]).0.remove(0)).collect();
    assert_eq!(outcomes[..3], [const { WriteOutcome::Stored }; 3]);
    assert_eq!(outcomes[3], WriteOutcome::Refused(Refused::TooManySiblings));
    assert_eq!(
        commit_group(&disk, FakeResolver::Fail, &[as_repair(large(4))]).0,
        [WriteOutcome::Stored],
        "repairs are exempt"
    );
}

/// The sibling limit must not stop two owners from converging, even if their combined siblings exceed it.
#[test]
fn siblings_from_other_owners_may_exceed_the_limit() {
    let disk = Disk::default();
    let theirs: Vec<WriteJob> = (1..=SIBLINGS_MAX as u64 + 9).map(|i| as_repair(put("k", 1, i))).collect();
    let (outcomes, _) = commit_group(&disk, FakeResolver::Fail, &theirs);
    assert!(outcomes.iter().all(|outcome| *outcome == WriteOutcome::Stored), "{outcomes:?}");
    assert_eq!(versions_of(&disk, "k").len(), theirs.len());
    let (outcomes, _) = commit_group(&disk, FakeResolver::Fail, &[put("k", 1, 1_000)]);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::TooManySiblings)]);
}

#[test]
fn each_keyspace_uses_its_own_resolver() {
    let disk = Disk::default();
    let plugin = formed(1, (1, 1, 1)).keyspaces[&FIRST].resolver_hash;
    let first = |mut job: WriteJob| {
        job.write.key.keyspace = FIRST;
        WriteJob { policy: Policy::new(KeyspaceKind::MetadataResolver, plugin, Role::Resolver), ..job }
    };
    let jobs = [first(put("k", 1, 10)), put("k", 1, 10), first(put("k", 2, 11)), put("k", 2, 11)];
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &jobs);
    assert_eq!(outcomes, vec![WriteOutcome::Stored; 4]);
    assert_eq!(disk.record(&jobs[0].write.key).versions()[0].written, Hlc(10));
    assert_eq!(versions_of(&disk, "k")[0].written, Hlc(11));
}

#[test]
fn a_stale_timestamp_is_reported_even_if_a_copy_of_the_write_came_first() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("k", 1, 20)]);
    let late = put("k", 2, 10);
    let (outcomes, _) = commit_group(&disk, FakeResolver::Work, &[as_repair(late.clone()), late]);
    assert_eq!(outcomes, [WriteOutcome::Stored, WriteOutcome::StaleTimestamp { latest: Hlc(20) }]);
}

#[test]
fn a_delete_wins_at_equal_timestamps() {
    let disk = Disk::default();
    let delete = job(&key("k"), version(1, 1, Hlc(10), None));
    commit_group(&disk, FakeResolver::Work, &[as_repair(put("k", 2, 10)), as_repair(delete)]);
    assert!(versions_of(&disk, "k")[0].is_tombstone());
}

#[test]
fn a_conflicting_write_is_refused_as_busy_without_resolver_capacity() {
    let disk = Disk::default();
    commit_group(&disk, FakeResolver::Work, &[put("k", 1, 10)]);
    let jobs = [put("k", 2, 20), put("other", 1, 10)];
    let (outcomes, _) = commit_group(&disk, FakeResolver::NoSpace, &jobs);
    assert_eq!(outcomes, [WriteOutcome::Refused(Refused::Busy), WriteOutcome::Stored]);
    assert_eq!(versions_of(&disk, "k")[0].written, Hlc(10));
}

#[test]
fn a_refused_write_lets_no_old_delete_remove_a_later_value() {
    let disk = Disk::default();
    let erasing = |job: WriteJob| WriteJob {
        policy: Policy { kind: KeyspaceKind::ErasingResolver, resolver: FIRST_PLUGIN, ..job.policy },
        ..job
    };
    let delete = erasing(job(&key("k"), version(1, 1, Hlc::from_ms(10), None)));
    let value = version(2, 1, Hlc::from_ms(20), Some("later"));
    for write in [delete.clone(), erasing(job(&key("k"), value.clone())), delete] {
        commit_group(&disk, FakeResolver::Work, &[write]);
    }
    assert!(versions_of(&disk, "k").contains(&value));
}
