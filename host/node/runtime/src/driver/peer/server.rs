//! The server on the peer port. It passes frames (batches of messages) from other nodes to the event loop. It passes
//! control calls, such as votes and join requests, to the Raft layer.

use super::outbox::message_bytes;
use super::trust::{challenge_of, check_not_removed};
use super::{BULK_HEADER, FRAME_BYTES_LIMIT, Trust, clocks, convert, timing};
use crate::driver::event::{Event, EventSender, PeerFrame};
use crate::net::{BufferBudget, CallLimits, PortOptions, Stopping, serve_routes, when_woken};
use crate::observe::metrics::{Metrics, Surface};
use crate::observe::trace::Parent;
use crate::security::Connection;
use crate::service::handle::{Handle, RepairStream};
use crate::service::repair;
use crate::service::status;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_epoch_log::marks::Marks;
use mks_logic::cluster::DiskMark;
use mks_logic::model::id::NodeId;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::message::Tag;
use mks_proto::v1::peer_server::{Peer, PeerServer};
use mks_proto::v1::{
    ComponentPiece, ComponentRequest, ControlRequest, ControlResponse, DiagnoseRequest, Frame, LoadReport,
    LoadReportRequest, NodeReport, PeerRepairRequest, PluginLogReport, PluginLogRequest,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status, Streaming};

/// Handles control calls from other nodes, such as Raft requests. The Raft layer implements this trait, so that this
/// module does not depend on Raft.
pub trait ControlPlane: Send + Sync + 'static {
    /// Handles one call from an authenticated node.
    fn control(&self, from: NodeId, kind: u32, body: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// The largest piece of a plugin component in one response.
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// The timeout for answering another node's control call, such as a Raft request. A later answer would be useless.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// The boot id of the process that has made a call.
#[derive(Clone, Copy)]
struct BootId(u128);

struct PeerService {
    handle: Handle,
    marks: Arc<Marks>,
    events: EventSender,
    control: Arc<dyn ControlPlane>,
    /// True once the event loop is receiving events.
    runs: watch::Receiver<bool>,
    stopping: Stopping,
}

/// Serves the peer port until the node stops. Frames from peers are read only after the event loop has started.
pub fn serve(
    listener: TcpListener,
    trust: Trust,
    handle: Handle,
    events: EventSender,
    runs: watch::Receiver<bool>,
    control: Arc<dyn ControlPlane>,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    let metrics = Arc::clone(&handle.metrics);
    let service =
        PeerService { handle, marks: Arc::clone(&trust.marks), events, control, runs, stopping: stopping.clone() };
    let service = PeerServer::new(service)
        .max_decoding_message_size(FRAME_BYTES_LIMIT)
        .max_encoding_message_size(FRAME_BYTES_LIMIT);
    // Authenticate the caller before reading its message, which may be large.
    let guarded = Arc::clone(&metrics);
    let security = Arc::clone(&trust.security);
    let service = InterceptedService::new(service, move |mut request: Request<()>| {
        let connection: &Arc<Connection> = request.extensions().get().ok_or_else(unauthenticated)?;
        let from = trust.check(connection, request.metadata()).inspect_err(|status| {
            if challenge_of(status).is_none() {
                guarded.malformed(Surface::Peer);
            }
        })?;
        if let Some(boot_id) = trust.check_disk(from, request.metadata())? {
            request.extensions_mut().insert(BootId(boot_id));
        }
        request.extensions_mut().insert(from);
        Ok(request)
    });
    let limits = CallLimits { message_bytes_max: FRAME_BYTES_LIMIT, answer_timeout: ANSWER_TIMEOUT };
    // Do not limit the memory for frames from peers. Peers are few and authenticated, and rejecting a frame would break
    // the sender's stream.
    let budget = BufferBudget::new(usize::MAX);
    let options = PortOptions { limits, surface: Surface::Peer, metrics, budget, security };
    serve_routes(listener, Routes::new(service).into(), options, stopping)
}

/// The authenticated node that sent the request.
fn sender<T>(request: &Request<T>) -> Result<NodeId, Status> {
    request.extensions().get().copied().ok_or_else(unauthenticated)
}

fn unauthenticated() -> Status {
    Status::unauthenticated("the caller is not authenticated")
}

impl PeerService {
    fn plugin_hash(&self, hash: &[u8]) -> Result<ResolverHash, Status> {
        hash.try_into().map(ResolverHash).map_err(|_| {
            self.handle.metrics.malformed(Surface::Peer);
            Status::invalid_argument("a hash has 32 bytes")
        })
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type RepairStream = RepairStream;
    type StreamStream = BoxStream<'static, Result<Frame, Status>>;

    async fn stream(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::StreamStream>, Status> {
        let from = sender(&request)?;
        check_not_removed(&self.handle.state.load(), from, request.metadata())?;
        let metrics = Arc::clone(&self.handle.metrics);
        let events = self.events.clone();
        let stopping = self.stopping.clone();
        let boot_id = request.extensions().get().copied();
        let marks = Arc::clone(&self.marks);
        let state = Arc::clone(&self.handle.state);
        let observe = move |batches| {
            if let Some(BootId(boot_id)) = boot_id {
                marks.observe(&state.load(), from, DiskMark { boot_id, batches });
            }
        };
        let is_bulk = request.metadata().contains_key(BULK_HEADER);
        let mut frames = request.into_inner();
        let mut runs = self.runs.clone();
        // The response stream carries no data. This node ends it to tell the peer that it has stopped reading the
        // peer's messages.
        let ended = stream::once(async move {
            let taken = async {
                // Do not read the peer's frames until the event loop runs. Otherwise the frames would pile up on this
                // node.
                let runs = runs.wait_for(|runs| *runs).await.is_ok();
                if runs { receive_frames(from, is_bulk, &mut frames, observe, &metrics, &events).await } else { Ok(()) }
            };
            let taken = tokio::select! {
                () = when_woken(stopping.wait()) => Ok(()),
                taken = taken => taken,
            };
            taken.err()
        });
        let mut response = Response::new(ended.filter_map(|end| async { end.map(Err) }).boxed());
        response.metadata_mut().insert(BULK_HEADER, 1.into());
        Ok(response)
    }

    async fn control(&self, request: Request<ControlRequest>) -> Result<Response<ControlResponse>, Status> {
        let from = sender(&request)?;
        let ControlRequest { kind, body } = request.into_inner();
        let body = self.control.control(from, kind, body).await.map_err(Status::failed_precondition)?;
        Ok(Response::new(ControlResponse { body }))
    }

    async fn report(&self, _: Request<DiagnoseRequest>) -> Result<Response<NodeReport>, Status> {
        Ok(Response::new(status::report(&self.handle).await))
    }

    async fn plugin_log(&self, request: Request<PluginLogRequest>) -> Result<Response<PluginLogReport>, Status> {
        let hash = self.plugin_hash(&request.get_ref().hash)?;
        Ok(Response::new(self.handle.plugins.logs().report(self.handle.node, hash)))
    }

    async fn repair(&self, _: Request<PeerRepairRequest>) -> Result<Response<RepairStream>, Status> {
        let stopping = self.stopping.clone();
        let progress = repair::after_hints(self.handle.clone());
        Ok(Response::new(progress.take_until(async move { stopping.wait().await }).boxed()))
    }

    async fn load(&self, request: Request<LoadReportRequest>) -> Result<Response<LoadReport>, Status> {
        Ok(Response::new(self.handle.history.report(request.into_inner())))
    }

    async fn component(&self, request: Request<ComponentRequest>) -> Result<Response<ComponentPiece>, Status> {
        let ComponentRequest { hash, offset } = request.into_inner();
        let hash = self.plugin_hash(&hash)?;
        let components = Arc::clone(self.handle.plugins.components());
        let piece = tokio::task::spawn_blocking(move || components.piece(hash, offset, PIECE_BYTES_MAX));
        let piece = piece.await.map_err(|_| Status::internal("the read failed"))?;
        let piece = piece.map_err(|error| Status::unavailable(format!("this node can't read its disk: {error}")))?;
        let (total, piece) = piece.ok_or_else(|| Status::not_found("this node does not have the plugin"))?;
        Ok(Response::new(ComponentPiece { total, piece: piece.into() }))
    }
}

async fn receive_frames(
    from: NodeId,
    is_bulk: bool,
    frames: &mut Streaming<Frame>,
    observe_mark: impl Fn(u64),
    metrics: &Metrics,
    events: &EventSender,
) -> Result<(), Status> {
    // A new bulk stream follows no loss. After a loss, the peer opens its main stream again.
    if !is_bulk && events.send(Event::Arrived { peer: from }).await.is_err() {
        return Ok(());
    }
    while let Some(frame) = frames.message().await? {
        observe_mark(frame.disk_mark);
        let clock = clocks::from_wire(&frame);
        let timing = timing::from_wire(&frame, is_bulk);
        let sent_us = if is_bulk { None } else { frame.timing.map(|timing| timing.sent_us) };
        let level = frame.level;
        let messages = frame.messages;
        metrics.peer_received(messages.len() as u64);
        let mut good = Vec::with_capacity(messages.len());
        for message in messages {
            match convert::from_wire(message) {
                Ok(message) => good.push(message),
                Err(error) => {
                    metrics.malformed(Surface::Peer);
                    tracing::warn!(%from, %error, "dropped a malformed message of another node");
                }
            }
        }
        let traces = frame.traces.iter().filter_map(|one| Some((Tag(one.tag), Parent::parse(&one.traceparent)?)));
        let bytes = good.iter().map(message_bytes).sum();
        let frame = PeerFrame { from, clock, timing, sent_us, level, messages: good, bytes, traces: traces.collect() };
        if events.send(Event::Frame(frame)).await.is_err() {
            break;
        }
    }
    Ok(())
}
