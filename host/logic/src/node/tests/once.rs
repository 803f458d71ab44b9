//! Tests that a write in a plain keyspace takes effect at most once, and that a batch keeps the order of a key.

use crate::cluster::LEVEL;
use crate::coordinator::retry::uuid_v7;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use crate::testing::{FIRST, key};
use bytes::Bytes;

fn put(value: &'static str) -> Request {
    Request::new(Operation::Put { key: key("k"), value: value.into() })
}

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(&Limits::default());
    cluster.state.level = LEVEL;
    cluster.publish_state();
    // An owner that has just restarted grants no claim.
    cluster.advance(30_000);
    cluster.delivered = 0;
    cluster
}

/// A cluster, and the first attempt of a put whose client's clock is `ahead_ms` ahead.
fn first_attempt(ahead_ms: i64) -> (TestCluster, Request) {
    let cluster = cluster();
    let request_id = Some(uuid_v7(cluster.now.wall_ms.saturating_add_signed(ahead_ms), 7));
    (cluster, Request { request_id, ..put("first") })
}

fn retry_of(first: &Request) -> Request {
    Request { retried: true, ..first.clone() }
}

/// Sends a request, and returns its reply with the milliseconds that it has taken.
fn wait_for(cluster: &mut TestCluster, node: u64, request: Request) -> (Reply, u64) {
    let began_ms = cluster.now.wall_ms;
    cluster.feed(NodeId(node), Input::Client { ticket: Ticket(1), request });
    cluster.deliver();
    while cluster.replies.is_empty() {
        cluster.advance(100);
    }
    (cluster.replies.remove(0).1, cluster.now.wall_ms - began_ms)
}

fn values(cluster: &TestCluster) -> [Option<Bytes>; 3] {
    [1, 2, 3].map(|node| cluster.disk(node).record(&key("k")).last_write().and_then(|last| last.value.clone()))
}

fn all(value: &'static str) -> [Option<Bytes>; 3] {
    [(); 3].map(|()| Some(value.into()))
}

#[test]
fn a_prompt_first_attempt_sends_no_further_message() {
    let (mut cluster, first) = first_attempt(0);
    cluster.run(1, put("without an id")).unwrap();
    let messages = cluster.delivered;
    cluster.run(1, first).unwrap();
    assert_eq!(cluster.delivered, 2 * messages);
}

#[test]
fn a_retry_through_another_node_succeeds_unless_the_key_has_changed() {
    let (mut cluster, first) = first_attempt(0);
    cluster.run(1, first.clone()).unwrap();
    assert!(matches!(wait_for(&mut cluster, 2, retry_of(&first)), (Ok(_), 2_500)));
    cluster.run(3, Request::new(Operation::Delete { key: key("k") })).unwrap();
    assert_eq!(wait_for(&mut cluster, 2, retry_of(&first)), (Err(OpError::Overtaken), 0));
    assert_eq!(values(&cluster), [None, None, None]);
}

#[test]
fn a_first_attempt_that_arrives_after_its_retry_replaces_no_later_write() {
    for late_ms in [0, 3_000, 60_000] {
        let (mut cluster, first) = first_attempt(0);
        wait_for(&mut cluster, 2, retry_of(&first)).0.unwrap();
        assert_eq!(values(&cluster), all("first"));
        cluster.run(3, put("later")).unwrap();
        cluster.advance(late_ms);
        assert!(wait_for(&mut cluster, 1, first).0.is_err());
        assert_eq!(values(&cluster), all("later"));
    }
}

#[test]
fn the_node_of_a_first_attempt_finishes_it_at_once_with_any_id_and_in_a_later_epoch() {
    let mut cluster = cluster();
    let request = Request { request_id: Some(5), ttl_ms: Some(60_000), deadline_ms: Some(100), ..put("first") };
    cluster.cut_after = 0;
    assert!(matches!(wait_for(&mut cluster, 1, request.clone()).0, Err(OpError::Timeout { acks: 1, .. })));
    cluster.cut_after = usize::MAX;
    cluster.state.epoch.0 += 2;
    cluster.publish_state();
    assert_eq!(cluster.run(2, retry_of(&request)), Err(OpError::Overtaken));
    let expires_ms = cluster.now.wall_ms + 60_000;
    cluster.run(1, request).unwrap();
    assert_eq!(values(&cluster), all("first"));
    assert_eq!(cluster.disk(3).record(&key("k")).versions()[0].expires_ms, expires_ms);
}

#[test]
fn no_write_is_acknowledged_below_a_first_attempt_that_its_retry_has_not_seen() {
    let (mut cluster, first) = first_attempt(0);
    cluster.cut_after = 0;
    wait_for(&mut cluster, 1, Request { deadline_ms: Some(100), ..first.clone() }).0.unwrap_err();
    cluster.cut_after = usize::MAX;
    cluster.feed(NodeId(2), Input::Link { peer: NodeId(1), up: false });
    wait_for(&mut cluster, 2, retry_of(&first)).0.unwrap();
    let second = Request { request_id: Some(uuid_v7(cluster.now.wall_ms, 8)), ..put("second") };
    assert_eq!(wait_for(&mut cluster, 2, retry_of(&second)).0, Err(OpError::Overtaken));
}

#[test]
fn a_retry_overwrites_what_its_client_has_seen() {
    let (mut cluster, first) = first_attempt(0);
    let Ok(Answer::Written { written, .. }) = cluster.run(1, put("earlier")) else { panic!("the put fails") };
    assert_eq!(wait_for(&mut cluster, 2, retry_of(&first)).0, Err(OpError::Overtaken));
    wait_for(&mut cluster, 2, Request { last_seen: Some(written), ..retry_of(&first) }).0.unwrap();
    assert_eq!(values(&cluster), all("first"));
}

#[test]
fn only_one_of_the_attempts_that_may_be_the_first_overwrites_a_busy_key() {
    let (mut cluster, first) = first_attempt(0);
    let unsure = Request { may_be_first: true, ..retry_of(&first) };
    cluster.run(3, put("earlier")).unwrap();
    cluster.run(1, unsure.clone()).unwrap();
    assert_eq!(values(&cluster), all("first"));
    cluster.run(3, put("later")).unwrap();
    assert_eq!(wait_for(&mut cluster, 2, unsure).0, Err(OpError::Overtaken));
    assert_eq!(values(&cluster), all("later"));
}

/// An attempt over HTTP, with a new id.
fn unsure(cluster: &TestCluster, value: &'static str, ahead_ms: u64) -> Request {
    let request_id = Some(uuid_v7(cluster.now.wall_ms + ahead_ms, 9));
    Request { request_id, retried: true, may_be_first: true, deadline_ms: Some(5_000), ..put(value) }
}

#[test]
fn owners_grant_new_ids_a_second_after_their_restart_and_none_before_its_time() {
    let mut cluster = cluster();
    cluster.run(1, put("earlier")).unwrap();
    [1, 2, 3].into_iter().for_each(|node| cluster.restart(node, &Limits::default()));
    cluster.advance(1_100);
    for (ahead_ms, waits_ms) in [(0, 0), (3_000, 2_500)] {
        let request = unsure(&cluster, "new", ahead_ms);
        let (reply, waited_ms) = wait_for(&mut cluster, 1, request);
        assert_eq!((reply.err(), waited_ms), (None, waits_ms));
    }
}

#[test]
fn a_client_with_a_slow_clock_learns_the_time_if_its_id_is_older_than_the_restart_of_the_owners() {
    let (mut cluster, first) = first_attempt(-8_000);
    [1, 2, 3].into_iter().for_each(|node| cluster.restart(node, &Limits::default()));
    cluster.run(1, put("earlier")).unwrap();
    let now_ms = cluster.now.wall_ms;
    assert_eq!(cluster.run(1, first.clone()), Err(OpError::ClientClock { now_ms }));
    assert_eq!(values(&cluster), all("earlier"));
    cluster.run(1, Request { request_id: Some(uuid_v7(now_ms, 8)), ..first }).unwrap();
    assert_eq!(values(&cluster), all("first"));
}

#[test]
fn the_unmarked_repeat_of_a_late_attempt_is_a_retry() {
    let (mut cluster, first) = first_attempt(-3_000);
    cluster.run(1, first.clone()).unwrap();
    cluster.run(3, put("later")).unwrap();
    assert_eq!(wait_for(&mut cluster, 2, first).0, Err(OpError::Overtaken));
    assert_eq!(values(&cluster), all("later"));
}

#[test]
fn a_claim_needs_no_more_owners_than_its_write() {
    let mut cluster = cluster();
    for peer in [2, 3].map(NodeId) {
        cluster.feed(NodeId(1), Input::Link { peer, up: false });
    }
    cluster.cut_after = 0;
    cluster.run(1, Request { quorum: Some(1), ..unsure(&cluster, "alone", 0) }).unwrap();
}

#[test]
fn a_first_attempt_is_refused_if_its_id_is_more_than_ten_seconds_from_the_clock() {
    for (ahead_ms, is_taken) in [(-300_000, false), (-9_000, true), (9_000, true), (300_000, false)] {
        let (mut cluster, first) = first_attempt(ahead_ms);
        cluster.run(2, put("earlier")).unwrap();
        let refusal = (!is_taken).then_some(OpError::ClientClock { now_ms: cluster.now.wall_ms });
        assert_eq!(cluster.run(1, first).err(), refusal);
        assert_eq!(values(&cluster), all(if is_taken { "first" } else { "earlier" }));
    }
}

#[test]
fn a_client_cannot_move_the_clock_by_what_it_claims_to_have_seen() {
    let (mut cluster, first) = first_attempt(0);
    let last_seen = Some(Hlc::from_ms(cluster.now.wall_ms + 60_000));
    assert!(matches!(cluster.run(1, Request { last_seen, ..first }), Err(OpError::ClientClock { .. })));
}

#[test]
fn the_items_of_one_key_apply_in_their_order_however_many_they_are() {
    for key in [key("k"), Key { keyspace: FIRST, ..key("k") }] {
        let item = |value| Item { key: key.clone(), value, context: None, expires_ms: None, condition: None };
        let items = (0..1_000).map(|at| item((at % 2 == 1).then(|| Bytes::from(at.to_string())))).collect();
        let mut cluster = cluster();
        let reply = cluster.run(1, Request::new(Operation::Batch { items }));
        let Ok(Answer::Batch { replies }) = reply else { panic!("{reply:?}") };
        let written =
            |reply: &Reply| if let Ok(Answer::Written { written, .. }) = reply { Some(*written) } else { None };
        let timestamps: Option<Vec<Hlc>> = replies.iter().map(written).collect();
        assert!(timestamps.is_some_and(|all| all.len() == 1_000 && all.is_sorted()));
    }
}

#[test]
fn a_retry_tells_a_client_that_may_not_read_nothing_about_its_guess() {
    let (mut cluster, first) = first_attempt(0);
    cluster.run(1, put("secret")).unwrap();
    for guess in ["secret", "wrong"] {
        let retry = Request { is_write_only: true, operation: put(guess).operation, ..retry_of(&first) };
        assert_eq!(wait_for(&mut cluster, 2, retry).0, Err(OpError::Overtaken));
    }
}
