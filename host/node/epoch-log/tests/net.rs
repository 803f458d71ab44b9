//! An in-memory network that can delay and cut links, and a test cluster of restartable Raft nodes on that network.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_epoch_log::{EpochLog, Kind, Options, ProposeError, RaftLog, StartError, Timing, Wire, WireError};
use mks_logic::cluster::{Addresses, Entry, Keyspace, KeyspaceMode, LEVEL, State, VOTERS_MAX};
use mks_logic::model::id::{Incarnation, NodeId};
use mks_logic::port::{Durability, ResolverHash, Role, Store};
use openraft::raft::VoteResponse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The timeout of every wait. No step of these tests takes nearly as long, even on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(180);

const QUICK: Timing = Timing { heartbeat_ms: 100, election_ms: 1_000, election_window_ms: 200, stagger_ms: 80 };
/// An election timeout that no stall of a busy machine reaches, so that the first leader stays.
pub(crate) const NO_ELECTION_MS: u64 = 600_000;

/// An in-memory network: the Raft node at each address, and the addresses that are isolated.
#[derive(Default)]
pub(crate) struct Net {
    listening: Mutex<BTreeMap<String, Arc<RaftLog>>>,
    cut: Mutex<BTreeSet<String>>,
    /// The sender and the receiver of each direction in which requests and responses vanish.
    lossy: Mutex<BTreeSet<(String, String)>>,
    /// The round trip of all calls to and from an address.
    round_trips: Mutex<BTreeMap<String, Duration>>,
    /// Whether responses to probes lack the part that older releases don't send.
    pub(crate) has_old_voters: AtomicBool,
    /// The caller and the address of each call that found no node.
    missed: Mutex<Vec<(String, String)>>,
    /// The number of calls, by caller and kind.
    calls: Mutex<BTreeMap<(String, u32), u64>>,
    /// The number of Raft append requests (entries and heartbeats).
    pub(crate) appends: AtomicU64,
    /// The total size of the Raft append requests, in bytes. Responses are not counted.
    pub(crate) append_bytes: AtomicU64,
    /// An artificial delay for Raft append requests that carry log entries, in milliseconds. It simulates sending large
    /// entries over a busy network.
    pub(crate) entry_delay_ms: AtomicU64,
}

/// A Raft append request above this size, in bytes, carries log entries. A heartbeat is smaller.
const ENTRY_BYTES: usize = 100;

impl Net {
    /// Waits until a message has arrived, which a lost one never does.
    async fn travel(&self, from: &str, to: &str) {
        if self.lossy.lock().unwrap().contains(&(from.to_owned(), to.to_owned())) {
            std::future::pending::<()>().await;
        }
        let round_trip = |address: &str| self.round_trips.lock().unwrap().get(address).copied();
        if let Some(round_trip) = round_trip(from).max(round_trip(to)) {
            sleep(round_trip / 2).await;
        }
    }

    fn as_sent(&self, kind: Kind, answer: Bytes) -> Bytes {
        if kind != Kind::Vote || !self.has_old_voters.load(Ordering::Relaxed) {
            return answer;
        }
        let (_, extension) = postcard::take_from_bytes::<(u8, VoteResponse<u64>)>(&answer).unwrap();
        answer.slice(..answer.len() - extension.len())
    }
}

struct Link {
    net: Arc<Net>,
    from: String,
}

impl Wire for Link {
    fn call<'a>(
        &'a self,
        address: &'a str,
        kind: Kind,
        body: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Bytes, WireError>> {
        Box::pin(async move {
            *self.net.calls.lock().unwrap().entry((self.from.clone(), kind as u32)).or_default() += 1;
            let gone = || WireError::Unreachable { address: address.to_owned(), reason: "cut off".to_owned() };
            let cut = |address: &str| self.net.cut.lock().unwrap().contains(address);
            if cut(address) || cut(&self.from) {
                return Err(gone());
            }
            if kind == Kind::Append {
                self.net.appends.fetch_add(1, Ordering::Relaxed);
                self.net.append_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
                if body.len() > ENTRY_BYTES {
                    sleep(Duration::from_millis(self.net.entry_delay_ms.load(Ordering::Relaxed))).await;
                }
            }
            let Some(log) = self.net.listening.lock().unwrap().get(address).cloned() else {
                self.net.missed.lock().unwrap().push((self.from.clone(), address.to_owned()));
                return Err(gone());
            };
            let exchange = async {
                self.net.travel(&self.from, address).await;
                let answer = log.serve(&self.from, kind as u32, body.into()).await;
                self.net.travel(address, &self.from).await;
                answer.map(|answer| self.net.as_sent(kind, answer))
            };
            let answer = timeout(limit, exchange).await;
            if cut(address) || cut(&self.from) {
                return Err(WireError::Timeout);
            }
            answer.map_err(|_| WireError::Timeout)?.map_err(|error| WireError::Refused(error.to_string()))
        })
    }
}

pub(crate) fn address(node: u64) -> String {
    format!("node{node}:7002")
}

pub(crate) fn memory() -> Arc<dyn Store> {
    let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
    mks_store::open(&options).unwrap()
}

/// A test cluster on an in-memory network. A node's data directory is kept when the node stops.
pub(crate) struct Cluster {
    pub(crate) net: Arc<Net>,
    pub(crate) expect: u32,
    pub(crate) epoch_period: Duration,
    pub(crate) auto_accept: bool,
    pub(crate) timing: Timing,
    /// If set, all other nodes never suspect their leader. So node 1 stays the leader, however busy the machine is.
    pub(crate) only_candidate: Option<u64>,
    /// Nodes that run an older release.
    pub(crate) old: BTreeSet<u64>,
    /// How long a write of data has been waiting on each node.
    pub(crate) write_waits: Arc<Mutex<BTreeMap<u64, Duration>>>,
    pub(crate) stores: BTreeMap<u64, Arc<dyn Store>>,
    pub(crate) logs: BTreeMap<u64, Arc<RaftLog>>,
}

impl Cluster {
    pub(crate) fn new(expect: u32) -> Self {
        let (net, stores, logs) = (Arc::default(), BTreeMap::new(), BTreeMap::new());
        let (epoch_period, old) = (Duration::from_secs(900), BTreeSet::new());
        Self {
            net,
            expect,
            epoch_period,
            auto_accept: false,
            timing: QUICK,
            only_candidate: None,
            old,
            write_waits: Arc::default(),
            stores,
            logs,
        }
    }

    /// Starts all expected nodes, and waits until they have formed the cluster.
    pub(crate) async fn formed(mut self) -> Self {
        for node in 1..=self.expect {
            self.start(node.into()).await;
        }
        self.converged().await;
        let voters = VOTERS_MAX.min(self.logs.len());
        let is_complete =
            |log: &Arc<RaftLog>| log.status().voters.len() == voters && log.watch().borrow().level == LEVEL;
        wait("the cluster has its voters and its level", || self.logs.values().all(is_complete).then_some(())).await;
        self
    }

    pub(crate) fn store(&mut self, node: u64) -> Arc<dyn Store> {
        Arc::clone(self.stores.entry(node).or_insert_with(memory))
    }

    /// Returns the options for starting `node`. Node 1 is the bootstrap node. The seed list `join` has the addresses of
    /// all nodes.
    pub(crate) fn options(&mut self, node: u64) -> Options {
        let at = |port: u16| format!("node{node}:{port}");
        let write_waits = Arc::clone(&self.write_waits);
        Options {
            node: NodeId(node),
            store: self.store(node),
            write_wait: Box::new(move || write_waits.lock().unwrap().get(&node).copied().unwrap_or_default()),
            wire: Arc::new(Link { net: Arc::clone(&self.net), from: address(node) }),
            marks: Arc::default(),
            accept_old_copy: false,
            directory: None,
            has_lost_log: false,
            addresses: Addresses { client: at(7001), peer: address(node), http: at(7003) },
            zone: String::new(),
            weight: 100,
            bootstrap: node == 1,
            join: (1..=u64::from(self.expect)).map(address).collect(),
            partition_bits: 6,
            expect: self.expect,
            resolver: ("lww".to_owned(), ResolverHash([1; 32])),
            epoch_period: self.epoch_period,
            auto_accept: self.auto_accept,
            users: false,
            needs_access_control: false,
            timing: match self.only_candidate {
                Some(candidate) if candidate != node => Timing { election_ms: NO_ELECTION_MS, ..self.timing },
                _ => self.timing,
            },
            level: if self.old.contains(&node) { mks_logic::cluster::SERVING_LEVEL } else { LEVEL },
        }
    }

    pub(crate) async fn start(&mut self, node: u64) {
        let mut options = self.options(node);
        if options.bootstrap {
            // Clear the bootstrap node's seed list. Otherwise the node would wait for seed nodes that the test has not
            // started yet.
            options.join.clear();
        }
        self.start_with(node, options).await.unwrap();
    }

    pub(crate) async fn start_with(&mut self, node: u64, options: Options) -> Result<(), StartError> {
        let address = options.addresses.peer.clone();
        let log = RaftLog::start(options).await?;
        self.listen(node, address, log);
        Ok(())
    }

    pub(crate) fn listen(&mut self, node: u64, address: String, log: Arc<RaftLog>) {
        self.net.listening.lock().unwrap().insert(address, Arc::clone(&log));
        self.logs.insert(node, log);
    }

    /// Stops a node without notifying the others, like `kill -9`.
    pub(crate) async fn kill(&mut self, node: u64) {
        self.net.listening.lock().unwrap().remove(&address(node));
        if let Some(log) = self.logs.remove(&node) {
            log.shutdown().await;
        }
    }

    /// Isolates `node`: all calls to and from it fail.
    pub(crate) fn cut(&self, node: u64) {
        self.net.cut.lock().unwrap().insert(address(node));
    }

    /// Loses all that `senders` send to `receivers`.
    pub(crate) fn cut_one_way(&self, senders: &[u64], receivers: &[u64]) {
        for sender in senders {
            self.net.lossy.lock().unwrap().extend(receivers.iter().map(|to| (address(*sender), address(*to))));
        }
    }

    pub(crate) fn split(&self, some: &[u64], others: &[u64]) {
        self.cut_one_way(some, others);
        self.cut_one_way(others, some);
    }

    pub(crate) fn move_away(&self, nodes: &[u64], round_trip: Duration) {
        self.net.round_trips.lock().unwrap().extend(nodes.iter().map(|node| (address(*node), round_trip)));
    }

    /// Waits until `caller` has begun `count` more calls of this kind.
    pub(crate) async fn makes_calls(&self, caller: u64, kind: Kind, count: u64) {
        let calls = || self.net.calls.lock().unwrap().get(&(address(caller), kind as u32)).copied().unwrap_or(0);
        let before = calls();
        wait("the node makes more calls", || (calls() >= before + count).then_some(())).await;
    }

    /// Waits until `caller` has made three more calls to `absent`, which does not run.
    pub(crate) async fn keeps_calling(&self, caller: u64, absent: u64) {
        let call = (address(caller), address(absent));
        let calls = || self.net.missed.lock().unwrap().iter().filter(|missed| **missed == call).count();
        let before = calls();
        wait("the node keeps calling", || (calls() >= before + 3).then_some(())).await;
    }

    /// Ends [`Self::cut`] for `node`. Cuts between pairs of nodes stay.
    pub(crate) fn reconnect(&self, node: u64) {
        self.net.cut.lock().unwrap().remove(&address(node));
    }

    pub(crate) fn heal(&self) {
        self.net.cut.lock().unwrap().clear();
        self.net.lossy.lock().unwrap().clear();
    }

    pub(crate) fn state(&self, node: u64) -> Arc<State> {
        Arc::clone(&self.logs[&node].watch().borrow())
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |(id, log): (&u64, &Arc<RaftLog>)| (log.status().leader == Some(NodeId(*id))).then_some(*id);
        self.logs.iter().find_map(leads)
    }

    /// Waits until the cluster has formed and all running nodes agree on the cluster state. If a node was restarted,
    /// also waits until the cluster state records that restart.
    pub(crate) async fn converged(&self) -> Arc<State> {
        self.converged_without(0).await
    }

    /// Waits until the cluster has formed and all running nodes, except node `other`, agree on the cluster state.
    pub(crate) async fn converged_without(&self, other: u64) -> Arc<State> {
        wait("all nodes hold the same formed state", || {
            let logs = || self.logs.iter().filter(|(id, _)| **id != other);
            let states: Vec<Arc<State>> = logs().map(|(&node, _)| self.state(node)).collect();
            let granted = logs().all(|(id, log)| {
                let member = states[0].members.get(&NodeId(*id));
                member.is_some_and(|member| member.boot_id == log.boot_id())
            });
            (granted && states[0].ring.is_some() && states.iter().all(|state| *state == states[0]))
                .then(|| states[0].clone())
        })
        .await
    }

    pub(crate) fn incarnations(&self, node: u64) -> BTreeMap<u64, Incarnation> {
        self.state(node).members.iter().map(|(id, member)| (id.0, member.incarnation)).collect()
    }
}

/// Polls until `poll` returns a value. Panics after [`WAIT_MAX`].
pub(crate) async fn wait<T>(what: &str, poll: impl Fn() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(answer) = poll() {
            return answer;
        }
        assert!(started.elapsed() < WAIT_MAX, "timed out waiting for: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Retries a proposal until the entry is in the log. An election or a busy machine may leave one attempt unconfirmed.
pub(crate) async fn propose_with_retry(log: &RaftLog, entry: Entry) {
    let started = Instant::now();
    let mut unconfirmed = false;
    loop {
        match log.propose(entry.clone()).await {
            Ok(_) => return,
            Err(ProposeError::Refused(_)) if unconfirmed => return,
            Err(ProposeError::Timeout | ProposeError::NoLeader { .. }) if started.elapsed() < WAIT_MAX => {
                unconfirmed = true;
            }
            Err(error) => panic!("{entry:?}: {error}"),
        }
    }
}

pub(crate) fn create(name: &str) -> Entry {
    let keyspace = Keyspace {
        name: name.to_owned(),
        n: 3,
        r: 2,
        w: 2,
        durability: Durability::Sync,
        ttl_ms: 0,
        resolver: "lww".to_owned(),
        resolver_hash: ResolverHash([1; 32]),
        mode: KeyspaceMode::Plain,
        quarantined: false,
        role: Role::Resolver,
    };
    Entry::CreateKeyspace { keyspace }
}
