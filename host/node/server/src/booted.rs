//! Starts the event loop of a node whose store and epoch log are open, and stops it in order.

use super::ending::fence;
use super::front::{CallQueues, ClientServers, StartupParts};
use super::rebuild::Rebuilder;
use super::{PROGRESS_INTERVAL, proposals, schedules};
use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_admin::backup::LocalSource;
use mks_epoch_log::storage::RetryingStore;
use mks_epoch_log::{EpochLog, RaftLog};
use mks_logic::cluster::{SERVING_LEVEL, State};
use mks_logic::index::digest::DigestTable;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::version::Version;
use mks_logic::node::{Node, NodeOptions};
use mks_logic::port::StoreError;
use mks_logic::replica::load_unsettled;
use mks_logic::replica::scrub::{self, StoredScrub};
use mks_logic::salvage::Salvage;
use mks_os::clock::NodeClock;
use mks_os::lifecycle::{Lifecycle, Opened};
use mks_runtime::driver::disk::{Disk, DiskParts, SharedDigests, StoreTimers};
use mks_runtime::driver::event::{self, EventReceiver, EventSender};
use mks_runtime::driver::event_loop::{self, EventLoopParts, ExitReason};
use mks_runtime::driver::peer::{self, ControlPlane, LinkParts, PeerWire};
use mks_runtime::gossip;
use mks_runtime::net::Stopping;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status;
use mks_settings::Config;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// What a node finds in its store to go on with.
struct Unfinished {
    scrub: StoredScrub,
    /// The keys on which a transaction has not finished.
    unsettled: Vec<(Key, Version)>,
}

/// The socket and the queues from which the event loop gets its work.
struct EventLoopInputs {
    gossip: UdpSocket,
    events: EventSender,
    event_queue: EventReceiver,
    queues: CallQueues,
}

/// A node that has opened its store and started Raft.
pub(super) struct BootedNode {
    pub(super) config: Config,
    pub(super) basics: StartupParts,
    pub(super) opened: Opened,
    pub(super) timers: Arc<StoreTimers>,
    pub(super) log: Arc<RaftLog>,
    pub(super) log_store: Arc<RetryingStore>,
    pub(super) rebuilder: Rebuilder,
    /// What the store lacks, if it is new and the cluster does not know that yet.
    pub(super) salvage: Option<Salvage>,
    pub(super) stop: watch::Sender<bool>,
    pub(super) stopped: watch::Receiver<bool>,
}

impl BootedNode {
    pub(super) async fn serve(
        mut self,
        peer: TcpListener,
        gossip: UdpSocket,
        front: ClientServers,
        queues: CallQueues,
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<()> {
        let handle = front.handle.clone();
        let (events, event_queue) = event::queue();
        let control: Arc<dyn ControlPlane> = Arc::new(EpochLogControl(Arc::clone(&self.log)));
        let (peers_stop, peers_stopped) = watch::channel(false);
        let (event_loop_started, started) = watch::channel(false);
        tasks.spawn(peer::serve(
            peer,
            self.basics.trust.clone(),
            handle.clone(),
            events.clone(),
            started,
            control,
            Stopping::new(peers_stopped),
        ));
        // Stop the event loop only after the client ports have closed. The event loop must answer the requests that are
        // still in flight.
        let (event_loop_stop, event_loop_stopped) = watch::channel(false);
        let ended = match self.until_serving(&handle).await {
            Ok(Some(state)) => match self.digests(&state, &handle.lifecycle).await {
                Ok(Some((digests, unfinished))) if self.load_plugins(&state).await? => {
                    self.config.overruled_by(&state).iter().for_each(|warning| tracing::warn!("{warning}"));
                    let source = Arc::new(PeerWire::new(self.basics.trust.clone()));
                    let log = Arc::clone(&self.log) as Arc<dyn EpochLog>;
                    let pause = Duration::from_millis(self.config.limits.plugin_pause_ms);
                    tasks.spawn(mks_registry::reconcile_plugins(
                        Arc::clone(&self.basics.plugins),
                        self.config.node.id,
                        log,
                        source,
                        pause,
                    ));
                    let inputs = EventLoopInputs { gossip, events, event_queue, queues };
                    let parts = self.event_loop_parts(&handle, state, digests, unfinished, inputs)?;
                    let loop_task = tokio::spawn(event_loop::run(parts, event_loop_stopped));
                    handle.lifecycle.set_running();
                    let maker = seed(self.log.boot_id());
                    tasks.spawn(schedules::run(LocalSource(handle.clone()), self.config.backup.clone(), maker));
                    tasks.spawn(status::keep_history(handle.clone()));
                    let _ = event_loop_started.send(true);
                    self.until_stopped(loop_task, front, event_loop_stop).await
                }
                Ok(_) => Ok(()),
                Err(error) => Err(error),
            },
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        self.log_store.set_waiting(false);
        self.log.shutdown().await;
        let _ = peers_stop.send(true);
        self.basics.trust.marks.save(&self.opened.store).await;
        ended
    }

    /// Loads the plugins on disk, so that they can be called before the first request arrives. Returns false if the
    /// node stops meanwhile.
    async fn load_plugins(&self, state: &Arc<State>) -> anyhow::Result<bool> {
        self.basics.lifecycle.has_digests.store(true, Ordering::Relaxed);
        let mut stopped = self.stopped.clone();
        tokio::select! {
            loaded = self.basics.plugins.load(Arc::clone(state)) => loaded.map(|()| true).context("can't load the plugins"),
            _ = stopped.wait_for(|stop| *stop) => Ok(false),
        }
    }

    /// Waits until the cluster has a level at which this node serves, and knows what a new store lacks. `None` if the
    /// node stops before that. Meanwhile operators see each new state, and can replace a lost member.
    async fn until_serving(&mut self, handle: &Handle) -> anyhow::Result<Option<Arc<State>>> {
        let mut states = self.log.watch();
        let mut fenced = self.log.fenced();
        let known = async {
            if let Some(salvage) = self.salvage.take() {
                self.rebuilder.begin(salvage, &self.log, &self.opened.store).await?;
            }
            loop {
                let state = Arc::clone(&states.borrow_and_update());
                handle.state.store(Arc::clone(&state));
                if state.level >= SERVING_LEVEL {
                    return Ok(Some(state));
                }
                states.changed().await.context("the epoch log has stopped")?;
            }
        };
        tokio::select! {
            known = known => known,
            reason = fenced.wait_for(Option::is_some) => fence(self.config.node.id, reason.ok()).map_or(Ok(None), Err),
            _ = self.stopped.wait_for(|stop| *stop) => Ok(None),
        }
    }

    fn event_loop_parts(
        &self,
        handle: &Handle,
        state: Arc<State>,
        digests: SharedDigests,
        Unfinished { scrub, unsettled }: Unfinished,
        inputs: EventLoopInputs,
    ) -> anyhow::Result<EventLoopParts> {
        let EventLoopInputs { gossip, events, event_queue, queues } = inputs;
        let me = self.config.node.id;
        let counted = Arc::clone(&self.basics.metrics);
        let on_drop = Arc::new(move |reason| counted.gossip_dropped(reason));
        let (gossip, datagrams) = gossip::open(gossip, &self.basics.key, me, state.log_id(), on_drop)
            .context("can't use the gossip socket")?;
        let digests = Arc::new(digests);
        let _ = handle.lifecycle.digests.set(Arc::clone(&digests) as _);
        let clock = NodeClock::new(self.config.node.test_clock_offset_ms);
        let disk = DiskParts {
            me,
            store: Arc::clone(&self.opened.store),
            timers: Arc::clone(&self.timers),
            resolve: Arc::clone(&self.basics.sandbox) as _,
            types: Arc::clone(&self.basics.sandbox) as _,
            inspectors: Arc::clone(&self.basics.sandbox) as _,
            partition_bits: state.partition_bits,
            metrics: Arc::clone(&self.basics.metrics),
            meta_cache: Arc::clone(&self.basics.meta_cache) as _,
            digests: Arc::clone(&digests) as _,
            dots: Arc::default(),
            shadows: Arc::clone(self.basics.plugins.shadows()),
            clock: Arc::clone(&clock),
            cancelled: Arc::default(),
            events: events.clone(),
        };
        let store = handle.store_stats();
        let disk_bytes = store.disk.map_or(0, |disk| disk.free_bytes + store.disk_bytes);
        let node = Node::new(NodeOptions {
            me,
            boot_id: self.log.boot_id(),
            limits: self.config.limits.clone().with_hints_for_disk(disk_bytes),
            gossip: self.config.gossip,
            seed: seed(self.log.boot_id()),
            scrub,
            unsettled,
            may_lack_unsynced: store.may_lack_unsynced,
        });
        Ok(EventLoopParts {
            node,
            me,
            resolve: Arc::clone(&self.basics.sandbox) as _,
            disk: Disk::start(&disk, self.config.node.threads(), &self.config.limits)
                .context("can't start the disk threads")?,
            digests,
            shadows: Arc::clone(self.basics.plugins.shadows()),
            plugin_logs: Arc::clone(self.basics.plugins.logs()),
            links: LinkParts {
                trust: self.basics.trust.clone(),
                metrics: Arc::clone(&self.basics.metrics),
                events,
                clock,
                outbox_bytes_max: self.basics.budget.outbox,
            },
            metrics: Arc::clone(&self.basics.metrics),
            tracer: handle.tracer.clone(),
            lifecycle: Arc::clone(&handle.lifecycle),
            buffer_budget: Arc::clone(&handle.buffer_budget),
            calls: queues.calls,
            backlogs: Arc::clone(&handle.backlogs),
            operators: queues.operators,
            events: event_queue,
            states: self.log.watch(),
            proposals: proposals::start(Arc::clone(&self.log), &self.config, Arc::clone(&handle.lifecycle)),
            gossip,
            datagrams,
            state: Arc::clone(&handle.state),
            view: Arc::clone(&handle.view),
        })
    }

    /// Loads the anti-entropy digests on a blocking thread, and rebuilds missing or damaged ones. Returns `None` if the
    /// node stops meanwhile.
    ///
    /// Also returns the work that the previous process has left.
    async fn digests(
        &self,
        state: &State,
        lifecycle: &Arc<Lifecycle>,
    ) -> anyhow::Result<Option<(SharedDigests, Unfinished)>> {
        let (keyspaces, partition_bits) = (Vec::from_iter(state.all_copies_max()), state.partition_bits);
        let store = Arc::clone(&self.opened.store);
        let lifecycle = Arc::clone(lifecycle);
        let stopped = self.stopped.clone();
        let open = move || {
            let about = store.stats().records_estimate;
            let mut logged = Instant::now();
            let mut watch = |records| {
                lifecycle.digested.store(records, Ordering::Relaxed);
                if logged.elapsed() > PROGRESS_INTERVAL {
                    logged = Instant::now();
                    tracing::info!(records, about, "computing digests: reading every record once");
                }
                !*stopped.borrow()
            };
            let table = DigestTable::open_with_progress(&*store, keyspaces, &mut watch);
            let (table, scrub) = (table?, scrub::load(&*store)?);
            Ok::<_, StoreError>((table, Unfinished { scrub, unsettled: load_unsettled(&*store, partition_bits)? }))
        };
        let table = tokio::task::spawn_blocking(open).await.context("the thread that loads the digests panicked")?;
        let (table, unfinished) =
            table.map_err(anyhow::Error::from).context("can't load the digests of the records")?;
        Ok(table.map(|table| (SharedDigests::new(table), unfinished)))
    }

    /// Serves until a stop is requested or a component fails. Then closes the client ports, and stops the event loop.
    async fn until_stopped(
        &mut self,
        mut loop_task: tokio::task::JoinHandle<ExitReason>,
        mut front: ClientServers,
        event_loop_stop: watch::Sender<bool>,
    ) -> anyhow::Result<()> {
        let mut fenced = self.log.fenced();
        let handle = front.handle.clone();
        let early = tokio::select! {
            restart = self.rebuilder.until_due(&handle) => Some(restart.into()),
            ended = &mut loop_task => Some(ended.context("the main task panicked")?.into()),
            reason = fenced.wait_for(Option::is_some) => fence(self.config.node.id, reason.ok()),
            broke = front.exited() => broke.err(),
            _ = self.stopped.wait_for(|stop| *stop) => None,
        };
        tracing::info!("stopping: finishing the requests in progress, accepting no new ones");
        front.close().await;
        let _ = event_loop_stop.send(true);
        self.basics.sandbox.interrupt_slow_calls();
        if !loop_task.is_finished() {
            drop(loop_task.await);
        }
        let _ = self.stop.send(true);
        early.map_or(Ok(()), Err)
    }
}

/// Derives a seed for the node's random number generator from `boot_id`, the random id of this process. The seed need
/// not be secret, because the generator is used for gossip.
fn seed(boot_id: u128) -> u64 {
    (boot_id >> 64) as u64 ^ boot_id as u64
}

/// Passes control calls from other nodes to the epoch log.
struct EpochLogControl(Arc<RaftLog>);

impl ControlPlane for EpochLogControl {
    fn control(&self, from: NodeId, kind: u32, body: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move { self.0.serve(&from.to_string(), kind, body).await.map_err(|error| error.to_string()) })
    }
}
