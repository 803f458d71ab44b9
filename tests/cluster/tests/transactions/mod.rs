//! Transactions over several keys are whole and strictly serializable, whatever happens to the nodes.

mod bank;
mod checker;
mod costs;
mod interfaces;

use crate::backups::Shell;
use crate::inspectors::wait_latest_level;
use crate::linearizable::{KEYSPACE, create_keyspace, failover_client};
use crate::rebuilds::wait_complete;
use crate::tutorial::scale;
use bank::{Bank, TOTAL, total};
use mks_client::v1::{Key, RangeRequest};
use mks_client::{Client, Error, apply_item, key, put_item};
use mks_tests_cluster::{Cluster, DEADLINE, Node, TextClient as _, metric_sum, mks_slow, skipped};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a fault lasts at least. Others settle the transactions of a silent node within this time.
const FAULT_TIME: Duration = Duration::from_millis(2_000);
/// The transfers that are acknowledged at least between two faults.
const TRANSFERS_PER_STAGE: u64 = 10;

fn number_from(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

/// Creates [`KEYSPACE`], and waits until the cluster has transactions.
async fn prepare(cluster: &Cluster, data_type: Option<&str>) {
    create_keyspace(cluster, data_type).await;
    wait_latest_level(cluster).await;
}

async fn kill_and_pause_each_node(cluster: &mut Cluster, bank: &Bank) {
    for id in 1..=3 {
        cluster.node_mut(id).kill();
        bank.go_on(TRANSFERS_PER_STAGE).await;
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        // The node that has missed writes is now needed for a majority.
        let next = cluster.node(1 + id % 3);
        next.signal("STOP");
        tokio::time::sleep(FAULT_TIME).await;
        next.signal("CONT");
        bank.go_on(TRANSFERS_PER_STAGE).await;
    }
    cluster.nodes().for_each(Node::kill);
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    bank.go_on(TRANSFERS_PER_STAGE).await;
}

async fn cut_links(cluster: &Cluster, bank: &Bank) {
    let shapes: [&[(u8, u8)]; 3] = [&[(1, 3), (3, 1), (2, 3), (3, 2)], &[(1, 2), (2, 1)], &[(2, 1), (3, 1)]];
    for shape in shapes {
        shape.iter().for_each(|(from, to)| cluster.hosts().cut(*from, *to));
        tokio::time::sleep(FAULT_TIME).await;
        cluster.hosts().heal();
        bank.go_on(TRANSFERS_PER_STAGE).await;
    }
}

/// `MKS_TRANSFERS` repeats the kills, pauses and cuts until so many transfers are acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_are_strictly_serializable_under_kills_pauses_cuts_a_move_and_a_rebuild() {
    let mut cluster = match Cluster::empty_on_hosts(4) {
        Ok(cluster) => cluster.formed(3, |_, setup| setup),
        Err(reason) => {
            let test = "transfers_are_strictly_serializable_under_kills_pauses_cuts_a_move_and_a_rebuild";
            return skipped(test, &format!("no network namespaces here ({reason})"));
        }
    };
    prepare(&cluster, None).await;
    // Those that know only one node get unknown outcomes. The others retry through another node.
    let lone = (1..=3).map(|id| cluster.node(id).client());
    let bank = Bank::open(lone.chain((1..=3).map(|id| failover_client(&cluster, id))).collect()).await;
    scale(&mut cluster, 4).await;
    let rebuilt = mks_slow(&["--addr", &cluster.addresses(), "node", "rebuild", "2", "--wait"]);
    assert_eq!(rebuilt.status, 0, "{rebuilt:?}");
    wait_complete(&cluster, 2).await;
    let goal = bank.transfers().max(number_from("MKS_TRANSFERS", 0));
    while bank.transfers() <= goal {
        kill_and_pause_each_node(&mut cluster, &bank).await;
        cut_links(&cluster, &bank).await;
        bank.go_on(goal / 8).await;
    }
    bank.close(&cluster.node(1).client()).await;
}

/// `MKS_BACKUPS` sets the number of backups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_backup_during_transfers_restores_the_total_and_fails_no_transfer() {
    let (mut shell, cluster) = (Shell::new(), crate::backups::cluster(3, 3, |setup| setup));
    shell.connect(&cluster);
    prepare(&cluster, None).await;
    let bank = Bank::open((1..=3).map(|id| cluster.node(id).client()).collect()).await;
    let backups = 1..=number_from("MKS_BACKUPS", 2);
    for number in backups.clone() {
        bank.go_on(TRANSFERS_PER_STAGE).await;
        // At this rate, transfers commit between any two partitions.
        shell.succeeds(&format!("mks backup create b{number} $TO_REPO --keyspace {KEYSPACE} --rate 1KiB"));
    }
    let client = cluster.node(1).client();
    assert_eq!(bank.close(&client).await, [].into());
    for number in backups {
        shell.succeeds(&format!("mks restore b{number} $REPO --as copy-{number}"));
        assert_eq!(total(&client, &format!("copy-{number}")).await, TOTAL, "backup {number}");
    }
}

/// The keys of this many transactions are the sort keys of two partition keys.
const PAIRS: usize = 64;
const SIDES: [&str; 2] = ["left", "right"];

/// Stores the same number in both keys of a pair, again and again, until the node is gone.
async fn write_pair(client: Client, pair: usize, round: u64) {
    let item = |side, count| put_item(Key { sort_key: pair.to_string().into(), ..key(KEYSPACE, side) }, count);
    for count in 0.. {
        if client.transact(SIDES.map(|side| item(side, format!("{round}.{count}"))).into()).await.is_err() {
            return;
        }
    }
}

async fn read_side(client: &Client, side: &'static str) -> HashMap<bytes::Bytes, bytes::Bytes> {
    let range = client.range(RangeRequest { key: Some(key(KEYSPACE, side)), ..RangeRequest::default() }).await;
    range.unwrap().items.into_iter().map(|item| (item.sort_key, item.record.unwrap().version.unwrap().value)).collect()
}

/// Among so many running transactions, the kill meets each step. The tests of the logic kill at each message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_become_whole_without_a_get_after_the_coordinator_is_killed() {
    let mut cluster = Cluster::of(3);
    prepare(&cluster, None).await;
    let (reader, mut longest) = (cluster.node(1).client(), Duration::ZERO);
    for round in 0..number_from("MKS_KILLS", 1) {
        let writers: JoinSet<()> = (0..PAIRS).map(|pair| write_pair(cluster.node(3).client(), pair, round)).collect();
        let is_torn = async |_: &Cluster| {
            let (left, right) = (read_side(&reader, SIDES[0]).await, read_side(&reader, SIDES[1]).await);
            right.len() == PAIRS && left != right
        };
        cluster.eventually("transactions run", is_torn).await;
        cluster.node_mut(3).kill();
        let killed = Instant::now();
        drop(writers);
        let is_whole = async |_: &Cluster| read_side(&reader, SIDES[0]).await == read_side(&reader, SIDES[1]).await;
        cluster.eventually("the ranges are whole", is_whole).await;
        longest = longest.max(killed.elapsed());
        cluster.node_mut(3).start();
        cluster.node_mut(3).wait_ready();
    }
    let settled: f64 =
        (1..=2).map(|id| metric_sum(&cluster.node(id).metrics(), "mks_transaction_settlements_total", &[])).sum();
    println!("the ranges were whole at most {longest:.1?} after a kill; other nodes settled {settled} attempts");
}

/// Moves one unit between the keys `a` and `b`, in the direction that depends on the client.
async fn move_by_function(client: &Client, names: [&'static str; 2]) -> Result<(), Error> {
    let moved = client.transaction(async |txn| {
        for (name, amount) in names.into_iter().zip([-1, 1]) {
            let current = txn.get(key(KEYSPACE, name)).await?;
            let balance = current.map_or(0, |version| str::from_utf8(&version.value).unwrap().parse::<i64>().unwrap());
            txn.put(key(KEYSPACE, name), (balance + amount).to_string())?;
        }
        Ok(())
    });
    moved.await
}

/// Lets 48 clients run a transaction on the same two keys, `MKS_INCREMENTS` times each. A third of them name the keys
/// in the other order. Returns how many more transactions have named `a` first.
async fn compete<F>(cluster: &Cluster, transact: impl Fn(Client, [&'static str; 2]) -> F + Copy + Send + 'static) -> u64
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    const CLIENTS: u64 = 48;
    let (each, begun) = (number_from("MKS_INCREMENTS", 2), Instant::now());
    let run = |number: u64| {
        let client = failover_client(cluster, 1 + number % 3).with_deadline(DEADLINE);
        let names = if number < CLIENTS / 3 { ["b", "a"] } else { ["a", "b"] };
        async move {
            for _ in 0..each {
                transact(client.clone(), names).await.unwrap();
            }
        }
    };
    (0..CLIENTS).map(run).collect::<JoinSet<_>>().join_all().await;
    println!("{:.0} commits a second", (CLIENTS * each) as f64 / begun.elapsed().as_secs_f64());
    CLIENTS / 3 * each
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_of_48_clients_commit_functions_on_two_keys() {
    let cluster = Cluster::of(3);
    prepare(&cluster, None).await;
    let moved = compete(&cluster, async |client, names| move_by_function(&client, names).await).await;
    let client = cluster.node(1).client();
    assert_eq!(client.get_text_in(KEYSPACE, "a").await.unwrap(), Some(format!("-{moved}")));
    assert_eq!(client.get_text_in(KEYSPACE, "b").await.unwrap(), Some(format!("{moved}")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_of_48_clients_commit_operations_on_two_keys() {
    let cluster = Cluster::of(3);
    prepare(&cluster, Some("pn-counter")).await;
    let operate = async |client: Client, [from, to]: [&'static str; 2]| {
        let items = vec![apply_item(key(KEYSPACE, from), "sub 1"), apply_item(key(KEYSPACE, to), "add 1")];
        client.transact(items).await.map(drop)
    };
    let moved = compete(&cluster, operate).await;
    let mut shell = Shell::new();
    shell.connect(&cluster);
    let counters = shell.succeeds(&format!("for name in a b; do mks counter get $name -k {KEYSPACE}; done"));
    assert_eq!(counters, format!("-{moved}\n{moved}"));
}
