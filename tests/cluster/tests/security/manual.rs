//! Runs the commands of `docs/security.md` on three machines under load.

use super::{IDS, all_linked, client, fails, machines, shell, start, succeeds};
use crate::tutorial::{assert_as_shown, examples};
use mks_client::v1::Durability;
use mks_tests_cluster::{Cluster, Load, NodeSetup};

/// Puts the addresses of the test's nodes, and the directories of the node `id`, into a text.
fn localized(cluster: &Cluster, id: u64, text: &str) -> String {
    let text = IDS.map(|id| cluster.node(id)).iter().fold(text.to_owned(), |text, node| {
        text.replace(&format!("10.0.0.{}:7402", node.id()), &node.http_address().to_string())
            .replace(&format!("10.0.0.{}", node.id()), &node.client_address().to_string())
    });
    text.replace("/var/lib/mks", cluster.node(id).data_dir().to_str().unwrap())
        .replace("/etc/mks", cluster.path(&format!("etc-{id}")).to_str().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_security_page_works_as_written_and_a_renewal_fails_no_request() {
    let (mut cluster, page) = (machines("the_security_page"), examples("security.md"));
    IDS.into_iter().for_each(|id| _ = cluster.add(id, &NodeSetup::default()));
    let [(init, _), (export, _), steps @ .., (renew, _)] = &page[..] else { panic!("the page has too few commands") };
    succeeds(&cluster, &localized(&cluster, 1, init));
    for id in IDS {
        let config = succeeds(&cluster, &format!("cp -a secure/node-{id} etc-{id}; cat etc-{id}/mks.toml"));
        let config = localized(&cluster, id, &config);
        cluster.node_mut(id).configure(&config);
    }
    start(&mut cluster);
    let clients = IDS.map(|id| client(&cluster, id, "admin"));
    all_linked(&cluster, &clients).await;
    for (command, shown) in steps {
        let output = shell(&cluster, &localized(&cluster, 1, &format!("{export}\n{command}")));
        assert_as_shown(command, shown, output.status, &output.text());
    }
    fails(&cluster, "mks get k", "TLS_REQUIRED");
    fails(&cluster, "mks --tls-ca secure/ca.crt get k", "UNAUTHENTICATED");
    fails(&cluster, "mks --certs secure/node-1 get k", "UNAUTHENTICATED");
    assert!(!succeeds(&cluster, "admin status").contains("INSECURE"));

    let load = Load::start(&clients, 3, Durability::Sync);
    load.writes(50).await;
    succeeds(&cluster, &format!("{renew}; for id in 1 2 3; do cp secure/node-$id/*.crt etc-$id; done"));
    for id in IDS {
        let reloaded =
            async |cluster: &Cluster| cluster.node(id).log().matches("loaded the TLS certificate").count() > 1;
        cluster.eventually("the node has loaded its new certificate", reloaded).await;
    }
    load.writes(100).await;
    load.stop().await.assert_unaffected(&client(&cluster, 2, "admin").discover().await.unwrap()).await;
}
