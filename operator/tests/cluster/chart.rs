//! Tests of the Helm chart, and of the specs that the CRD's schema rejects.

use crate::harness::{Store, shell};

#[test]
fn the_plain_file_is_made_from_the_chart() {
    let make = "helm template deploy/kubernetes/chart -n mks-system --set createNamespace=true";
    let is_current = shell(make) == shell("cat deploy/kubernetes/operator.yaml");
    assert!(is_current, "run: {make} >deploy/kubernetes/operator.yaml");
}

#[test]
fn the_options_of_the_chart_give_their_objects() {
    let options = "helm template deploy/kubernetes/chart -n ops --set 'namespaces={default},zones=false' \
        --set serviceMonitor.enabled=true,alerts.enabled=true,networkPolicy.enabled=true \
        --set-json 'stores=[{\"namespace\":\"default\",\"name\":\"store\",\"tls\":true}]'";
    let all = shell(options);
    for part in ["kind: ServiceMonitor", "name: store-monitor", "alert: MksCritical", "--namespaces=default"] {
        assert!(all.contains(part), "{part}");
    }
    assert!(!all.contains("ClusterRole"));
    shell(&format!("{options} --show-only templates/network-policy.yaml | kubectl apply --dry-run=server -f -"));
}

#[tokio::test]
async fn the_api_server_refuses_what_the_operator_can_not_do() {
    let store = Store::within("schema").await;
    store.apply("size: 3, paused: true, resources: {limits: {cpu: 2, memory: 1Gi}}");
    for (spec, reason) in [
        ("size: 0", "greater than or equal to 1"),
        ("size: 3, storage: {size: 5Gi}", "volumes can't shrink"),
        ("size: 3, storage: {size: 20 GB}", "use a size such as 10Gi"),
        ("size: 3, security: Managed", "TLS can't be turned on or off"),
    ] {
        let refusal = store.try_apply(spec).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    store.apply("size: 3, config: {node: {id: 7}}");
    assert!(store.reaches("InvalidSpec").await.message.contains("node.id"));
}
