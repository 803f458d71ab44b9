//! A create or a delete is interrupted at each of its steps, and the same call goes on.

use super::cluster::{Cluster, KEY, named, noise};
use super::stores::{Failing, Stepped, assert_is_tidy, copy_folder, failure, files_in, in_folder, in_memory};
use super::stores::{scratch, skipped};
use crate::format::layout::{Part, name_at};
use crate::format::parts::Attempt;
use crate::{CreateOptions, Created, ErrorKind, LATEST, Repository};
use mks_logic::protocol::pack::{Pack, PackWant};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

#[tokio::test]
async fn a_create_that_is_killed_at_any_step_lists_no_half_backup_and_goes_on() {
    for options in [named("a"), CreateOptions::default()] {
        for steps in 0.. {
            let (folder, cluster) = (scratch(), Cluster::new(2, 60).with_carts());
            let repository = in_folder(folder.path(), None).await;
            let (stopping, stepped) = Stepped::of(&repository);
            if stepped.run(&mut Box::pin(cluster.back_up_with(&stopping, &options)), steps).await.is_some() {
                assert!(steps > 30);
                break;
            }
            let repository = in_folder(folder.path(), None).await;
            let before = repository.list().await.unwrap();
            for backup in &before.backups {
                cluster.assert_is_in(&repository, &backup.name).await;
            }
            let stored = repository.files.inventory().await.unwrap().0.len() as u64;
            if options.name.is_some() && !before.backups.is_empty() {
                failure(cluster.back_up_with(&repository, &options).await, ErrorKind::Exists);
                assert_is_tidy(&repository).await;
                continue;
            }
            let created = cluster.back_up_with(&repository, &options).await.unwrap();
            assert_eq!(stored + created.progress.objects_sent, created.manifest.totals().objects, "step {steps}");
            assert_eq!(created.is_resumed, !before.unfinished.is_empty());
            cluster.assert_is_in(&repository, &created.manifest.name).await;
            assert_is_tidy(&repository).await;
        }
    }
}

#[tokio::test]
async fn a_store_that_fails_at_any_step_leaves_a_backup_that_can_be_finished() {
    for failing in [Failing::Before, Failing::After] {
        for step in 0..60 {
            let (repository, cluster) = (in_memory(), Cluster::new(1, 10).with_carts());
            let broken = Stepped::failing(&repository, move |at, _| (at == step).then(|| failing(ErrorKind::Store)));
            let first = cluster.back_up(&broken, "a").await;
            if first.is_err() {
                assert!(step < 59 && failure(first, ErrorKind::Store).starts_with("backup \"a\" not created"));
                // The store may have taken the manifest, and lost its answer.
                let again = cluster.back_up(&repository, "a").await;
                assert!(again.err().is_none_or(|error| error.kind() == ErrorKind::Exists));
            }
            cluster.assert_is_in(&repository, "a").await;
        }
    }
}

#[tokio::test]
async fn lost_answers_of_the_store_are_retried() {
    let (repository, cluster, seen) = (in_memory(), Cluster::new(1, 10), Mutex::new(BTreeSet::new()));
    let lossy = Stepped::failing(&repository, move |_, step| {
        seen.lock().unwrap().insert(step.to_owned()).then_some(Failing::After(ErrorKind::Unreachable))
    });
    let name = cluster.back_up_with(&lossy, &CreateOptions::default()).await.unwrap().manifest.name;
    cluster.assert_is_in(&lossy, &name).await;
    assert_is_tidy(&repository).await;
    assert_eq!(lossy.delete(&name).await.unwrap().objects, 2);
}

/// Leaves an unfinished backup with some checkpoints. Returns its name and their partitions.
async fn interrupt(cluster: &Cluster, repository: &Repository, options: &CreateOptions) -> (String, Vec<u16>) {
    cluster.fail_from(Some(7));
    failure(cluster.back_up_with(repository, options).await, ErrorKind::Source);
    cluster.fail_from(None);
    cluster.state().asked.clear();
    let (name, parts) = repository.files.parts().await.unwrap().pop_first().unwrap();
    let done: Vec<u16> = (0..8).filter(|partition| parts.contains(&Part::Checkpoint(*partition))).collect();
    assert!(done.len() >= 4);
    (name, done)
}

#[tokio::test]
async fn a_resumed_backup_reads_no_records_of_its_finished_partitions() {
    let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
    let (name, done) = interrupt(&cluster, &repository, &CreateOptions::default()).await;
    assert!(failure(repository.manifest(&name).await, ErrorKind::NoBackup).contains("not finished"));
    failure(repository.manifest(LATEST).await, ErrorKind::NoBackup);
    assert!(cluster.back_up_with(&repository, &CreateOptions::default()).await.unwrap().is_resumed);
    let is_cheap = |pack: &Pack| pack.want == PackWant::Digests || !done.contains(&pack.span.partition.0);
    assert!(cluster.state().asked.iter().all(is_cheap));
    assert_eq!(cluster.state().attempts.len(), 2);
    cluster.assert_is_in(&repository, LATEST).await;
}

#[tokio::test]
async fn a_call_without_a_name_resumes_only_a_call_with_the_same_options() {
    let scheduled = CreateOptions { schedule: Some("daily".into()), ..CreateOptions::default() };
    let partial = CreateOptions { keyspaces: vec!["orders".into()], ..CreateOptions::default() };
    for other in [named("a"), scheduled, partial] {
        let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
        interrupt(&cluster, &repository, &other).await;
        assert!(!cluster.back_up_with(&repository, &CreateOptions::default()).await.unwrap().is_resumed);
        assert!(cluster.back_up_with(&repository, &other).await.unwrap().is_resumed);
    }
}

#[tokio::test]
async fn a_resumed_backup_has_all_earlier_writes_and_the_time_of_the_call_that_resumed_it() {
    for options in [named("a"), CreateOptions::default()] {
        let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
        let (name, _) = interrupt(&cluster, &repository, &options).await;
        let attempt = repository.read_attempt(&name).await.unwrap().unwrap();
        let old = Attempt { began_ms: attempt.began_ms - 3_600_000, ..attempt.clone() };
        repository.files.write(&Part::Attempt.path(&name), old).await.unwrap();
        (0..30).for_each(|number| cluster.put(&format!("key-{number}"), b"written between the calls"));
        let Created { manifest, is_resumed, .. } = cluster.back_up_with(&repository, &options).await.unwrap();
        assert!(is_resumed && manifest.began_ms >= attempt.began_ms);
        assert!(manifest.name.starts_with(&options.name.unwrap_or_else(|| name_at(None, manifest.began_ms))));
        cluster.assert_is_in(&repository, LATEST).await;
        assert_eq!(repository.files.parts().await.unwrap().len(), 0);
    }
}

#[tokio::test]
async fn damaged_parts_and_lost_objects_of_an_unfinished_backup_are_read_again() {
    let (repository, cluster) = (in_memory(), Cluster::new(3, 100));
    let (name, done) = interrupt(&cluster, &repository, &named("a")).await;
    repository.files.put(&Part::Checkpoint(done[0]).path(&name), "junk".into()).await.unwrap();
    for id in repository.files.inventory().await.unwrap().0.keys().take(3) {
        repository.files.remove(&id.path()).await.unwrap();
    }
    assert!(cluster.back_up(&repository, "a").await.unwrap().is_resumed);
    cluster.assert_is_in(&repository, "a").await;
}

#[tokio::test]
async fn a_delete_that_is_killed_at_any_step_goes_on_and_does_not_block_a_create() {
    let (original, cluster) = (scratch(), Cluster::new(2, 30));
    let repository = in_folder(original.path(), None).await;
    cluster.back_up(&repository, "old").await.unwrap();
    (0..5).for_each(|number| cluster.put(&format!("key-{number}"), b"new"));
    cluster.back_up(&repository, "new").await.unwrap();
    for steps in 0.. {
        let folder = copy_folder(original.path());
        let repository = in_folder(folder.path(), None).await;
        let (stopping, stepped) = Stepped::of(&repository);
        if stepped.run(&mut Box::pin(stopping.delete("old")), steps).await.is_some() {
            assert!(steps > 15);
            break;
        }
        if repository.list().await.unwrap().has_manifest("old") {
            assert!(repository.verify("old", true, |_, _| ()).await.unwrap().is_intact());
        }
        let impatient = Repository { lease: Duration::from_millis(10), ..repository.clone() };
        cluster.back_up(&impatient, "next").await.unwrap();
        assert_eq!(repository.delete("old").await.unwrap().backups, ["old"]);
        failure(repository.delete("old").await, ErrorKind::NoBackup);
        cluster.assert_is_in(&repository, "new").await;
        assert_is_tidy(&repository).await;
        assert!(files_in(&folder.path().join("deleting")).is_empty());
    }
}

/// A tmpfs of 1 MiB that is unmounted on drop.
struct SmallDisk<'a>(&'a Path);

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[tokio::test]
async fn on_a_full_disk_a_create_says_so_and_a_delete_makes_space_for_it() {
    let folder = tempfile::tempdir().unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(folder.path()).output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        return skipped("mounting a tmpfs needs root");
    }
    let (disk, cluster) = (SmallDisk(folder.path()), Cluster::new(1, 0));
    let fill = |seed| (0..20).for_each(|key| cluster.put(&key.to_string(), &noise(&format!("{seed}{key}"), 30_000)));
    let repository = in_folder(&disk.0.join("backups"), Some(KEY)).await;
    fill("a");
    cluster.back_up(&repository, "a").await.unwrap();
    fill("b");
    let text = failure(cluster.back_up(&repository, "b").await, ErrorKind::Full);
    assert!(
        text.contains("No space left") && text.contains("delete old backups") && text.contains("resumes"),
        "{text}"
    );
    assert!(std::fs::write(disk.0.join("ballast"), vec![1; 1 << 20]).is_err());
    assert!(repository.verify("a", true, |_, _| ()).await.unwrap().is_intact());
    assert!(repository.delete("a").await.unwrap().bytes > 600_000);
    assert!(cluster.back_up(&repository, "b").await.unwrap().is_resumed);
    cluster.assert_is_in(&repository, "b").await;
}
