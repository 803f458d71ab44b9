//! A test cluster: a few nodes that share a cluster key and have their own loopback network.

use crate::disk::Disk;
use crate::hosts::Hosts;
use crate::node::{Node, WAIT_MAX};
use crate::shared::native_code;
use std::fmt::Write as _;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Test clusters have 16 partitions. With 256, an idle cluster needs twice the CPU time, and scans are much slower.
const PARTITION_BITS: u8 = 4;
/// The second address byte of the networks of [`Cluster::at`]. [`free_network`] uses smaller values.
const KNOWN_NETWORKS: u8 = 251;

/// `bitcask` with segments so small that a test reaches cleaning, recycling and checkpoints.
pub const SMALL_BITCASK: &str = "[{ name = 'bitcask', options = { segment = '128 KiB' } }]";

/// The engine of the nodes for which a test names none: `MKS_TEST_ENGINE`, or else fjall.
#[must_use]
pub fn test_engine() -> String {
    std::env::var("MKS_TEST_ENGINE").unwrap_or_else(|_| "fjall".into())
}

/// The settings that can differ between the nodes of a test.
#[derive(Clone, Debug)]
pub struct NodeSetup {
    /// Whether the node creates the cluster instead of joining it.
    pub bootstrap: bool,
    /// Ids of the seed nodes, whose peer addresses go into `cluster.join`.
    pub seeds: Vec<u64>,
    /// The number of nodes that must join before the ring is created. Applies only with `bootstrap`.
    pub expect: u32,
    /// Name or path of the storage adapter, or a list of them as TOML.
    pub adapter: String,
    /// The setting `node.cores`. Zero leaves it out.
    pub cores: u32,
    /// The setting `cluster.partition_bits`. `None` leaves it out, which means 256 partitions.
    pub partition_bits: Option<u8>,
    /// A disk that the test can make slow.
    pub disk: Option<Disk>,
    /// The port that the node advertises to clients instead of its own, such as that of a relay.
    pub advertised_client_port: Option<u16>,
    /// Whether a node in a network namespace gets `security.insecure = true`. A node on loopback never does.
    pub insecure: bool,
    /// More TOML, for sections that the harness does not write itself.
    pub more: String,
}

impl Default for NodeSetup {
    fn default() -> Self {
        Self {
            bootstrap: false,
            seeds: Vec::new(),
            expect: 1,
            adapter: if test_engine() == "bitcask" { SMALL_BITCASK.into() } else { test_engine() },
            cores: 0,
            partition_bits: Some(PARTITION_BITS),
            disk: None,
            advertised_client_port: None,
            insecure: true,
            more: String::new(),
        }
    }
}

impl NodeSetup {
    /// The bootstrap node of a cluster of `expect` members.
    #[must_use]
    pub fn founder(expect: u32) -> Self {
        Self { bootstrap: true, expect, ..Self::default() }
    }

    /// A node that joins through the nodes with these ids.
    #[must_use]
    pub fn joiner(seeds: &[u64]) -> Self {
        Self { seeds: seeds.to_vec(), ..Self::default() }
    }

    /// Sets the storage adapter.
    #[must_use]
    pub fn with_adapter(mut self, adapter: &str) -> Self {
        adapter.clone_into(&mut self.adapter);
        self
    }

    /// Leaves the number of partitions to the node's default.
    #[must_use]
    pub fn with_default_partitions(self) -> Self {
        Self { partition_bits: None, ..self }
    }

    /// Appends TOML to the config.
    #[must_use]
    pub fn with(mut self, toml: &str) -> Self {
        writeln!(self.more, "{toml}").expect("writing to a String can't fail");
        self
    }
}

/// Nodes that share a cluster key. Dropping the cluster kills the nodes, and prints their logs if the test failed.
#[derive(Debug)]
pub struct Cluster {
    // Fields drop in this order: the processes end before their files are removed.
    nodes: Vec<Node>,
    directory: TempDir,
    hosts: Option<Hosts>,
    /// The first three bytes of all addresses.
    network: [u8; 3],
    /// A bound port that locks the network against other tests.
    _network_lock: Option<TcpListener>,
}

impl Cluster {
    /// A cluster without nodes.
    #[must_use]
    pub fn empty() -> Self {
        let (network, listener) = free_network();
        Self::on(network, None, Some(listener))
    }

    /// A cluster without nodes on the fixed network `place`, for data directories that store their addresses. Waits
    /// while another test uses that network.
    #[must_use]
    pub fn at(place: u8) -> Self {
        let network = [127, KNOWN_NETWORKS, place];
        let listener = loop {
            match claim(network) {
                Ok(listener) => break listener,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "network {network:?}: {error}"),
            }
            std::thread::sleep(Duration::from_millis(100));
        };
        Self::on(network, None, Some(listener))
    }

    /// A cluster of `count` ready nodes, each in its own network namespace ([`Hosts`]).
    ///
    /// # Errors
    /// If this machine can't create network namespaces.
    pub fn on_hosts(count: u8, setup: impl Fn(NodeSetup) -> NodeSetup) -> Result<Self, String> {
        Ok(Self::empty_on_hosts(count)?.formed(count.into(), |_, first| setup(first)))
    }

    /// A cluster without nodes, with network namespaces for the nodes 1 to `count`.
    ///
    /// # Errors
    /// If this machine can't create network namespaces.
    pub fn empty_on_hosts(count: u8) -> Result<Self, String> {
        let hosts = Hosts::make(count)?;
        Ok(Self::on(hosts.network(), Some(hosts), None))
    }

    fn on(network: [u8; 3], hosts: Option<Hosts>, network_lock: Option<TcpListener>) -> Self {
        let directory = TempDir::with_prefix("mks-test-").expect("there is a writable temporary directory");
        let cluster = Self { nodes: Vec::new(), directory, hosts, network, _network_lock: network_lock };
        let key: String =
            (0..32_u8).map(|byte| format!("{:02x}", byte.wrapping_mul(37) ^ cluster.network[2])).collect();
        std::fs::write(cluster.key_path(), key).expect("the test's directory is writable");
        make_private(&cluster.key_path());
        cluster
    }

    /// A cluster of `count` ready nodes. Node 1 is the bootstrap node, and the others join concurrently.
    #[must_use]
    pub fn of(count: u32) -> Self {
        Self::empty().formed(count, |_, setup| setup)
    }

    /// Waits until the restarted node `id` and all other members see each other alive and linked, as an operator does
    /// in a rolling restart.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn wait_back(&self, id: u64) {
        self.wait_linked(id).await;
        for member in self.node(id).client().members().await.expect("a running node lists the members") {
            self.wait_linked(member.node).await;
        }
    }

    /// Waits until all ready nodes have the latest epoch, and so know all keyspaces. A change is confirmed before
    /// other nodes have applied it.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn wait_same_epoch(&self) {
        let epoch_of = async |node: &Node| node.client().status().await.expect("a ready node has a status").epoch;
        let ready: Vec<&Node> = self.nodes.iter().filter(|node| node.is_ready()).collect();
        let mut latest = 0;
        for node in &ready {
            latest = latest.max(epoch_of(node).await);
        }
        for node in ready {
            self.eventually("the node has the latest epoch", async |_| epoch_of(node).await >= latest).await;
        }
    }

    /// Waits until each of the nodes `observers` reports the node `id` as down.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn wait_down(&self, id: u64, observers: &[u64]) {
        for &observer in observers {
            self.eventually(&format!("node {observer} reports node {id} as down"), async |cluster| {
                let members = cluster.node(observer).client().members().await;
                members.is_ok_and(|members| members.iter().any(|member| member.node == id && !member.alive))
            })
            .await;
        }
    }

    /// Waits until the node `id` sees every other member as alive, and has a connection to it.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn wait_linked(&self, id: u64) {
        self.eventually(&format!("node {id} reaches all others"), async |cluster| {
            let members = cluster.node(id).client().members().await;
            members.is_ok_and(|members| members.iter().all(|m| m.node == id || (m.alive && m.linked)))
        })
        .await;
    }

    /// As [`Cluster::of`], with more lines in each config.
    #[must_use]
    pub fn configured(count: u32, config: &str) -> Self {
        Self::empty().formed(count, |_, setup| setup.with(config))
    }

    /// As [`Cluster::configured`], with 256 partitions. It is for tests of placement and scale, and for measurements.
    #[must_use]
    pub fn with_default_partitions(count: u32, config: &str) -> Self {
        Self::empty().formed(count, |_, setup| setup.with(config).with_default_partitions())
    }

    /// As [`Cluster::of`], with a storage adapter for each node.
    #[must_use]
    pub fn with(adapters: &[&str]) -> Self {
        let count = u32::try_from(adapters.len()).expect("tests have few nodes");
        Self::empty().formed(count, |id, setup| setup.with_adapter(adapters[id as usize - 1]))
    }

    /// As [`Cluster::of`], with the number of cores for which each node plans its threads.
    #[must_use]
    pub fn with_cores(cores: &[u32]) -> Self {
        let count = u32::try_from(cores.len()).expect("tests have few nodes");
        Self::empty().formed(count, |id, setup| NodeSetup { cores: cores[id as usize - 1], ..setup })
    }

    /// Starts the nodes 1 to `count`, and waits until they are ready. `setup` can change the settings of each node.
    #[must_use]
    pub fn formed(mut self, count: u32, setup: impl Fn(u64, NodeSetup) -> NodeSetup) -> Self {
        for id in 1..=u64::from(count) {
            let usual = if id == 1 { NodeSetup::founder(count) } else { NodeSetup::joiner(&[1]) };
            self.add(id, &setup(id, usual)).start();
        }
        self.wait_ready();
        native_code::remember(&self.node(1).data_dir());
        self
    }

    /// Adds a node without starting it.
    pub fn add(&mut self, id: u64, setup: &NodeSetup) -> &mut Node {
        assert!(self.nodes.iter().all(|node| node.id() != id), "node {id} exists already");
        self.nodes.push(self.make(id, &format!("node-{id}"), setup));
        self.nodes.last_mut().expect("the node was just added")
    }

    /// Creates a node that this `Cluster` does not track. It has its own directory, and may reuse the id of another
    /// node.
    #[must_use]
    pub fn unlisted_node(&self, id: u64, directory: &str, setup: &NodeSetup) -> Node {
        self.make(id, directory, setup)
    }

    fn make(&self, id: u64, directory: &str, setup: &NodeSetup) -> Node {
        // The last address byte is the node id, plus 100 for an unlisted node.
        let listed = directory == format!("node-{id}");
        let host = u8::try_from(id).expect("tests have small node ids") + if listed { 0 } else { 100 };
        let mut node = Node::new(id, self.host(host), self.directory.path().join(directory));
        if let Some(hosts) = &self.hosts {
            node.set_namespace(hosts.namespace(host));
        }
        node.set_disk(setup.disk.clone());
        node.configure(&self.config(&node, setup));
        node
    }

    fn host(&self, host: u8) -> Ipv4Addr {
        let [a, b, c] = self.network;
        Ipv4Addr::new(a, b, c, host)
    }

    /// Rewrites the config of an existing node. The change applies from the node's next start.
    pub fn reconfigure(&mut self, id: u64, setup: &NodeSetup) {
        let text = self.config(self.node(id), setup);
        self.node_mut(id).configure(&text);
        self.node_mut(id).set_disk(setup.disk.clone());
    }

    fn config(&self, node: &Node, setup: &NodeSetup) -> String {
        let seeds: Vec<String> = setup
            .seeds
            .iter()
            .map(|&id| format!("\"{}:{}\"", self.host(id as u8), node.peer_address().port()))
            .collect();
        let is_list = setup.adapter.starts_with('[');
        let adapter = if is_list { setup.adapter.clone() } else { format!("{:?}", setup.adapter) };
        let cores = if setup.cores > 0 { format!("cores = {}\n", setup.cores) } else { String::new() };
        let partitions = setup.partition_bits.map(|bits| format!("partition_bits = {bits}\n")).unwrap_or_default();
        let advertise = |port| format!("advertise_client = \"{}:{port}\"\n", node.client_address().ip());
        let advertised = setup.advertised_client_port.map(advertise).unwrap_or_default();
        let insecure = if setup.insecure && self.hosts.is_some() { "security.insecure = true\n" } else { "" };
        format!(
            "{insecure}[node]\nid = {}\ndata_dir = {:?}\n{cores}\
             [listen]\nclient = \"{}\"\npeer = \"{}\"\nhttp = \"{}\"\n{advertised}\
             [cluster]\nkey_file = {:?}\nbootstrap = {}\njoin = [{}]\ninitial_nodes = {}\n{partitions}\
             [storage]\nadapter = {}\n{}",
            node.id(),
            node.data_dir(),
            node.client_address(),
            node.peer_address(),
            node.http_address(),
            self.key_path(),
            setup.bootstrap,
            seeds.join(", "),
            setup.expect,
            adapter,
            setup.more,
        )
    }

    /// The network between the nodes, for cutting and healing links.
    ///
    /// # Panics
    /// If the cluster runs on loopback.
    #[must_use]
    pub fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("the cluster was made with `on_hosts`")
    }

    /// The file with the cluster's key.
    #[must_use]
    pub fn key_path(&self) -> PathBuf {
        self.path("cluster.key")
    }

    /// A path in the test's own directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The node with this id.
    ///
    /// # Panics
    /// If the cluster has no such node.
    #[must_use]
    pub fn node(&self, id: u64) -> &Node {
        self.nodes.iter().find(|node| node.id() == id).expect("the test added this node")
    }

    pub fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id() == id).expect("the test added this node")
    }

    pub fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.nodes.iter_mut()
    }

    /// Waits until all nodes are ready.
    pub fn wait_ready(&mut self) {
        self.nodes.iter_mut().for_each(Node::wait_ready);
    }

    /// Client addresses of all nodes, as `--addr` takes them.
    #[must_use]
    pub fn addresses(&self) -> String {
        let all: Vec<String> = self.nodes.iter().map(|node| node.client_address().to_string()).collect();
        all.join(",")
    }

    /// Polls `check` until it returns true.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`]. The message names the condition `what`.
    pub async fn eventually(&self, what: &str, mut check: impl AsyncFnMut(&Self) -> bool) {
        let begin = Instant::now();
        while !check(self).await {
            assert!(begin.elapsed() < WAIT_MAX, "timed out after {WAIT_MAX:?} waiting until: {what}");
            // Back off: many checks start a program, which takes CPU time from the nodes.
            tokio::time::sleep(Duration::from_millis(50).max(begin.elapsed() / 10).min(Duration::from_millis(300)))
                .await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("--- the log of node {} ends with\n{}", node.id(), node.log_tail());
            }
        }
    }
}

/// Nodes refuse a key file that other users can read.
fn make_private(path: &Path) {
    use std::os::unix::fs::PermissionsExt as _;
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(path, private).expect("the file was just written");
}

/// Claims a network in 127.0.0.0/8 against other tests and test runs, until the returned port is closed.
fn claim([a, b, c]: [u8; 3]) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::new(a, b, c, 254), 7401))
}

/// Finds an unused network, and claims it.
fn free_network() -> ([u8; 3], TcpListener) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let attempt = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(attempt < 5_000, "no free loopback network is left");
        let number = std::process::id() + attempt;
        let network = [127, 1 + (number / 250 % 250) as u8, 1 + (number % 250) as u8];
        let Ok(claimed) = claim(network) else { continue };
        // A test that was killed may have left its nodes.
        if TcpListener::bind((Ipv4Addr::new(network[0], network[1], network[2], 1), 7401)).is_ok() {
            return (network, claimed);
        }
    }
}
