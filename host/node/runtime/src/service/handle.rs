//! The [`Handle`] through which the gRPC and HTTP handlers send requests to the event loop and read the node's state.

use crate::net::{BufferBudget, Portion};
use crate::observe::metrics::Metrics;
use crate::observe::trace::{Parent, Tracer};
use crate::security::Security;
use crate::service::backlogs::Backlogs;
use crate::service::call::{Call, OpenCall, OperatorCall, RepairCall, ScrubCall, Waiter};
use crate::service::history::History;
use crate::service::pace::StreamLimits;
use crate::service::tombstones::ResolverProbes;
use crate::service::usage::{Sampler, SamplingInput};
use crate::service::view::NodeView;
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use mks_epoch_log::{Behind, EpochLog, ProposeError};
use mks_format::fault::{Fault, Reason};
use mks_format::token::{TokenSigner, Tokens};
use mks_logic::cluster::{Applied, Entry, State};
use mks_logic::model::id::{KeyspaceId, NodeId, PartitionId};
use mks_logic::model::limits::Limits;
use mks_logic::node::{ScrubStats, SyncStats};
use mks_logic::port::{ResolverHash, Role, StoreStats};
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::request::{CallPart, Request};
use mks_os::lifecycle::Lifecycle;
use mks_proto::v1::{LoadReport, LoadReportRequest, NodeReport, PluginLogReport, RepairProgress};
use mks_registry::Plugins;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// How long the answer to a committed change waits for the event loop. Only a stopping node takes this long.
const EVENT_LOOP_WAIT: Duration = Duration::from_secs(5);

/// A call with more keys than this takes much more memory once it is decoded than its connection does.
const FEW_KEYS_MAX: usize = 16;
/// Large calls may have this many times `limits.operations_max` keys: running, waiting, and on their way to the queue.
const DECODED_KEYS_FACTOR: usize = 3;

/// The progress of a repair. Its last message has no comparisons `left`.
pub type RepairStream = BoxStream<'static, Result<RepairProgress, tonic::Status>>;

/// Calls other nodes for an operator: for a diagnosis of the cluster, for its history, and for a repair.
pub trait Reports: Send + Sync {
    /// Fetches the status report of the node whose peer port is at `address`. On failure, returns a human-readable
    /// reason.
    fn report<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<NodeReport, String>>;

    /// Fetches the load of the node whose peer port is at `address`. On failure, returns a human-readable reason.
    fn load<'a>(&'a self, address: &'a str, request: LoadReportRequest) -> BoxFuture<'a, Result<LoadReport, String>>;

    /// Fetches the log of a plugin from the node at `address`. On failure, returns a human-readable reason.
    fn plugin_log<'a>(
        &'a self,
        address: &'a str,
        plugin: ResolverHash,
    ) -> BoxFuture<'a, Result<PluginLogReport, String>>;

    /// Lets the node at `address` deliver its hints and repair its partitions. On failure, returns a human-readable
    /// reason.
    fn repair<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<RepairStream, String>>;
}

/// Settings that describe how this node is installed. Warnings use them to suggest commands to the operator.
#[derive(Clone, Debug, Default)]
pub struct Site {
    pub data_dir: PathBuf,
    /// The name under which the dashboard shows the cluster.
    pub cluster_name: String,
    /// The command that warnings suggest for starting a node that is down.
    pub start_command: String,
    /// A command such as `kubectl describe pod`. Warnings suggest it to operators who can't log in to a node's machine.
    pub inspect_command: String,
    /// The node's configured memory limit.
    pub memory_bytes_max: Option<u64>,
    /// The names of the backup targets in the node's configuration.
    pub backup_targets: Vec<String>,
    /// The host names and addresses in `listen.advertise` and its variants.
    pub advertised: Vec<String>,
}

/// The interface of a running node for the gRPC and HTTP handlers. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    /// This node's id.
    pub node: NodeId,
    /// The limits that requests are checked against.
    pub limits: Arc<Limits>,
    pub metrics: Arc<Metrics>,
    /// Whether the HTTP port serves the metrics.
    pub serves_metrics: bool,
    /// The origins of web pages that may write, in addition to the node's own origin.
    pub http_origins: Arc<Vec<String>>,
    /// Limits the number and the read rate of scans and watches.
    pub scans: Arc<StreamLimits>,
    /// Limits the memory of partly received requests, and of responses that clients have not read.
    pub buffer_budget: Arc<BufferBudget>,
    /// Accepts proposals to change the cluster's configuration, and reports the current leader.
    pub epoch_log: Arc<dyn EpochLog>,
    /// The latest cluster state from the epoch log.
    pub state: Arc<ArcSwap<State>>,
    /// The status snapshot that the event loop publishes a few times per second.
    pub view: Arc<ArcSwap<NodeView>>,
    pub site: Arc<Site>,
    /// Fetches the status reports of other nodes.
    pub reports: Arc<dyn Reports>,
    /// Exports tracing spans. `None` if no endpoint for traces is configured.
    pub tracer: Option<Tracer>,
    /// The name, hash and role of each built-in resolver and data type.
    pub builtin: Arc<Vec<(String, ResolverHash, Role)>>,
    pub plugins: Arc<Plugins>,
    /// Tests each conflict resolver plugin, and caches the result. The test checks that a write always wins over an
    /// older tombstone, which makes it safe to purge tombstones.
    pub probes: Arc<ResolverProbes>,
    /// Estimates the size of each keyspace.
    pub usage: Arc<Sampler>,
    /// The load of the cluster in the last hour.
    pub history: Arc<History>,
    /// Signs and verifies context tokens and session tokens.
    pub tokens: Arc<Tokens>,
    /// TLS, credentials, rate limits and the audit log.
    pub security: Arc<Security>,
    /// The queue of client requests to the event loop. While it is full, requests fail as busy.
    pub calls: mpsc::Sender<Call>,
    pub backlogs: Arc<Backlogs>,
    /// The queue of operator requests to the event loop.
    pub operators: mpsc::Sender<OperatorCall>,
    /// The progress of the node's startup and shutdown.
    pub lifecycle: Arc<Lifecycle>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Handle {
    /// Returns the signer for the reply to `request`. It turns the reply's causal contexts into opaque, signed tokens
    /// for the client.
    #[must_use]
    pub fn signer(&self, request: &Request) -> TokenSigner {
        TokenSigner::of(&self.tokens, &self.state.load(), self.node, request)
    }

    /// Rejects a change until all members support the `feature` of this `level`. A member on an older release could not
    /// decode the epoch log entry of the change, or would reject it.
    pub fn check_level(&self, state: &State, level: u32, feature: &str) -> Result<(), Fault> {
        if let Some((joined, expected)) = state.forming() {
            return Err(OpError::Forming { joined, expected }.into());
        }
        if state.level >= level {
            return Ok(());
        }
        let view = self.view.load();
        let behind = view.peers.iter().filter(|peer| !peer.linked || peer.level < Some(level));
        let behind: Vec<_> =
            behind.filter(|peer| state.has_living(peer.node)).map(|peer| peer.node.to_string()).collect();
        let remedy = if behind.is_empty() {
            "The cluster has not confirmed that yet; try again in some seconds".to_owned()
        } else {
            format!("Upgrade or reconnect {}, then try again", behind.join(", "))
        };
        let message = format!("nothing was changed, because all members must run a release {feature}. {remedy}");
        Err(Fault::new(Reason::NotUpgraded, message))
    }

    /// Whether the cluster has the data of an earlier release, and serves only once all members are upgraded.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        self.epoch_log.watch().borrow().awaits_upgrade()
    }

    /// Whether a member answers this node, or `None` if this node can't tell yet.
    ///
    /// Gossip decides that. But it does not run while the cluster waits for its upgrade, so then the answers to the
    /// epoch log's question for each member's release decide.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> Option<bool> {
        if node == self.node {
            Some(true)
        } else if self.awaits_upgrade() {
            Some(!self.epoch_log.status().behind.contains(&(node, Behind::Silent)))
        } else {
            self.view.load().peers.iter().find(|peer| peer.node == node).map(|peer| peer.alive)
        }
    }

    /// Rejects a scan or a watch while the cluster waits for its upgrade. Their retries would only hide the cause.
    pub(crate) fn check_serves_streams(&self) -> Result<(), OpError> {
        if self.awaits_upgrade() { Err(OpError::NotAdmitted) } else { Ok(()) }
    }

    /// Rejects a change while the cluster waits for its upgrade. Only its members can change then.
    pub fn check_upgraded(&self) -> Result<(), Fault> {
        if !self.awaits_upgrade() {
            return Ok(());
        }
        let message = "nothing was changed, because all members must first run 0.4.0 or later. `mks status` names the \
                       others, and says how to give up one that has lost its machine or its disk";
        Err(Fault::new(Reason::NotUpgraded, message))
    }

    /// Commits an entry to the epoch log, and waits until the event loop has the resulting epoch. So the caller's next
    /// request to this node sees the change.
    pub async fn propose(&self, entry: Entry) -> Result<Applied, ProposeError> {
        let applied = self.epoch_log.propose(entry).await?;
        self.catch_up().await;
        Ok(applied)
    }

    /// Waits until the event loop has the latest epoch that this node has applied.
    pub async fn catch_up(&self) {
        let epoch = self.epoch_log.watch().borrow().epoch;
        let begun = Instant::now();
        while self.state.load().epoch < epoch && begun.elapsed() < EVENT_LOOP_WAIT {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Sends a request to the event loop and waits for the reply, which arrives within the request's deadline.
    ///
    /// # Errors
    /// If the operation fails, or [`OpError::Busy`] if the queue is full or the node is stopping. A write that was in
    /// flight when the node stopped fails with [`OpError::Timeout`], because owners may have stored it.
    pub fn call(&self, request: Request) -> impl Future<Output = Reply> {
        self.call_traced(request, self.tracer.as_ref().and_then(|_| Parent::current()))
    }

    /// Sends a request to the event loop and waits for the reply, like [`Self::call`]. The request is traced under the
    /// span `trace`.
    pub(crate) async fn call_traced(&self, request: Request, trace: Option<Parent>) -> Reply {
        self.begin_call(request, trace).await
    }

    /// Like [`Self::call_traced`], but sends the request at once. So the future need not have room for it.
    pub(crate) fn begin_call(&self, request: Request, trace: Option<Parent>) -> impl Future<Output = Reply> + use<> {
        let keys = match &request.operation {
            batch @ Operation::Batch { items } if request.part == CallPart::Whole => {
                self.count_keys(OperationKind::Batch, batch.first_keyspace(), items.len())
            }
            _ => Ok(None),
        };
        let sent = keys.map(|keys| {
            let (sender, receiver) = oneshot::channel();
            let shutdown_error = self.shutdown_error(&request);
            self.submit(Call { request, waiter: Waiter::One(sender), trace });
            (receiver, shutdown_error, keys)
        });
        async move {
            let (receiver, shutdown_error, _keys) = sent?;
            receiver.await.map_or(Err(shutdown_error), |(reply, _memory)| reply)
        }
    }

    /// Refuses a request that the event loop would refuse at once, at a fraction of the cost.
    pub(crate) fn check_backlog(&self, request: &Request) -> Result<(), Fault> {
        if !self.backlogs.refuse(request, &self.limits) {
            return Ok(());
        }
        self.metrics.reply(request.operation.kind(), &Err(OpError::Busy { operations: 0 }), 0);
        Err(Fault::overloaded())
    }

    /// Counts the `keys` of a large call until the result is dropped. Thousands of connections could otherwise decode
    /// calls faster than the event loop refuses them.
    pub fn count_keys(
        &self,
        kind: OperationKind,
        keyspace: KeyspaceId,
        keys: usize,
    ) -> Result<Option<Portion>, OpError> {
        if keys <= FEW_KEYS_MAX {
            return Ok(None);
        }
        let max = DECODED_KEYS_FACTOR * self.limits.operations_max;
        self.backlogs.keys.take(keyspace.into(), keys, max).map(Some).ok_or_else(|| {
            let busy = OpError::Busy { operations: max as u64 };
            self.metrics.reply(kind, &Err(busy.clone()), 0);
            self.metrics.shed(1);
            busy
        })
    }

    /// Waits for the turn of a call that will make as many `requests` like `first`. `timeout` is the transport's limit.
    ///
    /// `None` if the node does not serve, which each of the requests then reports.
    ///
    /// # Errors
    /// [`OpError::Busy`] if the node is overloaded.
    pub(crate) async fn open(
        &self,
        first: &Request,
        requests: usize,
        timeout: Option<Duration>,
    ) -> Result<Option<OpenCall>, OpError> {
        let deadline_ms = first.deadline_ms.into_iter().chain(timeout.map(|left| left.as_millis() as u64)).min();
        let request = Request { part: CallPart::Opens { requests: requests as u32 }, deadline_ms, ..first.clone() };
        let (sender, turn) = oneshot::channel();
        self.submit(Call { request, waiter: Waiter::Opening(sender), trace: None });
        match turn.await {
            Ok(Err(busy @ OpError::Busy { .. })) => Err(busy),
            turn => Ok(turn.ok().and_then(Result::ok)),
        }
    }

    /// The error for a request that the event loop accepted but did not answer before it exited.
    fn shutdown_error(&self, request: &Request) -> OpError {
        if request.operation.reads() {
            return OpError::Busy { operations: 0 };
        }
        request.unknown_outcome(&self.state.load(), self.node)
    }

    /// Queues a client request for the event loop. The request gets exactly one reply, immediately if the queue is
    /// full.
    pub fn submit(&self, call: Call) {
        // Reject requests while the cluster is forming. The event loop has not started yet, so it could not reply.
        if let Some((joined, expected)) = self.state.load().forming() {
            return call.waiter.answer(Err(OpError::Forming { joined, expected }));
        }
        if !self.lifecycle.is_running() {
            return call.waiter.answer(Err(OpError::NotAdmitted));
        }
        if let Some(filter) = &call.request.filter {
            self.plugins.note_filter(filter.plugin);
        }
        if let Err(refused) = self.calls.try_send(call) {
            let (mpsc::error::TrySendError::Full(call) | mpsc::error::TrySendError::Closed(call)) = refused;
            call.waiter.answer(Err(OpError::Busy { operations: self.calls.max_capacity() as u64 }));
        }
    }

    /// Starts anti-entropy with the other owners of `partition`, or of all this node's partitions if `None`. Returns
    /// the anti-entropy statistics at the start. Returns `None` if the queue of operator requests is full or the node
    /// is stopping.
    pub async fn repair(&self, partition: Option<PartitionId>) -> Option<SyncStats> {
        let (started, stats) = oneshot::channel();
        self.operators.try_send(OperatorCall::Repair(RepairCall { partition, started })).ok()?;
        stats.await.ok()
    }

    /// Starts a scrub of this node's records, and returns the initial statistics. Returns `None` if the queue of
    /// operator requests is full or the node is stopping.
    pub async fn scrub(&self, partition: Option<PartitionId>) -> Option<ScrubStats> {
        let (started, stats) = oneshot::channel();
        self.operators.try_send(OperatorCall::Scrub(ScrubCall { partition, started })).ok()?;
        stats.await.ok()
    }

    /// The store and cluster state from which keyspace sizes are estimated. `None` until the node serves requests.
    pub fn usage_source(&self) -> Option<SamplingInput> {
        let opened = self.lifecycle.opened.get()?;
        if !self.lifecycle.is_running() {
            return None;
        }
        let batches = self.store_stats().batches;
        Some(SamplingInput {
            node: self.node,
            store: Arc::clone(&opened.store),
            batches,
            state: self.state.load_full(),
        })
    }

    /// The storage engine's latest statistics. It never waits for the disk. All are zero until the store is open.
    #[must_use]
    pub fn store_stats(&self) -> StoreStats {
        self.lifecycle.store_stats()
    }
}
