//! Clients that retry until a timeout, and the end of a client.

use super::mock::{MockNode, Mode};
use super::{WAIT_MAX, put, until};
use crate::{Client, Error, get_request, key};
use std::time::Duration;
use tokio::net::TcpSocket;

fn patient(node: &MockNode) -> Client {
    Client::new([&node.address]).unwrap().with_timeout(WAIT_MAX).with_attempt_timeout(WAIT_MAX)
}

#[tokio::test]
async fn a_write_keeps_its_id_over_all_rounds_once_it_may_have_happened() {
    let node = MockNode::start(Mode::Healthy).await;
    for reason in ["FORMING", "TIMEOUT", "NO_OWNER", "RATE_LIMITED", "QUORUM_LOST"] {
        node.refuse_once(reason);
    }
    patient(&node).put(put()).await.unwrap();
    let writes = node.writes();
    assert_eq!(Vec::from_iter(writes.iter().map(|write| write.retried)), [false, false, true, true, true, true]);
    assert!(writes[1..].iter().all(|write| write.request_id == writes[1].request_id));
}

#[tokio::test]
async fn rounds_end_with_an_answer_that_no_retry_changes() {
    for (reasons, reported, may_have_happened) in [
        (["NO_OWNER", "FORBIDDEN"], "FORBIDDEN", false),
        (["TIMEOUT", "FORBIDDEN"], "TIMEOUT", true),
        (["TIMEOUT", "NOT_UPGRADED"], "TIMEOUT", true),
        (["TIMEOUT", "OUTCOME_UNKNOWN"], "OUTCOME_UNKNOWN", true),
    ] {
        let node = MockNode::start(Mode::Healthy).await;
        reasons.into_iter().for_each(|reason| node.refuse_once(reason));
        let error = patient(&node).put(put()).await.unwrap_err();
        assert_eq!((error.reason(), error.may_have_happened(), node.requests()), (reported, may_have_happened, 2));
        assert_eq!(error.request_id(), may_have_happened.then_some(&node.writes()[0].request_id));
    }
}

#[tokio::test]
async fn a_read_outlasts_an_outage() {
    let node = MockNode::start(Mode::Healthy).await;
    ["TIMEOUT", "NOT_ADMITTED", "RESTORING"].into_iter().for_each(|reason| node.refuse_once(reason));
    patient(&node).get(get_request(key("", "k"))).await.unwrap();
    assert_eq!(node.requests(), 4);
}

#[tokio::test]
async fn the_timeout_ends_the_wait_for_a_silent_node() {
    for mode in [Mode::Frozen, Mode::HoldsRequests] {
        let node = MockNode::start(mode).await;
        let client = patient(&node).with_timeout(Duration::from_millis(300));
        let error = tokio::time::timeout(WAIT_MAX / 8, client.put(put())).await.unwrap().unwrap_err();
        assert!(error.may_have_happened() || node.requests() == 0, "{error}");
    }
}

#[tokio::test]
async fn a_client_that_has_never_had_an_answer_fails_at_once_if_it_is_refused() {
    // A socket that does not listen refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let client = Client::new([socket.local_addr().unwrap().to_string()]).unwrap().with_timeout(4 * WAIT_MAX);
    let failed = tokio::time::timeout(WAIT_MAX, client.discover_on_use().put(put())).await;
    assert!(matches!(failed, Ok(Err(Error::Unreachable(_)))), "{failed:?}");
}

#[tokio::test]
async fn closing_ends_running_calls_and_refuses_later_ones() {
    let node = MockNode::start(Mode::HoldsRequests).await;
    let client = patient(&node).pipelined();
    let close = async {
        until(async || node.requests() > 0).await;
        client.clone().close();
    };
    let (running, ()) = tokio::join!(client.put(put()), close);
    assert!(running.unwrap_err().may_have_happened());
    let later = client.put(put()).await.unwrap_err();
    assert_eq!((later.reason(), later.may_have_happened(), node.requests()), ("CLOSED", false, 1));
}
