//! Keyspaces that lack the order which their data type needs. Release 0.4.0 creates them.

use super::upgrade::{OLD, level};
use crate::plugin_lifecycle::{done, install, refusal};
use crate::security::{fails, succeeds};
use crate::uploaded_types;
use mks_logic::cluster::ORDER_LEVEL;
use mks_tests_cluster::{Cluster, Node, NodeSetup, mks_at};
use std::path::PathBuf;

const BEFORE: &str = "
mks keyspace create shop --datatype stock --w 1 --durability os --ttl 7d
mks keyspace create notes --datatype words@0.6.0
mks keyspace create hits --datatype pn-counter
mks apply lamp add 3 -k shop
mks apply k add red -k notes
mks keygen backup.key
mks backup create first --to backups --key-file backup.key";
const RESTORE: &str = "mks restore first --from backups --key-file backup.key";

async fn upgrade(cluster: &mut Cluster, id: u64) {
    assert!(cluster.node_mut(id).terminate().success());
    cluster.node_mut(id).set_binary(None);
    cluster.node_mut(id).start();
    cluster.wait_ready();
    cluster.wait_back(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_and_its_stock_moves_to_a_linearizable_keyspace() {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(2)).set_binary(Some(&old));
    cluster.add(2, &NodeSetup::joiner(&[1])).set_binary(Some(&old));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    if level(&cluster) + 1 != ORDER_LEVEL {
        return println!("this is not the last release that ignores the needs of data types");
    }
    let built = uploaded_types::built().unwrap();
    done(&install(&cluster, 1, &built.ordered));
    succeeds(&cluster, BEFORE);
    fails(&cluster, "mks counter add k --get -k hits", "is not linearizable");
    succeeds(&cluster, "mks keyspace create texts --resolver longest --deletes resolve; mks put k long -k texts");
    for delete in ["mks del k", "mks del k --all", r#"echo '{"delete": "k"}' | mks batch"#] {
        fails(&cluster, &format!("{delete} -k texts"), "[DELETE_OVERRULED]");
    }

    upgrade(&mut cluster, 1).await;
    let (mut component, file) = (std::fs::read(&built.words).unwrap(), cluster.path("other.wasm"));
    mks_sandbox::declare_order(&mut component);
    std::fs::write(&file, component).unwrap();
    assert_eq!(refusal(&install(&cluster, 1, &file)).0, "NOT_UPGRADED");
    upgrade(&mut cluster, 2).await;
    for command in ["apply lamp take -k shop", "apply k add blue -k notes"] {
        fails(&cluster, &format!("mks {command}"), "`mks doctor`");
    }
    assert_eq!(succeeds(&cluster, "mks view lamp -k shop; mks view k -k notes"), "3red");
    succeeds(&cluster, &format!("mks keyspace alter shop --w 2; {RESTORE} --keyspace shop --missing"));

    let report = mks_at(&cluster.addresses(), &["doctor"]).text();
    assert_eq!(report.matches("NOT_LINEARIZABLE").count(), 2, "{report}");
    let start = report.find("mks export shop.jsonl").unwrap();
    succeeds(&cluster, report[start..].lines().next().unwrap());
    assert!(succeeds(&cluster, "mks keyspace show shop-2 --json").contains("604800000"), "the TTL is kept");
    succeeds(&cluster, &format!("{RESTORE} --keyspace shop --as restored"));
    for keyspace in ["shop-2", "restored"] {
        succeeds(&cluster, &format!("mks apply lamp take 3 -k {keyspace}"));
        fails(&cluster, &format!("mks apply lamp take -k {keyspace}"), "0 left");
    }
    let restore_notes = format!("{RESTORE} --keyspace notes --as later");
    fails(&cluster, &restore_notes, "mks keyspace create later --datatype words@0.6.0");
    succeeds(&cluster, &format!("mks keyspace create later --datatype words@0.6.0; {restore_notes}"));
    succeeds(&cluster, "mks apply k add blue -k later");
}
