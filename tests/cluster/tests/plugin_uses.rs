//! A change of one plugin or parameter leaves all else as it was.

use crate::security::{fails, installs, succeeds, until_prints};
use mks_tests_cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_keeps_the_parameters_that_an_alter_does_not_name() {
    let cluster = Cluster::of(1);
    let resolver = "--resolver highest-field --deletes resolve";
    installs(&cluster, &format!("mks keyspace create prices {resolver} --param field=/a --param deletes=win"));
    let stays_deleted = |key: &str| {
        let put = format!("mks put {key} '{{\"b\": 1}}' -k prices --deadline 30s");
        succeeds(&cluster, &format!("{put}; mks del {key} -k prices || true; mks get {key} -k prices || true"))
            .contains("not found")
    };
    installs(&cluster, &format!("mks keyspace alter prices {resolver} --param field=/b"));
    assert!(stays_deleted("first"));
    installs(&cluster, &format!("mks keyspace alter prices {resolver} --param field=/b --reset-params"));
    assert!(!stays_deleted("second"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_in_use_is_removed_only_by_force() {
    let cluster = Cluster::of(3);
    installs(&cluster, "mks keyspace create checked --validator json-schema --param 'schema={\"minimum\": 8}'");
    succeeds(&cluster, "mks keyspace drop checked --yes; mks put low 7; mks put high 9");
    let listed = succeeds(&cluster, "mks plugin list | grep -o 'json-schema@[^ ]*+[0-9a-f]*'");
    let through = |id| format!("mks --addr {}", cluster.node(id).client_address());
    assert_eq!(succeeds(&cluster, &format!("{} list --count --filter {listed} --deadline 30s", through(1))), "1");
    until_prints(&cluster, &format!("{} --json plugin show {listed}", through(2)), "\"filter_in_use\":true").await;
    fails(&cluster, &format!("{} plugin remove {listed}", through(2)), "--force");
    succeeds(&cluster, &format!("mks plugin remove {listed} --force"));
}
