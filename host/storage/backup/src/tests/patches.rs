//! Backups that store only the changed records of a run.

use super::cluster::{Cluster, ORDERS, named, noise};
use super::stores::{assert_is_tidy, failure, in_memory};
use crate::format::manifest::PATCHES_MAX;
use crate::{Affected, ErrorKind, LATEST, Manifest, Piece, Repository, StoredRun};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// The size of all that a restore reads.
fn bytes_to_read(manifest: &Manifest) -> u64 {
    let bytes = |piece: Piece| piece.patches.iter().fold(piece.object.bytes, |sum, patch| sum + patch.bytes);
    manifest.keyspaces[0].pieces().map(bytes).map(u64::from).sum()
}

fn patched_run(manifest: &Manifest) -> &StoredRun {
    manifest.keyspaces[0].runs.iter().find(|run| !run.patches().is_empty()).unwrap()
}

/// A repository whose backup `b` has one patch.
async fn with_one_patch() -> (Repository, Cluster, Manifest) {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 100));
    cluster.back_up(&repository, "a").await.unwrap();
    cluster.put("key-0", b"changed");
    let manifest = cluster.back_up(&repository, "b").await.unwrap().manifest;
    (repository, cluster, manifest)
}

#[tokio::test]
async fn a_backup_sends_little_more_than_the_changed_records_and_a_restore_reads_little_more_than_all() {
    const KEYS: usize = 3_000;
    let (repository, cluster) = (in_memory(), Cluster::new(2, 0));
    let put = |key: usize, round: u32| cluster.put(&key.to_string(), &noise(&format!("{key} {round}"), 1 << 10));
    (0..KEYS).for_each(|key| put(key, 0));
    let full = repository.create(&cluster, &named("full")).await.unwrap().manifest;
    let (mut rng, mut sent) = (ChaCha8Rng::seed_from_u64(1), Vec::new());
    for round in 1..=60 {
        (0..KEYS / 100).for_each(|_| put(rng.random_range(0..KEYS), round));
        let manifest = repository.create(&cluster, &named(&format!("b{round}"))).await.unwrap().manifest;
        assert!(bytes_to_read(&manifest) <= bytes_to_read(&full) * 8 / 5, "{round}");
        sent.push(manifest.bytes_sent);
    }
    assert!(sent[0] < full.bytes_sent / 70 && sent.iter().sum::<u64>() / 60 < full.bytes_sent / 25, "{sent:?}");
    cluster.assert_is_in(&repository, LATEST).await;
}

#[tokio::test]
async fn each_backup_of_a_long_history_stays_exact_when_earlier_ones_are_deleted() {
    for seed in 0..4 {
        let (mut rng, repository) = (ChaCha8Rng::seed_from_u64(seed), in_memory());
        let (cluster, mut patches_max) = (Cluster::new(1, 150), 0);
        for round in 0..25 {
            for _ in 0..rng.random_range(0..6) {
                let (key, sort) = (format!("key-{}", rng.random_range(0..170)), rng.random_range(0..2).to_string());
                let value = noise(&key, rng.random_range(0..300));
                cluster.state().write(ORDERS, (&key, &sort), rng.random_bool(0.8).then_some(&value), 0);
            }
            cluster.state().records.retain(|_, _| !rng.random_bool(0.01));
            let manifest = cluster.back_up(&repository, &format!("b{round}")).await.unwrap().manifest;
            if round > 0 {
                repository.delete(&format!("b{}", round - 1)).await.unwrap();
            }
            cluster.assert_is_in(&repository, LATEST).await;
            assert_eq!(manifest.totals().records, cluster.state().records.len() as u64);
            patches_max = manifest.keyspaces[0].pieces().map(|piece| piece.patches.len()).fold(patches_max, usize::max);
        }
        assert!(patches_max > 3, "seed {seed}");
        assert_is_tidy(&repository).await;
    }
}

#[tokio::test]
async fn a_record_that_is_purged_and_comes_back_is_in_the_backup_again() {
    let (repository, cluster, _) = with_one_patch().await;
    let (key, record) = cluster.state().records.pop_first().unwrap();
    cluster.back_up(&repository, "without").await.unwrap();
    cluster.assert_is_in(&repository, "without").await;
    cluster.state().records.insert(key, record);
    cluster.back_up(&repository, "with").await.unwrap();
    cluster.assert_is_in(&repository, "with").await;
}

#[tokio::test]
async fn a_run_is_stored_again_when_it_has_too_many_patches() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 0));
    (0..200).for_each(|key| cluster.put(&key.to_string(), &[0; 1 << 10]));
    let mut patches = Vec::new();
    for round in 0..PATCHES_MAX + 2 {
        cluster.put("small", &[round as u8]);
        let manifest = repository.create(&cluster, &named(&format!("b{round}"))).await.unwrap().manifest;
        patches.push(manifest.keyspaces[0].pieces().map(|piece| piece.patches.len()).sum::<usize>());
    }
    assert_eq!(patches[PATCHES_MAX - 1..], [PATCHES_MAX - 1, PATCHES_MAX, 0]);
}

#[tokio::test]
async fn a_damaged_patch_is_named_and_the_next_backup_does_not_need_it() {
    let (repository, cluster, manifest) = with_one_patch().await;
    let patch = patched_run(&manifest).patches()[0];
    repository.files.put(&patch.id.path(), vec![0; patch.stored_bytes as usize].into()).await.unwrap();
    let piece = manifest.keyspaces[0].pieces().find(|piece| !piece.patches.is_empty()).unwrap();
    assert!(failure(repository.records(&piece).await, ErrorKind::Damaged).contains(&patch.id.path()));
    let damage = repository.verify("b", true, |_, _| ()).await.unwrap().damage;
    assert!(damage.len() == 1 && damage[0].object == patch.id && damage[0].other_backups.is_empty());
    cluster.back_up(&repository, "c").await.unwrap();
    cluster.assert_is_in(&repository, "c").await;
}

#[tokio::test]
async fn a_damaged_index_costs_no_record() {
    for which in 0..2 {
        let (repository, cluster, manifest) = with_one_patch().await;
        let index = *patched_run(&manifest).indexes().nth(which).unwrap();
        repository.files.put(&index.id.path(), vec![0; index.stored_bytes as usize].into()).await.unwrap();
        cluster.put("key-0", b"changed again");
        cluster.back_up(&repository, "c").await.unwrap();
        cluster.assert_is_in(&repository, "c").await;
        let damage = repository.verify("b", true, |_, _| ()).await.unwrap().damage;
        assert_eq!(damage.into_iter().map(|damage| damage.affected).collect::<Vec<_>>(), [Affected::Index]);
    }
}

#[tokio::test]
async fn patched_records_must_have_the_digest_of_their_run() {
    let (repository, _, manifest) = with_one_patch().await;
    let piece = manifest.keyspaces[0].pieces().find(|piece| !piece.patches.is_empty()).unwrap();
    failure(repository.records(&Piece { run_digest: 1, ..piece }).await, ErrorKind::Damaged);
}
