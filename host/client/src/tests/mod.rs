//! Clients beside a slow node. A slow mock never answers, so no test measures a time.

mod mock;
mod retries;
mod overload;
mod pipelines;
mod timeouts;
mod many;
mod transactions;

use crate::choice::Needs;
use crate::transport::link::Link;
use crate::transport::routes::{KeyspaceKind, Placement, Routes};
use crate::{Client, get_request, if_absent, key, put_if_request, put_request, request_id};
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyKeepingTtlRequest, ApplyRequest, GetManyRequest, PutRequest, RangeRequest, RingRange,
    RingResponse, ViewRequest, WriteOptions,
};
use mock::{MockNode, Mode};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// No busy machine reaches this time.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs `test` with two nodes in these modes: once with a client that routes by the ring, and once without.
async fn with_both_clients(modes: [Mode; 2], test: impl AsyncFn(Client, [MockNode; 2])) {
    let run = async |has_ring: bool| {
        let nodes = [MockNode::start(modes[0]).await, MockNode::start(modes[1]).await];
        let mut client = Client::new(nodes.iter().map(|node| &node.address)).unwrap().with_deadline(2 * WAIT_MAX);
        client.routes = has_ring.then(|| watch::channel(Arc::new(routes_of(&client))).1);
        assert!(timeout(WAIT_MAX, test(client, nodes)).await.is_ok(), "the test hangs; has_ring: {has_ring}");
    };
    tokio::join!(run(false), run(true));
}

/// A ring in which both nodes own all keys.
fn routes_of(client: &Client) -> Routes {
    let link = |address: &String| Link::new(address, &client.dialer, false).unwrap();
    let ranges = vec![RingRange { owners: vec![1, 2], ..RingRange::default() }];
    Routes {
        addresses: client.addresses().to_vec(),
        ring: RingResponse { partitions: 1, ranges, ..RingResponse::default() },
        keyspaces: [("default".to_owned(), Placement { id: 1, copies: 2, kind: KeyspaceKind::Plain })].into(),
        links: (1..).zip(client.addresses().iter().map(link)).collect(),
        ..Routes::default()
    }
}

async fn until(holds: impl AsyncFn() -> bool) {
    while !holds().await {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the client ranks both nodes, and `node` first.
async fn until_first(client: &Client, node: &MockNode) {
    let routes = client.routes();
    let needs = Needs { caller_id: Some(b"unsent"), ..Needs::default() };
    until(
        async || matches!(client.choose(routes.as_deref(), needs).await[..], [best, _] if best.address == node.address),
    )
    .await;
}

fn put() -> PutRequest {
    put_request(key("", "k"), "v")
}

#[tokio::test]
async fn a_node_that_is_far_from_its_peers_loses_its_place() {
    with_both_clients([Mode::FarFromPeers, Mode::Healthy], async |client, [_, near]| until_first(&client, &near).await)
        .await;
}

#[tokio::test]
async fn a_node_that_is_ready_again_gets_its_place_back_without_a_request() {
    with_both_clients([Mode::NotReady, Mode::Healthy], async |client, [first, second]| {
        until_first(&client, &second).await;
        first.set(Mode::Healthy);
        until_first(&client, &first).await;
        assert_eq!(first.requests(), 0);
    })
    .await;
}

#[tokio::test]
async fn requests_move_on_from_a_node_that_is_cut_off() {
    with_both_clients([Mode::Refuses("NO_OWNER"), Mode::Healthy], async |client, [_, healthy]| {
        client.put(put()).await.unwrap();
        client.put_if(put_if_request(key("", "k"), "v", if_absent())).await.unwrap();
        assert_eq!(healthy.requests(), 2);
        client.get(get_request(key("", "k"))).await.unwrap();
    })
    .await;
}

/// A node that answers no probe within 1 s is down.
mod real_time {
    use super::*;

    #[tokio::test]
    async fn no_write_goes_to_a_frozen_node() {
        with_both_clients([Mode::Frozen, Mode::Healthy], async |client, [frozen, healthy]| {
            for _ in 0..3 {
                client.put(put()).await.unwrap();
            }
            assert_eq!([frozen.requests(), healthy.requests()], [0, 3]);
        })
        .await;
    }

    #[tokio::test]
    async fn a_late_read_is_answered_by_the_second_node() {
        with_both_clients([Mode::HoldsRequests, Mode::NotReady], async |client, [first, second]| {
            until_first(&client, &first).await;
            client.get(get_request(key("", "k"))).await.unwrap();
            client.view(ViewRequest { key: Some(key("", "k")), ..ViewRequest::default() }).await.unwrap();
            client.range(RangeRequest { key: Some(key("", "k")), ..RangeRequest::default() }).await.unwrap();
            client.get_many(GetManyRequest { keys: vec![key("", "k")], options: None }).await.unwrap();
            assert_eq!(second.requests(), 4);
        })
        .await;
    }

    #[tokio::test]
    async fn a_retry_goes_to_the_node_that_saw_its_id() {
        with_both_clients([Mode::NotReady, Mode::Healthy], async |client, [first, second]| {
            let options = Some(WriteOptions { request_id: request_id(), ..WriteOptions::default() });
            let request = PutRequest { options, ..put() };
            until_first(&client, &second).await;
            client.put(request.clone()).await.unwrap();
            first.set(Mode::Healthy);
            second.set(Mode::NotReady);
            until_first(&client, &first).await;
            client.put(request).await.unwrap();
            assert_eq!([first.requests(), second.requests()], [0, 2]);
        })
        .await;
    }
}

mod regions {
    use super::*;
    use crate::ALL_REGIONS;
    use crate::transport::region::Home;
    use mks_proto::v1::{ApplyRequest, GetRequest, ReadOptions};

    /// A client that has learned the region "eu", with the sender of its routes.
    fn client_in_eu(nodes: &[&MockNode]) -> (Client, watch::Sender<Arc<Routes>>) {
        let mut client = Client::new(nodes.iter().map(|node| &node.address)).unwrap();
        let home = Home { name: "eu".into(), ..Home::default() };
        let (sender, receiver) = watch::channel(Arc::new(Routes { home, ..routes_of(&client) }));
        client.routes = Some(receiver);
        (client, sender)
    }

    fn operation(options: WriteOptions) -> ApplyRequest {
        ApplyRequest { key: Some(key("", "k")), options: Some(options), ..ApplyRequest::default() }
    }

    #[tokio::test]
    async fn a_request_names_the_region_of_its_client_unless_it_names_another() {
        let node = MockNode::start(Mode::Healthy).await;
        let (client, _routes) = client_in_eu(&[&node]);
        let options = Some(ReadOptions { region: ALL_REGIONS.into(), ..ReadOptions::default() });
        client.put(put()).await.unwrap();
        client.get(get_request(key("", "k"))).await.unwrap();
        client.get(GetRequest { options, ..get_request(key("", "k")) }).await.unwrap();
        client.with_region("us").unwrap().put(put()).await.unwrap();
        Client::new([&node.address]).unwrap().put(put()).await.unwrap();
        assert_eq!(node.regions(), ["eu", "eu", "all", "us", ""]);
    }

    #[tokio::test]
    async fn a_request_is_repeated_in_the_next_region_if_that_of_its_client_was_removed() {
        let node = MockNode::start(Mode::LacksRegion("eu")).await;
        let (client, routes) = client_in_eu(&[&node]);
        let refresh = async {
            until(async || node.requests() > 0).await;
            routes.send_modify(|routes| Arc::make_mut(routes).home.name = "us".into());
        };
        let (written, ()) = tokio::join!(client.put(put()), refresh);
        written.unwrap();
        let named = operation(WriteOptions { region: "eu".into(), ..WriteOptions::default() });
        assert_eq!(client.apply(named).await.unwrap_err().reason(), "INVALID");
        assert_eq!(node.regions(), ["eu", "us", "eu"]);
    }

    #[test]
    fn a_client_cannot_stay_in_all_regions() {
        let error = Client::new(["a:1"]).unwrap().with_region(ALL_REGIONS).unwrap_err();
        assert!(error.to_string().contains("stays in one region"), "{error}");
    }

    #[tokio::test]
    async fn all_attempts_of_a_write_name_the_same_region() {
        let nodes = [MockNode::start(Mode::HoldsRequests).await, MockNode::start(Mode::HoldsRequests).await];
        let (client, routes) = client_in_eu(&[&nodes[0], &nodes[1]]);
        let change_region = async {
            until(async || nodes.iter().any(|node| node.requests() > 0)).await;
            routes.send_modify(|routes| Arc::make_mut(routes).home.name = "us".into());
            for node in &nodes {
                node.set(Mode::Stopping);
            }
        };
        let (applied, ()) = tokio::join!(client.apply(operation(WriteOptions::default())), change_region);
        assert_eq!(applied.unwrap_err().reason(), "BUSY");
        assert_eq!(nodes.map(|node| node.regions()), [["eu"], ["eu"]]);
    }

    #[tokio::test]
    async fn a_retry_of_the_caller_names_no_region_if_an_earlier_attempt_may_have_gone_elsewhere() {
        let node = MockNode::start(Mode::Healthy).await;
        let (client, _routes) = client_in_eu(&[&node]);
        let (own, foreign) = (request_id(), request_id());
        for (id, retried) in [(&own, false), (&own, true), (&foreign, true)] {
            let options = WriteOptions { request_id: id.clone(), retried, ..WriteOptions::default() };
            client.apply(operation(options)).await.unwrap();
        }
        assert_eq!(node.regions(), ["eu", "eu", ""]);
    }

    #[tokio::test]
    async fn a_client_asks_no_seed_outside_its_region_and_says_so() {
        let (near, far) = (MockNode::start(Mode::Stopping).await, MockNode::start(Mode::Healthy).await);
        let mut client = Client::new([&far.address, &near.address]).unwrap();
        client.routes = client_in_eu(&[&near]).0.routes;
        let read = client.get(get_request(key("", "k"))).await.unwrap_err();
        let write = client.put_if(put_if_request(key("", "k"), "v", if_absent())).await.unwrap_err();
        for error in [read, write] {
            assert!(error.to_string().contains("region \"eu\": none of its nodes"), "{error}");
        }
        assert_eq!(far.requests(), 0);
    }
}

#[tokio::test]
async fn an_answer_from_a_keyspace_without_revisions_is_an_error() {
    with_both_clients([Mode::Healthy; 2], async |client, _| {
        let apply = Some(ApplyRequest { key: Some(key("", "k")), operation: "add".into(), options: None });
        let hit = |question| ApplyKeepingTtlRequest { apply: apply.clone(), condition: None, question };
        let asking = ApplyAndViewRequest { apply: apply.clone(), question: "".into() };
        for result in [client.apply_and_view(asking).await, client.apply_keeping_ttl(hit(Some("".into()))).await] {
            let error = result.unwrap_err();
            assert!(error.may_have_happened() && error.to_string().contains("not linearizable"), "{error}");
        }
        client.apply_keeping_ttl(hit(None)).await.unwrap();
    })
    .await;
}
