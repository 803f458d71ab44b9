//! Starts a node from a validated configuration, and shuts it down in order.
//!
//! Startup order: the data directory and its lock, the sandbox, the client ports, the store with its adapters, the peer
//! port and the epoch log. Gossip, the disk threads and the event loop start once the cluster id is known.
//!
//! Shutdown order: the client ports, then the event loop, so that all acknowledged writes are stored, then the epoch
//! log.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod adapters;
pub mod log;
mod memory;
mod ending;
mod storage;
mod founding;
mod rebuild;
pub mod grpc;
mod front;
mod proposals;
mod reload;
mod schedules;
mod supervisor;
mod signals;
mod booted;

use anyhow::Context as _;
use booted::BootedNode;
pub use ending::{Expelled, Insecure, Restart};
use front::{CallQueues, ClientServers, StartupParts};
use mks_epoch_log::marks::MarkedStore;
use mks_epoch_log::storage::RetryingStore;
use mks_epoch_log::{EpochLog as _, Identity, Options as RaftOptions, RaftLog, Timing};
use mks_format::keys::ClusterKeys;
use mks_logic::cluster::{Addresses, KEEPER_WAIT_MS, LEVEL, RebuildScope};
use mks_logic::port::{ResolverHash, Store};
use mks_logic::salvage::Salvage;
use mks_os::clock::wall_ms;
use mks_os::lifecycle::Opened;
use mks_os::priority;
use mks_os::threads::Threads;
use mks_runtime::driver::disk::StoreTimers;
use mks_runtime::driver::peer::{PeerWire, Trust};
use mks_runtime::net;
use mks_runtime::observe::metrics::Metrics;
use mks_runtime::observe::trace::Tracer;
use mks_runtime::security::Security;
use mks_runtime::service::status;
use mks_sandbox::Builtins;
use mks_settings::{Config, JoinPolicy};
use rebuild::Rebuilder;
pub use rebuild::order_by_hand;
pub use reload::Reload;
use signals::{OtherSignals, StopSignals};
use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
pub use storage::{check_owner, lock};
use supervisor::{Notification, Supervisor};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The conflict resolver of the keyspace that a new cluster starts with.
const DEFAULT_RESOLVER: &str = "lww";
/// The capacity of the event loop's queue of client requests. It is enough for a few iterations of the loop.
const CALLS_MAX: usize = 16_384;
/// The capacity of the event loop's queue of operators' requests for a repair or a scrub.
const OPERATORS_MAX: usize = 16;
/// The interval between progress messages in the log while startup reads or copies every record of the store.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a node until SIGTERM or SIGINT, or until it fails or has left the cluster.
///
/// # Errors
/// Any error that keeps the node from starting or makes it stop, with a message for the operator. [`Expelled`] or
/// [`Insecure`] if a restart can't help, and [`Restart`] if a new process must take over.
pub fn run(config: Config, builtins: Builtins, reload: Reload) -> anyhow::Result<()> {
    // The compiler generates the code of a future in the crate that polls it. With the runtime here, a change of the
    // command line does not compile the node again.
    let Threads { workers, share_cores, .. } = config.node.threads();
    if share_cores {
        priority::run_in_batches();
    }
    let mut builder = if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = builder.worker_threads(workers).thread_name("mks-worker").enable_all().build();
    runtime.context("can't start the runtime")?.block_on(run_in_runtime(config, builtins, reload))
}

async fn run_in_runtime(config: Config, builtins: Builtins, reload: Reload) -> anyhow::Result<()> {
    // Raise the limit of open files before the store opens its files.
    let files = net::files_max();
    tracing::debug!(files, "limit of open files");
    let stop = watch::Sender::new(false);
    let mut tasks = JoinSet::new();
    let stop_signals = StopSignals::listen()?;
    let other_signals = OtherSignals::listen()?;
    let _lock = lock(&config.node.data_dir)?;
    let supervisor = Supervisor::connect()?;
    let basics = basics(&config, builtins, &mut tasks)?;
    let StartupParts { security, lifecycle, tracer, .. } = &basics;
    let security = Arc::clone(security);
    let tracer = tracer.clone();
    let drain = Duration::from_millis(config.node.drain_ms);
    tasks.spawn(stop_signals.serve(stop.clone(), drain, Arc::clone(lifecycle), supervisor.clone()));
    tasks.spawn(other_signals.serve(
        config.clone(),
        reload,
        Arc::clone(&security),
        Arc::clone(lifecycle),
        supervisor.clone(),
    ));
    tasks.spawn(Arc::clone(&security).watch_files());
    memory::apply(&basics.budget);
    let ended = start(config.fitted_to(&basics.budget), basics, supervisor, stop, &mut tasks).await;
    tasks.shutdown().await;
    security.close().await;
    if let Some(tracer) = tracer {
        tracer.close().await;
    }
    ended
}

fn basics(config: &Config, builtins: Builtins, tasks: &mut JoinSet<()>) -> anyhow::Result<StartupParts> {
    let me = config.node.id;
    let key = ClusterKeys { own: *config.cluster_key()?.bytes(), second: config.second_key()? };
    let security = Security::open(me, config.security_settings(), &key)?;
    let metrics = Metrics::new();
    let trust = Trust::new(me, &key, Arc::clone(&security));
    let (sandbox, plugins) = storage::sandbox(config, builtins, &metrics)?;
    let tracer = config.traces.endpoint.as_deref().map(|endpoint| Tracer::new(endpoint, me)).transpose();
    let tracer = tracer.context("can't use traces.endpoint")?;
    let budget = config.memory_budget();
    let meta_cache = memory::meta_cache(&budget, &metrics, tasks)?;
    Ok(StartupParts {
        key,
        security,
        trust,
        metrics,
        sandbox,
        plugins,
        lifecycle: Arc::default(),
        tracer,
        budget,
        meta_cache,
    })
}

/// Binds the client ports, and runs the node. If it fails because its store is damaged, orders a rebuild.
async fn start(
    config: Config,
    basics: StartupParts,
    supervisor: Supervisor,
    stop: watch::Sender<bool>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let client = bind("clients", config.listen.client).await?;
    let http = bind("HTTP", config.listen.http).await?;
    let addresses = [client.local_addr()?, http.local_addr()?];
    let (front, queues) = ClientServers::open(&config, &basics, client, http);
    tasks.spawn(supervisor.clone().follow(front.handle.clone()));
    let chosen = storage::choose(&config, &basics.sandbox).await?;
    let rebuilder = Rebuilder::new(&config, &chosen.options, Arc::clone(&basics.lifecycle));
    // This transport shows no disk history, so that a mark keeper answers an old copy too.
    let wire = PeerWire::new(Trust::new(config.node.id, &basics.key, Arc::clone(&basics.security)));
    let node = StartingNode { config, basics, supervisor, stop, chosen, rebuilder: rebuilder.clone() };
    match node.open_and_serve(addresses, front, queues, tasks).await {
        Ok(()) => Ok(()),
        Err(error) => Err(rebuilder.after_failure(error, &wire).await),
    }
}

/// A node that has bound its client ports and chosen its storage engine.
struct StartingNode {
    config: Config,
    basics: StartupParts,
    supervisor: Supervisor,
    stop: watch::Sender<bool>,
    chosen: adapters::Chosen,
    rebuilder: Rebuilder,
}

impl StartingNode {
    /// Opens the store, starts Raft, and then serves requests.
    async fn open_and_serve(
        self,
        [client_address, http_address]: [SocketAddr; 2],
        mut front: ClientServers,
        queues: CallQueues,
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<()> {
        let Self { config, basics, supervisor, stop, chosen, rebuilder } = self;
        let listen = &config.listen;
        let mut stopped = stop.subscribe();
        let StartupParts { metrics, lifecycle, trust, .. } = &basics;
        let Some(opened) = storage::open(chosen, metrics, Arc::clone(lifecycle), stopped.clone()).await? else {
            return Ok(());
        };
        let salvage = Salvage::read(&*opened.store).context("can't read the state of the rebuild")?;
        let has_lost_log = salvage.as_ref().is_some_and(|salvage| salvage.scope == RebuildScope::Everything);
        let marked = MarkedStore::new(opened.store, Arc::clone(&trust.marks)).context("can't read the disk mark")?;
        if config.node.accept_old_copy || has_lost_log {
            marked.overtake_original(wall_ms());
        }
        let opened = Opened { store: Arc::new(marked), adapter: opened.adapter };
        tasks.spawn(Arc::clone(&trust.marks).save_changes(Arc::clone(&opened.store)));
        // Bind the peer port only after the store is open. Otherwise peers would connect and then hang while the store
        // opens.
        let peer = Arc::new(bind("other nodes", listen.peer).await?);
        let peer_address = peer.local_addr()?;
        let gossip = UdpSocket::bind(peer_address).map_err(|error| bind_error("gossip (UDP)", peer_address, error))?;
        founding::check_is_unexpected(&config, &*opened.store, &gossip).await?;
        let addresses = listen.advertised(client_address, peer_address, http_address);
        lifecycle.set_opened(opened.clone());
        let is_member = has_lost_log || Identity::has_cluster(&*opened.store)?;
        let awaited = if has_lost_log { rebuild::AWAITS_LOG } else { AWAITS_MEMBERS };
        lifecycle.copying.store(is_member.then(|| Arc::new(awaited.into())));
        metrics.register_store(Arc::clone(lifecycle));
        supervisor.notify(Notification::Started);
        let timers = Arc::new(StoreTimers::new(basics.budget.extra_readers));
        let log_store = Arc::new(RetryingStore::new(timers.for_writer(&opened.store)));
        let wire = PeerWire::new(trust.clone()).with_own_port(&peer);
        let options = raft_options(&config, &addresses, Arc::clone(&log_store) as _, &timers, wire, &basics);
        let options = RaftOptions { directory: rebuilder.directory(), has_lost_log, ..options };
        let log = tokio::select! {
            log = RaftLog::start(options) => log.map_err(ending::start_error)?,
            never = close_connections(&peer), if is_member => match never {},
            broke = front.exited() => return broke,
            _ = stopped.wait_for(|stop| *stop) => return Ok(()),
        };
        let peer = Arc::into_inner(peer).expect("only the start of the log borrows the port");
        lifecycle.copying.store(salvage.is_some().then(|| Arc::new(rebuild::AWAITS_RECORD.into())));
        log_store.set_waiting(true);
        tasks.spawn(storage::upgrade_format(Arc::clone(&opened.store), log.watch()));
        tasks.spawn(status::log_engine_memory(front.handle.clone()));
        front.attach_log(Arc::clone(&log) as _);
        tracing::info!(
            node = %config.node.id, client = %addresses.client, peer = %addresses.peer, http = %addresses.http,
            engine = opened.store.stats().engine, adapter = opened.adapter, "the node has started"
        );
        let node = BootedNode { config, basics, opened, timers, log, log_store, rebuilder, salvage, stop, stopped };
        node.serve(peer, gossip, front, queues, tasks).await
    }
}

/// The status of a member while its epoch log starts.
const AWAITS_MEMBERS: &str = "this node asks the other members whether its data directory is current. It waits for one \
                              that runs and does not answer; its log names that member. Resume it, or stop its process";

/// Closes the connections to the peer port while a start takes long. Starting nodes wait for a member whose port is
/// open and silent, so two of them would wait for each other.
async fn close_connections(peer: &TcpListener) -> Infallible {
    let mut pause = Duration::from_millis(KEEPER_WAIT_MS);
    loop {
        tokio::time::sleep(pause).await;
        while peer.accept().await.is_ok() {}
        pause = Duration::from_millis(100);
    }
}

async fn bind(purpose: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = mks_tls::listen(address).await.map_err(|error| bind_error(purpose, address, error))?;
    let bound = listener.local_addr()?;
    if bound.is_ipv6() != address.is_ipv6() {
        tracing::info!("this machine has no IPv6, so the node listens for {purpose} on {bound}");
    }
    Ok(listener)
}

fn bind_error(purpose: &str, address: SocketAddr, error: std::io::Error) -> anyhow::Error {
    let hint = "choose another address in [listen], or stop the program that uses it";
    anyhow::Error::new(error).context(format!("can't listen for {purpose} on {address}: {hint}"))
}

fn raft_options(
    config: &Config,
    addresses: &Addresses,
    store: Arc<dyn Store>,
    timers: &Arc<StoreTimers>,
    wire: PeerWire,
    basics: &StartupParts,
) -> RaftOptions {
    if config.node.accept_old_copy {
        tracing::warn!(
            "node.accept_old_copy is on, so other nodes accept this data directory even if it is an outdated copy. \
             Turn it off for the next start"
        );
    }
    let timers = Arc::clone(timers);
    RaftOptions {
        node: config.node.id,
        store,
        write_wait: Box::new(move || timers.write_wait()),
        wire: Arc::new(wire),
        marks: Arc::clone(&basics.trust.marks),
        accept_old_copy: config.node.accept_old_copy,
        directory: None,
        has_lost_log: false,
        addresses: addresses.clone(),
        zone: config.node.zone.clone(),
        weight: config.node.weight,
        bootstrap: config.bootstraps(),
        join: config.cluster.join.clone(),
        partition_bits: config.cluster.partition_bits,
        expect: config.cluster.expect,
        resolver: (DEFAULT_RESOLVER.to_owned(), resolver_hash(basics.sandbox.builtins(), DEFAULT_RESOLVER)),
        epoch_period: Duration::from_secs(config.cluster.epoch_period_s),
        auto_accept: config.cluster.join_policy == JoinPolicy::Auto,
        users: config.security.users,
        needs_access_control: config.security_settings().needs_access_control(),
        timing: Timing::default(),
        level: LEVEL,
    }
}

fn resolver_hash(builtins: Builtins, name: &str) -> ResolverHash {
    let all = builtins.resolver_hashes();
    all.iter().find(|(known, _)| *known == name).expect("the default resolver is built into every binary").1
}
