//! The network baseline: three processes that exchange the messages of a quorum operation, and do nothing else.
//!
//! The client sends a put to one node, which streams it to both others. That node responds after the first
//! acknowledgement, which with its own makes two of three. A get returns the node's own value after the first digest.
//! There is no storage, clock or validation, so a real node's additional cost is its own overhead.

use crate::cpu::Process;
use crate::workers::session::frames;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use mks_proto::v1::kv_server::{Kv, KvServer};
use mks_proto::v1::peer_client::PeerClient;
use mks_proto::v1::peer_message::Body;
use mks_proto::v1::peer_server::{Peer, PeerServer};
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, ApplyResponse, BatchIfRequest,
    BatchRequest, BatchResponse, ComponentPiece, ComponentRequest, ControlRequest, ControlResponse, DeleteIfRequest,
    DeleteRangeRequest, DeleteRangeResponse, DeleteRequest, DiagnoseRequest, Found, Frame, GetRequest, GetResponse,
    Key, LoadReport, LoadReportRequest, NodeReport, PeerKey, PeerMessage, PeerRepairRequest, PluginLogReport,
    PluginLogRequest, PutIfRequest, PutKeepingTtlRequest, PutRequest, PutStateRequest, RangeRequest, RangeResponse,
    Read, RepairProgress, ScanRequest, ScanResponse, SessionRequest, SessionResponse, SessionResult, TouchRequest,
    TransactRequest, TransactResponse, Version, ViewRequest, ViewResponse, WatchRequest, WatchResponse, Welcome, Write,
    WriteResponse, Written, found, written,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// The queue capacity of a stream. It is many times what any sensible concurrency needs.
const QUEUE_MESSAGES_MAX: usize = 65_536;
/// The number of baseline nodes.
const NODES: usize = 3;

/// `mks bench-floor-node`
#[derive(Clone, Debug, Args)]
pub struct BaselineArgs {
    /// Bytes of the value that every get returns
    #[arg(long)]
    value_size: u32,
}

/// Runs one baseline node until stdin closes, so that no node outlives the benchmark.
///
/// The node prints its port, reads the ports of its peers from stdin, and then prints `ready`.
///
/// # Errors
/// Fails if the node can't listen or can't reach its peers.
pub fn baseline_node(args: &BaselineArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        writeln!(std::io::stdout(), "{}", listener.local_addr()?.port())?;
        let node = Arc::new(Node::new(args.value_size as usize));
        let server = tonic::transport::Server::builder()
            .add_service(KvServer::new(Service(Arc::clone(&node))))
            .add_service(PeerServer::new(Service(Arc::clone(&node))))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        let stdin = tokio::task::spawn_blocking(|| {
            let mut line = String::new();
            std::io::stdin().lock().read_line(&mut line).map(|_| line)
        });
        let parent = async {
            for port in stdin.await??.split_whitespace() {
                let peer = link(&node, &format!("127.0.0.1:{port}")).await?;
                node.connecting.lock().push(peer);
            }
            node.freeze_peers();
            writeln!(std::io::stdout(), "ready")?;
            tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink())).await??;
            anyhow::Ok(())
        };
        tokio::select! {
            served = server => Ok(served?),
            done = parent => done,
        }
    });
    // The thread that reads stdin may never return, so do not wait for it.
    runtime.shutdown_background();
    result
}

/// Opens a stream to a peer, and returns its send queue. Acknowledgements go to [`Node::acknowledged`].
async fn link(node: &Arc<Node>, address: &str) -> anyhow::Result<mpsc::Sender<PeerMessage>> {
    let channel =
        mks_client::connect(address, &mks_client::Credentials::default()).await.map_err(anyhow::Error::msg)?;
    let (queue, queued) = mpsc::channel(QUEUE_MESSAGES_MAX);
    let frames = frames(queued, node.value.len(), |messages| Frame { messages, ..Frame::default() });
    let mut answers = PeerClient::new(channel).stream(frames).await?.into_inner();
    let node = Arc::clone(node);
    tokio::spawn(async move {
        while let Ok(Some(frame)) = answers.message().await {
            frame.messages.iter().for_each(|message| node.acknowledged(message.tag));
        }
    });
    Ok(queue)
}

/// The client request that waits for a quorum.
#[derive(Debug)]
enum Waiter {
    Call(oneshot::Sender<()>),
    Session { id: u64, get: bool, results: mpsc::Sender<SessionResult> },
}

#[derive(Debug)]
struct PendingQuorum {
    /// The number of outstanding acknowledgements. The first one answers the client, and the last one frees the entry.
    left: usize,
    waiter: Option<Waiter>,
}

#[derive(Debug)]
struct Node {
    connecting: Mutex<Vec<mpsc::Sender<PeerMessage>>>,
    peers: OnceLock<Vec<mpsc::Sender<PeerMessage>>>,
    pending: Mutex<HashMap<u64, PendingQuorum>>,
    next: AtomicU64,
    value: Bytes,
}

impl Node {
    fn new(value_size: usize) -> Self {
        Self {
            connecting: Mutex::default(),
            peers: OnceLock::new(),
            pending: Mutex::default(),
            next: AtomicU64::new(1),
            value: vec![7; value_size].into(),
        }
    }

    /// Freezes the list of peers, so that it can be read without a lock.
    fn freeze_peers(&self) {
        drop(self.peers.set(std::mem::take(&mut *self.connecting.lock())));
    }

    /// Sends one message to both peers.
    fn fan_out(&self, body: &Body, waiter: Waiter) -> Result<(), Status> {
        let peers = self.peers.get().ok_or_else(|| Status::unavailable("the baseline node is not ready"))?;
        let tag = self.next.fetch_add(1, Ordering::Relaxed);
        self.pending.lock().insert(tag, PendingQuorum { left: peers.len(), waiter: Some(waiter) });
        for peer in peers {
            let message = PeerMessage { tag, body: Some(body.clone()) };
            peer.try_send(message).map_err(|_| Status::resource_exhausted("the baseline node's queue is full"))?;
        }
        Ok(())
    }

    async fn quorum(&self, body: &Body) -> Result<(), Status> {
        let (sender, receiver) = oneshot::channel();
        self.fan_out(body, Waiter::Call(sender))?;
        receiver.await.map_err(|_| Status::unavailable("a baseline node went away"))
    }

    fn acknowledged(&self, tag: u64) {
        let mut pending = self.pending.lock();
        let Some(entry) = pending.get_mut(&tag) else { return };
        entry.left -= 1;
        let waiter = entry.waiter.take();
        if entry.left == 0 {
            pending.remove(&tag);
        }
        drop(pending);
        match waiter {
            // Ignore send errors in both arms, because the client may have disconnected.
            Some(Waiter::Call(sender)) => {
                let _ = sender.send(());
            }
            Some(Waiter::Session { id, get, results }) => {
                let answer = if get { Answer::Found(self.found()) } else { Answer::Written(done()) };
                drop(results.try_send(SessionResult { id, result: Some(answer), ..SessionResult::default() }));
            }
            None => {}
        }
    }

    fn found(&self) -> GetResponse {
        let version = Version { value: self.value.clone(), written: 1, ..Version::default() };
        GetResponse { version: Some(version), ..GetResponse::default() }
    }
}

fn done() -> WriteResponse {
    WriteResponse { written: 1, acks: 2, ..WriteResponse::default() }
}

fn peer_key(key: Option<Key>) -> Option<PeerKey> {
    key.map(|key| PeerKey { keyspace: 1, partition_key: key.partition_key, sort_key: key.sort_key })
}

fn write_of(put: PutRequest) -> Body {
    Body::Write(Write { key: peer_key(put.key), record: put.value, is_new: true, ..Write::default() })
}

fn read_of(get: GetRequest) -> Body {
    Body::Read(Read { key: peer_key(get.key), epoch: 1, ..Read::default() })
}

/// Builds a peer's response to a read or a write.
fn acknowledgement(message: PeerMessage) -> PeerMessage {
    let body = match message.body {
        Some(Body::Read(_)) => Body::Found(Found { outcome: Some(found::Outcome::Digest(1)) }),
        _ => Body::Written(Written { outcome: Some(written::Outcome::Stored(true)), ..Written::default() }),
    };
    PeerMessage { tag: message.tag, body: Some(body) }
}

/// The gRPC services of a baseline node. The node is in an `Arc` because each session's task also needs it.
#[derive(Debug)]
struct Service(Arc<Node>);

impl Service {
    /// Reads the operations of a session and fans them out. [`Node::acknowledged`] sends the results.
    async fn serve(node: Arc<Node>, mut asked: Streaming<SessionRequest>, results: mpsc::Sender<SessionResult>) {
        while let Ok(Some(request)) = asked.message().await {
            for operation in request.operations {
                let (body, get) = match operation.operation {
                    Some(Operation::Put(put)) => (write_of(put), false),
                    Some(Operation::Get(get)) => (read_of(get), true),
                    _ => return,
                };
                let waiter = Waiter::Session { id: operation.id, get, results: results.clone() };
                if node.fan_out(&body, waiter).is_err() {
                    return;
                }
            }
        }
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn put(&self, request: Request<PutRequest>) -> Result<Response<WriteResponse>, Status> {
        self.0.quorum(&write_of(request.into_inner())).await?;
        Ok(Response::new(done()))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        self.0.quorum(&read_of(request.into_inner())).await?;
        Ok(Response::new(self.0.found()))
    }

    async fn get_many(
        &self,
        _: Request<mks_proto::v1::GetManyRequest>,
    ) -> Result<Response<mks_proto::v1::GetManyResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn delete(&self, _: Request<DeleteRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn batch(&self, _: Request<BatchRequest>) -> Result<Response<BatchResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn put_if(&self, _: Request<PutIfRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn delete_if(&self, _: Request<DeleteIfRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn batch_if(&self, _: Request<BatchIfRequest>) -> Result<Response<BatchResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn apply(&self, _: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn view(&self, _: Request<ViewRequest>) -> Result<Response<ViewResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn apply_and_view(&self, _: Request<ApplyAndViewRequest>) -> Result<Response<ApplyResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn apply_if(&self, _: Request<ApplyIfRequest>) -> Result<Response<ApplyResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn apply_keeping_ttl(&self, _: Request<ApplyKeepingTtlRequest>) -> Result<Response<ApplyResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn transact(&self, _: Request<TransactRequest>) -> Result<Response<TransactResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn touch(&self, _: Request<TouchRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn put_keeping_ttl(&self, _: Request<PutKeepingTtlRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn put_state(&self, _: Request<PutStateRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn put_state_if_absent(&self, _: Request<PutStateRequest>) -> Result<Response<WriteResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    type ScanStream = BoxStream<'static, Result<ScanResponse, Status>>;

    async fn scan(&self, _: Request<ScanRequest>) -> Result<Response<Self::ScanStream>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("a baseline node only puts and gets"))
    }

    type SessionStream = BoxStream<'static, Result<SessionResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (results, queued) = mpsc::channel(QUEUE_MESSAGES_MAX);
        tokio::spawn(Self::serve(Arc::clone(&self.0), request.into_inner(), results));
        let welcome = Welcome { node: 0, window: u32::try_from(QUEUE_MESSAGES_MAX).unwrap_or(u32::MAX) };
        let first = SessionResponse { welcome: Some(welcome), ..SessionResponse::default() };
        let answers =
            frames(queued, self.0.value.len(), |results| Ok(SessionResponse { results, ..SessionResponse::default() }));
        Ok(Response::new(stream::iter([Ok(first)]).chain(answers).boxed()))
    }
}

#[tonic::async_trait]
impl Peer for Service {
    type StreamStream = BoxStream<'static, Result<Frame, Status>>;

    async fn stream(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::StreamStream>, Status> {
        let mut asked = request.into_inner();
        let (queue, queued) = mpsc::channel(QUEUE_MESSAGES_MAX);
        tokio::spawn(async move {
            while let Ok(Some(frame)) = asked.message().await {
                for message in frame.messages {
                    if queue.send(acknowledgement(message)).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(frames(queued, 0, |messages| Ok(Frame { messages, ..Frame::default() })).boxed()))
    }

    async fn control(&self, _: Request<ControlRequest>) -> Result<Response<ControlResponse>, Status> {
        Err(Status::unimplemented("a baseline node has nothing to control"))
    }

    async fn component(&self, _: Request<ComponentRequest>) -> Result<Response<ComponentPiece>, Status> {
        Err(Status::unimplemented("a baseline node has no plugins"))
    }

    async fn report(&self, _: Request<DiagnoseRequest>) -> Result<Response<NodeReport>, Status> {
        Err(Status::unimplemented("a baseline node has no warnings"))
    }

    type RepairStream = BoxStream<'static, Result<RepairProgress, Status>>;

    async fn repair(&self, _: Request<PeerRepairRequest>) -> Result<Response<Self::RepairStream>, Status> {
        Err(Status::unimplemented("a baseline node has no anti-entropy"))
    }

    async fn plugin_log(&self, _: Request<PluginLogRequest>) -> Result<Response<PluginLogReport>, Status> {
        Err(Status::unimplemented("a baseline node has no plugins"))
    }

    async fn load(&self, _: Request<LoadReportRequest>) -> Result<Response<LoadReport>, Status> {
        Err(Status::unimplemented("a baseline node has no history"))
    }
}

/// Three baseline nodes that run as child processes. They exit when this is dropped or this process exits.
#[derive(Debug)]
pub(super) struct Baseline {
    children: Vec<Child>,
    /// The client addresses of the nodes.
    pub(super) addresses: Vec<String>,
    /// The processes whose CPU time is measured.
    pub(super) processes: Vec<Process>,
}

impl Baseline {
    /// Starts the nodes, and waits until they are connected to each other.
    pub(super) fn start(value_size: u32) -> anyhow::Result<Self> {
        let binary = std::env::current_exe().context("can't find this binary, which also measures the network")?;
        let mut baseline = Self { children: Vec::new(), addresses: Vec::new(), processes: Vec::new() };
        let mut answers = Vec::new();
        let mut ports = Vec::new();
        for _ in 0..NODES {
            let mut child = Command::new(&binary)
                .args(["bench-floor-node", "--value-size", &value_size.to_string()])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("can't start a process that measures the network")?;
            let mut lines = BufReader::new(child.stdout.take().context("a baseline node has no stdout")?).lines();
            baseline.children.push(child);
            let line = lines.next().context("a process that measures the network ended at once")??;
            ports.push(
                line.parse::<u16>().with_context(|| {
                    format!("a process that measures the network printed {line:?} instead of a port")
                })?,
            );
            answers.push(lines);
        }
        for (own, child) in baseline.children.iter_mut().enumerate() {
            let others = ports.iter().enumerate().filter(|(index, _)| *index != own);
            let line = others.map(|(_, port)| port.to_string()).collect::<Vec<_>>().join(" ");
            writeln!(child.stdin.as_mut().context("a baseline node has no stdin")?, "{line}")?;
            let address = format!("127.0.0.1:{}", ports[own]);
            baseline.processes.push(Process { pid: child.id(), address: address.clone(), forks: false });
            baseline.addresses.push(address);
        }
        for lines in &mut answers {
            let line = lines.next().context("a process that measures the network ended before it was ready")??;
            ensure!(line == "ready", "a process that measures the network printed {line:?} instead of ready");
        }
        Ok(baseline)
    }
}

impl Drop for Baseline {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Ignore errors, because the child may have exited already.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
