//! A fake node: real gRPC and HTTP servers in front of a fake event loop that stores data in a map.

use super::registers::Registers;
use super::stubs::{OtherNodes, StubStore};
use anyhow::Result;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_builtin::BUILTINS;
use mks_epoch_log::{EpochLog, LogStatus, ProposeError, RecoveryRequest, Survey};
use mks_format::fault::Fault;
use mks_format::token::Tokens;
use mks_logic::cluster::ring::{Candidate, Ring};
use mks_logic::cluster::{Addresses, Applied, Entry, Keyspace, KeyspaceMode, LEVEL, Member, MemberState, State};
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId, Place};
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version};
use mks_logic::node::{DiskFault, FaultKind, ScrubStats, SyncStats};
use mks_logic::port::{Durability, ResolverHash, Role};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::{MissedQuorum, OpError};
use mks_logic::protocol::job::HintCount;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listed, Listing};
use mks_logic::protocol::request::Request;
use mks_os::lifecycle::Opened;
use mks_proto::v1;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::kv_client::KvClient;
use mks_registry::Plugins;
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Metrics;
use mks_runtime::security::Security;
use mks_runtime::security::settings::Settings;
use mks_runtime::service::call::{Call, OperatorCall, RepairCall, ScrubCall, Waiter};
use mks_runtime::service::handle::{Handle, Site};
use mks_runtime::service::pace::StreamLimits;
use mks_runtime::service::view::{NodeView, PeerView, ScrubView};
use mks_sandbox::{Builtins, Sandbox, SandboxOptions};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

pub(crate) const CLUSTER_KEY: [u8; 32] = [1; 32];
pub(crate) const PARTITION_BITS: u8 = 4;
/// Requests for keys with this prefix get no reply until the test calls [`FakeNode::release`].
pub(crate) const HELD: &[u8] = b"held";
/// The name of a test keyspace with a replication factor of 1.
pub(crate) const SINGLE: &str = "single";
/// The name of a causal test keyspace, whose reads return a causal context.
pub(crate) const CARTS: &str = "carts";

/// The state of the fake event loop: stored values, calls that are held back, and all requests received.
#[derive(Default)]
struct FakeEventLoop {
    data: BTreeMap<Key, Bytes>,
    registers: Registers,
    held: Vec<Call>,
    seen: Vec<Request>,
    timestamp: u64,
}

pub(crate) struct FakeNode {
    pub grpc: SocketAddr,
    pub http: SocketAddr,
    pub handle: Handle,
    pub log: Arc<FakeLog>,
    event_loop: Arc<Mutex<FakeEventLoop>>,
    stop: watch::Sender<bool>,
    servers: Vec<JoinHandle<Result<()>>>,
    _plugin_directory: TempDir,
}

pub(crate) fn open_plugins(builtins: Builtins) -> (TempDir, Arc<Plugins>) {
    let home = tempfile::tempdir().unwrap();
    let (directory, resolver_deadline_ms, data_type_deadline_ms) = (home.path().into(), 60_000, 60_000);
    let options =
        SandboxOptions { directory, resolver_deadline_ms, data_type_deadline_ms, ..SandboxOptions::default() };
    let plugins = Plugins::open(home.path(), Sandbox::new(builtins, options).unwrap()).unwrap();
    (home, Arc::new(plugins))
}

/// Gives the node a stub store, unless it already has a store.
pub(crate) fn open_store(handle: &Handle, free_bytes: u64) {
    handle
        .lifecycle
        .set_opened(Opened { store: Arc::new(StubStore { free_bytes, is_large: false }), adapter: "fjall".into() });
}

impl FakeNode {
    /// Starts a fake node that is ready to serve requests.
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    /// Starts a fake node that is ready to serve requests, after `configure` has adjusted its settings.
    pub(crate) async fn start_with(configure: impl FnOnce(&mut Handle)) -> Self {
        Self::with(state(), 1, true, configure).await
    }

    /// A node whose store is not open yet.
    pub(crate) async fn start_closed() -> Self {
        Self::with(state(), 0, false, |_| ()).await
    }

    /// Starts a fake node that is still loading its anti-entropy digests.
    pub(crate) async fn start_loading() -> Self {
        let node = Self::start_closed().await;
        open_store(&node.handle, u64::MAX);
        node.handle.lifecycle.digested.store(7, std::sync::atomic::Ordering::Relaxed);
        node
    }

    /// A node in a cluster that is still forming.
    pub(crate) async fn start_forming() -> Self {
        let mut state = State { ring: None, keyspaces: BTreeMap::new(), ..state() };
        state.members.pop_last();
        Self::with(state, 0, true, |_| ()).await
    }

    async fn with(state: State, incarnation: u64, opened: bool, configure: impl FnOnce(&mut Handle)) -> Self {
        let (calls, call_queue) = mpsc::channel(4_096);
        let (operators, operator_queue) = mpsc::channel(4);
        let shown = Arc::new(ArcSwap::from_pointee(state.clone()));
        let log = FakeLog::new(state, Arc::clone(&shown));
        let peer = |node, alive, clock_offset_ms| PeerView {
            node: NodeId(node),
            alive,
            linked: alive,
            level: Some(LEVEL),
            clock_offset_ms,
            pending: HintCount::default(),
            ..PeerView::default()
        };
        let view = NodeView {
            incarnation: Incarnation(incarnation),
            hears_clocks: true,
            peers: vec![peer(2, true, -3), peer(3, false, 900)],
            ..NodeView::default()
        };
        // A sandbox compiles its resolvers when it opens, and the fake event loop calls none.
        let (home, plugins) = open_plugins(Builtins { resolvers: &[], mergers: &[], ..BUILTINS });
        let mut handle = Handle {
            node: NodeId(1),
            limits: Arc::new(Limits::default()),
            metrics: Metrics::new(),
            serves_metrics: true,
            http_origins: Arc::default(),
            scans: StreamLimits::new(&Limits::default()),
            buffer_budget: BufferBudget::new(256 << 20),
            epoch_log: log.clone(),
            state: shown,
            view: Arc::new(ArcSwap::from_pointee(view)),
            site: Arc::new(Site {
                data_dir: "/my disk".into(),
                start_command: "start {node}".into(),
                ..Site::default()
            }),
            reports: Arc::new(OtherNodes),
            tracer: None,
            builtin: Arc::new(vec![
                builtin("first-write-wins", 2, Role::Resolver),
                builtin("keep-siblings", 3, Role::Resolver),
                builtin("lww", 1, Role::Resolver),
                builtin("cart-merge", 5, Role::ReadMerger),
                builtin("pn-counter", 4, Role::DataType),
            ]),
            plugins,
            probes: Arc::default(),
            usage: Arc::default(),
            history: Arc::default(),
            tokens: Arc::new(Tokens::new(&CLUSTER_KEY.into())),
            security: security(Settings::default()),
            calls,
            backlogs: Arc::default(),
            operators,
            lifecycle: Arc::default(),
        };
        configure(&mut handle);
        handle.security.follow(log.watch());
        if opened {
            open_store(&handle, u64::MAX);
            handle.lifecycle.set_running();
        }
        let event_loop = Arc::new(Mutex::new(FakeEventLoop::default()));
        tokio::spawn(run(call_queue, event_loop.clone()));
        tokio::spawn(operate(operator_queue, handle.view.clone()));
        Self::serve(handle, log, event_loop, home).await
    }

    async fn serve(handle: Handle, log: Arc<FakeLog>, event_loop: Arc<Mutex<FakeEventLoop>>, home: TempDir) -> Self {
        let (stop, _) = watch::channel(false);
        let (grpc, http) = (listener().await, listener().await);
        let addresses = (grpc.local_addr().unwrap(), http.local_addr().unwrap());
        let servers = vec![
            tokio::spawn(mks_server::grpc::serve(grpc, handle.clone(), stopped(stop.subscribe()))),
            tokio::spawn(mks_http::serve(http, handle.clone(), stopped(stop.subscribe()))),
        ];
        Self { grpc: addresses.0, http: addresses.1, handle, log, event_loop, stop, servers, _plugin_directory: home }
    }

    pub(crate) async fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.grpc)).unwrap().connect().await.unwrap()
    }

    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await)
    }

    pub(crate) async fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel().await)
    }

    /// Returns a copy of every client request that the fake node's event loop has received so far.
    pub(crate) fn seen(&self) -> Vec<Request> {
        self.event_loop.lock().unwrap().seen.clone()
    }

    pub(crate) fn held(&self) -> usize {
        self.event_loop.lock().unwrap().held.len()
    }

    /// Replies to all requests that the fake node has delayed, in reverse order. Returns the number of replies.
    pub(crate) fn release(&self) -> usize {
        let mut event_loop = self.event_loop.lock().unwrap();
        let held = std::mem::take(&mut event_loop.held);
        let count = held.len();
        for call in held.into_iter().rev() {
            let reply = event_loop.reply(&call.request);
            call.waiter.answer(reply);
        }
        count
    }

    /// Starts the shutdown; [`Self::stopped`] waits for its end.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub(crate) async fn stopped(self) {
        self.stop();
        for server in self.servers {
            server.await.unwrap().unwrap();
        }
    }
}

pub(crate) fn security(settings: Settings) -> Arc<Security> {
    Security::open(NodeId(1), settings, &CLUSTER_KEY.into()).unwrap()
}

/// Polls until `condition` holds. Panics after three minutes or more.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..36_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("timed out waiting for: {what}");
}

pub(crate) fn key(partition_key: impl Into<Bytes>) -> Option<v1::Key> {
    Some(v1::Key { partition_key: partition_key.into(), ..v1::Key::default() })
}

async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    drop(stop.wait_for(|stop| *stop).await);
}

fn builtin(name: &str, byte: u8, role: Role) -> (String, ResolverHash, Role) {
    (name.into(), ResolverHash([byte; 32]), role)
}

async fn run(mut call_queue: mpsc::Receiver<Call>, event_loop: Arc<Mutex<FakeEventLoop>>) {
    while let Some(call) = call_queue.recv().await {
        // Without an answer, a call goes on without a turn.
        if matches!(call.waiter, Waiter::Opening(_)) {
            continue;
        }
        let mut event_loop = event_loop.lock().unwrap();
        event_loop.seen.push(call.request.clone());
        if first_key(&call.request).is_some_and(|key| key.partition_key.starts_with(HELD)) {
            event_loop.held.push(call);
        } else {
            let reply = event_loop.reply(&call.request);
            call.waiter.answer(reply);
        }
    }
}

async fn operate(mut queue: mpsc::Receiver<OperatorCall>, view: Arc<ArcSwap<NodeView>>) {
    while let Some(call) = queue.recv().await {
        match call {
            OperatorCall::Repair(call) => repair(call, &view),
            OperatorCall::Scrub(call) => scrub(call, &view),
            OperatorCall::DropKept => {}
        }
    }
}

/// Simulates an anti-entropy run that finishes at once. The statistics gain two clean comparisons and one repair, or
/// two repairs if the run covers all partitions.
fn repair(RepairCall { partition, started }: RepairCall, view: &ArcSwap<NodeView>) {
    let before = SyncStats { repaired: 5, clean: 2, ..SyncStats::default() };
    let repaired = if partition.is_some() { 6 } else { 7 };
    let now = SyncStats { repaired, clean: 4, records_sent: 3, ..before };
    view.store(Arc::new(NodeView { sync: now, ..NodeView::clone(&view.load()) }));
    let _ = started.send(SyncStats { demanded: 2, ..before });
}

/// Simulates a scrub that finds one damaged record in the requested partition (by default, the last one). The results
/// also include a fault from an earlier scrub.
fn scrub(ScrubCall { partition, started }: ScrubCall, view: &ArcSwap<NodeView>) {
    let fault = |partition, key, last_finding, restored_ms| DiskFault {
        place: Place { partition: PartitionId(partition), bucket: 7 },
        key: Some(key),
        kind: FaultKind::Damaged,
        found_ms: 1_000,
        last_finding,
        restored_ms,
    };
    let before =
        ScrubStats { damaged: 1, findings: 1, restored: 1, records: 50, partitions: 16, ..ScrubStats::default() };
    let stats = ScrubStats { damaged: 2, findings: 2, waiting: 1, records: 80, ..before };
    let faults = vec![fault(1, 0xA, 1, Some(2_000)), fault(partition.map_or(15, |p| p.0), 0xB, 2, None)];
    let scrub = ScrubView { wide_keys: Vec::new(), stats, faults };
    view.store(Arc::new(NodeView { scrub, ..NodeView::clone(&view.load()) }));
    let _ = started.send(ScrubStats { demanded: 16, ..before });
}

fn first_key(request: &Request) -> Option<&Key> {
    match &request.operation {
        Operation::Batch { items } => Some(&items[0].key),
        other => other.key(),
    }
}

impl FakeEventLoop {
    fn reply(&mut self, request: &Request) -> Reply {
        if let Some(reply) = self.registers.reply(request) {
            return reply;
        }
        match &request.operation {
            Operation::Put { key, value } | Operation::PutState { key, state: value } => self.write(key, Some(value)),
            Operation::Delete { key } => self.write(key, None),
            Operation::Get { key } => Ok(Answer::Found {
                versions: self.versions(key)?,
                context: context(key, 7),
                latest: Hlc(self.timestamp),
            }),
            Operation::Touch { .. } => Ok(Answer::Found { versions: Vec::new(), context: None, latest: Hlc::ZERO }),
            Operation::Watch(_) | Operation::Pack(_) | Operation::Transaction { .. } | Operation::Step(_) => {
                Err(OpError::NoOwner)
            }
            Operation::Apply { .. } => {
                self.timestamp += 1;
                Ok(Answer::Applied {
                    written: Hlc(self.timestamp),
                    revision: None,
                    acks: 2,
                    hints: 0,
                    reply: Some("done".into()),
                    answer: request.question.clone(),
                    expires_ms: request.expires_ms.unwrap_or_default(),
                })
            }
            Operation::List(listing) => Ok(self.page(listing)),
            Operation::View { query, .. } if query.is_empty() => {
                Ok(Answer::Viewed { answer: None, revision: None, expires_ms: 0 })
            }
            Operation::View { query, .. } => {
                Ok(Answer::Viewed { answer: Some(query.clone()), revision: None, expires_ms: 0 })
            }
            Operation::Batch { items } => {
                let replies = items.iter().map(|item| self.write(&item.key, item.value.as_ref())).collect();
                Ok(Answer::Batch { replies })
            }
        }
    }

    fn page(&self, listing: &Listing) -> Answer {
        let rows = self.data.keys().map(|key| (Bytes::from(key.engine_key(PARTITION_BITS)), key));
        let mut rows: Vec<_> = rows.filter(|(engine_key, _)| listing.span.contains(engine_key)).collect();
        rows.sort_unstable();
        if listing.span.reverse {
            rows.reverse();
        }
        let more = rows.len() > listing.limit as usize;
        rows.truncate(listing.limit as usize);
        let rest = if more { rows.last().map(|(engine_key, _)| listing.span.after(engine_key)) } else { None };
        let found = |(_, key): &(Bytes, &Key)| {
            let versions = self.versions(key).unwrap_or_default();
            let value_bytes = versions.iter().map(|version| version.value_bytes() as u64).sum();
            Listed { key: (*key).clone(), versions, context: context(key, 7), value_bytes, is_excluded: false }
        };
        Answer::Listed { found: rows.iter().map(found).collect(), count: rows.len() as u64, rest, read_bytes: 0 }
    }

    fn write(&mut self, key: &Key, value: Option<&Bytes>) -> Reply {
        fault(key)?;
        self.timestamp += 1;
        match value {
            Some(value) => drop(self.data.insert(key.clone(), value.clone())),
            None => drop(self.data.remove(key)),
        }
        Ok(Answer::Written {
            is_overruled: false,
            written: Hlc(self.timestamp),
            revision: None,
            acks: 2,
            hints: 0,
            context: context(key, 9),
        })
    }

    fn versions(&self, key: &Key) -> Result<Vec<Version>, OpError> {
        fault(key)?;
        let Some(value) = self.data.get(key) else { return Ok(Vec::new()) };
        let version = |counter, value: &Bytes| Version {
            dot: Dot { node: NodeId(1), incarnation: Incarnation(1), counter },
            written: Hlc(counter),
            epoch: Epoch(1),
            lineage: Lineage::NONE,
            trail: None,
            expires_ms: 0,
            digest: 0,
            value: Some(value.clone()),
        };
        let mut versions = vec![version(7, value)];
        if key.partition_key.starts_with(b"siblings") {
            versions.push(version(5, &Bytes::from_static(b"other")));
        }
        Ok(versions)
    }
}

/// Builds the fake node's causal context for a key, with write counters up to `upto`. Keys that start with "wide"
/// instead get 2,000 separate dots (several KiB).
pub(crate) fn context(key: &Key, upto: u64) -> Option<Context> {
    let dot = |counter| Dot { node: NodeId(1), incarnation: Incarnation(1), counter };
    if key.partition_key.starts_with(b"wide") {
        return Some((0..2_000).map(|i| dot(5 + 2 * i)).collect());
    }
    (key.keyspace == KeyspaceId(3)).then(|| (5..=upto).map(dot).collect())
}

/// Simulates a failed operation for special test keys. For example, the key `timeout` times out, and the key `lost`
/// loses its quorum.
fn fault(key: &Key) -> Result<(), OpError> {
    match &key.partition_key[..] {
        b"timeout" => {
            Err(OpError::Timeout { write: true, acks: 1, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Owners })
        }
        b"lost" => Err(OpError::QuorumLost {
            write: true,
            acks: 1,
            needed: 2,
            owners: 3,
            hints: 0,
            missed: MissedQuorum::Owners,
            refused: "disk full".into(),
        }),
        b"busy" => Err(OpError::Busy { operations: 9 }),
        b"no-owner" => Err(OpError::NoOwner),
        b"restarted" => Err(OpError::NoAdmittedOwner),
        b"under-way" => Err(OpError::InProgress),
        b"crowded" => Err(OpError::TooManySiblings { max: 64, acks: 0, needed: 2, owners: 3, causal: true }),
        b"owner-refused" => Err(OpError::NoDot { refused: "its disk is full".into() }),
        _ => Ok(()),
    }
}

fn state() -> State {
    let candidates: Vec<_> = (1..=3).map(|id| Candidate { node: NodeId(id), zone: "", weight: 100 }).collect();
    let member = |id: u64| {
        let address = |port: u64| format!("10.0.0.{id}:{port}");
        let addresses = Addresses { client: address(7600), peer: address(7601), http: address(7602) };
        let incarnation = Incarnation(id);
        let id = u128::from(id);
        (
            NodeId(id as u64),
            Member {
                directory: id,
                boot_id: id,
                incarnation,
                addresses,
                zone: String::new(),
                weight: 100,
                state: MemberState::Up,
            },
        )
    };
    State {
        cluster: 0xC0FFEE,
        level: mks_logic::cluster::SERVING_LEVEL,
        epoch: Epoch(4),
        partition_bits: PARTITION_BITS,
        expect: 3,
        members: (1..=3).map(member).collect(),
        ring: Some(Ring::solve(PARTITION_BITS, 3, &candidates, None).unwrap()),
        keyspaces: [
            (KeyspaceId(1), keyspace("default", 3)),
            (KeyspaceId(2), keyspace(SINGLE, 1)),
            (KeyspaceId(3), Keyspace { mode: KeyspaceMode::Causal, ..keyspace(CARTS, 3) }),
        ]
        .into(),
        keyspace_next: 4,
        ..State::default()
    }
}

pub(crate) fn keyspace(name: &str, n: u8) -> Keyspace {
    let (resolver, resolver_hash, role) = builtin("lww", 1, Role::Resolver);
    let quorum = n / 2 + 1;
    Keyspace {
        name: name.into(),
        n,
        r: quorum,
        w: quorum,
        durability: Durability::Os,
        ttl_ms: 0,
        resolver,
        resolver_hash,
        mode: KeyspaceMode::Plain,
        quarantined: false,
        role,
    }
}

/// A fake Raft log for cluster changes. It applies each proposal at once.
pub(crate) struct FakeLog {
    state: watch::Sender<Arc<State>>,
    /// The copy of the cluster state that request handlers read. On a real node, the event loop publishes this copy.
    shown: Arc<ArcSwap<State>>,
    /// The current leader. Without a leader, proposals fail.
    pub leader: Mutex<Option<NodeId>>,
}

impl FakeLog {
    fn new(state: State, shown: Arc<ArcSwap<State>>) -> Arc<Self> {
        Arc::new(Self { state: watch::channel(Arc::new(state)).0, shown, leader: Mutex::new(Some(NodeId(2))) })
    }

    /// Modifies the cluster state directly, without a log entry.
    pub(crate) fn edit(&self, edit: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| edit(Arc::make_mut(state)));
        self.shown.store(self.state.borrow().clone());
    }
}

impl EpochLog for FakeLog {
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            if self.leader.lock().unwrap().is_none() {
                return Err(ProposeError::NoLeader { voters: vec![vec![NodeId(1), NodeId(2), NodeId(3)]] });
            }
            let mut state = State::clone(&self.state.borrow());
            let applied = state.apply(&entry)?;
            let state = Arc::new(state);
            if self.state.send_replace(Arc::clone(&state)).keyspaces.len() >= state.keyspaces.len() {
                self.shown.store(state);
            } else {
                // A busy event loop publishes a new keyspace late.
                let (shown, latest) = (Arc::clone(&self.shown), self.state.subscribe());
                tokio::spawn(async move {
                    tokio::time::sleep(std::time::Duration::from_millis(30)).await;
                    shown.store(latest.borrow().clone());
                });
            }
            Ok(applied)
        })
    }

    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    fn status(&self) -> LogStatus {
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        LogStatus { leader: *self.leader.lock().unwrap(), term: 5, applied: 17, voters, ..LogStatus::default() }
    }

    fn recover(&self, _: RecoveryRequest) -> BoxFuture<'_, Result<Survey, Fault>> {
        Box::pin(async { Ok(Survey { state: self.state.borrow().clone(), silent: [].into(), recovered: None }) })
    }
}
