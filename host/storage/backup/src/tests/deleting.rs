//! Deletes and retention, alone and beside a create.

use super::cluster::{CLUSTER, Cluster, KEY, named, scheduled};
use super::stores::{Failing, Memory, Stepped, assert_is_tidy, failure, in_folder, in_memory, scratch, skipped};
use crate::delete::lease::{Lease, wait_for_deletes};
use crate::error::Result;
use crate::format::layout::Part;
use crate::{CreateOptions, Created, Deleted, ErrorKind, Holder, Repository, Retention};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::sync::Arc;
use std::time::Duration;

/// Creates the backup `new` while `doomed` is deleted. The two take turns, with the numbers of steps in `turns`.
async fn interleave(
    cluster: &Cluster,
    repository: &Repository,
    doomed: &str,
    turns: &[usize],
) -> (Result<Created>, Result<Deleted>) {
    let ((creating, create_steps), (deleting, delete_steps)) = (Stepped::of(repository), Stepped::of(repository));
    let (mut create, mut delete) = (Box::pin(cluster.back_up(&creating, "new")), Box::pin(deleting.delete(doomed)));
    let (mut created, mut deleted) = (None, None);
    // After the given turns, each takes a few steps at a time, as it may wait for the other.
    for (turn, steps) in turns.iter().copied().chain(std::iter::repeat(5)).enumerate() {
        match (&created, &deleted) {
            (Some(_), Some(_)) => break,
            (None, _) if turn % 2 == 0 => created = create_steps.run(&mut create, steps).await,
            (_, None) if turn % 2 == 1 => deleted = delete_steps.run(&mut delete, steps).await,
            _ => {}
        }
    }
    (created.unwrap(), deleted.unwrap())
}

/// A store with the backup `old`, and a cluster that has changed in one of its two partitions since.
async fn changed_since_old() -> (Arc<Memory>, Cluster) {
    let (memory, cluster) = (Arc::<Memory>::default(), Cluster::new(1, 6));
    cluster.back_up(&memory.repository(None), "old").await.unwrap();
    cluster.put("key-0", b"changed");
    (memory, cluster)
}

/// More than the steps of an undisturbed create, and of a delete.
const CREATE_STEPS: usize = 32;
const DELETE_STEPS: usize = 22;

/// Each step of the create with each step of the delete, with either one going on first. Then seeded turns.
fn schedules() -> impl Iterator<Item = Vec<usize>> {
    let pairs = (0..CREATE_STEPS).flat_map(|create| (0..DELETE_STEPS).map(move |delete| (create, delete)));
    let seeded = (0..200).map(|seed| {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let longest = rng.random_range(2..16);
        (0..12).map(|_| rng.random_range(0..longest)).collect()
    });
    let both = |(create, delete)| [vec![create, delete, CREATE_STEPS - create], vec![0, delete, create, DELETE_STEPS]];
    pairs.flat_map(both).chain(seeded)
}

/// Runs `check` for all schedules, several at a time because they pause. Returns how often it returned true.
async fn count_schedules(check: impl AsyncFn(Vec<usize>) -> bool) -> usize {
    use futures_util::StreamExt as _;
    let results = futures_util::stream::iter(schedules()).map(|turns| check(turns)).buffer_unordered(8);
    results.filter(|counts| std::future::ready(*counts)).count().await
}

#[tokio::test]
async fn a_delete_beside_a_create_harms_neither_in_any_order() {
    let (memory, cluster) = changed_since_old().await;
    let (alone, stepped) = Stepped::of(&memory.copy().repository(None));
    assert!(stepped.run(&mut Box::pin(cluster.back_up(&alone, "new")), CREATE_STEPS).await.is_some());
    let (alone, stepped) = Stepped::of(&memory.copy().repository(None));
    assert!(stepped.run(&mut Box::pin(alone.delete("old")), DELETE_STEPS).await.is_some());
    let sent_again = count_schedules(async |turns| {
        let repository = memory.copy().repository(None);
        let (created, deleted) = interleave(&cluster, &repository, "old", &turns).await;
        assert_eq!(deleted.unwrap().backups, ["old"], "{turns:?}");
        let sent = created.unwrap().progress.objects_sent;
        cluster.assert_is_in(&repository, "new").await;
        assert_eq!(repository.list().await.unwrap().backups.len(), 1, "{turns:?}");
        sent > 2
    });
    assert!(sent_again.await > 0, "no delete removed an object that the create had just sent");
}

#[tokio::test]
async fn a_delete_beside_a_create_never_takes_the_object_from_under_a_patch() {
    let (memory, cluster) = (Arc::<Memory>::default(), Cluster::new(1, 30));
    cluster.back_up(&memory.repository(None), "old").await.unwrap();
    cluster.put("key-0", b"changed");
    let mut patched = 0;
    for turns in schedules().step_by(7) {
        let repository = memory.copy().repository(None);
        let manifest = interleave(&cluster, &repository, "old", &turns).await.0.unwrap().manifest;
        cluster.assert_is_in(&repository, "new").await;
        patched += usize::from(manifest.keyspaces[0].pieces().any(|piece| !piece.patches.is_empty()));
    }
    assert!(patched > 0);
}

#[tokio::test]
async fn a_backup_that_is_being_read_is_neither_deleted_nor_pruned() {
    let (repository, cluster) = (Repository { lease: Duration::from_secs(5), ..in_memory() }, Cluster::new(1, 5));
    let manifest = cluster.back_up_with(&repository, &scheduled("daily", "a")).await.unwrap().manifest;
    cluster.put("key-0", b"changed");
    cluster.back_up_with(&repository, &scheduled("daily", "b")).await.unwrap();
    let keep_one = Retention { latest: 1, ..Retention::default() };
    let meanwhile = async {
        assert!(failure(repository.delete("a").await, ErrorKind::InUse).contains("is reading"));
        assert_eq!(repository.prune(CLUSTER, "daily", keep_one, &[]).await.unwrap(), Deleted::default());
        assert!(repository.verify("a", true, |_, _| ()).await.unwrap().is_intact());
    };
    repository.while_reading(&manifest, meanwhile).await.unwrap();
    assert_eq!(repository.prune(CLUSTER, "daily", keep_one, &["a"]).await.unwrap(), Deleted::default());
    assert_eq!(repository.prune(CLUSTER, "daily", keep_one, &[]).await.unwrap().backups, ["a"]);
    failure(repository.while_reading(&manifest, async {}).await, ErrorKind::NoBackup);
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn a_reader_that_was_killed_delays_a_delete_only_for_the_lease_time() {
    let repository = Repository { lease: Duration::from_millis(20), ..in_memory() };
    Cluster::new(1, 5).back_up(&repository, "a").await.unwrap();
    repository.files.put(&format!("reading/a.{:032x}", 7), bytes::Bytes::new()).await.unwrap();
    assert!(!repository.is_being_read("a").await.unwrap());
    assert_eq!(repository.files.list("reading").await.unwrap(), []);
}

/// Shows that the schedules reach the races which claims and leases prevent.
#[tokio::test]
async fn without_claims_or_without_leases_some_order_breaks_the_new_backup() {
    let (memory, cluster) = changed_since_old().await;
    'files: for lost in ["put parts/new.claim-", "put deleting/"] {
        let lose = move |_, step: &str| step.starts_with(lost).then_some(Failing::Silently);
        // The races are near the end of the create.
        for turns in schedules().skip(CREATE_STEPS * DELETE_STEPS) {
            let repository = Stepped::failing(&memory.copy().repository(None), lose);
            interleave(&cluster, &repository, "old", &turns).await.0.unwrap();
            if !repository.verify("new", false, |_, _| ()).await.unwrap().is_intact() {
                continue 'files;
            }
        }
        panic!("no schedule needs {lost}");
    }
}

#[tokio::test]
async fn a_backup_that_is_deleted_while_it_is_created_is_complete_or_absent() {
    let (memory, cluster) = changed_since_old().await;
    let stopped = count_schedules(async |turns| {
        let repository = memory.copy().repository(None);
        let (created, deleted) = interleave(&cluster, &repository, "new", &turns).await;
        let is_listed = repository.list().await.unwrap().has_manifest("new");
        if is_listed {
            cluster.assert_is_in(&repository, "new").await;
        }
        assert!(deleted.is_ok() || (is_listed && deleted.is_err_and(|error| error.kind() == ErrorKind::NoBackup)));
        assert!(repository.verify("old", false, |_, _| ()).await.unwrap().is_intact(), "{turns:?}");
        created.is_err() && failure(created, ErrorKind::Deleted).contains("was deleted")
    });
    assert!(stopped.await > 0);
}

#[tokio::test]
async fn of_two_creates_with_one_name_one_wins() {
    let (memory, cluster) = changed_since_old().await;
    for steps in 0..CREATE_STEPS {
        let repository = memory.copy().repository(None);
        let (slow, stepped) = Stepped::of(&repository);
        let mut first = Box::pin(cluster.back_up(&slow, "new"));
        let early = stepped.run(&mut first, steps).await;
        let second = cluster.back_up(&repository, "new").await;
        stepped.allow_all();
        let first = if let Some(first) = early { first } else { first.await };
        let stored = repository.manifest("new").await.unwrap();
        for result in [first, second] {
            assert!(
                result.map_or_else(|error| error.kind() == ErrorKind::Exists, |it| it.manifest == stored),
                "{steps}"
            );
        }
        cluster.assert_is_in(&repository, "new").await;
        assert_is_tidy(&repository).await;
    }
}

#[tokio::test]
async fn a_create_that_stalls_beyond_the_lease_of_its_own_delete_leaves_no_half_backup() {
    let (memory, cluster) = changed_since_old().await;
    for steps in 10..CREATE_STEPS {
        let repository = memory.copy().repository(None);
        let hasty = Repository { lease: Duration::from_millis(2), ..repository.clone() };
        let (slow, stepped) = Stepped::of(&hasty);
        let mut create = Box::pin(cluster.back_up(&slow, "new"));
        if stepped.run(&mut create, steps).await.is_none() {
            // The first call ends the wait for the claim, and may lose its short lease later. The second one goes on.
            if hasty.delete("new").await.is_err() {
                repository.delete("new").await.unwrap();
            }
            stepped.allow_all();
            let _ = create.await;
            if repository.list().await.unwrap().has_manifest("new") {
                cluster.assert_is_in(&repository, "new").await;
            }
        }
    }
}

#[tokio::test]
async fn a_delete_without_its_lease_removes_nothing() {
    let (repository, time) = (in_memory(), Duration::from_millis(20));
    repository.files.put("objects/aa/a", "a".into()).await.unwrap();
    let lease = Lease::take(&repository.files, time).await.unwrap();
    wait_for_deletes(&repository.files, time).await.unwrap();
    assert!(failure(lease.remove("objects/aa/a").await, ErrorKind::Unreachable).contains("lease"));
    assert_eq!(repository.files.list("objects").await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_running_delete_renews_its_lease() {
    let repository = in_memory();
    let lease = Lease::take(&repository.files, Duration::from_millis(100)).await.unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let watch = async {
        while repository.files.list("deleting").await.unwrap()[0].bytes == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        drop(stop);
    };
    tokio::join!(lease.keep(stopped), watch);
    lease.release().await.unwrap();
    assert_eq!(repository.files.list("deleting").await.unwrap(), []);
}

#[tokio::test]
async fn a_delete_frees_only_what_no_other_backup_needs() {
    let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
    cluster.back_up(&repository, "a").await.unwrap();
    cluster.put("key-1", b"new");
    cluster.back_up(&repository, "b").await.unwrap();
    (0..100).for_each(|number| cluster.put(&format!("key-{number}"), b"newer"));
    cluster.fail_from(Some(7));
    failure(cluster.back_up(&repository, "unfinished").await, ErrorKind::Source);
    let parts = repository.files.parts().await.unwrap()["unfinished"].len() as u64;
    assert!(repository.delete("a").await.unwrap().objects <= 1 + 8 - parts);
    assert!(repository.delete("unfinished").await.unwrap().objects >= parts - 1);
    assert!(repository.verify("b", true, |_, _| ()).await.unwrap().is_intact());
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn no_object_is_removed_while_a_manifest_is_unreadable() {
    let (memory, cluster) = changed_since_old().await;
    let repository = memory.repository(None);
    cluster.back_up(&repository, "new").await.unwrap();
    repository.files.put("backups/new", "junk".into()).await.unwrap();
    let deleted = repository.delete("old").await.unwrap();
    assert!(deleted.objects == 0 && deleted.remarks[0].contains("which objects \"new\" needs"), "{deleted:?}");
    assert_eq!(repository.delete("new").await.unwrap().objects, 3);
}

#[tokio::test]
async fn retention_deletes_only_old_backups_of_its_cluster_and_schedule() {
    let (repository, cluster) = (Arc::<Memory>::default().repository(Some(KEY)), Cluster::new(1, 5));
    let history = [("z", "daily"), ("manual", ""), ("w", "weekly"), ("failed", "daily"), ("failed-too", "weekly")];
    for (name, schedule) in history.into_iter().chain(["y", "x", "failed-now"].map(|name| (name, "daily"))) {
        cluster.put("key-0", name.as_bytes());
        cluster.fail_from(name.starts_with("failed").then_some(1));
        let options = CreateOptions { schedule: Some(schedule.to_owned()).filter(|it| !it.is_empty()), ..named(name) };
        assert_eq!(cluster.back_up_with(&repository, &options).await.is_err(), name.starts_with("failed"));
    }
    let keep = |latest| Retention { latest, ..Retention::default() };
    assert_eq!(repository.prune(CLUSTER + 1, "daily", keep(1), &[]).await.unwrap(), Deleted::default());
    let no_sweep = |_, step: &str| (step == "list objects").then_some(Failing::Before(ErrorKind::Store));
    failure(Stepped::failing(&repository, no_sweep).prune(CLUSTER, "daily", keep(2), &[]).await, ErrorKind::Store);
    assert_eq!(repository.prune(CLUSTER, "daily", keep(2), &[]).await.unwrap().backups, ["failed", "z"]);
    assert_eq!(repository.prune(CLUSTER, "daily", keep(1), &[]).await.unwrap().backups, ["y"]);
    let listing = repository.list().await.unwrap();
    assert_eq!(listing.backups.iter().map(|it| &it.name[..]).collect::<Vec<_>>(), ["manual", "w", "x"]);
    assert_eq!(listing.unfinished.iter().map(|it| &it.name[..]).collect::<Vec<_>>(), ["failed-now", "failed-too"]);
    assert!(repository.files.parts().await.unwrap()["failed-now"].contains(&Part::Attempt));
}

#[tokio::test]
async fn retention_spares_held_backups_unless_their_restores_have_ended_or_are_abandoned() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 5));
    let holders = [
        ("abandoned.1", None),
        ("aborted", Some(Holder::of_restore(CLUSTER, "orders"))),
        ("elsewhere", Some(Holder::of_restore(CLUSTER + 1, "orders"))),
        ("undone", Some(Holder::of_undo(CLUSTER, "orders", [&b"key"[..]].into_iter()))),
        ("newest", None),
    ];
    for (name, holder) in holders {
        let options = CreateOptions { schedule: Some("daily".to_owned()), ..named(name) };
        cluster.back_up_with(&repository, &options).await.unwrap();
        assert!(repository.hold(&repository.manifest(name).await.unwrap(), holder.as_slice()).await.unwrap());
    }
    let old = "held/abandoned.1.undo-000000000000000000000000000abcde-0123456789abcdef0123456789abcdef-1700000000000";
    repository.files.put(old, "".into()).await.unwrap();
    assert_eq!(repository.holds().await.unwrap().len(), 4);
    let keep_one = Retention { latest: 1, ..Retention::default() };
    assert_eq!(repository.prune(CLUSTER, "daily", keep_one, &[]).await.unwrap().backups, ["abandoned.1", "aborted"]);
    assert_eq!(repository.holds().await.unwrap().len(), 2);
    repository.release(|_| true).await.unwrap();
    assert_eq!(repository.prune(CLUSTER, "daily", keep_one, &[]).await.unwrap().backups, ["elsewhere", "undone"]);
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn a_folder_that_root_adds_belongs_to_the_owner_of_the_repository() {
    let folder = scratch();
    let repository = in_folder(folder.path(), None).await;
    Cluster::new(1, 5).back_up(&repository, "a").await.unwrap();
    if chown(folder.path(), Some(65_534), None).is_err() {
        return skipped("only root can give a folder away");
    }
    let held = folder.path().join("held");
    std::fs::remove_dir(&held).unwrap();
    repository.hold(&repository.manifest("a").await.unwrap(), &[Holder::of_restore(CLUSTER, "orders")]).await.unwrap();
    assert_eq!(held.metadata().unwrap().uid(), 65_534);
}
