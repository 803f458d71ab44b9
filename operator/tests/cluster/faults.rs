//! Lost volumes, and Kubernetes nodes that are drained or killed.

use crate::harness::{Store, shell};
use crate::writer::{OUTAGE, RETRIES, Writer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_volume_is_reported_and_its_node_is_replaced_once_marked_lost() {
    let store = Store::within("lost").await;
    store.apply("size: 3");
    store.reaches("Available").await;
    let writer = Writer::start(&store, RETRIES);
    writer.await_progress(&store).await;
    store.kubectl("delete pvc/store-2 pod/store-2-0");
    store.reaches("DiskLost").await;
    writer.await_progress(&store).await;
    assert_eq!(store.kubectl("get pvc -o name"), "persistentvolumeclaim/store-1\npersistentvolumeclaim/store-3\n");
    store.apply("size: 3, lost: [2]");
    assert_eq!(store.reaches_with("Available", 2).await.nodes, [1, 3, 4]);
    let written = writer.check().await;

    // With the other two gone, the new node has every key.
    store.apply("size: 3, lost: [2], paused: true");
    store.reaches("Paused").await;
    store.kubectl("delete --cascade=foreground statefulset store-1 store-3");
    assert_eq!(store.kubectl("exec store-4-0 -- mks list --count --r 1").trim(), written.to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: Kubernetes takes a minute to notice a dead node"]
async fn a_kubernetes_node_is_drained_and_another_one_is_killed_and_returns() {
    let store = Store::within("machines").await;
    store.apply("size: 3");
    store.reaches("Available").await;
    let writer = Writer::start(&store, RETRIES);
    let machine = |pod: u8| store.kubectl(&format!("get pod store-{pod}-0 -o jsonpath='{{.spec.nodeName}}'"));
    let (drained, killed) = (machine(1), machine(2));
    shell(&format!("kubectl drain {drained} --delete-emptydir-data --timeout 2m"));
    store.reaches_with("NodeFails", 2).await;
    let refusal = shell(&format!(
        "! kubectl drain {killed} --delete-emptydir-data --timeout 3s --pod-selector app.kubernetes.io/name=mks 2>&1"
    ));
    assert!(refusal.contains("disruption budget"), "{refusal}");
    shell(&format!("kubectl uncordon {drained} {killed}"));
    store.reaches_with("Available", 2).await;

    let number = killed.trim_start_matches("node-");
    shell(&format!("deploy/kubernetes/kube-local stop-node {number}"));
    store.eventually("Kubernetes has noticed", async || store.ready_pods().await == 2).await;
    writer.await_progress(&store).await;
    shell(&format!("deploy/kubernetes/kube-local start-node {number}"));
    store.eventually("the pod is back", async || store.ready_pods().await == 3).await;
    store.reaches("Available").await;
    writer.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly"]
async fn three_nodes_run_without_the_operator_and_come_back_together() {
    let store = Store::within("plain").await;
    let home = tempfile::tempdir().unwrap();
    let secure = home.path().join("secure").display().to_string();
    shell(&format!("$MKS_BIN cert init {secure} --node={{1=store-1,2=store-2,3=store-3}}.plain.svc,store.plain.svc"));
    for holder in ["admin", "node-1", "node-2", "node-3"] {
        store.kubectl(&format!("create secret generic store-{holder} --from-file {secure}/{holder}"));
    }
    store.kubectl("apply -f deploy/kubernetes/three-nodes.yaml");
    let writer = Writer::start(&store, OUTAGE);
    writer.await_progress(&store).await;
    assert!(store.curl("store", "/get?key=0").contains("TLS_REQUIRED") && store.mks("whoami").contains("admin"));
    store.delete_pods().await;
    writer.await_progress(&store).await;
    writer.check().await;
}
