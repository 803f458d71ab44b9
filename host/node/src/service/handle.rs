//! How the surfaces (gRPC, HTTP) talk to the one pump that runs the node's logic.

use crate::cluster::epoch_log::EpochLog;
use crate::cluster::plugins::Plugins;
use crate::format::token::{Seals, Tokens};
use crate::net::Intake;
use crate::observe::metrics::Metrics;
use crate::observe::trace::{Parent, Tracer};
use crate::os::lifecycle::Lifecycle;
use crate::security::Security;
use crate::service::call::{Call, OperatorCall, RepairCall, ScrubCall, Waiter};
use crate::service::pace::Scans;
use crate::service::view::PumpView;
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Copies, State};
use mks_logic::model::id::{NodeId, PartitionId};
use mks_logic::model::limits::Limits;
use mks_logic::node::{ScrubFigures, SyncFigures};
use mks_logic::port::{ResolverHash, Role, StoreStats};
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::request::Request;
use mks_proto::v1::NodeReport;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Asks other nodes for their part of a diagnosis.
pub trait Reports: Send + Sync {
    /// The report of the node at a peer address. The error is the reason, as text.
    fn report<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<NodeReport, String>>;
}

/// Facts about a node's installation, for the commands in its warnings.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// See `node.data_dir`.
    pub data_dir: PathBuf,
    /// See `cluster.start_command`.
    pub start_command: String,
    /// See `cluster.inspect_command`.
    pub inspect_command: String,
    /// See `node.memory_bytes_max`.
    pub memory_bytes_max: Option<u64>,
}

/// A running node, as its surfaces see it. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    /// This node.
    pub node: NodeId,
    /// The bounds that requests are checked against.
    pub limits: Arc<Limits>,
    /// Counters and histograms.
    pub metrics: Arc<Metrics>,
    /// Whether they are shown on the HTTP port.
    pub serves_metrics: bool,
    /// Origins of web pages that may write, beside the node's own.
    pub http_origins: Arc<Vec<String>>,
    /// Clients that read whole keyspaces.
    pub scans: Arc<Scans>,
    /// Requests that are still arriving, and answers that clients have not read.
    pub intake: Arc<Intake>,
    /// Cluster configuration: proposals and who leads.
    pub epoch_log: Arc<dyn EpochLog>,
    /// The latest state of the epoch log.
    pub state: Arc<ArcSwap<State>>,
    /// What the pump publishes a few times a second.
    pub view: Arc<ArcSwap<PumpView>>,
    /// Where it is installed.
    pub site: Arc<Site>,
    /// Other nodes, for a diagnosis.
    pub reports: Arc<dyn Reports>,
    /// `None`: no endpoint for traces is configured.
    pub tracer: Option<Tracer>,
    /// Resolvers and data types that are part of this node.
    pub builtin: Arc<Vec<(String, ResolverHash, Role)>>,
    /// The plugins of this node.
    pub plugins: Arc<Plugins>,
    /// Seals and opens context tokens.
    pub tokens: Arc<Tokens>,
    /// TLS, credentials, rate limits and the audit log.
    pub security: Arc<Security>,
    /// The pump's front door; full means busy.
    pub calls: mpsc::Sender<Call>,
    /// Operators' way to the pump.
    pub operators: mpsc::Sender<OperatorCall>,
    /// Its start and its stop.
    pub lifecycle: Arc<Lifecycle>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Handle {
    /// What turns contexts in the reply to this request into tokens.
    #[must_use]
    pub fn seals(&self, request: &Request) -> Seals {
        Seals::of(&self.tokens, &self.state.load(), request)
    }

    /// Asks and waits. The pump answers every request within its deadline.
    ///
    /// # Errors
    /// Those of the operation; [`OpError::Busy`] when the front door is full or the node is stopping. A write that was
    /// under way when the node stopped is an [`OpError::Timeout`]: owners may have it.
    pub fn call(&self, request: Request) -> impl Future<Output = Reply> {
        self.call_traced(request, self.tracer.as_ref().and_then(|_| Parent::current()))
    }

    /// As [`Self::call`], within a span.
    pub(crate) async fn call_traced(&self, request: Request, trace: Option<Parent>) -> Reply {
        let (sender, receiver) = oneshot::channel();
        let cut_off = self.cut_off(&request);
        self.submit(Call { request, waiter: Waiter::One(sender), trace });
        receiver.await.unwrap_or(Err(cut_off))
    }

    /// What a client hears of a request that the pump took and never answered.
    fn cut_off(&self, request: &Request) -> OpError {
        if request.operation.reads() {
            return OpError::Busy { operations: 0 };
        }
        let mut keyspace = None;
        request.operation.for_each_access(|access| keyspace = keyspace.or(Some(access.keyspace)));
        let copies = keyspace.and_then(|keyspace| self.state.load().copies(keyspace)).map(|(copies, _)| copies);
        let Copies { n, w, .. } = copies.unwrap_or_default();
        OpError::Timeout { write: true, acks: 0, needed: request.quorum.unwrap_or(w), owners: n, hints: 0 }
    }

    /// Passes a call to the pump. Its waiter is answered exactly once, and at once if the queue is full.
    pub fn submit(&self, call: Call) {
        // The pump starts when the cluster is known: before that nobody would answer.
        if let Some((joined, expected)) = self.state.load().forming() {
            return call.waiter.answer(Err(OpError::Forming { joined, expected }));
        }
        if !self.lifecycle.runs() {
            return call.waiter.answer(Err(OpError::NotAdmitted));
        }
        if let Err(refused) = self.calls.try_send(call) {
            let (mpsc::error::TrySendError::Full(call) | mpsc::error::TrySendError::Closed(call)) = refused;
            call.waiter.answer(Err(OpError::Busy { operations: self.calls.max_capacity() as u64 }));
        }
    }

    /// Starts a comparison with every other owner: [`RepairCall::started`]. `None` when too many want that at the same
    /// time, or the node is stopping.
    pub async fn repair(&self, partition: Option<PartitionId>) -> Option<SyncFigures> {
        let (started, figures) = oneshot::channel();
        self.operators.try_send(OperatorCall::Repair(RepairCall { partition, started })).ok()?;
        figures.await.ok()
    }

    /// Starts a look at this node's own records: [`ScrubCall::started`]. `None` as for [`Self::repair`].
    pub async fn scrub(&self, partition: Option<PartitionId>) -> Option<ScrubFigures> {
        let (started, figures) = oneshot::channel();
        self.operators.try_send(OperatorCall::Scrub(ScrubCall { partition, started })).ok()?;
        figures.await.ok()
    }

    /// The engine's figures; zeros until the store is open.
    #[must_use]
    pub fn store_stats(&self) -> StoreStats {
        self.lifecycle.opened.get().map(|opened| opened.store.stats()).unwrap_or_default()
    }
}
