//! Stores that the operator of release 0.4.0 has created. Without the field `security`, they were open.

use crate::harness::{Store, shell};
use crate::writer::{RETRIES, Writer};

const RELEASED: &str = "$KUBE_LOCAL_DIR/released/operator.yaml";
const CURRENT: &str = "deploy/kubernetes/operator.yaml";
const NEW_IMAGE: &str = "image: 'localhost/mks:next'";

/// Installs an operator with its CRD, and waits until the previous operator has ended.
async fn install(manifest: &str, store: &Store) {
    shell(&format!("kubectl apply -f {manifest}; kubectl -n mks-system rollout status deployment/mks-operator"));
    let is_alone = async || shell("kubectl -n mks-system get pods -o name").lines().count() == 1;
    store.eventually("one operator runs", is_alone).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: it builds a release"]
async fn stores_of_the_released_operator_keep_their_security_and_serve_during_the_upgrade() {
    let (open, secure) = (Store::within("released-open").await, Store::within("released-secure").await);
    install(RELEASED, &open).await;
    open.apply("size: 3");
    secure.apply("size: 1, security: Managed");
    assert_eq!(open.reaches("Available").await.image.unwrap(), "localhost/mks:0.4.0");
    secure.reaches("Available").await;
    secure.mks("--cluster-key /etc/mks/cluster.key put greeting hello");
    let (writer, before) = (Writer::start(&open, RETRIES), open.pod_ids().await);

    install(CURRENT, &open).await;
    open.apply("size: 3, paused: false");
    open.reaches("Available").await;
    assert_eq!(open.kubectl("get mks store -o jsonpath='{.spec.security}'"), "None");
    assert_eq!(open.pod_ids().await, before);
    secure.apply(&format!("size: 1, security: Managed, {NEW_IMAGE}"));
    secure.reaches("Available").await;
    assert_eq!(secure.mks("get greeting").trim(), "hello");

    // If both are applied together, the released operator may still be the first to see the new image.
    install(RELEASED, &open).await;
    open.apply(&format!("size: 3, {NEW_IMAGE}"));
    assert!(open.reaches_with("NodeFails", 2).await.message.contains("security.insecure"));
    install(CURRENT, &open).await;
    open.reaches_with("Available", 2).await;
    assert_eq!(open.kubectl("get pods -o jsonpath='{..spec..image}'"), ["localhost/mks:next"; 3].join(" "));
    assert_eq!(open.curl("store", "/get?key=0").trim(), "0");
    writer.check().await;
}
