//! Revocations reach open streams and connections on other nodes. Without a majority the block file works.

use super::{IDS, all_linked, client, fails, initialized, start, succeeds, until_prints};
use mks_client::v1::{Scope, SessionRequest, WatchRequest};
use mks_client::{connect, key, kv_client};
use mks_tests_cluster::{Cluster, WAIT_MAX};
use tokio::time::timeout;

/// Three nodes, and a reader `ada` that all of them know.
async fn with_reader() -> Cluster {
    let mut cluster = initialized(3);
    start(&mut cluster);
    succeeds(&cluster, "admin role grant reader 'read:*'; admin user add ada --role reader; mks cert user secure ada");
    all_linked(&cluster, &IDS.map(|id| client(&cluster, id, "ada"))).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_end_a_watch_a_users_connection_and_a_nodes_connections() {
    let cluster = with_reader().await;
    let ada = client(&cluster, 2, "ada");
    let mut watch = ada.watch(WatchRequest { key: Some(key("", "k")), scope: Scope::Key.into(), ..Default::default() });
    while !watch.next().await.unwrap().live {}
    succeeds(&cluster, "admin role revoke reader 'read:*'");
    until_prints(&cluster, &format!("mks --certs secure/ada --addr {} get k", ada.addresses()[0]), "FORBIDDEN").await;
    succeeds(&cluster, "admin put k 'not for ada'");
    let ended = loop {
        match watch.next().await {
            Ok(message) => assert_eq!(message.changes, []),
            Err(error) => break error,
        }
    };
    assert_eq!(ended.reason(), "FORBIDDEN");

    let mut kv = kv_client(connect(&ada.addresses()[0], ada.credentials()).await.unwrap());
    let mut idle = kv.session(tokio_stream::pending::<SessionRequest>()).await.unwrap().into_inner();
    assert!(idle.message().await.unwrap().unwrap().welcome.is_some());
    // The connection has the certificate from before the renewal.
    succeeds(&cluster, "mks cert renew secure ada; admin cert revoke secure/ada");
    assert!(timeout(WAIT_MAX, idle.message()).await.expect("the node closes the connection").is_err());
    until_prints(&cluster, "mks --certs secure/ada whoami", "the credential is revoked").await;

    succeeds(&cluster, "admin cert revoke secure/node-3");
    let admins = IDS.map(|id| client(&cluster, id, "admin"));
    for (admin, linked) in admins.iter().zip([[true, true, false], [true, true, false], [false, false, true]]) {
        let is_cut = async |_: &Cluster| admin.members().await.unwrap().iter().map(|member| member.linked).eq(linked);
        cluster.eventually("node 3 is cut off in both directions", is_cut).await;
    }
    succeeds(
        &cluster,
        &format!("admin put k v; mks cert node secure 3={} --replace", cluster.node(3).client_address()),
    );
    all_linked(&cluster, &admins).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_rights_stay_and_the_block_file_works() {
    let mut cluster = with_reader().await;
    succeeds(&cluster, "admin put k value --w 3");
    [2, 3].into_iter().for_each(|id| cluster.node_mut(id).kill());
    let read = "mks --certs secure/ada get k --r 1";
    assert_eq!(succeeds(&cluster, "admin user remove ada >/dev/null 2>&1 || echo $?"), "4");
    assert_eq!(succeeds(&cluster, read), "value");
    fails(&cluster, "mks --certs secure/ada del k --w 1", "FORBIDDEN");
    succeeds(&cluster, "echo ada > secure/node-1/blocked");
    until_prints(&cluster, read, "security.blocked_file").await;
    succeeds(&cluster, "rm secure/node-1/blocked");
    until_prints(&cluster, read, "value").await;
}
