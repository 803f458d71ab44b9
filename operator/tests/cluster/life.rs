//! The lifecycle of a store: create, scale, change and delete.

use crate::harness::{Store, kill_operator, shell};
use crate::writer::{OUTAGE, RETRIES, Writer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_grows_and_shrinks_although_the_operator_is_killed() {
    let store = Store::within("sample").await;
    store.kubectl("apply -f deploy/kubernetes/sample.yaml");
    assert_eq!(store.reaches("Available").await.nodes, [1, 2, 3, 4, 5]);
    assert!(store.mks("node list").contains("zone-"));
    assert!(store.curl("store", "/get?key=a").contains("TLS_REQUIRED"));
    let anonymous = "! kubectl -n sample exec service/store -- mks --certs /etc/mks get a 2>&1";
    assert!(shell(anonymous).contains("UNAUTHENTICATED"), "the certificate of a node is no user");
    let writer = Writer::start(&store, RETRIES);
    store.kubectl(r#"patch mykeystore store --type=merge -p '{"spec":{"size":7}}'"#);
    store.reaches("Scaling").await;
    kill_operator();
    assert_eq!(store.reaches_with("Available", 5).await.ready, 7);
    assert_eq!(store.min_available(), "6");
    store.kubectl("scale mks store --replicas 3");
    store.reaches("Moving").await;
    kill_operator();
    assert_eq!(store.reaches_with("Available", 3).await.nodes, [1, 2, 3]);
    store.eventually("the budget is that of three nodes", async || store.min_available() == "2").await;
    store.kubectl("scale mks store --replicas 2");
    store.reaches("ScaleRefused").await;
    assert_eq!(store.kubectl("get pvc -o name -l cache.andrewdelph.com/stage=retired").lines().count(), 4);
    writer.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secure_store_restarts_one_node_at_a_time_and_a_typo_stops_at_the_first() {
    let store = Store::within("secure").await;
    let apply = |more: &str| store.apply(&format!("size: 3, {more}"));
    apply("");
    store.reaches("Available").await;
    assert!(store.mks("user list").contains("monitor"));
    let (writer, before) = (Writer::start(&store, RETRIES), store.pod_ids().await);

    shell(
        "helm template deploy/kubernetes/chart -n mks-system --set defaultImage=localhost/mks:next | kubectl apply -f -
         kubectl -n mks-system rollout status deployment/mks-operator",
    );
    // A certificate whose CA differs is renewed, like one that expires soon.
    let certificate = || store.kubectl(r"get secret store-node-1 -o jsonpath='{.data.tls\.crt}'");
    let first = certificate();
    store.kubectl(r#"patch secret store-node-1 -p '{"stringData":{"ca.crt":"old"}}'"#);
    apply("paused: false");
    store.eventually("the certificate is renewed", async || certificate() != first).await;
    assert_ne!(store.reaches("Available").await.image.unwrap(), "localhost/mks:next");
    assert_eq!(store.pod_ids().await, before, "a new operator restarts no store");
    shell("kubectl apply -f deploy/kubernetes/operator.yaml");

    apply("config: {storage: {adaptor: fjall}}");
    let message = store.reaches_with("NodeFails", 2).await.message;
    assert!(message.contains("unknown field `adaptor`"), "{message}");
    apply("config: {storage: {adapter: [compress, fjall]}}");
    store.reaches_with("Available", 2).await;
    let second = store.pod_ids().await;
    assert!(second.is_disjoint(&before) && store.mks("status").contains("compress"));

    apply("config: {storage: {adapter: [compress, fjall]}}, image: 'localhost/mks:next'");
    store.reaches_with("Restarting", 2).await;
    kill_operator();
    store.reaches_with("Available", 2).await;
    assert!(store.pod_ids().await.is_disjoint(&second));
    writer.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_the_deletion_of_all_pods_and_of_the_resource() {
    let store = Store::within("durable").await;
    store.apply("size: 3");
    let cluster = store.reaches("Available").await.cluster;
    let writer = Writer::start(&store, OUTAGE);
    writer.await_progress(&store).await;
    store.delete_pods().await;
    writer.await_progress(&store).await;

    let key = store.kubectl(r"get secret store-key -o jsonpath='{.data.cluster\.key}' | base64 -d");
    store.delete().await;
    store.apply("size: 3, security: None");
    assert!(store.reaches("InvalidSpec").await.message.contains("this store has TLS"));
    store.kubectl("delete mks/store secret/store-key");
    store.apply("size: 3");
    assert!(store.reaches("KeyLost").await.message.contains("Secret store-key"));
    assert_eq!(store.kubectl("get secret store-key --ignore-not-found"), "");
    assert_eq!(store.kubectl("get statefulsets -o name"), "");
    store.kubectl(&format!("create secret generic store-key --from-literal=cluster.key={key}"));
    assert_eq!(store.reaches("Available").await.cluster, cluster);
    writer.await_progress(&store).await;
    writer.check().await;
}

#[tokio::test]
async fn an_open_store_serves_the_names_of_its_services_and_does_not_become_secure() {
    let store = Store::within("open").await;
    store.apply("size: 1, security: None");
    store.reaches("Available").await;
    store.mks("put greeting hello");
    for host in ["store", "store.open", "store-1.open", "store.open.svc", "store.open.svc.cluster.local"] {
        assert_eq!(store.curl(host, "/get?key=greeting").trim(), "hello", "{host}");
    }
    assert!(store.curl("foreign.example", "/get?key=greeting").contains("UNKNOWN_HOST"));

    store.delete().await;
    store.apply("size: 1");
    assert!(store.reaches("KeyLost").await.message.contains("`security: None`"));
    store.delete().await;
    store.apply("size: 1, security: None");
    store.reaches("Available").await;
    assert_eq!(store.curl("store", "/get?key=greeting").trim(), "hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly"]
async fn a_store_waits_for_the_certificates_of_its_user_and_can_be_suspended() {
    let (store, home) = (Store::within("own").await, tempfile::tempdir().unwrap());
    store.apply("size: 1, security: External");
    assert!(store.reaches("SecretMissing").await.message.contains("store-admin"));
    let secure = home.path().join("secure").display().to_string();
    shell(&format!("$MKS_BIN cert init {secure} --node 1=store-1.own.svc,store.own.svc,localhost"));
    for holder in ["admin", "node-1"] {
        store.kubectl(&format!(
            "create secret generic store-{holder} --from-file={secure}/{holder}/{{ca.crt,tls.crt,tls.key}}"
        ));
    }
    store.reaches("Available").await;
    let writer = Writer::start(&store, OUTAGE);
    writer.await_progress(&store).await;
    store.apply("size: 1, security: External, suspended: true");
    store.eventually("the pod is gone", async || store.pod_ids().await.is_empty()).await;
    store.apply("size: 1, security: External");
    writer.await_progress(&store).await;
    writer.check().await;
}
