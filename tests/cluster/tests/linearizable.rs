//! Linearizable keyspaces: the histories of their keys pass an independent checker, whatever happens to the nodes, and
//! counters and stocks come out exactly.

mod checker;
mod workload;

use crate::tutorial::scale;
use mks_client::v1::admin_client::AdminClient;
use mks_client::v1::{ApplyRequest, ApplyResponse, Key, KeyspaceDefinition, RingRequest, ViewRequest, WriteOptions};
use mks_client::{Client, Error, Retry, key, request_id};
use mks_tests_cluster::{Cluster, Node, TextClient as _, WAIT_MAX, skipped};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use workload::Workload;

pub(crate) const KEYSPACE: &str = "strong";
/// How long a fault lasts at least. Another owner takes over from a silent one within this time.
const FAULT_TIME: Duration = Duration::from_millis(1_500);
/// How long the clients run at least between two faults.
const CALM_TIME: Duration = Duration::from_millis(300);

/// Creates [`KEYSPACE`], and waits until all nodes know it.
pub(crate) async fn create_keyspace(cluster: &Cluster, data_type: Option<&str>) {
    let definition = KeyspaceDefinition {
        name: KEYSPACE.into(),
        linearizable: Some(true),
        data_type: data_type.map(Into::into),
        ..KeyspaceDefinition::default()
    };
    cluster.node(1).client().create_keyspace(definition).await.unwrap();
    for client in (1..=3).map(|id| cluster.node(id).client()) {
        let serves = async |_: &Cluster| match data_type {
            None => client.get_text_in(KEYSPACE, "absent").await.is_ok(),
            Some(_) => client.view(view_request(key(KEYSPACE, "absent"))).await.is_ok(),
        };
        cluster.eventually("the keyspace is known", serves).await;
    }
}

fn view_request(key: Key) -> ViewRequest {
    ViewRequest { key: Some(key), ..ViewRequest::default() }
}

/// A client of three nodes that begins with node `first`, and retries on the others.
pub(crate) fn failover_client(cluster: &Cluster, first: u64) -> Client {
    Client::new((0..3).map(|next| cluster.node(1 + (first + next - 1) % 3).client_address().to_string())).unwrap()
}

/// Starts two clients for each of three nodes: one knows only that node, and one fails over. One more routes by the
/// ring.
async fn start_workload(cluster: &Cluster) -> Workload {
    create_keyspace(cluster, None).await;
    let mut workload = Workload::new(KEYSPACE);
    for id in 1..=3 {
        workload.add(cluster.node(id).client());
        workload.add(failover_client(cluster, id));
    }
    workload.add(failover_client(cluster, 1).discover().await.unwrap());
    workload.run_for(CALM_TIME).await;
    workload
}

/// Starts only two clients, for a test that runs long. They begin with the nodes 1 and 2.
pub(crate) async fn start_light_workload(cluster: &Cluster) -> Workload {
    create_keyspace(cluster, None).await;
    let mut workload = Workload::new(KEYSPACE);
    [1, 2].into_iter().for_each(|id| workload.add(failover_client(cluster, id)));
    workload
}

pub(crate) async fn assert_linearizable(cluster: &Cluster, workload: Workload) {
    workload.run_for(CALM_TIME).await;
    let history = workload.stop(&cluster.node(1).client()).await;
    history.assert_linearizable();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_linearizable_while_nodes_are_killed_and_paused() {
    // Two nodes have the threads of a large server.
    let mut cluster = Cluster::with_cores(&[8, 1, 8]);
    let workload = start_workload(&cluster).await;
    for id in 1..=3 {
        cluster.node_mut(id).kill();
        workload.run_for(CALM_TIME).await;
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        // The node that has missed writes is now needed for every majority.
        let next = cluster.node(1 + id % 3);
        next.signal("STOP");
        workload.run_for(FAULT_TIME).await;
        next.signal("CONT");
        workload.run_for(CALM_TIME).await;
    }
    // Promises and accepted values must also outlast all processes.
    cluster.nodes().for_each(Node::kill);
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    assert_linearizable(&cluster, workload).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_linearizable_while_links_are_cut() {
    let cluster = match Cluster::on_hosts(3, |setup| setup) {
        Ok(cluster) => cluster,
        Err(reason) => {
            let reason = format!("no network namespaces here ({reason})");
            return skipped("keys_are_linearizable_while_links_are_cut", &reason);
        }
    };
    let workload = start_workload(&cluster).await;
    // Node 3 is isolated; nodes 1 and 2 are cut apart, and compete through node 3; node 1 can only send; node 2 can
    // only receive.
    let shapes: [&[(u8, u8)]; 4] =
        [&[(1, 3), (3, 1), (2, 3), (3, 2)], &[(1, 2), (2, 1)], &[(2, 1), (3, 1)], &[(2, 1), (2, 3)]];
    for shape in shapes {
        shape.iter().for_each(|(from, to)| cluster.hosts().cut(*from, *to));
        workload.run_for(FAULT_TIME).await;
        cluster.hosts().heal();
        workload.run_for(CALM_TIME).await;
    }
    assert_linearizable(&cluster, workload).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_linearizable_while_three_nodes_become_five_and_three_again() {
    let mut cluster = Cluster::of(3);
    let mut workload = start_workload(&cluster).await;
    scale(&mut cluster, 5).await;
    (4..=5).for_each(|id| workload.add(cluster.node(id).client()));
    // Without node 2, many keys need their new owners for a majority.
    cluster.node_mut(2).kill();
    workload.run_for(FAULT_TIME).await;
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    cluster.wait_back(2).await;
    scale(&mut cluster, 3).await;
    assert_linearizable(&cluster, workload).await;
}

/// Sends an operation, and repeats it with the same request id until its outcome is known.
async fn apply(client: Client, key: Key, operation: &'static str) -> Result<ApplyResponse, Error> {
    let (mut options, begun) = (WriteOptions { request_id: request_id(), ..WriteOptions::default() }, Instant::now());
    loop {
        let (key, sent) = (Some(key.clone()), Some(options.clone()));
        match client.apply(ApplyRequest { key, operation: operation.into(), options: sent }).await {
            Err(error) if error.is_transient() && begun.elapsed() < WAIT_MAX => options.retried = true,
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn first_owner(client: &Client, key: &Key) -> u64 {
    let ask = |mut admin: AdminClient<_>| {
        let request = RingRequest { key: Some(key.clone()) };
        async move { admin.ring(request).await }
    };
    client.admin(Retry::Read, ask).await.unwrap().ranges[0].owners[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_buyers_get_exactly_ten_items_although_the_first_owner_is_killed() {
    let mut cluster = Cluster::of(3);
    create_keyspace(&cluster, Some("stock")).await;
    for sold_before_kill in [1, 4, 8] {
        let (item, client) = (key(KEYSPACE, format!("item-{sold_before_kill}")), failover_client(&cluster, 1));
        apply(client.clone(), item.clone(), "add 10").await.unwrap();
        let owner = first_owner(&client, &item).await;
        // Each answer lets one more buyer in, so that purchases are in flight at the kill, and others begin after it.
        let buyers = (0..50).map(|number| apply(failover_client(&cluster, 1 + number % 3), item.clone(), "take 1"));
        let mut buyers = Vec::from_iter(buyers).into_iter();
        let (mut buying, mut outcomes): (JoinSet<_>, _) = (buyers.by_ref().take(4).collect(), Vec::new());
        while outcomes.len() < sold_before_kill {
            outcomes.push(buying.join_next().await.unwrap().unwrap());
            buying.extend(buyers.next());
        }
        cluster.node_mut(owner).kill();
        buying.extend(buyers);
        outcomes.extend(buying.join_all().await);

        let refusals: Vec<&Error> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
        assert!(refusals.iter().all(|error| error.reason() == "OPERATION_REFUSED"), "{refusals:?}");
        // The refusal of a retry may lack the plugin's text.
        assert!(refusals.iter().any(|error| error.to_string().contains("0 left")), "{refusals:?}");
        assert_eq!(outcomes.len() - refusals.len(), 10, "{outcomes:?}");
        cluster.node_mut(owner).start();
        cluster.node_mut(owner).wait_ready();
        cluster.wait_back(owner).await;
        let left = cluster.node(owner).client().view(view_request(item)).await.unwrap();
        assert_eq!(left.unwrap().answer, "0");
    }
}

/// Which client gets its turn depends on how the threads are scheduled.
mod real_time {
    use super::*;

    /// Increments a key `count` times, and returns the values that these increments stored.
    async fn increment(client: Client, count: u64) -> Vec<u64> {
        let mut stored = Vec::new();
        for _ in 0..count {
            let mut next = 0;
            let update = client.update(key(KEYSPACE, "counter"), |current| {
                next = current.map_or(0, |text| str::from_utf8(&text).unwrap().parse::<u64>().unwrap()) + 1;
                next.to_string()
            });
            update.await.unwrap();
            stored.push(next);
        }
        stored
    }

    /// `MKS_INCREMENTS` sets the number of increments of each client.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_increments_all_count_and_no_client_starves() {
        const CLIENTS: u64 = 16;
        /// The most increments of other clients between two of one client. With equal chances, the mean is 15, and a
        /// wait of this length has a probability below 10^-8.
        const OVERTAKEN_MAX: u64 = 300;
        let each = std::env::var("MKS_INCREMENTS").map_or(40, |text| text.parse().expect("MKS_INCREMENTS is a number"));
        let cluster = Cluster::of(3);
        create_keyspace(&cluster, None).await;
        let client = |number| cluster.node(1 + number % 3).client();
        let (mut stored, begun) = (Vec::new(), Instant::now());
        for task in Vec::from_iter((0..CLIENTS).map(|number| tokio::spawn(increment(client(number), each)))) {
            stored.push(task.await.unwrap());
        }
        let total = cluster.node(1).client().get_text_in(KEYSPACE, "counter").await.unwrap().unwrap();
        assert_eq!(total, (CLIENTS * each).to_string());
        let mut all = stored.concat();
        all.sort_unstable();
        assert!(all.into_iter().eq(1..=CLIENTS * each), "each value is stored once");

        let longest_wait = |own: &Vec<u64>| own.iter().zip([&0].into_iter().chain(own)).map(|(a, b)| a - b - 1).max();
        let overtaken: Vec<u64> = stored.iter().filter_map(longest_wait).collect();
        println!(
            "{total} increments in {:.1?}; each client was overtaken at most {overtaken:?} times",
            begun.elapsed()
        );
        assert!(overtaken.iter().all(|count| *count <= OVERTAKEN_MAX), "a client starves: {overtaken:?}");
    }
}
