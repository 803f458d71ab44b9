//! Damaged and hostile files: each is reported, none makes the reader panic, and objects can be repaired.

use super::cluster::{Cluster, KEY, records_of};
use super::stores::{Failing, Memory, Stepped, assert_is_tidy, failure, files_in, folder_target, in_folder};
use super::stores::{in_memory, scratch};
use crate::create::chunker::encode_object;
use crate::format::codec::{Codec, DOCUMENT_BYTES_MAX};
use crate::format::header::Header;
use crate::format::layout::{HEADER, ObjectId, Part};
use crate::{Affected, ErrorKind, LATEST, Manifest, Object, Repository};
use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

#[tokio::test]
async fn each_flipped_byte_of_each_file_is_detected() {
    for key in [Some(KEY), None] {
        let (memory, cluster) = (Arc::<Memory>::default(), Cluster::new(1, 1).with_carts());
        let repository = memory.repository(key);
        cluster.back_up(&repository, "a").await.unwrap();
        let files = memory.0.lock().unwrap().clone();
        for (path, file) in &files {
            for at in 0..file.len() {
                let mut flipped = file.to_vec();
                flipped[at] ^= 1 << (at % 8);
                *memory.0.lock().unwrap() = files.clone();
                repository.files.put(path, flipped.into()).await.unwrap();
                let report = match repository.verify("a", true, |_, _| ()).await {
                    Ok(verified) if path == HEADER => verified.header.unwrap().to_string(),
                    Ok(verified) => verified.damage[0].to_string(),
                    result => failure(result, ErrorKind::Damaged),
                };
                assert!(report.starts_with(&format!("damaged file {path}")), "{path} at {at}: {report}");
            }
        }
    }
}

#[tokio::test]
async fn damage_is_named_with_all_that_it_affects_and_the_next_backup_repairs_it() {
    let (folder, cluster) = (scratch(), Cluster::new(1, 200).with_carts());
    let repository = in_folder(folder.path(), Some(KEY)).await;
    cluster.back_up(&repository, "a").await.unwrap();
    let manifest = cluster.back_up(&repository, "b").await.unwrap().manifest;
    let pieces: Vec<_> = manifest.keyspaces[0].pieces().collect();
    let edit = |object: &Object, edit: fn(&mut Vec<u8>)| {
        let path = folder.path().join(object.id.path());
        let mut file = std::fs::read(&path).unwrap();
        edit(&mut file);
        std::fs::write(path, file).unwrap();
    };
    edit(&pieces[0].object, |file| file[50] ^= 1);
    edit(&pieces[1].object, |file| file.truncate(9));
    std::fs::remove_file(folder.path().join(pieces[2].object.id.path())).unwrap();
    edit(&manifest.plugins[0].object, |file| file[30] ^= 1);
    let read_only = |_, step: &str| step.starts_with("put").then_some(Failing::Before(ErrorKind::Denied));
    let reader = Stepped::failing(&repository, read_only);
    assert!(failure(reader.records(&pieces[0]).await, ErrorKind::Damaged).contains("of keyspace \"orders\""));
    assert!(failure(reader.plugin(&manifest.plugins[0]).await, ErrorKind::Damaged).contains("merge@1.0.0"));

    let shallow = reader.verify("b", false, |_, _| ()).await.unwrap().damage;
    assert_eq!(shallow.iter().map(|it| it.object).collect::<Vec<_>>(), [pieces[1].object.id, pieces[2].object.id]);
    assert!(shallow[1].to_string().contains("it is missing") && shallow[0].to_string().contains("Remove the file"));
    let mut last = (0, 0);
    let deep = repository.verify("b", true, |checked, all| last = (checked, all)).await.unwrap().damage;
    assert_eq!((deep.len(), last), (4, (manifest.totals().objects, manifest.totals().objects)));
    let affected = format!("{} records of keyspace \"orders\", partition 0", pieces[0].object.records);
    assert!(deep[0].to_string().contains(&format!("{affected}. Other backups that need it: a. Create")), "{}", deep[0]);
    assert_eq!(deep[3].affected, Affected::Plugin("merge@1.0.0".into()));
    assert_eq!(repository.verify("a", false, |_, _| ()).await.unwrap().damage.len(), 4, "noted objects are read");

    assert_eq!(cluster.back_up(&repository, "c").await.unwrap().progress.objects_sent, 4);
    cluster.assert_is_in(&repository, "a").await;
    assert_is_tidy(&repository).await;
}

#[tokio::test]
async fn a_damaged_manifest_does_not_hide_the_others_or_stop_backups() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10));
    for name in ["a", "b"] {
        cluster.back_up(&repository, name).await.unwrap();
    }
    let other = repository.files.get("backups/a", u64::MAX).await.unwrap().unwrap();
    repository.files.put("backups/b", other).await.unwrap();
    let listing = repository.list().await.unwrap();
    assert_eq!((listing.backups.len(), &listing.unreadable[0].0[..]), (1, "b"));
    assert!(failure(repository.manifest(LATEST).await, ErrorKind::Damaged).contains("backups/b"));
    failure(cluster.back_up(&repository, "b").await, ErrorKind::Exists);
    assert_eq!(cluster.back_up(&repository, "c").await.unwrap().progress.records_read, 0);
}

#[tokio::test]
async fn a_lost_header_costs_no_backup_and_the_next_one_writes_it_again() {
    let (folder, cluster) = (scratch(), Cluster::new(1, 10));
    cluster.back_up(&in_folder(folder.path(), Some(KEY)).await, "a").await.unwrap();
    std::fs::remove_file(folder.path().join(HEADER)).unwrap();
    let open = async |key| Repository::open(&folder_target(folder.path(), key), key).await;
    failure(open(None).await, ErrorKind::Foreign);
    let repository = open(Some(KEY)).await.unwrap();
    assert!(!repository.verify("a", false, |_, _| ()).await.unwrap().is_intact());
    cluster.back_up(&repository, "b").await.unwrap();
    cluster.assert_is_in(&repository, "a").await;
}

#[tokio::test]
async fn a_later_format_is_reported_as_such() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 1));
    cluster.back_up(&repository, "a").await.unwrap();
    repository.files.put("backups/b", repository.files.codec.encode("backups/b", &[4, 9, 9])).await.unwrap();
    assert!(
        failure(repository.manifest("b").await, ErrorKind::FutureFormat).contains("format 4, which a later release")
    );
    assert_eq!(repository.delete("a").await.unwrap().objects, 0, "the later backup may need them");
    repository.files.put(HEADER, r#"{"format": 3, "cluster": ["other"]}"#.into()).await.unwrap();
    failure(cluster.back_up(&repository, "c").await, ErrorKind::FutureFormat);
}

#[tokio::test]
async fn a_manifest_with_hostile_names_or_numbers_is_refused() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 200).with_carts());
    let good = cluster.back_up(&repository, "a").await.unwrap().manifest;
    let edits: [fn(&mut Manifest); 13] = [
        |manifest| manifest.name = "../../etc".into(),
        |manifest| manifest.schedule = Some("\x1b[2J".into()),
        |manifest| manifest.partition_bits = 64,
        |manifest| manifest.ended_ms = u64::MAX,
        |manifest| manifest.keyspaces[0].definition.name = "a/../b".into(),
        |manifest| manifest.keyspaces[0].definition.resolver = "lww\n".into(),
        |manifest| manifest.keyspaces[1].definition.id = manifest.keyspaces[0].definition.id,
        |manifest| manifest.keyspaces[0].runs.swap(0, 1),
        |manifest| manifest.keyspaces[0].runs[0].buckets.end += 1,
        |manifest| manifest.keyspaces[0].runs.last_mut().unwrap().partition = 2,
        |manifest| manifest.keyspaces[0].runs[0].objects[0].bytes = u32::MAX,
        |manifest| manifest.keyspaces[0].runs[0].objects[0].records = u32::MAX,
        |manifest| manifest.plugins[0].info.version = "../1".into(),
    ];
    for edit in edits {
        let mut manifest = good.clone();
        edit(&mut manifest);
        repository.files.write("backups/a", manifest).await.unwrap();
        failure(repository.manifest("a").await, ErrorKind::Damaged);
    }
    let mut manifest = good;
    manifest.keyspaces[0].runs[0].digest ^= 1;
    repository.files.write("backups/a", manifest).await.unwrap();
    assert!(repository.verify("a", true, |_, _| ()).await.unwrap().damage[0].problem.contains("digest"));
}

#[test]
fn a_size_in_a_file_is_checked_before_memory_is_allocated() {
    for (length, bytes_max) in [(u32::MAX, usize::MAX), (100 << 20, DOCUMENT_BYTES_MAX), (200, 100)] {
        let body = [&length.to_le_bytes()[..], &[0x10, b'a']].concat();
        let file = [&body[..], blake3::hash(&[b"path\0", &body[..]].concat()).as_bytes()].concat();
        let text = failure(Codec::new(None).decode("path", file.into(), bytes_max), ErrorKind::Damaged);
        assert!(text.contains("too large"), "{text}");
    }
}

fn mutate(rng: &mut ChaCha8Rng, original: &[u8]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..rng.random_range(1..4) {
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..8) {
            0 => bytes.truncate(at + 1),
            1 => drop(bytes.splice(at..at, vec![0xFF; rng.random_range(1..10)])),
            2 => bytes[at] = 0,
            _ => bytes[at] = rng.random(),
        }
    }
    bytes
}

/// In a repository without a key, any writer can give hostile content a valid checksum.
#[tokio::test]
async fn hostile_content_with_a_valid_checksum_gives_errors_or_valid_records() {
    let (memory, cluster) = (Arc::<Memory>::default(), Cluster::new(1, 4).with_carts());
    let (repository, codec) = (memory.repository(None), Codec::new(None));
    let good = cluster.back_up(&repository, "a").await.unwrap().manifest;
    let (files, piece) = (memory.0.lock().unwrap().clone(), good.keyspaces[0].pieces().next().unwrap());
    let content = |path: &str| codec.decode(path, files[path].clone(), usize::MAX).unwrap();
    let (mut accepted, mut refused) = (0, 0);
    for seed in 0..1_500 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        *memory.0.lock().unwrap() = files.clone();
        let manifest = codec.encode("backups/a", &mutate(&mut rng, &content("backups/a")));
        repository.files.put("backups/a", manifest).await.unwrap();
        if let Ok(manifest) = repository.manifest("a").await {
            accepted += 1;
            assert!(manifest.keyspaces.iter().all(|keyspace| manifest.pieces_of_key(keyspace, b"key-1").len() <= 1));
            if repository.verify("a", true, |_, _| ()).await.unwrap().is_intact() {
                let records = records_of(&repository, &manifest).await.unwrap();
                assert!(records.iter().all(|(key, record)| cluster.state().records[key] == record), "seed {seed}");
            }
        }
        let (object, file) = encode_object(&codec, &mutate(&mut rng, &content(&piece.object.id.path())));
        repository.files.put(&object.id.path(), file).await.unwrap();
        let piece = crate::Piece { object: Object { records: piece.object.records, ..object }, ..piece.clone() };
        refused += u32::from(repository.records(&piece).await.is_err());
        let header = mutate(&mut rng, &files[HEADER]);
        assert!(Header::decode(&header).is_err() || header == files[HEADER], "seed {seed}");
        let body = mutate(&mut rng, &files["backups/a"][..files["backups/a"].len() - 32]);
        let file = [&body[..], blake3::hash(&[b"p\0", &body[..]].concat()).as_bytes()].concat();
        assert!(codec.decode("p", Bytes::from(file), 4_096).map_or(true, |content| content.len() <= 4_096));
    }
    assert!(accepted > 100 && refused > 1_000, "{accepted} {refused}");
}

#[test]
fn only_the_names_that_this_release_writes_are_taken_from_a_listing() {
    assert_eq!(Part::of_listed("a.b.p17"), Some(("a.b", Part::Checkpoint(17))));
    for name in ["../a.p1", "a/b.attempt", "a.p+1", "a.p01", "a.p65536", "a.claim-1", ".attempt", "attempt"] {
        assert_eq!(Part::of_listed(name), None, "{name}");
    }
    let hex = "ab".repeat(32);
    assert!(ObjectId::of_listed(&format!("ab/{hex}")).is_some());
    for name in [format!("../{hex}"), format!("cd/{hex}"), format!("ab/{hex}.bak"), format!("AB/{}", "AB".repeat(32))] {
        assert_eq!(ObjectId::of_listed(&name), None, "{name}");
    }
}

#[tokio::test]
async fn links_and_oversized_files_in_a_folder_lead_nowhere() {
    let (folder, outside, cluster) = (scratch(), scratch(), Cluster::new(1, 10));
    let repository = in_folder(folder.path(), Some(KEY)).await;
    cluster.back_up(&repository, "a").await.unwrap();
    let (victim, at) = (outside.path().join("0".repeat(64)), |path| folder.path().join(path));
    std::fs::write(&victim, "outside").unwrap();
    std::os::unix::fs::symlink(outside.path(), at("objects/00")).unwrap();
    std::os::unix::fs::symlink(&victim, at("backups/link")).unwrap();
    std::fs::File::create(at("backups/huge")).unwrap().set_len(1 << 40).unwrap();
    std::fs::write(at("backups/Notes.txt"), "not ours").unwrap();
    assert!(failure(repository.manifest("link").await, ErrorKind::Damaged).contains("not a regular file"));
    assert!(failure(repository.manifest("huge").await, ErrorKind::Damaged).contains("larger than"));
    failure(repository.files.put(&ObjectId([0; 32]).path(), "new".into()).await, ErrorKind::Store);
    for name in ["link", "huge", "a"] {
        repository.delete(name).await.unwrap();
    }
    assert_eq!(std::fs::read(victim).unwrap(), b"outside");
    assert_eq!(files_in(&at("backups")), [at("backups/Notes.txt")]);
}
