//! Token-aware routing: the client library sends requests to owners, and needs its seed node only to fetch the ring.

use mks_client::v1::{ApplyRequest, KeyspaceDefinition, ViewRequest};
use mks_client::{Client, key};
use mks_tests_cluster::{Cluster, DEADLINE, TextClient as _};
use tokio::task::JoinSet;

fn forwards(cluster: &Cluster) -> u64 {
    let of = |metrics: String| {
        metrics.lines().find_map(|line| line.strip_prefix("mks_forwards_total ")?.parse::<u64>().ok())
    };
    (1..=4).map(|id| of(cluster.node(id).metrics()).unwrap()).sum()
}

async fn put_and_get(client: &Client) {
    for number in 0..40 {
        // Some values are too large for the client's pipeline.
        let (name, value) = (format!("key {number}"), "x".repeat(number * 1_000));
        client.put_text(&name, &value).await.unwrap();
        assert_eq!(client.get_text(&name).await.unwrap(), Some(value));
    }
    assert_eq!(client.get_text("absent").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_go_to_owners_and_count_once_when_the_only_seed_node_dies() {
    let mut cluster = Cluster::of(4);
    let hits = KeyspaceDefinition {
        name: "hits".into(),
        data_type: Some("pn-counter".into()),
        ..KeyspaceDefinition::default()
    };
    cluster.node(1).client().create_keyspace(hits).await.unwrap();
    cluster.wait_same_epoch().await;
    let client = Client::connect([cluster.node(1).client_address().to_string()]).await.unwrap().with_deadline(DEADLINE);
    put_and_get(&client).await;
    put_and_get(&client.session(None)).await;
    assert_eq!(client.get_text_in("unknown", "k").await.unwrap_err().reason(), "UNKNOWN_KEYSPACE");
    assert_eq!(forwards(&cluster), 0);
    put_and_get(&cluster.node(1).client().session(None)).await;
    cluster.eventually("a client without the ring causes forwards", async |cluster| forwards(cluster) > 0).await;

    let counter = |number: u32| Some(key("hits", (number % 20).to_string()));
    let mut additions = JoinSet::new();
    for number in 0..200 {
        let client = client.clone().with_deadline(std::time::Duration::from_secs(60));
        let request = ApplyRequest { key: counter(number), operation: "add 1".into(), options: None };
        additions.spawn(async move { client.apply(request).await });
    }
    additions.join_next().await.unwrap().unwrap().unwrap();
    cluster.node_mut(1).kill();
    assert_eq!(client.get_text("key 0").await.unwrap().unwrap(), "");
    cluster.node_mut(1).start();
    assert_eq!(additions.join_all().await.into_iter().find_map(Result::err).map(|error| error.to_string()), None);
    for number in 0..20 {
        let viewed = client.view(ViewRequest { key: counter(number), ..ViewRequest::default() }).await.unwrap();
        assert_eq!(viewed.unwrap().answer, "10", "counter {number}");
    }
}
