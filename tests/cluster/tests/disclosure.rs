//! No answer shows what another right guards.

use crate::security::{fails, initialized, installs, start, succeeds};
use crate::session::{burst, operation};
use mks_client::{ClientTls, Credentials, Identity, key};
use mks_proto::v1::ApplyRequest;
use mks_proto::v1::session_operation::Operation;
use mks_tests_cluster::Cluster;

const SCHEMA: &str = r#"--validator json-schema --param 'schema={"additionalProperties": {"type": "number"}}'"#;
const HIDDEN: &str = "only a user with the right `read` sees why";

/// A node with the user `limited`, who has these grants.
fn secured(grants: &str) -> Cluster {
    let mut cluster = initialized(1);
    start(&mut cluster);
    let user = "admin user add limited --role few; mks cert user secure limited";
    succeeds(&cluster, &format!("admin role grant few {grants}; {user}"));
    cluster
}

/// What a command of `limited` prints, whether it succeeds or not.
fn told(cluster: &Cluster, command: &str) -> String {
    succeeds(cluster, &format!("mks --certs secure/limited {command} || true"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_reads_no_stock_from_a_reply_or_a_refusal_in_any_api() {
    let cluster = secured("write:seats");
    succeeds(
        &cluster,
        "admin keyspace create seats --datatype stock --linearizable; admin apply a add 7700770 -k seats",
    );
    let file = |name: &str| cluster.path(&format!("secure/limited/{name}"));
    let tls = ClientTls::new(file("ca.crt"), Some(Identity { cert: file("tls.crt"), key: file("tls.key") })).unwrap();
    let client = cluster.node(1).client().with_credentials(Credentials::default().with_tls(tls));
    let curl = "curl -s --cacert secure/ca.crt --cert secure/limited/tls.crt --key secure/limited/tls.key";
    let url = format!("https://{}/v1/keyspaces/seats/apply/a", cluster.node(1).http_address());
    let answers = async |text: &'static str| {
        let apply = ApplyRequest { key: Some(key("seats", "a")), operation: text.into(), options: None };
        [
            format!("{:?}", client.apply(apply.clone()).await),
            format!("{:?}", burst(&client, vec![operation(1, Operation::Apply(apply))]).await),
            succeeds(&cluster, &format!("{curl} -d '{text}' {url}")),
            told(&cluster, &format!("apply a {text} -k seats")),
        ]
    };
    for answer in answers("take 0").await {
        assert!(!answer.contains("7700770") && !answer.contains("refused"), "{answer}");
    }
    for answer in answers("take 9999999").await {
        assert!(!answer.contains("7700770") && answer.contains(HIDDEN), "{answer}");
    }

    succeeds(&cluster, "admin role grant few read:seats");
    for answer in [answers("take 0").await, answers("take 9999999").await].concat() {
        assert!(answer.contains("7700770"), "{answer}");
    }
}

#[test]
fn a_validator_tells_a_writer_only_about_the_value_that_it_has_sent() {
    let cluster = secured("write:people");
    succeeds(&cluster, r#"admin keyspace create people --datatype json; admin put a '{"diagnosis": "x"}' -k people"#);
    installs(&cluster, &format!("admin keyspace alter people {SCHEMA}"));
    fails(&cluster, r#"admin apply a '{"age": 1}' -k people"#, "/diagnosis");
    let patched = told(&cluster, r#"apply a '{"age": 1}' -k people"#);
    assert!(
        patched.contains("VALUE_REFUSED") && patched.contains(HIDDEN) && !patched.contains("diagnosis"),
        "{patched}"
    );
    let put = told(&cluster, r#"put a '{"town": "x"}' -k people"#);
    assert!(put.contains("/town") && !put.contains("diagnosis"), "{put}");
}

#[test]
fn the_certificate_of_a_removed_user_gets_no_rights_by_accident() {
    let cluster = secured("read:default");
    succeeds(&cluster, "admin user remove limited");
    fails(&cluster, "admin user add limited --role admin", "--reuse-name");
    assert!(told(&cluster, "user list").contains("UNAUTHENTICATED"));
    succeeds(&cluster, "admin user add limited --reuse-name");
}

#[test]
fn a_mistyped_plugin_reveals_no_installed_one() {
    let cluster = secured("admin:own");
    installs(&cluster, &format!("admin keyspace create people {SCHEMA}"));
    let refused = told(&cluster, "keyspace create own --validator json-shema");
    assert!(refused.contains("mks plugin list") && !refused.contains("json-schema@"), "{refused}");
}
