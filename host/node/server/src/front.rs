//! Runs the gRPC and HTTP servers for clients. They start before the store and the epoch log are open. So a
//! node that is still starting answers health checks and `mks status`, and immediately rejects requests for data.

use super::{CALLS_MAX, OPERATORS_MAX};
use crate::grpc;
use anyhow::Context as _;
use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, FutureExt as _, ready};
use mks_epoch_log::{EpochLog, LogStatus, ProposeError, RecoveryRequest, Survey};
use mks_format::fault::{Fault, Reason};
use mks_format::keys::ClusterKeys;
use mks_format::token::Tokens;
use mks_logic::cluster::{Applied, Entry, State};
use mks_os::lifecycle::Lifecycle;
use mks_os::memory::Budget;
use mks_registry::Plugins;
use mks_runtime::driver::disk::SharedMetaCache;
use mks_runtime::driver::peer::{PeerWire, Trust};
use mks_runtime::net::{BufferBudget, Stopping};
use mks_runtime::observe::metrics::{Metrics, disk_faults, shadow_samples};
use mks_runtime::observe::trace::Tracer;
use mks_runtime::security::Security;
use mks_runtime::service::call::{Call, OperatorCall};
use mks_runtime::service::handle::{Handle, Site};
use mks_runtime::service::pace::StreamLimits;
use mks_runtime::service::view::NodeView;
use mks_sandbox::Sandbox;
use mks_settings::Config;
use std::sync::{Arc, OnceLock};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// A proxy for the epoch log, which starts later than the API servers that call it. Until the log has started,
/// the proxy reports that there is no cluster, no leader and no voters.
#[derive(Default)]
struct LateLog(OnceLock<Arc<dyn EpochLog>>);

impl EpochLog for LateLog {
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        match self.0.get() {
            Some(log) => log.propose(entry),
            None => ready(Err(ProposeError::NoLeader { voters: Vec::new() })).boxed(),
        }
    }

    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.0.get().map_or_else(|| watch::channel(Arc::default()).1, |log| log.watch())
    }

    fn status(&self) -> LogStatus {
        self.0.get().map(|log| log.status()).unwrap_or_default()
    }

    fn recover(&self, request: RecoveryRequest) -> BoxFuture<'_, Result<Survey, Fault>> {
        match self.0.get() {
            Some(log) => log.recover(request),
            None => ready(Err(Fault::new(Reason::Busy, "this node is still starting; try again"))).boxed(),
        }
    }
}

/// The receiving ends of the queues from the API servers to the event loop.
pub(super) struct CallQueues {
    pub(super) calls: mpsc::Receiver<Call>,
    pub(super) operators: mpsc::Receiver<OperatorCall>,
}

/// The parts of a node that startup creates before it opens the store, such as the cluster keys and the metrics.
pub(super) struct StartupParts {
    pub(super) key: ClusterKeys,
    pub(super) security: Arc<Security>,
    pub(super) trust: Trust,
    pub(super) metrics: Arc<Metrics>,
    pub(super) sandbox: Arc<Sandbox>,
    pub(super) plugins: Arc<Plugins>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) tracer: Option<Tracer>,
    pub(super) budget: Budget,
    pub(super) meta_cache: Arc<SharedMetaCache>,
}

/// The gRPC and HTTP servers, and their handle to the node.
pub(super) struct ClientServers {
    pub(super) handle: Handle,
    log: Arc<LateLog>,
    surfaces: JoinSet<anyhow::Result<()>>,
    stop: watch::Sender<bool>,
}

impl ClientServers {
    /// Starts the gRPC server and the HTTP server.
    pub(super) fn open(
        config: &Config,
        basics: &StartupParts,
        grpc: TcpListener,
        http: TcpListener,
    ) -> (Self, CallQueues) {
        let StartupParts { key, security, trust, metrics, plugins, lifecycle, tracer, budget, .. } = basics;
        let (calls, call_queue) = mpsc::channel(CALLS_MAX);
        let (operators, operator_queue) = mpsc::channel(OPERATORS_MAX);
        let builtin = plugins.builtins().plugins().into_iter().map(|(name, hash, role)| (name.to_owned(), hash, role));
        let view = Arc::new(ArcSwap::from_pointee(NodeView::default()));
        let seen = Arc::clone(&view);
        metrics.register(Box::new(move || disk_faults(&seen.load().scrub.faults)));
        let state = Arc::new(ArcSwap::from_pointee(State::default()));
        let seen = Arc::clone(&state);
        let shadows = Arc::clone(plugins.shadows());
        metrics.register(Box::new(move || shadow_samples(&shadows, &seen.load())));
        let seen = Arc::clone(security);
        metrics.register(Box::new(move || seen.samples()));
        let log = Arc::<LateLog>::default();
        let listen = &config.listen;
        let advertised = [&listen.advertise, &listen.advertise_client, &listen.advertise_http];
        let handle = Handle {
            node: config.node.id,
            limits: Arc::new(config.limits.clone()),
            metrics: Arc::clone(metrics),
            serves_metrics: config.metrics.enabled,
            http_origins: Arc::new(config.listen.http_origins.clone()),
            scans: StreamLimits::new(&config.limits),
            buffer_budget: BufferBudget::new(budget.intake),
            epoch_log: Arc::clone(&log) as Arc<dyn EpochLog>,
            state,
            view,
            site: Arc::new(Site {
                data_dir: std::path::absolute(&config.node.data_dir).unwrap_or_default(),
                cluster_name: config.cluster.name.clone(),
                start_command: config.cluster.start_command.clone(),
                inspect_command: config.cluster.inspect_command.clone(),
                memory_bytes_max: budget.limit,
                backup_targets: config.backup.targets.keys().cloned().collect(),
                advertised: advertised.into_iter().flatten().cloned().collect(),
            }),
            reports: Arc::new(PeerWire::new(trust.clone())),
            tracer: tracer.clone(),
            builtin: Arc::new(builtin.collect()),
            plugins: Arc::clone(plugins),
            probes: Arc::default(),
            usage: Arc::default(),
            history: Arc::default(),
            tokens: Arc::new(Tokens::new(key)),
            security: Arc::clone(security),
            calls,
            backlogs: Arc::default(),
            operators,
            lifecycle: Arc::clone(lifecycle),
        };
        let (stop, stopped) = watch::channel(false);
        let stopping = Stopping::new(stopped);
        let mut surfaces = JoinSet::new();
        surfaces.spawn(grpc::serve(grpc, handle.clone(), stopping.clone().wait()));
        surfaces.spawn(mks_http::serve(http, handle.clone(), stopping.wait()));
        (Self { handle, log, surfaces, stop }, CallQueues { calls: call_queue, operators: operator_queue })
    }

    /// Connects the gRPC and HTTP servers to the epoch log, once that log has started.
    pub(super) fn attach_log(&self, log: Arc<dyn EpochLog>) {
        self.handle.security.follow(log.watch());
        self.handle.state.store(log.watch().borrow().clone());
        self.log.0.get_or_init(|| log);
    }

    /// Waits until one of the servers exits on its own, and returns its result.
    pub(super) async fn exited(&mut self) -> anyhow::Result<()> {
        self.surfaces
            .join_next()
            .await
            .context("all client ports have stopped")?
            .context("a task that serves clients panicked")?
    }

    /// Stops accepting requests, and waits for those in progress.
    pub(super) async fn close(mut self) {
        let _ = self.stop.send(true);
        while self.surfaces.join_next().await.is_some() {}
    }
}
