//! The HTTP/2 server for gRPC, with the limits and timeouts that a port open to untrusted clients needs.

use super::arrivals::Queued;
use super::authority::AuthorityFilter;
use super::budget::BufferBudget;
use super::call_limits::{
    CallBegan, CallLimits, INSTALL_PATH, INSTALL_TIMEOUT, RESTORE_BYTES_MAX, RESTORE_PATHS, parse_timeout,
};
use super::incoming::{CLIENT_TURN_BYTES, IncomingStream, ReadTurns};
use super::outgoing::Outgoing;
use super::outgoing::messages::with_real_body;
use super::oversize::{OversizedMessages, SizeLimitedBody};
use super::services::Services;
use super::unread::Unread;
use super::upload::{
    CLIENT_TIMEOUT_MAX, CONNECTION_WINDOW_BYTES, KeptUpload, MeteredBody, STREAM_WINDOW_BYTES, WaitingUploads,
};
use crate::net::{self, Admission, Stopping, when_woken};
use crate::observe::metrics::{Metrics, Surface};
use crate::security::{Caller, ChangeRecord, Connection, Security};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use mks_format::fault::Fault;
use mks_tls::{CorkedStream, Port, Stream};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::{Code, Status};

/// The path of `Kv.Session`, the only gRPC method whose call survives an oversized message.
const SESSION_PATH: &str = "/mks.v1.Kv/Session";
/// The start of the paths of the service `Kv`.
const KV_PATH: &str = "/mks.v1.Kv/";
/// The only gRPC method that a connection above the limit of the port may call.
const HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
/// A client above the limit of the port is asked to reconnect after this time. The port may have space by then.
const SPARE_CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The first bytes of every HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A connection is closed if the HTTP/2 preface has not arrived within this time.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a client has to make its first call on a new connection. If no call arrives, the node closes the
/// connection gracefully. A client that needs the connection later is unharmed, because its gRPC library reconnects.
const CLIENT_CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a peer connection may stay open before its first call. Nodes connect only when they have a call to make.
const PEER_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a client has to finish a partly sent message. The limit does not apply to messages from other nodes,
/// which may be larger and may cross slow links.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most concurrent calls on one connection.
const STREAMS_MAX: u32 = 1_024;
/// A connection is closed if more than this number of cancelled calls wait to be accepted, because each holds memory.
/// The limit is high because a node that resumes from a pause finds many calls that have timed out.
const CANCELLED_MAX: usize = 16 * STREAMS_MAX as usize;
/// The server closes a connection after sending this many HTTP/2 stream resets. The limit is high because good clients
/// cause resets too: a rejected message may have 64 frames in flight, and each may get one.
const LATE_FRAMES_MAX: usize = 64 * STREAMS_MAX as usize;
const HEADER_LIST_BYTES_MAX: u32 = 16 << 10;
/// Both windows of the peer port. A link carries at most one window in each round trip, so this one exceeds TCP's send
/// buffer. A caller without the cluster key is refused at its headers, and its data is discarded.
const PEER_WINDOW_BYTES: u32 = 16 << 20;
/// A connection that is idle for this long gets a ping.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// A connection is closed if it does not answer a ping within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// How a gRPC port limits, counts and authenticates its calls.
#[derive(Debug)]
pub struct PortOptions {
    pub limits: CallLimits,
    /// The label of the port in the metrics.
    pub surface: Surface,
    pub metrics: Arc<Metrics>,
    /// The memory for partly received requests.
    pub budget: Arc<BufferBudget>,
    pub security: Arc<Security>,
}

/// Serves the gRPC `services` until `stopping` fires. Open calls then get a limited time to finish.
///
/// Traffic that is not gRPC is rejected, and counted in the metrics of the port.
///
/// The services have their own message size limits. The caller must set each to
/// [`CallLimits::message_bytes_max`].
pub fn serve_routes(
    listener: TcpListener,
    services: Services,
    options: PortOptions,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    let PortOptions { limits, surface, metrics, budget, security } = options;
    let shared = metrics.clone();
    let stop = stopping.clone();
    let timeouts = Timeouts::of(surface);
    let server = Server { services, limits, timeouts, surface, metrics: shared, budget, security, stopping: stop };
    let serve = move |stream, admission| server.clone().connection(stream, admission);
    Box::pin(net::accept(listener, surface, metrics, stopping, serve))
}

/// The timeouts after which the server stops waiting for data from a connected client or peer.
#[derive(Clone, Copy)]
struct Timeouts {
    /// The time that a new connection has to make its first call. This limit keeps idle connections from filling all
    /// connection slots.
    call: Duration,
    /// The timeout for the rest of a partly received message. `None` means no limit.
    message: Option<Duration>,
}

impl Timeouts {
    const fn of(surface: Surface) -> Self {
        match surface {
            Surface::Peer => Self { call: PEER_CALL_TIMEOUT, message: None },
            _ => Self { call: CLIENT_CALL_TIMEOUT, message: Some(MESSAGE_TIMEOUT) },
        }
    }
}

/// Why a connection is no longer served as usual.
enum Interruption {
    Ended(hyper::Result<()>),
    Stopping,
    Stalled,
    Idle,
}

/// The state that all connections of one port share.
#[derive(Clone)]
struct Server {
    services: Services,
    limits: CallLimits,
    timeouts: Timeouts,
    surface: Surface,
    metrics: Arc<Metrics>,
    budget: Arc<BufferBudget>,
    security: Arc<Security>,
    stopping: Stopping,
}

impl Server {
    async fn connection(self, socket: TcpStream, admission: Admission) {
        let port = if self.surface == Surface::Peer { Port::Peer } else { Port::Client };
        let Some((mut stream, connection)) = net::secure(&self.security, port, socket, self.stopping.clone()).await
        else {
            return;
        };
        let mut head = [0; PREFACE.len()];
        match tokio::time::timeout(PREFACE_TIMEOUT, stream.read_exact(&mut head)).await {
            Ok(Ok(_)) if head == PREFACE => {}
            // The client sent nothing: it was a port check, or the client disconnected.
            Ok(Err(_)) if head == [0; PREFACE.len()] => return,
            Ok(Ok(_) | Err(_)) | Err(_) => {
                self.metrics.malformed(self.surface);
                return refuse(stream, &head).await;
            }
        }
        let surface = self.surface;
        let metrics = self.metrics.clone();
        let unread = Unread::new(Arc::clone(&self.budget));
        let served_connection = Arc::new(ServedConnection {
            server: self,
            connection,
            admission,
            unread,
            uploads: Arc::default(),
            used: AtomicBool::new(false),
        });
        let turns = ReadTurns::new(if port == Port::Peer { usize::MAX } else { CLIENT_TURN_BYTES });
        let (served, reading) = (Arc::clone(&served_connection), turns.clone());
        let service = service_fn(move |request| {
            let (served_connection, queued) = (Arc::clone(&served), reading.queued());
            // hyper and tokio move a future several times, and this one is large.
            Box::pin(async move { Ok::<_, Infallible>(served_connection.call(request, queued).await) })
        });
        let mut authorities = AuthorityFilter::new(PREFACE.len());
        let pass = move |bytes: &mut [u8]| authorities.pass(bytes);
        let io = TokioIo::new(IncomingStream::new(&head, CorkedStream::new(stream), &turns, pass));
        let connection = protocol(port).serve_connection(io, service);
        tokio::pin!(connection);
        let interrupted = tokio::select! {
            ended = turns.drive(connection.as_mut()) => Interruption::Ended(ended),
            interruption = when_woken(served_connection.interruption()) => interruption,
        };
        let ended = match interrupted {
            Interruption::Ended(ended) => ended,
            Interruption::Stopping => {
                connection.as_mut().graceful_shutdown();
                turns.drive(connection.as_mut()).await
            }
            Interruption::Stalled => return net::closed_stalled(surface, &served_connection.connection),
            Interruption::Idle => {
                connection.as_mut().graceful_shutdown();
                let left = tokio::time::timeout(net::STOP_GRACE, turns.drive(connection.as_mut())).await;
                match left {
                    Ok(ended) => ended,
                    // The connection was being closed as idle, but a call arrived just in time. Keep serving the
                    // connection.
                    Err(_) if served_connection.is_used() => turns.drive(connection.as_mut()).await,
                    // The client did not close its idle connection when asked to, so drop the connection.
                    Err(_) => return,
                }
            }
        };
        if let Err(error) = ended
            && is_protocol_error(&error)
        {
            metrics.malformed(surface);
            tracing::debug!(surface = surface.word(), %error, "closed a connection that did not speak HTTP/2");
        }
    }

    /// Passes a call to its service. The request is not part of the future, which stays small that way.
    fn call(
        &self,
        mut request: Request<Incoming>,
        uploads: Arc<WaitingUploads>,
        client_timeout: Option<Duration>,
    ) -> impl Future<Output = Response<Body>> {
        let refused = (request.uri().path() == SESSION_PATH).then(Arc::<OversizedMessages>::default);
        if let Some(refused) = &refused {
            request.extensions_mut().insert(Arc::clone(refused));
        }
        let timeout = if request.uri().path() == INSTALL_PATH { INSTALL_TIMEOUT } else { self.limits.answer_timeout };
        let has_stored_records = RESTORE_PATHS.contains(&request.uri().path());
        let bytes_max = if has_stored_records { RESTORE_BYTES_MAX } else { self.limits.message_bytes_max };
        let has_one_message = is_single_request(&request);
        let (head, body) = request.into_parts();
        let (body, budget) = (SizeLimitedBody::new(body, bytes_max, refused), Arc::clone(&self.budget));
        let mut body = MeteredBody::of_messages(body, budget, uploads, self.timeouts.message, client_timeout);
        let upload = has_one_message.then(|| body.keep());
        let request = Request::from_parts(head, Body::new(body));
        tokio::time::timeout(timeout, self.services.call(request)).map(move |answered| {
            let Ok(Ok(response)) = answered else {
                let message = "no answer in time: the request arrived too slowly, or takes too long";
                return Status::deadline_exceeded(message).into_http();
            };
            if let Some(code) = code_of(&response) {
                upload.iter().for_each(KeptUpload::end_refused);
                if is_refused_undecoded(code) {
                    self.metrics.malformed(self.surface);
                }
            }
            with_real_body(response)
        })
    }

    /// The answer to a request that is no gRPC call.
    fn refuse_media_type(&self) -> Response<Body> {
        self.metrics.malformed(self.surface);
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        response
    }
}

/// The gRPC server's state for one accepted connection.
struct ServedConnection {
    server: Server,
    connection: Arc<Connection>,
    admission: Admission,
    unread: Arc<Unread>,
    uploads: Arc<WaitingUploads>,
    /// Whether a call was accepted on this connection.
    used: AtomicBool,
}

impl ServedConnection {
    async fn call(&self, mut request: Request<Incoming>, queued: Option<Queued>) -> Response<Outgoing<Body>> {
        if self.admission == Admission::Spare && request.uri().path() != HEALTH_PATH {
            let busy = Status::from(Fault::too_many_connections());
            return Outgoing::wrap(busy.into_http(), Arc::clone(&self.unread));
        }
        let timeout = client_timeout(&request);
        let is_late = |queued: Queued| queued.is_late(Instant::now(), timeout.unwrap_or(CLIENT_TIMEOUT_MAX));
        if queued.is_some_and(is_late) && is_single_request(&request) {
            self.server.budget.count_refusal();
            return Outgoing::wrap(read_too_late(), Arc::clone(&self.unread));
        }
        if timeout.is_some() {
            request.extensions_mut().insert(CallBegan(queued.map_or_else(Instant::now, |queued| queued.arrived)));
        }
        request.extensions_mut().insert(Arc::clone(&self.unread));
        let mut record = match self.authorize(&mut request).await {
            Ok(record) => record,
            Err(fault) => return self.respond(Status::from(fault).into_http()),
        };
        let response = match is_grpc(&request) {
            true => self.server.call(request, Arc::clone(&self.uploads), timeout).await,
            false => self.server.refuse_media_type(),
        };
        if let Some(record) = &mut record {
            record.outcome = outcome_of(&response);
        }
        self.respond(response)
    }

    fn respond(&self, response: Response<Body>) -> Response<Outgoing<Body>> {
        if !self.used.load(Ordering::Relaxed) && is_accepted(&response) {
            self.used.store(true, Ordering::Relaxed);
        }
        Outgoing::wrap(response, Arc::clone(&self.unread))
    }

    /// Authenticates and authorizes a client's call before its message is read. The peer service checks its callers
    /// itself. Returns the audit record of a call that changes the cluster.
    async fn authorize(&self, request: &mut Request<Incoming>) -> Result<Option<ChangeRecord>, Fault> {
        if self.connection.port == Port::Peer {
            request.extensions_mut().insert(Arc::clone(&self.connection));
            return Ok(None);
        }
        let caller = Caller::admit(&self.connection, request.uri().path(), request.headers()).await?;
        let record = caller.change_record();
        request.extensions_mut().insert(caller);
        Ok(record)
    }

    /// Whether the server has accepted a call on this connection, or is handling a call now.
    fn is_used(self: &Arc<Self>) -> bool {
        // Use the `Arc` reference count to detect calls in progress. An idle connection has two references: its task
        // and its service. Each call in progress adds another.
        self.used.load(Ordering::Relaxed) || Arc::strong_count(self) > 2
    }

    async fn interruption(self: &Arc<Self>) -> Interruption {
        tokio::select! {
            () = self.server.stopping.clone().wait() => Interruption::Stopping,
            () = self.unread.stalled() => Interruption::Stalled,
            () = self.idle() => Interruption::Idle,
        }
    }

    /// Completes if the connection is still unused when the time allowed for its first call has passed. A spare
    /// connection always counts as unused.
    async fn idle(self: &Arc<Self>) {
        if self.admission == Admission::Spare {
            return tokio::time::sleep(SPARE_CALL_TIMEOUT).await;
        }
        loop {
            tokio::time::sleep(self.server.timeouts.call).await;
            if !self.is_used() {
                return;
            }
        }
    }
}

fn protocol(port: Port) -> http2::Builder<TokioExecutor> {
    let mut protocol = http2::Builder::new(TokioExecutor::new());
    protocol
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_local_error_reset_streams(LATE_FRAMES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    if port == Port::Peer {
        protocol.initial_connection_window_size(PEER_WINDOW_BYTES).initial_stream_window_size(PEER_WINDOW_BYTES);
    }
    protocol
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a call brings one request for data. A pipelined session brings many.
fn is_single_request(call: &Request<Incoming>) -> bool {
    call.uri().path().starts_with(KV_PATH) && call.uri().path() != SESSION_PATH
}

fn client_timeout(call: &Request<Incoming>) -> Option<Duration> {
    parse_timeout(call.headers().get("grpc-timeout")?.as_bytes())
}

/// The refusal of a call that has waited too long in its socket. It is encoded only once, because a node sends it when
/// it has no time left.
fn read_too_late() -> Response<Body> {
    static HEADERS: LazyLock<HeaderMap> =
        LazyLock::new(|| Status::from(Fault::overloaded()).into_http::<Body>().into_parts().0.headers);
    let mut response = Response::new(Body::empty());
    *response.headers_mut() = HEADERS.clone();
    response
}

/// The gRPC code of a trailers-only response.
fn code_of(response: &Response<Body>) -> Option<Code> {
    response.headers().get(Status::GRPC_STATUS).map(|value| Code::from_bytes(value.as_bytes()))
}

/// The outcome of a gRPC call as text: `OK`, or the name of the error's reason.
fn outcome_of(response: &Response<Body>) -> String {
    match Status::from_header_map(response.headers()) {
        None if response.status() == StatusCode::OK => "OK".to_owned(),
        status => {
            status.as_ref().and_then(mks_proto::detail_of).map_or_else(|| "FAILED".to_owned(), |detail| detail.reason)
        }
    }
}

/// Whether the gRPC library rejected the message before a handler saw it. Such a message is undecodable, too long,
/// compressed, or for an unknown method.
const fn is_refused_undecoded(code: Code) -> bool {
    matches!(code, Code::Internal | Code::OutOfRange | Code::Unimplemented)
}

/// Whether the response shows that the server accepted the call. Unauthenticated calls and calls to unknown methods are
/// not accepted.
fn is_accepted(response: &Response<Body>) -> bool {
    let turned_away = matches!(code_of(response), Some(Code::Unauthenticated | Code::Unimplemented));
    response.status() == StatusCode::OK && !turned_away
}

/// Whether the error was caused by invalid HTTP/2, and not by a broken connection.
fn is_protocol_error(error: &hyper::Error) -> bool {
    let io = std::error::Error::source(error).and_then(|source| source.downcast_ref::<std::io::Error>());
    !error.is_timeout() && !error.is_canceled() && !error.is_closed() && io.is_none()
}

/// Responds to an HTTP/1 client that this port serves only gRPC. Other protocols get no response.
async fn refuse(mut stream: Stream, head: &[u8]) {
    const METHODS: [&[u8]; 7] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH "];
    const ANSWER: &[u8] = b"HTTP/1.1 505 HTTP Version Not Supported\r\nconnection: close\r\n\
        content-type: text/plain\r\ncontent-length: 64\r\n\r\n\
        this port speaks gRPC only; the HTTP address is in `mks status`\n";
    if METHODS.iter().any(|method| head.starts_with(method))
        && let Ok(Ok(())) = tokio::time::timeout(PREFACE_TIMEOUT, stream.write_all(ANSWER)).await
    {
        net::linger(stream).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::limits::Limits;
    use tokio::sync::watch;
    use tokio::time::timeout;
    use tonic::service::Routes;
    use tonic::service::interceptor::InterceptedService;

    impl<R, W> crate::net::incoming::Socket for tokio::io::Join<R, W> {
        fn unread_bytes(&self) -> u64 {
            0
        }
    }

    /// Connects a test client to a gRPC server, and runs until the server closes the connection. If `calls` is true,
    /// the client makes one health check call.
    async fn serve_one(routes: Routes, calls: bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = async move {
            let stream = TcpStream::connect(address).await.unwrap();
            let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
            let (mut sender, connection) = shaken.unwrap();
            let connection = tokio::spawn(connection);
            let check = Request::post("http://node/grpc.health.v1.Health/Check")
                .header(CONTENT_TYPE, "application/grpc")
                .body(Body::new(axum::body::Body::from(vec![0_u8; 5])))
                .unwrap();
            if calls {
                assert_eq!(sender.send_request(check).await.unwrap().status(), StatusCode::OK);
            }
            // Keep the test client running, so that it answers HTTP/2 pings until the server closes the connection.
            drop(connection.await);
            drop(sender);
        };
        let client = tokio::spawn(client);
        let (_stop, stopping) = watch::channel(false);
        let server = Server {
            services: routes.into(),
            limits: CallLimits::new(&Limits::default()),
            timeouts: Timeouts { call: Duration::from_millis(500), message: None },
            surface: Surface::Peer,
            metrics: Metrics::new(),
            budget: BufferBudget::new(usize::MAX),
            security: Security::of_test(1),
            stopping: Stopping::new(stopping),
        };
        server.connection(listener.accept().await.unwrap().0, Admission::Regular).await;
        client.await.unwrap();
    }

    fn without_key(_: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        Err(Status::unauthenticated("who are you?"))
    }

    /// One frame of HTTP/2.
    fn frame(kind: u8, flags: u8, stream: usize, payload: &[u8]) -> Vec<u8> {
        let (length, stream) = ((payload.len() as u32).to_be_bytes(), (stream as u32).to_be_bytes());
        [&length[1..], &[kind, flags], &stream, payload].concat()
    }

    /// The HEADERS frame of a call that has no body and the given `:authority`.
    fn call(stream: usize, authority: &str) -> Vec<u8> {
        // The HPACK encoding of the method POST, the scheme http, the path `/`, and a literal `:authority`.
        let headers = [&[0x83, 0x86, 0x84, 0x41, authority.len() as u8][..], authority.as_bytes()].concat();
        frame(1, 0x05, stream, &headers)
    }

    /// Serves a client that has sent all `frames` before the node reads any. Returns when `calls` calls have reached
    /// the service.
    ///
    /// # Errors
    /// The reason why the connection ended early.
    async fn serve_at_once(frames: &[Vec<u8>], calls: usize) -> Result<(), String> {
        let settings = frame(4, 0, 0, &[]);
        let bytes = [&settings[..], &frames.concat()].concat();
        let mut authorities = AuthorityFilter::new(PREFACE.len());
        // After the prepared frames, the simulated client stays connected but sends nothing.
        let (silence, _client) = tokio::io::duplex(1);
        let io = tokio::io::join((&bytes[..]).chain(silence), tokio::io::sink());
        let pass = move |bytes: &mut [u8]| authorities.pass(bytes);
        let io = TokioIo::new(IncomingStream::new(&PREFACE, io, &ReadTurns::new(usize::MAX), pass));
        let (sender, mut served) = tokio::sync::mpsc::unbounded_channel();
        let service = service_fn(move |_| {
            let _ = sender.send(());
            async { Ok::<_, Infallible>(Response::new(Body::empty())) }
        });
        let all = async {
            for _ in 0..calls {
                served.recv().await;
            }
        };
        tokio::select! {
            ended = protocol(Port::Client).serve_connection(io, service) => Err(format!("{ended:?}")),
            all = timeout(Duration::from_secs(180), all) => all.map_err(|_| "a call did not reach the service".into()),
        }
    }

    #[tokio::test]
    async fn calls_that_timed_out_during_a_pause_do_not_end_the_connection() {
        let cancelled = |count: usize| {
            // RST_STREAM with CANCEL, as clients send it when a deadline passes.
            let one = |i| [call(2 * i + 1, "node"), frame(3, 0, 2 * i + 1, &[0, 0, 0, 8])].concat();
            let mut frames: Vec<_> = (0..count).map(one).collect();
            frames.push(call(2 * count + 1, "node"));
            frames
        };
        serve_at_once(&cancelled(CANCELLED_MAX), CANCELLED_MAX + 1).await.unwrap();
        let flood = serve_at_once(&cancelled(CANCELLED_MAX + 1), CANCELLED_MAX + 2).await.unwrap_err();
        assert!(flood.contains("ENHANCE_YOUR_CALM"), "{flood}");
    }

    #[tokio::test]
    async fn an_authority_may_be_a_list_of_addresses() {
        for authority in ["10.0.0.1:7400", "10.0.0.1:7400,10.0.0.2:7400", "10.0.0.1:7400%2C10.0.0.2:7400"] {
            assert_eq!(serve_at_once(&[call(1, authority)], 1).await, Ok(()), "{authority}");
        }
    }

    /// The client has 500 ms for its first call.
    mod real_time {
        use super::*;

        #[tokio::test]
        async fn a_connection_stays_open_only_if_a_call_was_accepted() {
            let (_reporter, health) = tonic_health::server::health_reporter();
            let strangers = Routes::new(InterceptedService::new(health.clone(), without_key));
            let soon = Duration::from_secs(20);
            let (silent, refused, elsewhere, served) = tokio::join!(
                timeout(soon, serve_one(Routes::new(health.clone()), false)),
                timeout(soon, serve_one(strangers, true)),
                timeout(soon, serve_one(Routes::default(), true)),
                timeout(Duration::from_secs(2), serve_one(Routes::new(health), true)),
            );
            assert!(silent.is_ok(), "the client made no call");
            assert!(refused.is_ok(), "the caller had no key");
            assert!(elsewhere.is_ok(), "the call was for another port");
            assert!(served.is_err(), "a used connection must stay open");
        }
    }
}
