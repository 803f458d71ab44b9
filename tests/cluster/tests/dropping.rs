//! A dropped keyspace is deleted on every node, including a node that was down. Its name stays reserved until then.

use crate::plugin_lifecycle::{ask, done, refusal};
use mks_client::{key, put_request};
use mks_tests_cluster::{Cluster, TextClient as _, mks, mks_repair};

const KEYS: usize = 300;

async fn fill(cluster: &Cluster, id: u64, value: &str) {
    let client = cluster.node(id).client();
    for number in 0..KEYS {
        let put = put_request(key("trial", format!("key {number}")), value.to_owned());
        client.put(put).await.unwrap();
    }
}

/// How many records a node has on its disk.
fn records(cluster: &Cluster, id: u64) -> u64 {
    done(&ask(cluster, id, &["scrub"]))["records"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_keyspace_is_deleted_everywhere_and_its_name_can_be_reused() {
    let mut cluster = Cluster::of(3);
    done(&ask(&cluster, 1, &["keyspace", "create", "trial", "--resolver", "keep-siblings"]));
    cluster.wait_same_epoch().await;
    fill(&cluster, 2, "before").await;
    cluster.node(2).client().put_text("other", "stays").await.unwrap();
    // The hints for node 3 are obsolete by the time it returns.
    cluster.node_mut(3).kill();
    fill(&cluster, 1, "with hints").await;

    let unsure = mks(&["--addr", &cluster.addresses(), "keyspace", "drop", "trial"]);
    assert!(unsure.status == 2 && unsure.stderr.contains("--yes"), "{unsure:?}");
    let plan = done(&ask(&cluster, 1, &["keyspace", "drop", "trial", "--plan"]));
    assert_eq!((&plan["name"], &plan["dropped"]), (&"trial".into(), &false.into()), "{plan}");
    assert!(records(&cluster, 1) > KEYS as u64, "a plan deletes nothing");
    let epoch = plan["epoch"].to_string();
    done(&ask(&cluster, 1, &["keyspace", "create", "between"]));
    let changed = ask(&cluster, 1, &["keyspace", "drop", "trial", "--yes", "--planned-in", &epoch]);
    assert_eq!(refusal(&changed).0, "STALE_PLAN", "{changed:?}");
    let dropped = done(&ask(&cluster, 1, &["keyspace", "drop", "trial", "--yes"]));
    assert_eq!((&dropped["dropped"], &dropped["waits"]), (&true.into(), &[3].into()), "{dropped}");
    let late = put_request(key("trial", "key 0"), "late");
    for id in 1..=2 {
        let unknown = async |cluster: &Cluster| {
            cluster.node(id).client().put(late.clone()).await.is_err_and(|error| error.reason() == "UNKNOWN_KEYSPACE")
        };
        cluster.eventually("late writes are refused", unknown).await;
    }

    let create = ["keyspace", "create", "trial", "--resolver", "lww"];
    let (reason, message) = refusal(&ask(&cluster, 2, &create));
    assert!(reason == "NAME_HELD" && message.contains("n3"), "{reason}: {message}");
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let again = done(&ask(&cluster, 2, &create));
    assert!(again["id"].as_u64() > dropped["id"].as_u64(), "{again} after {dropped}");
    for id in 1..=3 {
        let empty = async |cluster: &Cluster| records(cluster, id) == 1;
        cluster.eventually(&format!("node {id} has no record of the keyspace"), empty).await;
        assert_eq!(cluster.node(id).client().get_text_in("trial", "key 0").await.unwrap(), None);
        assert_eq!(cluster.node(id).client().get_text("other").await.unwrap().as_deref(), Some("stays"));
    }
    cluster.node(3).client().put(late).await.unwrap();
    let compared = mks_repair(cluster.node(1));
    assert_eq!((&compared["mended"], &compared["failed"]), (&0.into(), &0.into()), "{compared}");
    for id in 1..=3 {
        assert_eq!(cluster.node(id).client().get_text_in("trial", "key 0").await.unwrap().as_deref(), Some("late"));
    }
}
