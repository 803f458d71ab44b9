//! Scheduled backups, and a store that is deleted and created again from them.

use crate::harness::{Store, shell};
use k8s_openapi::jiff::Timestamp;

/// Applies a file of the manual. Few partitions make the backups quick.
fn apply(store: &Store, file: &str) {
    let edit = r"s/^  size: 3$/&\n  config: {cluster: {partition_bits: 3}}/";
    shell(&format!("sed '{edit}' deploy/kubernetes/{file} | kubectl -n {} apply -f -", store.namespace));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_deleted_with_its_volumes_comes_back_from_its_backup() {
    let store = Store::within("backups").await;
    store.kubectl(r#"create secret generic backup-key --from-literal=backup.key="$(openssl rand -hex 32)""#);
    apply(&store, "backup.yaml");
    let first = store.reaches("Available").await;
    assert!(first.backup.unwrap().last.is_some(), "a store is ready only after its first backup");
    store.mks("put greeting hello");
    store.mks("user add ann");
    let written = Timestamp::now();
    store.kubectl(r#"patch mks store --type merge -p '{"spec": {"backup": {"every": "3s"}}}'"#);
    let has_write = async || {
        let began = store.kubectl("get mks store -o jsonpath='{.status.backup.lastTime}'");
        // Any change of the resource makes the operator read the cluster.
        store.kubectl(&format!("annotate --overwrite mks store read={}", Timestamp::now().as_millisecond()));
        began.parse::<Timestamp>().is_ok_and(|began| began > written)
    };
    store.eventually("a backup has the write", has_write).await;

    store.kubectl("delete mks store");
    store.kubectl("delete pvc,secrets --selector cache.andrewdelph.com/store=store");
    apply(&store, "restore.yaml");
    let second = store.reaches("Available").await;
    assert_ne!(second.cluster, first.cluster);
    assert_eq!((second.restore.as_deref(), second.backup.unwrap().last.is_some()), (Some("Done"), true));
    assert_eq!(store.mks("get greeting").trim(), "hello");
    assert!(store.mks("user list").contains("ann"));
}
