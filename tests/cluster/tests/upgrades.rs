//! `kill -9` at random moments while a resolver is installed, activated, rolled back and removed.
//!
//! Each epoch must have exactly one resolver. All nodes report the same plugin for an epoch, each owner calls only that
//! plugin, and all owners converge.

use crate::kills::records;
use crate::plugin_lifecycle::{ask, built, done, install, wait_resolver};
use mks_client::{Channel, Client, Retry, get_request, key, put_request};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    GetRequest, ListKeyspacesRequest, ListPluginsRequest, Plugin, PutRequest, ReadOptions, WriteOptions,
};
use mks_tests_cluster::{Cluster, Node, TextClient as _, mks_at, mks_repair, skipped, text};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The number of rounds with kills. `MKS_UPGRADE_ROUNDS` overrides it.
const ROUNDS: usize = 8;
/// The number of keys that the background writers use.
const KEYS: u64 = 30;
/// The pause of a background writer between two puts, which leaves CPU time for other tests.
const PAUSE: Duration = Duration::from_millis(20);
/// Keeps the biggest value.
const BIGGEST: &str = "biggest@0.1.0";
/// Keeps the smallest value, so the winner shows which resolver ran.
const SMALLEST: &str = "biggest@0.2.0";

fn rounds() -> usize {
    std::env::var("MKS_UPGRADE_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("MKS_UPGRADE_ROUNDS is a number"))
}

pub(crate) fn next_random(rng: &mut u64) -> u64 {
    *rng ^= *rng << 13;
    *rng ^= *rng >> 7;
    *rng ^= *rng << 17;
    *rng
}

/// The operator's steps, which the test cycles through.
#[derive(Clone, Copy, Debug)]
enum Change {
    Install,
    Activate,
    RollBack,
    Remove,
}

impl Change {
    const ALL: [Self; 4] = [Self::Install, Self::Activate, Self::RollBack, Self::Remove];

    fn command(self, smallest: &str) -> Vec<String> {
        let words: &[&str] = match self {
            Self::Install => &["plugin", "install", smallest, "--wait", "5s"],
            Self::Activate => &["keyspace", "alter", "docs", "--resolver", SMALLEST],
            Self::RollBack => &["keyspace", "alter", "docs", "--resolver", BIGGEST],
            Self::Remove => &["plugin", "remove", SMALLEST],
        };
        words.iter().map(ToString::to_string).collect()
    }

    /// Whether a node's view reflects this change.
    fn is_known(self, view: &NodeView) -> bool {
        let smallest = view.plugins.iter().find(|plugin| name(plugin) == SMALLEST);
        match self {
            Self::Install => smallest.is_some_and(|plugin| plugin.armed.is_some()),
            Self::Activate => view.resolver == SMALLEST,
            Self::RollBack => view.resolver == BIGGEST,
            Self::Remove => smallest.is_none(),
        }
    }
}

fn name(plugin: &Plugin) -> String {
    format!("{}@{}", plugin.name, plugin.version)
}

/// The resolver and the plugins that one node reports.
struct NodeView {
    epoch: u64,
    /// The resolver of the keyspace in `epoch`.
    resolver: String,
    hash: String,
    plugins: Vec<Plugin>,
}

/// Returns `None` while the node is down.
async fn node_view(client: &Client) -> Option<NodeView> {
    let list = |mut admin: AdminClient<Channel>| async move { admin.list_plugins(ListPluginsRequest {}).await };
    let plugins = client.admin(Retry::Read, list).await.ok()?.plugins;
    let list = |mut admin: AdminClient<Channel>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    let keyspaces = client.admin(Retry::Read, list).await.ok()?.keyspaces;
    let is_docs = |keyspace: &mks_proto::v1::KeyspaceDefinition| keyspace.name == "docs";
    let docs = keyspaces.into_iter().find(|known| known.keyspace.as_ref().is_some_and(is_docs))?;
    Some(NodeView { epoch: docs.epoch, resolver: docs.keyspace?.resolver?, hash: docs.resolver_hash, plugins })
}

/// The resolver hash that any node has reported for each epoch.
#[derive(Default)]
struct Rules(BTreeMap<u64, String>);

impl Rules {
    /// Queries all nodes. Returns true if every node responds and has applied the change.
    async fn all_know(&mut self, clients: &[Client], change: Change) -> bool {
        let mut all = true;
        for client in clients {
            let Some(view) = node_view(client).await else { return false };
            let known = self.0.entry(view.epoch).or_insert_with(|| view.hash.clone());
            assert_eq!(*known, view.hash, "epoch {} has two resolvers", view.epoch);
            let aside = view.plugins.iter().find(|plugin| plugin.quarantine.is_some());
            assert!(aside.is_none(), "a kill must not quarantine a plugin: {aside:?}");
            all &= change.is_known(&view);
        }
        all
    }
}

/// Writes to all three owners, as soon as they can be reached.
async fn put_everywhere(cluster: &Cluster, client: &Client, name: &str, value: &str) {
    let options = Some(WriteOptions { w: Some(3), ..WriteOptions::default() });
    let request = PutRequest { options, ..put_request(key("docs", name.to_owned()), value.to_owned()) };
    cluster.eventually("all owners acknowledge a write", async |_| client.put(request.clone()).await.is_ok()).await;
}

/// The number of calls of each plugin on each node.
async fn calls(clients: &[Client]) -> Vec<BTreeMap<String, u64>> {
    let mut all = Vec::new();
    for client in clients {
        let plugins = node_view(client).await.expect("all nodes are up").plugins;
        all.push(
            plugins.iter().map(|plugin| (name(plugin), plugin.here.as_ref().map_or(0, |here| here.calls))).collect(),
        );
    }
    all
}

/// Asserts that each owner resolves a conflict with the active resolver, and calls no other plugin.
async fn assert_one_rule(cluster: &Cluster, clients: &[Client], round: usize, in_force: &str) {
    // A fence: once all owners have stored this write, they have resolved the conflicts of the previous epoch.
    put_everywhere(cluster, &clients[round % 3], &format!("fence-{round}"), "").await;
    let before = calls(clients).await;
    let (name, values) = (format!("round-{round}"), ["a long value", "short"]);
    for (client, value) in clients.iter().zip(values) {
        put_everywhere(cluster, client, &name, value).await;
    }
    let after = calls(clients).await;
    for (id, (before, after)) in (1..).zip(before.into_iter().zip(after)) {
        let asked: Vec<&String> =
            after.iter().filter(|(name, n)| before.get(*name) != Some(*n)).map(|(n, _)| n).collect();
        assert_eq!(asked, [in_force], "node {id} in round {round}");
        // With R = 1, the node reads only its own store.
        let options = Some(ReadOptions { r: Some(1), ..ReadOptions::default() });
        let request = GetRequest { options, ..get_request(key("docs", name.clone())) };
        let held = clients[id - 1].get(request).await.map(text).unwrap();
        let winner = values[usize::from(in_force == SMALLEST)];
        assert_eq!(held.as_deref(), Some(winner), "on node {id} in round {round}");
    }
}

/// What the test shares with the background writers.
#[derive(Default)]
struct Writing {
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

/// Writes values of varying sizes, so that every epoch has conflicts. Returns the keys with an acknowledged write.
async fn write(clients: Vec<Client>, mut rng: u64, writing: Arc<Writing>) -> BTreeSet<String> {
    let mut acknowledged = BTreeSet::new();
    while !writing.is_over.load(Relaxed) {
        let number = next_random(&mut rng);
        let name = format!("key-{}", number % KEYS);
        let value = format!("{number:0>size$}", size = 20 + (number >> 32) as usize % 40);
        let client = &clients[(number >> 16) as usize % clients.len()];
        if client.put(put_request(key("docs", name.clone()), value)).await.is_ok() {
            acknowledged.insert(name);
            writing.acknowledged.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(PAUSE).await;
    }
    acknowledged
}

/// Kills one node, or sometimes two, and restarts them. Returns their ids.
async fn kill_some(cluster: &mut Cluster, rng: &mut u64) -> Vec<u64> {
    tokio::time::sleep(Duration::from_millis(next_random(rng) % 700)).await;
    let (first, count) = (next_random(rng) % 3, 1 + u64::from(next_random(rng).is_multiple_of(4)));
    let victims: Vec<u64> = (0..count).map(|i| 1 + (first + i) % 3).collect();
    victims.iter().for_each(|&id| cluster.node_mut(id).kill());
    tokio::time::sleep(Duration::from_millis(next_random(rng) % 200)).await;
    victims.iter().for_each(|&id| cluster.node_mut(id).start());
    cluster.wait_ready();
    victims
}

/// Asserts that all hints are delivered, the owners have converged, and all nodes list the same plugins.
async fn assert_converged(cluster: &Cluster, clients: &[Client]) {
    let has_no_hints = async |_: &Cluster| {
        let mut hints = 0;
        for client in clients {
            hints += client.members().await.unwrap().iter().map(|member| member.hints).sum::<u64>();
        }
        hints == 0
    };
    cluster.eventually("all hints are delivered", has_no_hints).await;
    let equal = async |cluster: &Cluster| {
        (1..=3).all(|id| {
            let compared = mks_repair(cluster.node(id));
            ["mended", "failed", "plugin_drift"].iter().all(|what| compared[what] == 0)
        })
    };
    cluster.eventually("the owners have converged", equal).await;
    let listed = |id| {
        let mut listed = done(&ask(cluster, id, &["plugin", "list"]));
        let plugins = listed["plugins"].as_array_mut().unwrap();
        assert!(plugins.iter().all(|plugin| plugin["here"]["ready"] == true), "node {id}: {plugins:?}");
        plugins.iter_mut().for_each(|plugin| drop(plugin.as_object_mut().unwrap().remove("here")));
        listed["plugins"].take()
    };
    assert_eq!([listed(2), listed(3)], [listed(1), listed(1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_epoch_has_one_resolver_despite_kills_during_resolver_changes() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("each_epoch_has_one_resolver_despite_kills_during_resolver_changes", &reason),
    };
    let mut cluster = Cluster::of(3);
    done(&install(&cluster, 1, &built.biggest));
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", BIGGEST]));
    wait_resolver(&cluster, "docs", BIGGEST).await;
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let writing = Arc::new(Writing::default());
    let writers = [1, 2].map(|seed| tokio::spawn(write(clients.clone(), seed, Arc::clone(&writing))));

    let mut rng = u64::from(std::process::id()) << 20 | 1;
    let (mut rules, addresses) = (Rules::default(), cluster.addresses());
    for (round, change) in (0..rounds()).zip(Change::ALL.into_iter().cycle()) {
        let (begun, enough) = (Instant::now(), writing.acknowledged.load(Relaxed) + KEYS);
        let command = change.command(&built.smallest.to_string_lossy());
        let run = {
            let (addresses, command) = (addresses.clone(), command.clone());
            move || mks_at(&addresses, &command.iter().map(String::as_str).collect::<Vec<_>>()).status == 0
        };
        let first = tokio::task::spawn_blocking(run.clone());
        let victims = kill_some(&mut cluster, &mut rng).await;
        // If the response was lost, the operator repeats the command.
        let mut answered = first.await.unwrap();
        let everywhere = async |_: &Cluster| {
            let known = rules.all_know(&clients, change).await;
            answered = known || answered || run();
            known
        };
        cluster.eventually(&format!("round {round}: all nodes know of {change:?}"), everywhere).await;
        let has_conflicts = async |_: &Cluster| writing.acknowledged.load(Relaxed) >= enough;
        cluster.eventually("the writers have written in this round", has_conflicts).await;
        let in_force = if matches!(change, Change::Activate) { SMALLEST } else { BIGGEST };
        assert_one_rule(&cluster, &clients, round, in_force).await;
        println!("round {round}: {change:?}, nodes {victims:?} killed, {:.1} s", begun.elapsed().as_secs_f64());
    }
    println!("{} rounds, {} epochs seen", rounds(), rules.0.len());

    writing.is_over.store(true, Relaxed);
    let mut acknowledged = BTreeSet::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    assert_converged(&cluster, &clients).await;
    for name in &acknowledged {
        assert!(clients[0].get_text_in("docs", name).await.unwrap().is_some(), "{name} was acknowledged");
    }
    cluster.nodes().for_each(Node::kill);
    let held = [1, 2, 3].map(|id| records(cluster.node(id)));
    assert!(held[0].len() >= acknowledged.len() && !acknowledged.is_empty());
    assert!(held[0] == held[1] && held[1] == held[2], "the owners store different records");
}
