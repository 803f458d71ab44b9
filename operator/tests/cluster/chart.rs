//! Tests of the Helm chart, and of the specs that Kubernetes rejects.

use crate::harness::{Store, shell, try_shell};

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
        --set-json 'stores=[{\"namespace\":\"default\",\"name\":\"store\"}]'";
    let all = shell(options);
    for part in ["kind: ServiceMonitor", "name: store-monitor", "alert: MksCritical", "--namespaces=default"] {
        assert!(all.contains(part), "{part}");
    }
    assert!(!all.contains("ClusterRole"));
    shell(&format!("{options} --show-only templates/network-policy.yaml | kubectl apply --dry-run=server -f -"));
}

#[test]
fn the_chart_honours_a_value_or_refuses_it() {
    let render = |values: &str| try_shell(&format!("helm template deploy/kubernetes/chart --set '{values}'"), "");
    for (values, part, is_there) in [
        ("crds.enabled=false", "CustomResourceDefinition", false),
        // `helm upgrade --reuse-values` lacks the values that an earlier chart did not have.
        ("crds=null", "CustomResourceDefinition", true),
        ("serviceMonitor.enabled=true,stores[0].name=store,stores[0].tls=false", "scheme: https", false),
        ("fsGroup=0", "--fs-group=0", true),
        ("fsGroup=null", "--fs-group", false),
    ] {
        assert_eq!(render(values).unwrap().contains(part), is_there, "{values}");
    }
    for (values, reason) in [
        ("namespace=shop", "namespace"),
        ("alerts.enable=true", "enable"),
        ("zones=no", "zones"),
        ("fsGroup=staff", "fsGroup"),
        ("networkPolicy.enabled=true", "`stores`"),
    ] {
        let refusal = render(values).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn the_operator_refuses_an_unknown_log_level_and_empty_values() {
    for flag in ["--log-level=verbose", "--log-level=", "--namespaces=", "--default-image="] {
        let refusal = try_shell(&format!("{} {flag} --version", env!("CARGO_BIN_EXE_mks-operator")), "").unwrap_err();
        assert!(refusal.contains(flag.split_once('=').unwrap().0), "{refusal}");
    }
}

#[tokio::test]
async fn each_field_of_a_pod_template_reaches_kubernetes_or_is_refused() {
    let store = Store::within("template").await;
    let apply =
        |fields: &str| store.apply(&format!("size: 1, podTemplate: {{spec: {{schedulerName: none, {fields}}}}}"));
    let assert_refused = async |field: &str| {
        apply(&format!("{field}: a"));
        let message = store.reaches("ActionFailed").await.message;
        assert!(message.contains(&format!("spec.{field}")), "{message}");
    };
    assert_refused("nodeSelecter").await;
    apply("containers: [{name: mks, volumeMounts: [{name: tmp, mountPath: /a}, {name: tmp, mountPath: /b}]}]");
    store.eventually("the pod exists", async || store.pod_ids().await.len() == 1).await;
    assert_eq!(store.kubectl("get pod store-1-0 -o jsonpath='{.spec..mountPath}'"), "/var/lib/mks /etc/mks /tmp /a /b");
    assert_refused("nodeSelecter").await;
    assert_refused("hostname").await;
    assert_eq!(store.kubectl("get statefulset store-1 -o jsonpath='{.metadata.generation}'"), "1");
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
    let schedule =
        |timing: &str| format!("size: 3, paused: true, backup: {{target: {{{}, plain: true}}, {timing}}}", s3("b"));
    for timing in ["every: 5h", "every: 90m, at: '03:30'", "every: 48h, at: '03:30'", "every: 366d, at: '03:30'"] {
        store.apply(&schedule(timing));
    }
    for (spec, reason) in [
        ("size: 0", "greater than or equal to 1"),
        ("size: 3, storage: {size: 5Gi}", "volumes can't shrink"),
        ("size: 3, storage: {size: 20 GB}", "use a size such as 10Gi"),
        ("size: 3, security: None", "TLS can't be turned on or off"),
        ("size: 3, backup: {target: {plain: true}}", "either s3 or volume"),
        ("size: 3, backup: {target: {s3: {url: 's3://b', instanceRole: true}}}", "either keySecret"),
        ("size: 3, backup: {target: {s3: {url: 's3://b'}, plain: true}}", "either credentialsSecret"),
        (
            "size: 3, backup: {target: {volume: {claimName: c, folder: ../a}, plain: true}}",
            "folder in body should match",
        ),
        (&backup_and_restore("volume: {claimName: c, folder: a}", "volume: {claimName: c, folder: a}"), "one cluster"),
        (&backup_and_restore(&s3("a"), &s3("a")), "one cluster"),
        (&schedule("every: 5h, at: '03:30'"), "other times each day"),
        (&schedule("every: 367d"), "366d at most"),
        (
            "size: 3, backup: {target: {s3: {url: 's3://b', instanceRole: true, sessionToken: true}, plain: true}}",
            "needs credentialsSecret",
        ),
    ] {
        let refusal = store.try_apply(spec).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    store.apply("size: 3, config: {node: {id: 7}}");
    assert!(store.reaches("InvalidSpec").await.message.contains("node.id"));
}
