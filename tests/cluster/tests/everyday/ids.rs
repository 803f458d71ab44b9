//! Clients draw ids from one linearizable counter while nodes are killed and paused.

use super::{create, settings};
use mks_client::{Client, key};
use mks_tests_cluster::{Cluster, DEADLINE, Pauses};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

const CLIENTS: usize = 16;

#[derive(Default)]
struct Draws {
    ids: Vec<i128>,
    /// The reasons of the failed draws that may have counted.
    unknown: Vec<String>,
    is_over: bool,
}

async fn draw(client: Client, draws: Arc<Mutex<Draws>>) {
    let mut last = 0;
    while !draws.lock().is_over {
        match client.add_and_get(key("ids", "order"), 1).await {
            Ok(id) => {
                assert!(id > last, "a client got {id} after {last}");
                last = id;
                draws.lock().ids.push(id);
            }
            Err(error) if error.may_have_happened() => draws.lock().unknown.push(error.reason().to_owned()),
            Err(error) => {
                assert!(error.is_transient(), "{error}");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Draws at least `count` ids. In each round, every node is paused once and killed once.
async fn assert_unique(count: usize, rounds: usize) {
    let mut cluster = Cluster::of(3);
    create(&cluster, settings("ids", Some("pn-counter"), true)).await;
    let draws = Arc::new(Mutex::new(Draws::default()));
    let mut clients = JoinSet::new();
    let mut addresses: Vec<_> = cluster.addresses().split(',').map(str::to_owned).collect();
    for number in 0..CLIENTS {
        addresses.rotate_left(1);
        let client = Client::new(&addresses).unwrap().with_deadline(DEADLINE);
        let client = if number % 2 == 0 { client.discover().await.unwrap() } else { client };
        clients.spawn(draw(client, Arc::clone(&draws)));
    }
    let victims = [1, 2, 3].repeat(rounds);
    let ids_per_step = count.div_ceil(3 * victims.len());
    let step = async |cluster: &Cluster| {
        let goal = draws.lock().ids.len() + ids_per_step;
        cluster.eventually("the clients draw further ids", async |_| draws.lock().ids.len() >= goal).await;
    };
    for victim in victims {
        let pause = Pauses::endless(cluster.node(victim).pid());
        step(&cluster).await;
        drop(pause);
        step(&cluster).await;
        cluster.node_mut(victim).kill();
        step(&cluster).await;
        cluster.node_mut(victim).start();
        cluster.node_mut(victim).wait_ready();
        cluster.wait_back(victim).await;
    }
    draws.lock().is_over = true;
    clients.join_all().await;

    let Draws { mut ids, unknown, .. } = std::mem::take(&mut *draws.lock());
    ids.sort_unstable();
    assert_eq!(ids.windows(2).find(|pair| pair[0] == pair[1]), None, "an id was given twice");
    let skipped = usize::try_from(*ids.last().unwrap()).unwrap() - ids.len();
    println!("{} ids, {skipped} skipped; {} draws with an unknown outcome: {unknown:?}", ids.len(), unknown.len());
    assert!(skipped <= unknown.len(), "a draw has counted twice, or in spite of a definite error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_id_is_given_twice_while_nodes_are_killed_and_paused() {
    assert_unique(300, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn none_of_ten_thousand_ids_is_given_twice() {
    assert_unique(10_000, 3).await;
}

/// Draws 10,000 ids at once, through one client with its default settings. `victim` is killed after the first third.
async fn assert_burst_counts_once(victim: Option<u64>) {
    const CALLS: usize = 10_000;
    let mut cluster = Cluster::of(3);
    create(&cluster, settings("ids", Some("pn-counter"), true)).await;
    let client = Client::new(cluster.addresses().split(',')).unwrap();
    let call = |client: Client| async move { client.add_and_get(key("ids", "order"), 1).await };
    let mut calls: JoinSet<_> = (0..CALLS).map(|_| call(client.clone())).collect();
    let (mut ids, mut unknown) = (BTreeSet::new(), 0);
    while let Some(outcome) = calls.join_next().await {
        match outcome.unwrap() {
            Ok(id) => assert!(ids.insert(id), "{id} was given twice"),
            Err(error) if victim.is_some() => unknown += usize::from(error.may_have_happened()),
            Err(error) => panic!("{error}"),
        }
        if let Some(victim) = victim
            && calls.len() == CALLS - CALLS / 3
        {
            cluster.node_mut(victim).kill();
        }
    }
    let count = usize::try_from(call(client).await.unwrap()).unwrap() - 1;
    println!("{} ids, {unknown} draws with an unknown outcome, and the count {count}", ids.len());
    assert!((ids.len()..=ids.len() + unknown).contains(&count));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute"]
async fn each_of_ten_thousand_draws_at_once_counts_once() {
    for victim in [None, Some(1), Some(2), Some(3)] {
        assert_burst_counts_once(victim).await;
    }
}
