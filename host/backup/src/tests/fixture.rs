//! The repositories in `fixtures/`, which every later release must read. A committed one never changes.

use super::cluster::{CLUSTER, COMPONENT, Cluster, KEY, definition, named};
use super::stores::{Failing, Stepped, copy_folder, in_folder};
use crate::{CreateOptions, Definition, ErrorKind, FORMAT, StoredDurability, StoredKind, StoredRole};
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

#[tokio::test]
#[ignore = "run it once for each new format, and commit what it writes"]
async fn write_the_fixtures_of_a_new_format() {
    for (kind, key) in KINDS.into_iter().filter(|(kind, _)| !fixture(FORMAT, kind).exists()) {
        let (repository, cluster) = (in_folder(&fixture(FORMAT, kind), key).await, cluster());
        let options = CreateOptions { schedule: Some("daily".into()), ..named("first") };
        cluster.back_up_with(&repository, &options).await.unwrap();
        cluster.put("key-0", b"changed");
        let no_claim = |_, step: &str| step.contains(".claim-").then_some(Failing::Before(ErrorKind::Full));
        cluster.back_up(&Stepped::failing(&repository, no_claim), "unfinished").await.unwrap_err();
    }
}
