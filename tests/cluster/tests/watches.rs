//! Watches through the client library, the command line and HTTP, while nodes fail and join.

use crate::tutorial::scale;
use mks_client::v1::{ApplyRequest, Change, Key, KeyspaceDefinition, Scope, WatchRequest};
use mks_client::{Client, Watch, delete_request, key, put_request};
use mks_tests_cluster::{Cluster, WAIT_MAX, definition, mks_at, run, text};
use std::collections::BTreeMap;
use tokio::time::timeout;

async fn live(client: &Client, key: Key, scope: Scope) -> Watch {
    let mut watch = client.watch(WatchRequest { key: Some(key), scope: scope.into(), ..WatchRequest::default() });
    while !watch.next().await.unwrap().live {}
    watch
}

async fn change_until(watch: &mut Watch, wanted: impl Fn(&Change) -> bool) -> Change {
    let found = async {
        loop {
            if let Some(change) = watch.next().await.unwrap().changes.into_iter().find(&wanted) {
                return change;
            }
        }
    };
    timeout(WAIT_MAX, found).await.expect("the change arrives")
}

/// A watcher's copy of the data: the partition and the value, by sort key.
type Mirror = BTreeMap<Vec<u8>, (u32, String)>;

async fn follow_until(watch: &mut Watch, mirror: &mut Mirror, wanted: &BTreeMap<Vec<u8>, String>) {
    while !mirror.iter().map(|(sort_key, (_, value))| (sort_key, value)).eq(wanted) {
        let message = watch.next().await.unwrap();
        mirror.retain(|_, (partition, _)| !message.reset || *partition != message.partition);
        for item in message.changes.into_iter().filter_map(|change| change.item) {
            match item.record.and_then(text) {
                Some(value) => mirror.insert(item.sort_key.to_vec(), (message.partition, value)),
                None => mirror.remove(&item.sort_key[..]),
            };
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_a_keyspace_misses_nothing_while_each_node_is_killed_and_two_join() {
    // A write that an owner has missed may need a round of anti-entropy.
    let mut cluster = Cluster::configured(3, "[limits]\nsync_period_ms = 5000\nsync_quiet_ms = 500");
    let client = Client::connect(cluster.addresses().split(',')).await.unwrap();
    let (mut watch, mut mirror) = (live(&client, key("", ""), Scope::Keyspace).await, Mirror::new());
    let mut stored = BTreeMap::new();
    for round in 0..5 {
        match round {
            0 => {}
            4 => scale(&mut cluster, 5).await,
            id => cluster.node_mut(id).kill(),
        }
        let writer = cluster.node(1 + round % 3).client();
        for number in 0..60 {
            let note = Key { sort_key: number.to_string().into(), ..key("", format!("user {}", number / 2)) };
            if (number + round) % 4 == 0 {
                stored.remove(&note.sort_key[..]);
                writer.delete(delete_request(note)).await.unwrap();
            } else {
                stored.insert(note.sort_key.to_vec(), format!("round {round}"));
                writer.put(put_request(note, format!("round {round}"))).await.unwrap();
            }
        }
        let caught_up = timeout(WAIT_MAX, follow_until(&mut watch, &mut mirror, &stored)).await;
        assert!(caught_up.is_ok(), "round {round}: {mirror:?}");
        if (1..=3).contains(&round) {
            cluster.node_mut(round).start();
            cluster.wait_ready();
            cluster.wait_back(round).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_shows_siblings_and_counters_as_reads_do_and_ends_with_its_keyspace() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    let hits = KeyspaceDefinition {
        name: "hits".into(),
        data_type: Some("pn-counter".into()),
        ..KeyspaceDefinition::default()
    };
    for keyspace in [hits, definition("carts", "keep-siblings")] {
        client.create_keyspace(keyspace).await.unwrap();
    }
    let mut carts = live(&client, key("carts", "ada"), Scope::Key).await;
    let mut hits = live(&client, key("hits", "page"), Scope::Key).await;
    for value in ["milk", "bread"] {
        client.put(put_request(key("carts", "ada"), value)).await.unwrap();
        let add = ApplyRequest { key: Some(key("hits", "page")), operation: "add 2".into(), options: None };
        client.apply(add).await.unwrap();
    }
    let record = |change: &Change| change.item.clone().unwrap().record.unwrap();
    let both = change_until(&mut carts, |change| record(change).siblings.len() == 1).await;
    assert!(!record(&both).context.is_empty());
    change_until(&mut hits, |change| text(record(change)).unwrap() == "4").await;

    let drop = ["keyspace", "drop", "hits", "--yes"];
    cluster
        .eventually("the keyspace is dropped", async |cluster| mks_at(&cluster.addresses(), &drop).status == 0)
        .await;
    let ended = async {
        loop {
            if let Err(error) = hits.next().await {
                return error;
            }
        }
    };
    assert_eq!(timeout(WAIT_MAX, ended).await.unwrap().reason(), "UNKNOWN_KEYSPACE");
}

/// The output of a command that must succeed.
fn printed(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = mks_at(&cluster.addresses(), arguments);
    assert_eq!(output.status, 0, "{output:?}");
    output.text()
}

#[test]
fn the_command_line_and_server_sent_events_continue_from_a_token() {
    let cluster = Cluster::of(1);
    let mks = |arguments: &[&str]| printed(&cluster, arguments);
    let file = cluster.path("position").to_string_lossy().into_owned();
    let watch = ["watch", "ada", "--prefix", "may", "--existing", "--limit", "1", "--resume", &file];
    mks(&["put", "ada", "--sort", "may-1", "two\nlines"]);
    assert_eq!(mks(&watch), "put\tada\tmay-1\ttwo\\nlines\n");
    mks(&["put", "ada", "--sort", "june-1", "not watched"]);
    mks(&["del", "ada", "--sort", "may-1"]);
    assert_eq!(mks(&watch), "del\tada\tmay-1\n");

    mks(&["put", "ada", "--sort", "may-2", "--ttl", "1h", "a\n\ndata: b"]);
    let header = std::fs::read_to_string(&file).unwrap().trim().replace("mks-token", "Last-Event-ID:");
    let url = cluster.node(1).url("/v1/keyspaces/default/watch?key=ada&prefix=may");
    let first_event = r#"curl -sN --noproxy '*' -H "$0" "$1" | head -n 2"#;
    let event = run("bash", &["-c", first_event, &header, &url], b"").text();
    let (id, data) = event.split_once("\ndata: ").unwrap();
    let changes = &serde_json::from_str::<serde_json::Value>(data).unwrap()["changes"];
    assert!(id.starts_with("id: ") && changes[0]["expires_ms"].is_u64() && changes[1].is_null(), "{event}");
    assert_eq!(changes[0]["value"], "a\n\ndata: b");
}

#[test]
fn short_runs_of_a_watch_of_a_keyspace_print_each_change_once() {
    let cluster = Cluster::with_default_partitions(1, "");
    let mks = |arguments: &[&str]| printed(&cluster, arguments);
    let file = cluster.path("position").to_string_lossy().into_owned();
    mks(&["put", "first", "v"]);
    let watch = ["watch", "--all", "--existing", "--limit", "1", "--resume", &file];
    assert_eq!(mks(&watch), "put\tfirst\t\tv\n");
    for key in ["a", "b", "c"] {
        mks(&["put", key, "v"]);
        assert_eq!(mks(&watch), format!("put\t{key}\t\tv\n"));
    }
}
