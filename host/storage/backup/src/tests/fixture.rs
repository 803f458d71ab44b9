//! The repositories in `fixtures/`, which every later release must read. A committed one never changes.

use super::cluster::{CARTS, CLUSTER, COMPONENT, Cluster, KEY, definition, named};
use super::stores::{copy_folder, in_folder};
use crate::{Definition, FORMAT, Segmented, StoredDurability, StoredKind, StoredRole};
use std::path::{Path, PathBuf};

const KINDS: [(&str, Option<[u8; 32]>); 2] = [("encrypted", Some(KEY)), ("plain", None)];

fn fixture(format: u8, kind: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{format}-{kind}"))
}

/// A cluster whose definitions have every variant of the stored enums.
fn cluster() -> Cluster {
    let cluster = Cluster::new(3, 4).with_carts();
    let (kind, durability) = (StoredKind::Linearizable, StoredDurability::Os);
    cluster.state().catalog.keyspaces.extend([
        Definition { kind, role: StoredRole::DataType, ..definition(3, "stock") },
        Definition { durability, role: StoredRole::WriteMerger, n: 5, r: 1, w: 4, ..definition(4, "lists") },
    ]);
    cluster
}

#[tokio::test]
async fn the_repositories_of_format_1_are_read_and_continued() {
    for (kind, key) in KINDS {
        let (folder, cluster) = (copy_folder(&fixture(1, kind)), cluster());
        let repository = in_folder(folder.path(), key).await;
        cluster.assert_is_in(&repository, "first").await;
        let (manifest, catalog) = (repository.manifest("first").await.unwrap(), cluster.state().catalog.clone());
        assert_eq!((manifest.cluster, manifest.sequence, manifest.hints), (CLUSTER, 1, 5));
        assert_eq!((manifest.schedule.as_deref(), manifest.totals().living), (Some("daily"), 5));
        assert_eq!((manifest.summary().keyspaces, manifest.keyspaces[0].clock), (catalog.keyspaces, 7));
        assert_eq!((&manifest.plugins[0].info, &manifest.users), (&catalog.plugins[0], &key.and(catalog.users)));
        assert_eq!(repository.plugin(&manifest.plugins[0]).await.unwrap(), COMPONENT);
        assert_eq!(manifest.pieces_of_key(&manifest.keyspaces[1], b"alice").len(), 1);
        let unfinished = repository.list().await.unwrap().unfinished;
        assert!(unfinished[0].name == "unfinished" && unfinished[0].began_ms >= Some(manifest.ended_ms));
        assert_eq!(cluster.back_up(&repository, "second").await.unwrap().progress.records_read, 0);
        assert_eq!(repository.delete("first").await.unwrap().objects, 0, "the checkpoints keep their objects");
        assert!(repository.delete("unfinished").await.unwrap().objects > 0);
    }
}

/// The cluster of the first backup in format 2.
fn large_cluster() -> Cluster {
    let cluster = Cluster::new(1, 24).with_carts();
    cluster.fail_keyspace(Some(CARTS));
    cluster
}

/// Adds, replaces and purges a record, and returns the cluster without the keyspace that its backups lack.
fn change(cluster: Cluster) -> Cluster {
    cluster.put("key-0", b"changed");
    cluster.put("added", b"new");
    cluster.state().records.retain(|key, _| key[4..8] != CARTS.to_be_bytes());
    cluster.state().records.pop_last();
    cluster
}

#[tokio::test]
async fn the_repositories_of_format_2_are_read_and_continued() {
    for (kind, key) in KINDS {
        let (folder, cluster) = (copy_folder(&fixture(2, kind)), change(large_cluster()));
        let repository = in_folder(folder.path(), key).await;
        cluster.assert_is_in(&repository, "second").await;
        let manifest = repository.manifest("second").await.unwrap();
        assert!(manifest.keyspaces[0].pieces().any(|piece| !piece.patches.is_empty()));
        assert_eq!((&manifest.lacking[0].keyspace[..], manifest.totals().living), ("carts", 24));
        assert!(repository.identity().await.unwrap().is_some());
        cluster.put("key-2", b"changed later");
        assert!(cluster.back_up(&repository, "third").await.unwrap().progress.records_read <= 2);
        cluster.assert_is_in(&repository, "third").await;
        assert!(repository.delete("unfinished").await.unwrap().objects > 0, "its checkpoint had kept its patch");
    }
}

/// A cluster whose keyspace `carts` has a validator.
fn validated_cluster() -> Cluster {
    let cluster = Cluster::new(1, 1).with_carts();
    let mut state = cluster.state();
    let plugin = &mut state.catalog.plugins[0];
    (plugin.version, plugin.role) = ("1.0.0+3fa9c1d2".into(), StoredRole::Inspector);
    state.catalog.validators = [(CARTS, plugin.hash)].into();
    state.catalog.keyspaces[1] = definition(CARTS, "carts");
    drop(state);
    cluster
}

#[tokio::test]
async fn a_repository_with_a_validator_is_read() {
    let (folder, cluster) = (copy_folder(&fixture(2, "validated")), validated_cluster());
    let repository = in_folder(folder.path(), None).await;
    cluster.assert_is_in(&repository, "first").await;
    let (manifest, catalog) = (repository.manifest("first").await.unwrap(), cluster.state().catalog.clone());
    assert!(manifest.validator_of(&catalog.keyspaces[0]).is_none());
    let validator = manifest.validator_of(&catalog.keyspaces[1]).unwrap();
    assert_eq!(validator.info, catalog.plugins[0]);
    assert_eq!(repository.plugin(validator).await.unwrap(), COMPONENT);
}

#[tokio::test]
async fn a_repository_of_format_1_goes_on_in_format_2() {
    let (folder, cluster) = (copy_folder(&fixture(1, "plain")), cluster());
    let repository = in_folder(folder.path(), None).await;
    (0..200).for_each(|number| cluster.put(&format!("more-{number}"), &[1; 100]));
    cluster.back_up(&repository, "second").await.unwrap();
    cluster.put("more-7", b"changed");
    assert_eq!(cluster.back_up(&repository, "third").await.unwrap().progress.records_read, 1);
    cluster.assert_is_in(&repository, "third").await;
    assert!(repository.verify("first", true, |_, _| ()).await.unwrap().is_intact());
}

/// The cluster of the backups in format 3. The second one has a patch in a section.
fn wide_cluster(is_changed: bool) -> Cluster {
    let cluster = Cluster::new(1, 4);
    (0..120).for_each(|sort| cluster.log(sort, Some(&[0; 100])));
    if is_changed {
        cluster.log(7, Some(b"changed"));
    }
    cluster
}

#[tokio::test]
async fn the_repositories_of_format_3_are_read_and_continued() {
    for (kind, key) in KINDS {
        let (folder, cluster) = (copy_folder(&fixture(3, kind)), wide_cluster(true));
        let repository = in_folder(folder.path(), key).await;
        wide_cluster(false).assert_is_in(&repository, "first").await;
        cluster.assert_is_in(&repository, "second").await;
        let manifest = repository.manifest("second").await.unwrap();
        let sections = manifest.pieces_of_key(&manifest.keyspaces[0], b"log");
        assert!(manifest.pages.is_some() && sections.len() > 1 && sections[0].patches.len() == 1);
        let ended = repository.create_segment(&cluster, &named("halves"), "2/2".parse().unwrap()).await.unwrap();
        assert!(matches!(ended, Segmented::Created(_)), "{ended:?}");
        cluster.assert_is_in(&repository, "halves").await;
    }
}

#[tokio::test]
#[ignore = "run it once for each new format, and commit what it writes"]
async fn write_the_fixtures_of_a_new_format() {
    for (kind, key) in KINDS.into_iter().filter(|(kind, _)| !fixture(FORMAT, kind).exists()) {
        let (repository, cluster) = (in_folder(&fixture(FORMAT, kind), key).await, wide_cluster(true));
        wide_cluster(false).back_up(&repository, "first").await.unwrap();
        cluster.back_up(&repository, "second").await.unwrap();
        repository.create_segment(&cluster, &named("halves"), "1/2".parse().unwrap()).await.unwrap();
    }
}
