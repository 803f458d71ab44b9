//! The check that a schedule runs after each backup, and the id by which it knows its repository.

use super::cluster::Cluster;
use super::stores::{assert_is_tidy, in_memory};
use crate::Checked;

#[tokio::test]
async fn ten_checks_of_a_tenth_find_damage_in_any_object_and_the_next_backup_repairs_it() {
    for which in [0, 7, 13] {
        let (repository, cluster) = (in_memory(), Cluster::new(1, 300));
        let object = *cluster.back_up(&repository, "a").await.unwrap().manifest.objects().nth(which).unwrap();
        repository.files.put(&object.id.path(), vec![0; object.stored_bytes as usize].into()).await.unwrap();
        let mut checked = Checked { cursor: u64::MAX / 3, damage: None };
        for _ in 0..10 {
            checked = repository.check_share(checked.cursor, 0.1).await.unwrap();
        }
        let damage = checked.damage.unwrap();
        assert!(damage.starts_with("unreadable files: 1, in a.") && damage.contains(&object.id.path()), "{damage}");
        assert_eq!(cluster.back_up(&repository, "b").await.unwrap().progress.objects_sent, 1);
        assert_eq!(repository.check_share(0, 1.0).await.unwrap().damage, None);
        assert_is_tidy(&repository).await;
    }
}

#[tokio::test]
async fn the_next_backup_replaces_an_object_that_a_restore_could_not_read() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 300));
    let piece = cluster.back_up(&repository, "a").await.unwrap().manifest.keyspaces[0].pieces().next().unwrap();
    repository.files.put(&piece.object.id.path(), vec![0; piece.object.stored_bytes as usize].into()).await.unwrap();
    assert!(repository.records(&piece).await.is_err());
    assert_eq!(cluster.back_up(&repository, "b").await.unwrap().progress.objects_sent, 1);
    cluster.assert_is_in(&repository, "b").await;
}

#[tokio::test]
async fn damage_of_an_older_backup_is_reported_until_that_backup_is_deleted() {
    let (repository, cluster) = (in_memory(), Cluster::new(1, 10));
    let old = cluster.back_up(&repository, "old").await.unwrap().manifest;
    (0..10).for_each(|number| cluster.put(&format!("key-{number}"), b"changed"));
    cluster.back_up(&repository, "new").await.unwrap();
    repository.files.remove(&old.objects().next().unwrap().id.path()).await.unwrap();
    for share in [1.0, 0.0] {
        assert!(repository.check_share(0, share).await.unwrap().damage.unwrap().contains("in old."));
    }
    repository.delete("old").await.unwrap();
    assert_eq!(repository.check_share(0, 0.0).await.unwrap().damage, None);
    repository.files.put("backups/new", "junk".into()).await.unwrap();
    assert!(repository.check_share(0, 0.0).await.unwrap().damage.unwrap().contains("mks backup delete new"));
}

#[tokio::test]
async fn two_repositories_of_one_cluster_have_different_ids() {
    let (first, second) = (in_memory(), in_memory());
    assert_eq!(first.identity().await.unwrap(), None);
    let id = first.identify().await.unwrap();
    assert_eq!((first.identify().await.unwrap(), first.identity().await.unwrap()), (id, Some(id)));
    assert_ne!(second.identify().await.unwrap(), id);
}
