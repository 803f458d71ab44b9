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
    let s3 = |prefix: &str| format!("s3: {{url: 's3://bucket/{prefix}', credentialsSecret: s3}}");
    let backup_and_restore = |to: &str, from: &str| {
        let [to, from] = [to, from].map(|place| format!("{{target: {{{place}, plain: true}}}}"));
        format!("size: 3, paused: true, backup: {to}, restoreFrom: {from}")
    };
    store.apply(&backup_and_restore(&s3("b"), &s3("a")));
    for (spec, reason) in [
        ("size: 0", "greater than or equal to 1"),
        ("size: 3, storage: {size: 5Gi}", "volumes can't shrink"),
        ("size: 3, storage: {size: 20 GB}", "use a size such as 10Gi"),
        ("size: 3, security: Managed", "TLS can't be turned on or off"),
        ("size: 3, backup: {target: {plain: true}}", "either s3 or volume"),
        ("size: 3, backup: {target: {s3: {url: 's3://b', instanceRole: true}}}", "either keySecret"),
        ("size: 3, backup: {target: {s3: {url: 's3://b'}, plain: true}}", "either credentialsSecret"),
        (
            "size: 3, backup: {target: {volume: {claimName: c, folder: ../a}, plain: true}}",
            "folder in body should match",
        ),
        (&backup_and_restore("volume: {claimName: c, folder: a}", "volume: {claimName: c, folder: a}"), "one cluster"),
        (&backup_and_restore(&s3("a"), &s3("a")), "one cluster"),
    ] {
        let refusal = store.try_apply(spec).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    store.apply("size: 3, config: {node: {id: 7}}");
    assert!(store.reaches("InvalidSpec").await.message.contains("node.id"));
}
