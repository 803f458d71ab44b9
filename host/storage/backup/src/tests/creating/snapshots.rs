//! The snapshot that keeps transactions whole is open exactly while a backup reads.

use crate::tests::cluster::Cluster;
use crate::tests::stores::{failure, in_memory};
use crate::{ErrorKind, SnapshotCall, SourceError, StoredKind};
use mks_logic::cluster::TRANSACTION_LEVEL;

fn cluster(level: u32, kind: StoredKind) -> Cluster {
    let cluster = Cluster::new(2, 100);
    let mut state = cluster.state();
    (state.catalog.level, state.catalog.keyspaces[0].kind) = (level, kind);
    drop(state);
    cluster
}

#[tokio::test]
async fn all_reads_of_a_backup_use_its_snapshot_which_closes_at_the_end() {
    let cluster = cluster(TRANSACTION_LEVEL, StoredKind::Linearizable);
    cluster.before_pack(|state, pack| {
        assert_eq!(Vec::from_iter(state.snapshots.values().copied().map(Some)), [pack.snapshot]);
        Ok(())
    });
    assert_eq!(cluster.back_up(&in_memory(), "a").await.unwrap().remarks, [""; 0]);
    assert_eq!(cluster.state().snapshot_calls, [SnapshotCall::Begin, SnapshotCall::Join, SnapshotCall::Close]);
}

#[tokio::test]
async fn a_cluster_that_can_have_no_transactions_opens_no_snapshot() {
    for (level, kind) in [(TRANSACTION_LEVEL - 1, StoredKind::Linearizable), (TRANSACTION_LEVEL, StoredKind::Plain)] {
        let cluster = cluster(level, kind);
        cluster.back_up(&in_memory(), "a").await.unwrap();
        assert_eq!(cluster.state().snapshot_calls, []);
    }
}

#[tokio::test]
async fn a_backup_whose_snapshot_has_closed_fails_and_leaves_none_open() {
    let (repository, cluster) = (in_memory(), cluster(TRANSACTION_LEVEL, StoredKind::Linearizable));
    cluster.before_pack(|state, _| {
        state.snapshots.clear();
        Ok::<(), SourceError>(())
    });
    assert!(failure(cluster.back_up(&repository, "a").await, ErrorKind::Source).contains("closed its snapshot"));
    assert!(cluster.state().snapshots.is_empty());
    cluster.before_pack(|_, _| Ok(()));
    cluster.back_up(&repository, "a").await.unwrap();
    cluster.assert_is_in(&repository, "a").await;
}
