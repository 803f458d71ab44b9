//! Tests pipelined operations in gRPC sessions.

use super::access::with_token;
use super::fake::{FakeNode, HELD, key, until};
use bytes::Bytes;
use mks_proto::v1::{
    BatchItem, BatchRequest, DeleteRequest, GetRequest, PutRequest, SessionOperation, SessionRequest, SessionResponse,
    SessionResult, session_operation::Operation, session_result,
};
use mks_runtime::kv::SESSION_WINDOW;
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Surface;
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

pub(crate) struct Client {
    requests: mpsc::Sender<SessionRequest>,
    responses: Streaming<SessionResponse>,
    window: usize,
}

impl Client {
    async fn connect(node: &FakeNode) -> Self {
        Self::with_token(node, "").await
    }

    pub(crate) async fn with_token(node: &FakeNode, token: &str) -> Self {
        let (requests, outbound) = mpsc::channel(16);
        let mut responses =
            node.kv().await.session(with_token(token, ReceiverStream::new(outbound))).await.unwrap().into_inner();
        let welcome = responses.message().await.unwrap().unwrap().welcome.unwrap();
        assert_eq!(welcome.node, 1);
        Self { requests, responses, window: welcome.window as usize }
    }

    async fn send(&self, operations: impl IntoIterator<Item = (u64, Operation)>) {
        let operation = |(id, operation)| SessionOperation { id, operation: Some(operation) };
        let operations = operations.into_iter().map(operation).collect();
        self.requests.send(SessionRequest { operations }).await.unwrap();
    }

    /// Runs one operation, and returns its result as a short string.
    pub(crate) async fn ask(&mut self, operation: Operation) -> String {
        word(&self.result_of(operation).await).1
    }

    /// Runs one operation, and returns its result.
    pub(crate) async fn result_of(&mut self, operation: Operation) -> SessionResult {
        self.send([(1, operation)]).await;
        self.results(1).await.remove(0)
    }

    /// Reads the session's responses until at least `count` operation results have arrived.
    async fn results(&mut self, count: usize) -> Vec<SessionResult> {
        let mut results = Vec::new();
        while results.len() < count {
            results.extend(self.responses.message().await.unwrap().expect("the session stays open").results);
        }
        results
    }

    async fn ending(mut self) -> Option<Status> {
        loop {
            match self.responses.message().await {
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    }
}

pub(crate) fn put(partition_key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
    Operation::Put(PutRequest { key: key(partition_key), value: value.into(), options: None })
}

pub(crate) fn get(partition_key: impl Into<Bytes>) -> Operation {
    Operation::Get(GetRequest { key: key(partition_key), options: None })
}

fn word(result: &SessionResult) -> (u64, String) {
    let word = match result.result.as_ref().unwrap() {
        session_result::Result::Written(_) => "written".into(),
        session_result::Result::Found(found) => {
            String::from_utf8(found.version.as_ref().unwrap().value.to_vec()).unwrap()
        }
        session_result::Result::Batch(batch) => format!("batch of {}", batch.results.len()),
        session_result::Result::Error(detail) => detail.reason.clone(),
        session_result::Result::NotFound(_) => "absent".into(),
        session_result::Result::Applied(_) => "applied".into(),
        session_result::Result::Transacted(_) => "committed".into(),
        session_result::Result::Ranged(page) => format!("page of {}", page.items.len()),
        session_result::Result::Viewed(viewed) => format!("viewed {:?}", viewed.answer),
    };
    (result.id, word)
}

fn words(results: &[SessionResult]) -> BTreeSet<(u64, String)> {
    results.iter().map(word).collect()
}

#[tokio::test]
async fn every_result_has_the_id_of_its_operation() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    let items = vec![BatchItem { key: key("b"), ..BatchItem::default() }; 3];
    client.send([(1, put("a", "x"))]).await;
    client.results(1).await;
    client
        .send([
            (10, get("a")),
            (20, get("nowhere")),
            (30, Operation::Delete(DeleteRequest { key: key("c"), options: None })),
            (40, Operation::Batch(BatchRequest { items, options: None })),
            (50, get("timeout")),
        ])
        .await;
    let expected =
        [(10, "x"), (20, "absent"), (30, "written"), (40, "batch of 3"), (50, "TIMEOUT")].map(|(id, w)| (id, w.into()));
    assert_eq!(words(&client.results(5).await), expected.into());
}

#[tokio::test]
async fn a_slow_operation_does_not_hold_up_the_others() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(1, put(HELD, "slow")), (2, put("fast", "v"))]).await;
    assert_eq!(client.results(1).await[0].id, 2);
    assert_eq!(node.release(), 1);
    assert_eq!(client.results(1).await[0].id, 1);
}

#[tokio::test]
async fn malformed_operations_are_answered_in_line() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(1, put("", "v")), (2, put("k", vec![0; (4 << 20) + 1])), (3, put("k", "v"))]).await;
    let expected = [(1, "INVALID"), (2, "TOO_LARGE"), (3, "written")].map(|(id, word)| (id, word.to_owned()));
    assert_eq!(words(&client.results(3).await), expected.into());
    let nothing = SessionOperation { id: 4, operation: None };
    client.requests.send(SessionRequest { operations: vec![nothing] }).await.unwrap();
    assert_eq!(word(&client.results(1).await[0]), (4, "INVALID".into()));
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 3);
    assert_eq!(node.seen().len(), 1);
}

/// A session limits the number of operations in flight, and the node must enforce that limit. The client sends too many
/// operations, both in one large message and in many small messages.
#[tokio::test]
async fn a_session_reads_no_further_than_its_window() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    assert_eq!(client.window, SESSION_WINDOW);
    let total = 2 * SESSION_WINDOW + 500;
    let requests = client.requests.clone();
    let writer = tokio::spawn(async move {
        let mut frames = vec![(0..SESSION_WINDOW + 300).collect::<Vec<_>>()];
        frames.extend((SESSION_WINDOW + 300..total).map(|id| vec![id]));
        for frame in frames {
            let operation = |id: usize| SessionOperation { id: id as u64, operation: Some(get(HELD)) };
            let operations = frame.into_iter().map(operation).collect();
            requests.send(SessionRequest { operations }).await.unwrap();
        }
    });
    let mut answered = BTreeSet::new();
    while answered.len() < total {
        let open = (total - answered.len()).min(SESSION_WINDOW);
        until("the window fills", || node.held() >= open).await;
        // Yield, so that a node that ignores `SESSION_WINDOW` has time to start too many operations and fail the test.
        tokio::task::yield_now().await;
        assert_eq!(node.held(), open);
        let released = node.release();
        answered.extend(client.results(released).await.iter().map(|result| result.id));
    }
    assert_eq!(answered, (0..total as u64).collect());
    writer.await.unwrap();
}

#[tokio::test]
async fn large_results_are_split_into_responses_that_clients_accept() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(0, put("held", vec![b'x'; 900 << 10]))]).await;
    until("the call is held", || node.held() == 1).await;
    node.release();
    client.results(1).await;
    client.send((1..=40).map(|id| (id, get(HELD)))).await;
    until("all are held", || node.held() == 40).await;
    node.release();
    // The gRPC client refuses messages above 4 MiB. So the results arrive only if the node splits them into several
    // messages.
    assert_eq!(client.results(40).await.len(), 40);
}

#[tokio::test]
async fn two_results_are_sent_separately_if_together_they_exceed_the_client_limit() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    let value = |kib: usize| vec![b'x'; kib << 10];
    client.send([(1, put("held large", value(3_500))), (2, put("held small", value(900)))]).await;
    until("both are held", || node.held() == 2).await;
    node.release();
    client.results(2).await;
    // The fake node delays both gets, and then answers them in reverse order.
    client.send([(3, get("held large")), (4, get("held small"))]).await;
    until("both are held again", || node.held() == 2).await;
    node.release();
    assert_eq!(client.results(2).await.iter().map(|result| result.id).collect::<Vec<_>>(), [4, 3]);
}

#[tokio::test]
async fn reads_above_the_memory_budget_are_refused_and_writes_are_not() {
    // The connection's memory budget fits one value of 200 KiB.
    let node = FakeNode::start_with(|handle| handle.buffer_budget = BufferBudget::new(1 << 20)).await;
    let mut client = Client::connect(&node).await;
    client.send([(0, put(HELD, vec![b'x'; 200 << 10]))]).await;
    until("the call is held", || node.held() == 1).await;
    node.release();
    client.results(1).await;
    client.send([(1, get(HELD)), (2, get(HELD)), (3, get(HELD)), (4, put(HELD, vec![b'x'; 200 << 10]))]).await;
    until("all are held", || node.held() == 4).await;
    // Let the fake node answer the four operations that it has delayed. The last operation is answered first.
    node.release();
    let short = |result: &SessionResult| {
        let (id, word) = word(result);
        (id, word.chars().take(7).collect::<String>())
    };
    let expected = [(1, "BUSY"), (2, "BUSY"), (3, "xxxxxxx"), (4, "written")].map(|(id, word)| (id, word.to_owned()));
    assert_eq!(client.results(4).await.iter().map(short).collect::<BTreeSet<_>>(), expected.into());

    client.send([(5, get(HELD))]).await;
    until("the call is held", || node.held() == 1).await;
    node.release();
    assert_eq!(short(&client.results(1).await[0]), (5, "xxxxxxx".into()), "reading a result frees its memory");
}

#[tokio::test]
async fn a_message_above_the_limit_is_refused_and_the_session_continues() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(1, put(HELD, "x"))]).await;
    until("the call is held", || node.held() == 1).await;
    let large = node.handle.limits.batch_bytes_max;
    client.send([(2, get("a")), (3, put("k", vec![0; 2 * large]))]).await;
    client.send([(4, put("k", "x"))]).await;
    let expected = [(2, "TOO_LARGE"), (3, "TOO_LARGE"), (4, "written")].map(|(id, word)| (id, word.to_owned()));
    assert_eq!(words(&client.results(3).await), expected.into());
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 1);
    node.release();
    assert_eq!(words(&client.results(1).await), [(1, "written".into())].into());
}

#[tokio::test]
async fn a_client_that_disconnects_closes_its_session() {
    let node = FakeNode::start().await;
    let client = Client::connect(&node).await;
    client.send((0..10).map(|id| (id, get(HELD)))).await;
    until("the calls are in progress", || node.held() == 10).await;
    assert_eq!(node.handle.metrics.sessions_open(), 1);
    drop(client);
    until("the session is closed", || node.handle.metrics.sessions_open() == 0).await;
    assert_eq!(node.release(), 10);
    node.kv().await.put(PutRequest { key: key("k"), value: "v".into(), options: None }).await.unwrap();
}

#[tokio::test]
async fn a_client_that_half_closes_its_session_still_gets_every_result() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send((0..5).map(|id| (id, get(HELD)))).await;
    let (closed, _) = mpsc::channel(1);
    client.requests = closed;
    until("the calls are in progress", || node.held() == 5).await;
    node.release();
    assert_eq!(client.results(5).await.len(), 5);
    assert!(client.ending().await.is_none());
}

#[tokio::test]
async fn a_stopping_node_says_so_and_ends_a_closed_session_without_an_error() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(1, put(HELD, "v"))]).await;
    until("the call is in progress", || node.held() == 1).await;
    node.stop();
    assert!(client.responses.message().await.unwrap().unwrap().stopping);
    client.send([(2, put("late", "v"))]).await;
    client.requests = mpsc::channel(1).0;
    assert_eq!(word(&client.results(1).await[0]), (2, "BUSY".into()));
    node.release();
    assert_eq!(word(&client.results(1).await[0]), (1, "written".into()));
    assert!(client.ending().await.is_none());
    node.stopped().await;
}

#[tokio::test]
async fn a_stopping_node_answers_the_operations_in_progress() {
    let node = FakeNode::start().await;
    let mut client = Client::connect(&node).await;
    client.send([(1, put(HELD, "v"))]).await;
    until("the call is in progress", || node.held() == 1).await;
    node.stop();
    node.release();
    assert_eq!(word(&client.results(1).await[0]), (1, "written".into()));
    assert_eq!(client.ending().await.unwrap().code(), Code::Unavailable);
    node.stopped().await;
}
