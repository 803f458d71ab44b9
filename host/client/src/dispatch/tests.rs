//! The failover of a client.

use super::*;
use crate::message::request::{get_request, key, put_request};
use futures_util::StreamExt as _;
use mks_proto::v1::{ApplyRequest, GetRequest};
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// The address of a node that answers health checks.
async fn node() -> String {
    counting_node().await.0
}

/// The address of a node that answers health checks, and how many connections it has accepted.
async fn counting_node() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let accepted = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&accepted);
    let incoming = TcpIncoming::from(listener).inspect(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
    });
    let (_, health) = tonic_health::server::health_reporter();
    tokio::spawn(Server::builder().add_service(health).serve_with_incoming(incoming));
    (address, accepted)
}

/// Sends a request to mock nodes. Each attempt gets the next entry of `answers`.
async fn ask(addresses: Vec<String>, retry: Retry, answers: Vec<Result<u8, Status>>) -> Result<u8, Error> {
    let answers = RefCell::new(answers.into_iter());
    let ask = |_: &str, _| {
        let answer = answers.borrow_mut().next().expect("no more nodes are asked than there are answers");
        async move { answer.map(Response::new) }
    };
    Client::new(&addresses)?.dispatch(retry, Change::Data, None, &[], ask).await
}

fn no_leader() -> Status {
    let (code, reason) = (Code::Unavailable as u32, NO_LEADER.to_owned());
    mks_proto::status_of(&ErrorDetail { code, reason, message: "no leader".into(), ..ErrorDetail::default() })
}

fn broken() -> Result<u8, Status> {
    Err(Status::unavailable("connection reset"))
}

#[test]
fn failover_and_error_classes_match_the_table_in_the_docs() {
    let page = include_str!("../../../../docs/errors.md");
    let mut reasons = 0;
    for line in page.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        if let ["", reason, _grpc, _http, retry, _meaning, _remedy, ""] = cells[..]
            && let Some(reason) = reason.strip_prefix('`')
        {
            let detail = ErrorDetail { reason: reason.trim_end_matches('`').into(), ..ErrorDetail::default() };
            // A rate-limited client must slow down, and not try every node. A restore closes all nodes alike.
            let must_wait = matches!(&*detail.reason, "RATE_LIMITED" | "RESTORING");
            let fails_over = matches!(retry, "yes" | "other node") && !must_wait;
            assert_eq!(allows_failover(&detail), fails_over, "{line}");
            let error = Error::Refused(Box::new(detail));
            assert_eq!(error.is_transient(), matches!(retry, "yes" | "other node" | "same id"), "{line}");
            let may_be_stored = matches!(retry, "same id" | "look first")
                || matches!(error.reason(), "TOO_MANY_SIBLINGS" | "OUTCOME_UNKNOWN");
            assert_eq!(error.may_have_happened(), may_be_stored, "{line}");
            reasons += 1;
        }
    }
    assert!(reasons > 30, "the table was not found");
}

#[test]
fn an_unknown_reason_is_a_final_refusal_and_a_missing_one_leaves_the_outcome_open() {
    for (reason, may_have_happened) in [("OF_A_LATER_RELEASE", false), ("", true)] {
        let error = Error::from(ErrorDetail { reason: reason.into(), ..ErrorDetail::default() });
        assert_eq!((error.may_have_happened(), error.is_transient()), (may_have_happened, false), "{reason}");
    }
}

#[tokio::test]
async fn a_request_fails_over_from_a_node_without_a_leader() {
    let addresses = vec![node().await, node().await];
    assert_eq!(ask(addresses.clone(), Retry::Write, vec![Err(no_leader()), Ok(7)]).await.unwrap(), 7);
    let error = ask(addresses, Retry::Write, vec![Err(no_leader()), Err(no_leader())]).await.unwrap_err();
    assert!(matches!(error, Error::Refused(_)) && error.reason() == NO_LEADER, "{error}");
}

#[tokio::test]
async fn a_write_whose_connection_broke_is_not_sent_to_another_node() {
    let addresses = vec![node().await, node().await];
    assert_eq!(ask(addresses.clone(), Retry::Read, vec![broken(), Ok(7)]).await.unwrap(), 7);
    let error = ask(addresses, Retry::Write, vec![broken()]).await.unwrap_err();
    assert!(matches!(error, Error::Lost { .. }) && error.to_string().contains("may have happened"), "{error}");
}

#[tokio::test]
async fn an_operation_with_a_request_id_is_retried_on_another_node() {
    let addresses = vec![node().await, node().await];
    assert_eq!(ask(addresses.clone(), Retry::Once, vec![broken(), Ok(7)]).await.unwrap(), 7);
    let error = ask(addresses, Retry::Once, vec![broken(), Err(no_leader())]).await.unwrap_err();
    assert!(matches!(error, Error::Lost { .. }), "the first node may have applied it: {error}");
}

#[test]
fn requests_can_be_sent_from_spawned_tasks() {
    fn is_send(_: impl Send) {}
    let client = Client::new(["a:1"]).unwrap();
    is_send(client.put(put_request(key("", "k"), "v")));
    is_send(client.get_siblings(get_request(key("", "k"))));
    is_send(client.apply(ApplyRequest::default()));
    is_send(client.members());
    is_send(client.add_and_get(key("", "k"), 1));
    is_send(client.update(key("", "k"), |_| "v"));
    is_send(client.lock(key("", "k"), Duration::MAX));
}

#[tokio::test(flavor = "current_thread")]
async fn nodes_that_cannot_be_reached_are_all_named() {
    // Only root could listen on port 1 of loopback, so these connections fail.
    let client = Client::new(["127.0.0.1:1", "[::1]:1"]).unwrap();
    let error = client.get(GetRequest::default()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("127.0.0.1:1: ") && text.contains("[::1]:1: "), "{text}");
}

/// The client waits 10 s for a node, and reuses a connection for 5 s.
mod real_time {
    use super::*;
    use std::time::Instant;

    #[tokio::test]
    async fn a_write_skips_a_paused_node_and_is_sent_once() {
        // A listener that never calls `accept` acts like a paused process: the kernel still completes connections.
        let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![paused.local_addr().unwrap().to_string(), node().await];
        let begun = Instant::now();
        assert_eq!(ask(addresses, Retry::Write, vec![Ok(7)]).await.unwrap(), 7);
        assert!(begun.elapsed() < Duration::from_secs(5), "it took {:?}", begun.elapsed());
    }

    #[tokio::test]
    async fn a_client_connects_when_it_is_first_used_and_again_after_a_failure() {
        let (address, accepted) = counting_node().await;
        let client = Client::new([address]).unwrap();
        let ask = async |answer: Result<u8, Status>| {
            let ask = |_: &str, _| {
                let answer = answer.clone().map(Response::new);
                async move { answer }
            };
            let answer = client.clone().dispatch(Retry::Write, Change::Data, None, &[], ask).await;
            (answer.is_ok(), accepted.load(Ordering::Relaxed))
        };
        assert_eq!(accepted.load(Ordering::Relaxed), 0);
        assert_eq!([ask(Ok(1)).await, ask(Ok(2)).await], [(true, 1), (true, 1)]);
        assert_eq!([ask(broken()).await, ask(Ok(3)).await], [(false, 1), (true, 2)]);
    }
}
