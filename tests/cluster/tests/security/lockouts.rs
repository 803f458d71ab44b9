//! Each security misconfiguration has an error message with a remedy. These tests apply the remedies.

use super::{fails, init, initialized, start, succeeds, until_prints};
use mks_tests_cluster::Cluster;
use mks_tls::{Authority, Identity, Validity};
use std::fs;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(86_400);

/// Asserts that the node refuses to start, that `mks config check` fails too, and that the commands `way_out` fix the
/// problem.
fn assert_way_out(cluster: &mut Cluster, message: [&str; 2], way_out: &str) {
    let log = cluster.node_mut(1).start_refused();
    assert!(message.iter().all(|part| log.contains(part)), "{log}");
    fails(cluster, "mks config check --config secure/node-1/mks.toml", message[0]);
    succeeds(cluster, way_out);
    start(cluster);
    succeeds(cluster, "admin put k v");
    cluster.node_mut(1).kill();
}

#[test]
fn a_node_names_what_is_wrong_with_its_files() {
    let (mut cluster, now) = (initialized(1), SystemTime::now());
    let ca =
        Authority::open(&Identity { cert: cluster.path("secure/ca.crt"), key: cluster.path("secure/ca.key") }).unwrap();

    let expired = ca.renew_itself(Validity { from: now - 2 * DAY, until: now - DAY }).unwrap();
    fs::write(cluster.path("secure/ca.crt"), expired).unwrap();
    fails(&cluster, "cp secure/ca.crt secure/node-1; cp secure/ca.crt secure/admin; admin status", "mks cert renew");
    assert_way_out(&mut cluster, ["has a CA certificate that expired on", "mks cert renew"], "mks cert renew secure");

    // The clock of the CA's machine was a day ahead.
    let file = cluster.path("secure/node-1/tls.crt");
    fs::write(&file, ca.renew(&file, Validity { from: now + DAY, until: now + 2 * DAY }).unwrap()).unwrap();
    assert_way_out(&mut cluster, ["is not valid before", "The clock of this machine"], "mks cert renew secure node-1");

    succeeds(&cluster, "mks cert node secure 2=other.test; cp secure/node-2/tls.* secure/node-1");
    let issue = "mks cert node secure 1=$MKS_ADDR --replace";
    assert_way_out(&mut cluster, ["certificate of node 2, but this is node 1", "mks cert node"], issue);

    succeeds(&cluster, "chmod 644 secure/node-1/tls.key");
    assert_way_out(&mut cluster, ["other users can read", "chmod 600"], "chmod 600 secure/node-1/tls.key");

    let open = "--set listen.client=0.0.0.0:1 --set tls.clients=accept";
    fails(&cluster, &format!("mks config check --config secure/node-1/mks.toml {open}"), "listen.client without TLS");
}

#[test]
fn the_cluster_key_replaces_a_lost_admin_password() {
    let mut cluster = initialized(1);
    start(&mut cluster);
    fails(&cluster, "admin user remove admin", "add --yes");
    succeeds(&cluster, "echo 'soon forgotten' | admin user alter admin --password; rm -r secure/admin");
    let with_ca = |commands| format!("export MKS_CA=secure/ca.crt; {commands}");
    fails(&cluster, &with_ca("echo 'a good guess' | mks login admin"), "--cluster-key FILE user alter NAME --password");
    let reset = "echo 'a new one' | mks --cluster-key secure/node-1/cluster.key user alter admin --password";
    succeeds(&cluster, &with_ca(reset));
    let printed =
        succeeds(&cluster, &with_ca(r"printf 'a new one\r\n' | mks login admin; mks whoami; stat -c %a mks/*"));
    assert!(printed.contains("user admin, by password") && printed.ends_with("600"), "{printed}");
    fails(&cluster, &with_ca("mks logout; mks whoami"), "UNAUTHENTICATED");
}

#[test]
fn a_user_without_rights_replaces_a_leaked_password_and_token() {
    let mut cluster = initialized(1);
    start(&mut cluster);
    succeeds(&cluster, "echo 'a leaked one' | admin user add ada --password; admin token create admin");
    let as_ada = |commands| format!("export MKS_CA=secure/ca.crt; {commands}");
    succeeds(&cluster, &as_ada("echo 'a leaked one' | mks login ada; mks token create 2>/dev/null >leaked.token"));
    let tokens = succeeds(&cluster, &as_ada("mks token list"));
    assert!(tokens.contains("ada") && !tokens.contains("admin"), "{tokens}");
    fails(&cluster, &as_ada("mks token create admin"), "lacks the right `users`");
    fails(&cluster, &as_ada("MKS_TOKEN=$(cat leaked.token) mks token create"), "a token can't create tokens");
    succeeds(&cluster, &as_ada("mks token revoke $(cat leaked.token)"));
    fails(&cluster, &as_ada("MKS_TOKEN=$(cat leaked.token) mks whoami"), "UNAUTHENTICATED");
    fails(&cluster, &as_ada(r"printf 'a guess\na secret one\n' | mks password"), "the old password is wrong");
    succeeds(&cluster, &as_ada(r"printf 'a leaked one\na secret one\n' | mks password"));
    fails(&cluster, &as_ada("mks whoami"), "UNAUTHENTICATED");
    succeeds(&cluster, &as_ada("echo 'a secret one' | mks login ada; mks whoami"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_warns_keeps_its_last_good_files_and_changes_its_ca() {
    let mut cluster = initialized(1);
    start(&mut cluster);
    succeeds(&cluster, "mks cert renew secure node-1 --lifetime 29d");
    until_prints(&cluster, "admin status", "the certificate of this node expires on").await;

    init(&mut cluster, "new");
    succeeds(&cluster, "cat secure/ca.crt new/ca.crt > both.crt");
    let newcomer = "mks --certs new/admin --tls-ca both.crt whoami";
    fails(&cluster, newcomer, "does not trust the CA of our certificate");
    succeeds(&cluster, "cp both.crt secure/node-1/ca.crt");
    until_prints(&cluster, newcomer, "user admin").await;
    succeeds(&cluster, "cp new/node-1/tls.crt secure/node-1");
    until_prints(&cluster, "admin status", "does not match the private key").await;
    succeeds(&cluster, "cp new/node-1/tls.key new/ca.crt secure/node-1");
    until_prints(&cluster, "admin --tls-ca both.crt whoami", "does not trust the CA of our certificate").await;
    until_prints(&cluster, "mks --certs new/admin status", "no warnings").await;
}
