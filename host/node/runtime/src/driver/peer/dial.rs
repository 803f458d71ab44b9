//! A gRPC connection to another node, which signs its calls with the cluster key.

use super::trust::challenge_of;
use super::{CONNECT_TIMEOUT, FRAME_BYTES_LIMIT, Trust};
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use mks_epoch_log::Kind;
use mks_proto::v1::ControlRequest;
use mks_proto::v1::peer_client::PeerClient;
use parking_lot::Mutex;
use std::error::Error as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

/// A connection gets a ping after this long without an answer.
const PING_PERIOD: Duration = Duration::from_secs(2);
/// The time to connect for a bulk stream and to get the challenge. Large messages wait meanwhile.
const BULK_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How a connection trades delay for throughput.
#[derive(Clone, Copy)]
struct Tuning {
    /// The connection is closed if it does not answer a ping within this time.
    ping_timeout: Duration,
    /// The most bytes that wait in the socket, and so before a ping. `None` leaves that to the kernel.
    unsent_bytes_max: Option<u32>,
}

const LOW_DELAY: Tuning = Tuning { ping_timeout: Duration::from_secs(3), unsent_bytes_max: Some(256 << 10) };
/// A ping may wait behind a socket buffer of 4 MiB. The main stream detects a dead peer sooner.
const BULK: Tuning = Tuning { ping_timeout: Duration::from_secs(20), unsent_bytes_max: None };

/// A channel to a peer that connects on first use, and reconnects after a failure. Dropping its last clone closes the
/// connection, even if a stream is blocked on it.
#[derive(Clone, Debug)]
pub(super) struct PeerChannel {
    pub(super) client: PeerClient<Channel>,
    trust: Trust,
    challenge: Arc<ArcSwap<String>>,
    _tasks: Arc<Mutex<JoinSet<()>>>,
}

/// Runs the tasks of the gRPC library for as long as their channel exists.
struct ChannelExecutor(Weak<Mutex<JoinSet<()>>>);

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ChannelExecutor {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        let Some(tasks) = self.0.upgrade() else { return };
        let mut tasks = tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }
}

impl PeerChannel {
    /// Creates a gRPC channel to the peer at `address`. If the peer vanishes, for example in a power cut, keep-alive
    /// pings detect that within seconds.
    pub(super) fn new(address: &str, trust: Trust) -> Result<Self, tonic::transport::Error> {
        Self::tuned(address, trust, LOW_DELAY)
    }

    /// Connects for a bulk stream. It only fetches the challenge, which is a round trip less than
    /// [`Self::authenticate`] takes.
    pub(super) async fn connect_bulk(address: &str, trust: Trust) -> Result<Self, String> {
        let mut channel = Self::tuned(address, trust, BULK).map_err(|error| error.to_string())?;
        let request = channel.signed(status_request());
        let answer = tokio::time::timeout(BULK_CONNECT_TIMEOUT, channel.client.control(request)).await;
        match answer.map_err(|_| "it did not answer in time")? {
            Err(status) if !channel.note_challenge(&status) => Err(reason(&status)),
            _ => Ok(channel),
        }
    }

    fn tuned(address: &str, trust: Trust, tuning: Tuning) -> Result<Self, tonic::transport::Error> {
        let tasks = Arc::default();
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .executor(ChannelExecutor(Arc::downgrade(&tasks)))
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_PERIOD)
            .keep_alive_timeout(tuning.ping_timeout)
            .keep_alive_while_idle(true);
        let address = address.to_owned();
        let security = Arc::clone(&trust.security);
        let to = trust.to;
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let address = address.clone();
            let security = Arc::clone(&security);
            async move {
                let stream = security.connect(&address, to).await?;
                if let Some(bytes) = tuning.unsent_bytes_max {
                    limit_unsent(stream.tcp(), bytes);
                }
                std::io::Result::Ok(TokioIo::new(stream))
            }
        }));
        let client = PeerClient::new(channel)
            .max_decoding_message_size(FRAME_BYTES_LIMIT)
            .max_encoding_message_size(FRAME_BYTES_LIMIT);
        Ok(Self { client, trust, challenge: Arc::default(), _tasks: tasks })
    }

    /// Makes a small call, which must precede a stream. A peer sends its challenge by rejecting a call, and a rejected
    /// stream can't be retried.
    pub(super) async fn authenticate(&self) -> Result<(), Status> {
        self.call(status_request(), |mut client, request| async move { client.control(request).await }).await.map(drop)
    }

    /// Keeps the challenge of `status` for the next calls. Returns false if it has none.
    fn note_challenge(&self, status: &Status) -> bool {
        let Some(challenge) = challenge_of(status) else { return false };
        self.challenge.store(Arc::new(challenge.to_owned()));
        true
    }

    /// Builds a gRPC request that is signed for the peer's latest authentication challenge.
    pub(super) fn signed<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        self.trust.sign(request.metadata_mut(), &self.challenge.load());
        request
    }

    /// Makes a unary gRPC call to the peer. If the peer responds with an authentication challenge, signs the call for
    /// that challenge and retries.
    pub(super) async fn call<M: Clone, A, F>(
        &self,
        message: M,
        call: impl Fn(PeerClient<Channel>, Request<M>) -> F,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut answer = call(self.client.clone(), self.signed(message.clone())).await;
        if answer.as_ref().is_err_and(|status| self.note_challenge(status)) {
            answer = call(self.client.clone(), self.signed(message)).await;
        }
        answer.map(Response::into_inner).inspect_err(|status| self.trust.note_refusal(status))
    }
}

fn status_request() -> ControlRequest {
    ControlRequest { kind: Kind::Status as u32, ..ControlRequest::default() }
}

/// Sets `TCP_NOTSENT_LOWAT`. The connection also works if the kernel lacks that option.
#[cfg(target_os = "linux")]
fn limit_unsent(socket: &TcpStream, bytes: u32) {
    drop(socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes));
}

#[cfg(not(target_os = "linux"))]
const fn limit_unsent(_: &TcpStream, _: u32) {}

/// The root cause of a failed call: "connection refused" is more useful than "transport error".
pub(super) fn reason(status: &Status) -> String {
    if status.code() == Code::Unimplemented {
        return "the port is not a peer port (listen.peer); it may be the port for clients".to_owned();
    }
    // If the gRPC status has no source error, the peer itself sent the status. Its message then explains the failure.
    let Some(mut error) = status.source() else { return status.message().to_owned() };
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
