//! What a backup holds, and what the next one sends.

mod snapshots;

use super::cluster::scheduled;
use super::cluster::{CARTS, CLUSTER, COMPONENT, Cluster, KEY, ORDERS, SMALL, definition, named, noise, records_of};
use super::stores::{assert_is_tidy, failure, files_in, in_folder, in_memory, scratch};
use crate::create::chunker::ObjectSizes;
use crate::format::layout::name_at;
use crate::{Catalog, CreateOptions, Created, Definition, ErrorKind, LATEST, Progress, Repository, SourceError};
use bytes::Bytes;
use mks_logic::cluster::State;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::protocol::pack::PackWant;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[tokio::test]
async fn a_backup_holds_records_definitions_and_plugins_and_only_an_encrypted_one_holds_users() {
    for key in [Some(KEY), None] {
        let (folder, cluster) = (scratch(), Cluster::new(2, 300).with_carts());
        let repository = in_folder(&folder.path().join("new/folder"), key).await;
        let created = cluster.back_up(&repository, "first").await.unwrap();
        cluster.assert_is_in(&repository, "first").await;
        assert_is_tidy(&repository).await;
        let (manifest, catalog) = (repository.manifest(LATEST).await.unwrap(), cluster.state().catalog.clone());
        assert_eq!(manifest, created.manifest);
        assert_eq!(manifest.summary().keyspaces, catalog.keyspaces);
        assert_eq!((manifest.cluster, manifest.partition_bits, manifest.hints), (CLUSTER, 2, 5));
        assert_eq!(manifest.users, if key.is_some() { catalog.users } else { None });
        assert_eq!((manifest.bytes_sent, manifest.bytes_reused), (manifest.totals().stored_bytes, 0));
        let carts = manifest.keyspace("carts").unwrap();
        assert_eq!((carts.totals().records, carts.totals().living, carts.highest_clock().0), (3, 1, 303));
        assert_eq!(repository.plugin(manifest.plugin_of(&carts.definition).unwrap()).await.unwrap(), COMPONENT);
        assert!(manifest.plugin_of(&catalog.keyspaces[0]).is_none() && catalog.keyspaces[0].has_built_in_plugin());
        let shows = |text: &[u8]| {
            let has = |file| std::fs::read(file).unwrap().windows(text.len()).any(|bytes| bytes == text);
            files_in(folder.path()).into_iter().any(has)
        };
        assert_eq!(
            [shows(b"a secret value"), shows(b"orders"), shows(b"the users")],
            [key.is_none(), key.is_none(), false]
        );
    }
}

#[tokio::test]
async fn an_unchanged_cluster_is_backed_up_without_reading_or_sending() {
    let (repository, cluster) = (in_memory(), Cluster::new(3, 500).with_carts());
    let first = cluster.back_up(&repository, "a").await.unwrap().manifest;
    cluster.state().asked.clear();
    let second = cluster.back_up(&repository, "b").await.unwrap();
    assert_eq!((second.progress.objects_sent, second.progress.records_read), (0, 0));
    assert_eq!((second.manifest.bytes_sent, second.manifest.bytes_reused), (0, first.bytes_sent));
    assert_eq!((second.manifest.keyspaces, second.manifest.plugins), (first.keyspaces, first.plugins));
    let state = cluster.state();
    assert!(state.asked.len() == 16 && state.asked.iter().all(|pack| pack.want == PackWant::Digests));
    assert_eq!((state.plugins_read, state.attempts.len()), (1, 2), "each call has its own attempt id");
}

/// Backs up as if all objects were too small for an index. Such an object is replaced, and never patched.
#[tokio::test]
async fn a_backup_starts_no_new_repository_where_one_has_vanished() {
    let (folder, cluster) = (scratch(), Cluster::new(3, 10));
    let (place, away) = (folder.path().join("mounted"), folder.path().join("away"));
    cluster.back_up(&in_folder(&place, None).await, "a").await.unwrap();
    let repository = in_folder(&place, None).await;
    std::fs::rename(&place, away).unwrap();
    assert!(failure(cluster.back_up(&repository, "b").await, ErrorKind::NoRepository).contains("has vanished"));
    assert!(files_in(&place).is_empty());
}

async fn back_up_without_patches(cluster: &Cluster, repository: &Repository, name: &str) -> Created {
    repository.create_with(cluster, &named(name), ObjectSizes { indexed_min: usize::MAX, ..SMALL }).await.unwrap()
}

#[tokio::test]
async fn one_changed_key_sends_one_object() {
    let (repository, cluster, mut rng) = (in_memory(), Cluster::new(1, 300), ChaCha8Rng::seed_from_u64(1));
    assert!(back_up_without_patches(&cluster, &repository, "first").await.progress.objects_sent > 8);
    for round in 0..40 {
        let (key, value) = (format!("key-{}", rng.random_range(0..600)), noise("new", rng.random_range(0..300)));
        cluster.state().write(ORDERS, (&key, ""), rng.random_bool(0.8).then_some(&value), 0);
        let progress = back_up_without_patches(&cluster, &repository, &format!("b{round}")).await.progress;
        assert!(progress.objects_sent == 1 && progress.records_read < 50, "{round}: {progress:?}");
    }
    cluster.assert_is_in(&repository, LATEST).await;
}

#[tokio::test]
async fn a_run_stays_whole_until_it_outgrows_the_limit() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10));
    let mut objects = Vec::new();
    for keys in [10, 150, 400] {
        (0..keys).for_each(|number| cluster.put(&format!("key-{number}"), &[0; 100]));
        let manifest = back_up_without_patches(&cluster, &repository, &format!("b{keys}")).await.manifest;
        assert!(manifest.objects().all(|object| object.bytes as usize <= SMALL.max));
        objects.push(manifest.totals().objects);
    }
    assert!(objects[..2] == [2, 2] && objects[2] > 12, "{objects:?}");
}

#[tokio::test]
async fn random_histories_are_backed_up_exactly_and_each_key_is_found_in_its_pieces() {
    for seed in 0..12 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (repository, cluster) = (in_memory(), Cluster::new(rng.random_range(1..=3), 0));
        for round in 0..4 {
            for _ in 0..rng.random_range(0..150) {
                let key = if rng.random_bool(0.4) { rng.random_range(0..2) } else { rng.random_range(0..200) };
                let bytes = if rng.random_bool(0.02) { 20_000 } else { rng.random_range(0..600) };
                let sort = rng.random_range(0..100).to_string();
                cluster.state().write(ORDERS, (&key.to_string(), &sort), Some(&vec![round; bytes]), 0);
            }
            let purged = [0.0, 0.0, 0.3, 1.0][rng.random_range(0..4)];
            cluster.state().records.retain(|_, _| !rng.random_bool(purged));
            let manifest = cluster.back_up(&repository, &format!("b{round}")).await.unwrap().manifest;
            cluster.assert_is_in(&repository, LATEST).await;
            let sample: Vec<_> = cluster.state().records.clone().into_iter().step_by(40).collect();
            for record in sample {
                let (key, mut found) = (Key::from_engine_key(&record.0).unwrap(), Vec::new());
                for piece in manifest.pieces_of_key(&manifest.keyspaces[0], &key.partition_key) {
                    found.extend(repository.records(&piece).await.unwrap());
                }
                assert!(found.contains(&record), "seed {seed}");
            }
        }
    }
}

#[tokio::test]
async fn the_largest_record_fits_an_object() {
    let (folder, cluster) = (scratch(), Cluster::new(1, 20));
    cluster.put("large", &noise("large", 17 << 20));
    let repository = in_folder(folder.path(), None).await;
    repository.create(&cluster, &named("a")).await.unwrap();
    cluster.assert_is_in(&repository, "a").await;
}

#[tokio::test]
async fn writes_during_a_backup_leave_its_digests_right() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 200));
    cluster.before_pack(|state, _| {
        state.write(ORDERS, (&format!("key-{}", state.clock * 7 % 200), ""), Some(b"changed"), 0);
        Ok(())
    });
    cluster.back_up(&repository, "a").await.unwrap();
    assert!(repository.verify("a", true, |_, _| ()).await.unwrap().is_intact());
    cluster.fail_from(None);
    cluster.back_up(&repository, "b").await.unwrap();
    cluster.assert_is_in(&repository, "b").await;
}

#[tokio::test]
async fn a_backup_of_one_keyspace_has_the_filters() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10).with_carts());
    cluster.state().catalog.plugins[0].role = crate::StoredRole::Inspector;
    let options = CreateOptions { keyspaces: vec!["orders".into()], ..named("orders") };
    let manifest = cluster.back_up_with(&repository, &options).await.unwrap().manifest;
    assert_eq!(repository.plugin(&manifest.plugins[0]).await.unwrap(), COMPONENT);
}

#[tokio::test]
async fn each_keyspace_builds_on_the_latest_backup_that_has_it() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 100).with_carts());
    for (name, plugins) in [("orders", 0), ("carts", 1)] {
        let options = CreateOptions { keyspaces: vec![name.into()], ..named(name) };
        let manifest = cluster.back_up_with(&repository, &options).await.unwrap().manifest;
        assert_eq!((manifest.keyspaces.len(), manifest.plugins.len()), (1, plugins));
    }
    assert_eq!(cluster.back_up(&repository, "all").await.unwrap().progress.records_read, 0);
    let options = CreateOptions { keyspaces: vec!["a\x1b[2J".into()], ..named("unknown") };
    assert!(failure(cluster.back_up_with(&repository, &options).await, ErrorKind::Invalid).contains("no keyspace"));
}

#[tokio::test]
async fn a_keyspace_that_is_restored_or_dropped_is_left_out_unless_it_was_named() {
    for (case, why) in [("before", "is being restored"), ("meanwhile", "is being restored"), ("drop", "was dropped")] {
        for keyspaces in [vec![], vec!["carts".to_owned()]] {
            let (repository, cluster) = (in_memory(), Cluster::new(3, 20).with_carts());
            cluster.state().catalog.restoring.extend((case == "before").then_some(CARTS));
            cluster.before_pack(move |state, pack| {
                match (case, pack.span.partition.0) {
                    ("meanwhile", 6) => drop(state.catalog.restoring.insert(CARTS)),
                    ("drop", 6) => state.catalog.keyspaces.truncate(1),
                    _ => {}
                }
                Ok(())
            });
            let options = CreateOptions { keyspaces, ..named("a") };
            let result = cluster.back_up_with(&repository, &options).await;
            if options.keyspaces.is_empty() {
                let created = result.unwrap();
                let reasons = [created.remarks, created.lacking.iter().map(ToString::to_string).collect()].concat();
                assert!(reasons.len() == 1 && reasons[0].contains(why), "{reasons:?}");
                assert_eq!(created.lacking.is_empty(), case == "drop");
                assert_eq!(created.manifest.summary().keyspaces, [definition(ORDERS, "orders")]);
                assert_eq!(records_of(&repository, &created.manifest).await.unwrap().len(), 20);
            } else {
                assert!(failure(result, ErrorKind::Invalid).contains(why));
            }
        }
    }
}

#[tokio::test]
async fn a_keyspace_that_cannot_be_read_does_not_stop_the_others_and_the_manifest_names_it() {
    let (repository, cluster) = (in_memory(), Cluster::new(2, 20).with_carts());
    cluster.fail_keyspace(Some(CARTS));
    cluster.back_up(&repository, "a").await.unwrap();
    let manifest = repository.manifest("a").await.unwrap();
    assert_eq!(records_of(&repository, &manifest).await.unwrap().len(), 20);
    assert!(manifest.keyspace("carts").is_none() && manifest.lacking.len() == 1);
    assert!(manifest.lacking[0].to_string().starts_with("keyspace \"carts\" (can't read partition"));
    cluster.fail_from(Some(0));
    failure(cluster.back_up(&repository, "b").await, ErrorKind::Source);
}

#[tokio::test]
async fn only_a_schedule_goes_on_without_a_chosen_keyspace_that_does_not_exist() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 5).with_carts());
    let without_carts = CreateOptions { except: vec!["carts".into()], ..named("a") };
    let manifest = cluster.back_up_with(&repository, &without_carts).await.unwrap().manifest;
    assert_eq!((manifest.summary().keyspaces, manifest.lacking), (vec![definition(ORDERS, "orders")], Vec::new()));
    let mistyped = CreateOptions { except: vec!["cart".into()], ..named("b") };
    failure(cluster.back_up_with(&repository, &mistyped).await, ErrorKind::Invalid);
    let options = CreateOptions { keyspaces: vec!["orders".into(), "gone".into()], ..scheduled("daily", "b") };
    let manifest = cluster.back_up_with(&repository, &options).await.unwrap().manifest;
    assert_eq!((manifest.keyspaces.len(), &manifest.lacking[0].keyspace[..]), (1, "gone"));
}

#[tokio::test]
async fn a_plugin_that_a_keyspace_gets_during_the_backup_is_in_it() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 5).with_carts());
    let later = cluster.state().catalog.clone();
    cluster.state().catalog.plugins.clear();
    cluster.state().catalog.keyspaces[1] = definition(CARTS, "carts");
    cluster.before_pack(move |state, _| {
        state.catalog = later.clone();
        Ok(())
    });
    let manifest = cluster.back_up(&repository, "a").await.unwrap().manifest;
    assert_eq!(
        repository.plugin(manifest.plugin_of(&manifest.keyspaces[1].definition).unwrap()).await.unwrap(),
        COMPONENT
    );
}

#[tokio::test]
async fn a_finished_backup_is_never_overwritten() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10));
    let first = cluster.back_up(&repository, "a").await.unwrap().manifest;
    cluster.put("key-1", b"new");
    assert!(failure(cluster.back_up(&repository, "a").await, ErrorKind::Exists).contains("Choose another name"));
    assert_eq!(repository.manifest("a").await.unwrap(), first);
    for _ in 0..3 {
        cluster.back_up_with(&repository, &CreateOptions::default()).await.unwrap();
    }
    let sequence: Vec<_> = repository.list().await.unwrap().backups.iter().map(|backup| backup.sequence).collect();
    assert_eq!(sequence, [1, 2, 3, 4]);
    for name in ["latest", "", "../a", "a/b", ".a", "A", "a\n", &"a".repeat(65)] {
        failure(cluster.back_up(&repository, name).await, ErrorKind::Invalid);
        failure(repository.delete(name).await, ErrorKind::Invalid);
    }
}

#[test]
fn a_backup_without_a_name_is_named_after_its_time() {
    assert_eq!(name_at(None, 0), "1970-01-01-000000");
    assert_eq!(name_at(Some("daily"), 1_709_251_199_999), "daily-20240229-235959");
    assert_eq!(name_at(None, 4_107_542_400_000), "2100-03-01-000000");
    assert!(name_at(Some(&"s".repeat(64)), 0).len() <= 60);
}

#[tokio::test]
async fn a_transient_error_is_retried_until_the_patience_ends() {
    let (repository, cluster, seen) = (in_memory(), Cluster::new(1, 10), Arc::new(Mutex::new(Vec::new())));
    let down = || Err(SourceError::Transient("n3 is unreachable\n".into()));
    cluster.before_pack(move |state, _| if state.asked.len() <= 3 { down() } else { Ok(()) });
    let sink = seen.clone();
    let progress = Arc::new(move |progress: &Progress| sink.lock().unwrap().push(progress.clone()));
    cluster.back_up_with(&repository, &CreateOptions { progress: Some(progress), ..named("a") }).await.unwrap();
    let seen = seen.lock().unwrap().clone();
    assert!(seen.iter().any(|progress| progress.waiting.as_deref() == Some("n3 is unreachable\\n")));
    let last = seen.last().unwrap();
    assert_eq!((last.partitions_done, last.partitions, last.records_read, &last.waiting), (2, 2, 10, &None));

    cluster.before_pack(move |_, _| down());
    let options = CreateOptions { patience: Duration::from_millis(30), ..named("b") };
    let text = failure(cluster.back_up_with(&repository, &options).await, ErrorKind::Source);
    assert!(
        text.contains("of keyspace \"orders\": n3 is") && text.contains("Gave up") && text.contains("resumes"),
        "{text}"
    );
}

#[tokio::test]
async fn a_malformed_record_from_the_cluster_is_not_stored() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10));
    *cluster.state().records.values_mut().nth(3).unwrap() = Bytes::from_static(b"\x01junk");
    assert!(failure(cluster.back_up(&repository, "a").await, ErrorKind::Source).contains("invalid data"));
    assert_eq!(repository.list().await.unwrap().backups, []);
}

#[tokio::test]
async fn the_rate_limits_how_fast_records_are_read() {
    let (repository, cluster, began) = (in_memory(), Cluster::new(2, 300), Instant::now());
    let options = CreateOptions { bytes_per_second: 100_000, ..named("a") };
    let bytes = cluster.back_up_with(&repository, &options).await.unwrap().progress.bytes_read;
    assert!(bytes > 40_000 && began.elapsed() >= Duration::from_micros(bytes * 10));
}

#[test]
fn a_catalog_carries_the_definitions_of_a_cluster_both_ways() {
    let catalog = Cluster::new(8, 0).with_carts().state().catalog.clone();
    let keyspace = |definition: &Definition| (KeyspaceId(definition.id), definition.keyspace());
    let keyspaces = catalog.keyspaces.iter().map(keyspace).collect();
    let state = State { cluster: u128::MAX, partition_bits: 8, keyspaces, ..State::default() };
    let decoded = Catalog::from_bytes(&Catalog::of(&state, 5, catalog.users.clone()).to_bytes()).unwrap();
    assert_eq!(decoded, Catalog { cluster: u128::MAX, plugins: Vec::new(), ..catalog });
    assert!(failure(Catalog::from_bytes(&Catalog::default().to_bytes()), ErrorKind::Source).contains("not formed"));
    failure(Catalog::from_bytes(&Catalog { partition_bits: 17, ..decoded }.to_bytes()), ErrorKind::Source);
    failure(Catalog::from_bytes(b"{"), ErrorKind::Source);
}
