//! `Kv.Session`: many operations in flight on one stream, with results out of order.

use mks_client::{Channel, Client, connect, get_request, key, kv_client, put_request};
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Outcome;
use mks_proto::v1::{SessionOperation, SessionRequest, SessionResult};
use mks_tests_cluster::{Cluster, TextClient as _};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

async fn kv(client: &Client) -> KvClient<Channel> {
    kv_client(connect(&client.addresses()[0], client.credentials()).await.unwrap())
}

/// Sends `operations` in one burst, ends the stream, and returns every result by its id.
pub(crate) async fn burst(client: &Client, operations: Vec<SessionOperation>) -> BTreeMap<u64, Outcome> {
    let (sender, receiver) = mpsc::channel(1_024);
    let mut responses = kv(client).await.session(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let welcome = responses.message().await.unwrap().unwrap().welcome.expect("the first response is a welcome");
    assert!(welcome.node > 0 && welcome.window > 0, "{welcome:?}");

    let sending = tokio::spawn(async move {
        for chunk in operations.chunks(16) {
            sender.send(SessionRequest { operations: chunk.to_vec() }).await.unwrap();
        }
    });
    let mut results = BTreeMap::new();
    while let Some(response) = responses.message().await.unwrap() {
        for SessionResult { id, result, .. } in response.results {
            let before = results.insert(id, result.expect("every result has an outcome"));
            assert!(before.is_none(), "operation {id} was answered twice");
        }
    }
    sending.await.unwrap();
    results
}

pub(crate) fn operation(id: u64, operation: Operation) -> SessionOperation {
    SessionOperation { id, operation: Some(operation) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_has_the_messages_that_released_clients_match() {
    let assert_has = |message: &str, text: &str| assert!(message.contains(text), "{message}");
    let cluster = Cluster::of(1);
    let (sender, receiver) = mpsc::channel(1);
    let mut kv = kv(&cluster.node(1).client()).await;
    let mut responses = kv.session(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().welcome.is_some());

    // A node decodes the operation of a later release as none.
    sender.send(SessionRequest { operations: vec![SessionOperation { id: 1, operation: None }] }).await.unwrap();
    let result = responses.message().await.unwrap().unwrap().results.remove(0).result;
    let Some(Outcome::Error(error)) = result else { panic!("{result:?}") };
    assert_has(&error.message, "the operation is not put, get, ");
    assert_has(&error.message, "may be newer than this node");
    assert_eq!(error.cause(), mks_proto::v1::ErrorCause::UnknownCall);

    cluster.node(1).signal("TERM");
    assert!(responses.message().await.unwrap().unwrap().stopping);
    let ended = responses.message().await.unwrap_err();
    assert_eq!((ended.code(), ended.message()), (tonic::Code::Unavailable, "this node is stopping; ask another node"));
    assert_eq!(mks_proto::detail_of(&ended).unwrap().cause(), mks_proto::v1::ErrorCause::Stopping);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_answers_every_operation_once_under_the_clients_id() {
    const COUNT: u64 = 2_000;
    let cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    let name = |number: u64| key("", format!("session-{number}"));

    let puts = (0..COUNT).map(|i| operation(i, Operation::Put(put_request(name(i), format!("value {i}")))));
    let results = burst(&client, puts.collect()).await;
    assert_eq!(results.len() as u64, COUNT);
    for (id, result) in &results {
        assert!(matches!(result, Outcome::Written(written) if written.acks >= 2), "put {id}: {result:?}");
    }

    // Read through another node: an acknowledged write is on a quorum, independent of the stream.
    let gets = (0..=COUNT).map(|i| operation(7 * i, Operation::Get(get_request(name(i)))));
    let results = burst(&cluster.node(3).client(), gets.collect()).await;
    for (id, result) in results {
        match result {
            Outcome::Found(found) => {
                assert_eq!(found.version.unwrap().value, format!("value {}", id / 7));
            }
            Outcome::NotFound(_) => assert_eq!(id, 7 * COUNT, "only the last key was never put"),
            other => panic!("get {id}: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_operation_does_not_fail_the_others() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    let results = burst(
        &client,
        vec![
            operation(1, Operation::Put(put_request(key("", "good"), "value"))),
            operation(2, Operation::Put(put_request(key("no-such", "k"), "value"))),
            operation(3, Operation::Put(put_request(key("", vec![b'k'; 5_000]), "value"))),
            SessionOperation { id: 4, operation: None },
            operation(5, Operation::Get(get_request(key("", "absent")))),
        ],
    )
    .await;
    let reason = |id: u64| match &results[&id] {
        Outcome::Error(detail) => detail.reason.as_str(),
        Outcome::NotFound(_) => "absent",
        Outcome::Written(_) => "written",
        other => panic!("operation {id}: {other:?}"),
    };
    assert_eq!([1, 2, 3, 4, 5].map(reason), ["written", "UNKNOWN_KEYSPACE", "TOO_LARGE", "INVALID", "absent"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operations_of_a_disconnected_client_end() {
    let mut cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    for round in 0..20 {
        let (sender, receiver) = mpsc::channel(64);
        let responses = kv(&client).await.session(ReceiverStream::new(receiver)).await.unwrap();
        let put = |i: u64| operation(i, Operation::Put(put_request(key("", format!("left-{i}")), "value")));
        sender.send(SessionRequest { operations: (0..100).map(put).collect() }).await.unwrap();
        // Disconnect before reading any response.
        drop((sender, responses));
        assert!(cluster.node_mut(1).running(), "round {round}");
    }
    cluster
        .eventually("all operations of the lost sessions end", async |_| {
            client.status().await.is_ok_and(|status| status.operations == 0)
        })
        .await;
    client.put_text("after", "value").await.unwrap();
}

/// The calls and the session share a connection, as they do in most clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_outlives_calls_that_time_out_while_the_node_is_paused() {
    let cluster = Cluster::of(1);
    let (node, mut kv) = (cluster.node(1), kv(&cluster.node(1).client()).await);
    let (sender, receiver) = mpsc::channel(16);
    let mut responses = kv.session(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().welcome.is_some());

    node.signal("STOP");
    let call = |i| {
        let mut kv = kv.clone();
        let mut request = tonic::Request::new(put_request(key("", format!("paused-{i}")), "value"));
        request.set_timeout(Duration::from_millis(300));
        tokio::spawn(async move { kv.put(request).await })
    };
    let calls: Vec<_> = (0..200).map(call).collect();
    for call in calls {
        call.await.unwrap().expect_err("the node is paused");
    }
    node.signal("CONT");

    let put = operation(7, Operation::Put(put_request(key("", "after"), "value")));
    sender.send(SessionRequest { operations: vec![put] }).await.unwrap();
    let answer = responses.message().await.unwrap().expect("the session is still open");
    assert_eq!(answer.results[0].id, 7);
}
