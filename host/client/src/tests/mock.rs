//! A node that answers requests and health checks as a test tells it to.

use futures_util::stream::{self, BoxStream, StreamExt as _};
use mks_proto::PEER_DELAY_HEADER;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::kv_server::{Kv, KvServer};
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{self, ErrorCause, ErrorDetail};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

type Reply<T> = Result<Response<T>, Status>;
type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// The time of all nodes, in 2001.
pub(super) const CLOCK_MS: u64 = 1_000_000_000_000;
/// The timestamp of all puts.
pub(super) const WRITTEN: u64 = 77;
/// The revision of the key `present`. All other keys are absent.
pub(super) const REVISION: u64 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Healthy,
    /// Answers nothing.
    Frozen,
    /// Answers only health checks.
    HoldsRequests,
    /// Serves requests, but says that it is not ready.
    NotReady,
    FarFromPeers,
    Refuses(&'static str),
    Stopping,
    /// Serves only unary calls, as some proxies do.
    PassesNoStream,
    /// Knows the operations of a stream only as unary calls.
    HasOldStream,
    /// Refuses the requests that name this region.
    LacksRegion(&'static str),
}

#[derive(Clone, Debug)]
pub(super) struct MockNode {
    pub(super) address: String,
    mode: watch::Sender<Mode>,
    /// Each request as text.
    requests: Arc<Mutex<Vec<String>>>,
    /// The errors that the next requests get in any mode.
    script: Arc<Mutex<VecDeque<ErrorDetail>>>,
    /// The options of each put and batch.
    writes: Arc<Mutex<Vec<v1::WriteOptions>>>,
    transactions: Arc<Mutex<Vec<v1::TransactRequest>>>,
    /// For each `Kv.Session`: the number of its operations, and whether the client has closed its side.
    sessions: Arc<Mutex<Vec<(usize, bool)>>>,
}

impl MockNode {
    pub(super) async fn start(mode: Mode) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Self {
            address,
            mode: watch::Sender::new(mode),
            requests: Arc::default(),
            script: Arc::default(),
            writes: Arc::default(),
            transactions: Arc::default(),
            sessions: Arc::default(),
        };
        let server =
            Server::builder().add_service(KvServer::new(node.clone())).add_service(HealthServer::new(node.clone()));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
        node
    }

    pub(super) fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// Refuses one further request. The node's clock shows [`CLOCK_MS`], and a transaction fails at its first item.
    pub(super) fn refuse_once(&self, reason: &str) {
        let code = Code::Aborted as u32;
        self.script.lock().push_back(ErrorDetail {
            code,
            reason: reason.into(),
            clock_ms: CLOCK_MS,
            item: Some(0),
            ..Default::default()
        });
    }

    pub(super) fn writes(&self) -> Vec<v1::WriteOptions> {
        self.writes.lock().clone()
    }

    pub(super) fn transactions(&self) -> Vec<v1::TransactRequest> {
        self.transactions.lock().clone()
    }

    pub(super) fn sessions(&self) -> Vec<(usize, bool)> {
        self.sessions.lock().clone()
    }

    /// Answers the operations of a session as writes. A stopping node says so, and refuses them.
    fn answer(&self, session: usize, request: v1::SessionRequest) -> v1::SessionResponse {
        self.sessions.lock()[session].0 += request.operations.len();
        let mode = *self.mode.borrow();
        let unknown =
            ErrorDetail { reason: "INVALID".into(), cause: ErrorCause::UnknownCall.into(), ..Default::default() };
        let result = Some(match mode {
            Mode::Stopping => Answer::Error(stopping_detail()),
            Mode::HasOldStream => Answer::Error(unknown),
            _ => Answer::Written(Default::default()),
        });
        let stopping = mode == Mode::Stopping;
        let result = |operation: v1::SessionOperation| v1::SessionResult {
            id: operation.id,
            result: result.clone(),
            ..Default::default()
        };
        v1::SessionResponse { results: request.operations.into_iter().map(result).collect(), stopping, welcome: None }
    }

    /// The number of requests that have arrived, without health checks.
    pub(super) fn requests(&self) -> usize {
        self.requests.lock().len()
    }

    /// The field `region` of each request that has arrived.
    pub(super) fn regions(&self) -> Vec<String> {
        self.requests.lock().iter().map(|request| region_in(request).unwrap_or_default()).collect()
    }

    async fn mode_after(&self, waits: &[Mode]) -> Mode {
        *self.mode.subscribe().wait_for(|mode| !waits.contains(mode)).await.unwrap()
    }

    async fn serve<T: Default>(&self, request: impl Debug) -> Reply<T> {
        let request = format!("{request:?}");
        let named = region_in(&request).unwrap_or_default();
        self.requests.lock().push(request);
        if let Some(detail) = self.script.lock().pop_front() {
            return Err(mks_proto::status_of(&detail));
        }
        let mode = self.mode_after(&[Mode::Frozen, Mode::HoldsRequests]).await;
        if matches!(mode, Mode::LacksRegion(region) if named == region) {
            return Err(mks_proto::status_of(&ErrorDetail {
                code: Code::InvalidArgument as u32,
                reason: "INVALID".into(),
                cause: ErrorCause::UnknownRegion.into(),
                message: format!("there is no region {named:?}"),
                ..ErrorDetail::default()
            }));
        }
        if mode == Mode::Stopping {
            return Err(mks_proto::status_of(&stopping_detail()));
        }
        let Mode::Refuses(reason) = mode else {
            return Ok(Response::new(T::default()));
        };
        let code = Code::Unavailable as u32;
        Err(mks_proto::status_of(&ErrorDetail { code, reason: reason.into(), ..ErrorDetail::default() }))
    }
}

fn stopping_detail() -> ErrorDetail {
    let (code, cause) = (Code::ResourceExhausted as u32, ErrorCause::Stopping.into());
    ErrorDetail { code, reason: "BUSY".into(), cause, ..Default::default() }
}

fn region_in(request: &str) -> Option<String> {
    Some(request.split_once("region: \"")?.1.split_once('"')?.0.to_owned())
}

#[tonic::async_trait]
impl Health for MockNode {
    type WatchStream = Messages<HealthCheckResponse>;

    async fn check(&self, _: Request<HealthCheckRequest>) -> Reply<HealthCheckResponse> {
        let mode = self.mode_after(&[Mode::Frozen]).await;
        let status = if mode == Mode::NotReady { ServingStatus::NotServing } else { ServingStatus::Serving };
        let mut response = Response::new(HealthCheckResponse { status: status.into() });
        if mode == Mode::FarFromPeers {
            response.metadata_mut().insert(PEER_DELAY_HEADER, 500_000.into());
        }
        Ok(response)
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Reply<Self::WatchStream> {
        Err(Status::unimplemented("watch"))
    }
}

macro_rules! impl_kv {
    (served: $($name:ident($request:ty) -> $response:ty),*; refused: $($other:ident($input:ty) -> $output:ty),*) => {
        #[tonic::async_trait]
        impl Kv for MockNode {
            type ScanStream = Messages<v1::ScanResponse>;
            type WatchStream = Messages<v1::WatchResponse>;
            type SessionStream = Messages<v1::SessionResponse>;

            async fn put(&self, request: Request<v1::PutRequest>) -> Reply<v1::WriteResponse> {
                self.writes.lock().extend(request.get_ref().options.clone());
                self.serve::<()>(request.into_inner()).await?;
                Ok(Response::new(v1::WriteResponse { written: WRITTEN, ..Default::default() }))
            }

            /// Writes the first item. A scripted error is that of all others.
            async fn batch(&self, request: Request<v1::BatchRequest>) -> Reply<v1::BatchResponse> {
                let v1::BatchRequest { items, options } = request.get_ref().clone();
                self.writes.lock().extend(options);
                let error = self.script.lock().pop_front().map(ItemResult::Error);
                self.serve::<()>(request.into_inner()).await?;
                let written = ItemResult::Written(v1::WriteResponse { acks: items.len() as u32, ..Default::default() });
                let result = |at| error.clone().filter(|_| at > 0).unwrap_or_else(|| written.clone());
                let results = (0..items.len()).map(|at| v1::BatchResult { result: Some(result(at)) }).collect();
                Ok(Response::new(v1::BatchResponse { results, ..Default::default() }))
            }

            async fn get(&self, request: Request<v1::GetRequest>) -> Reply<v1::GetResponse> {
                let is_present = request.get_ref().key.as_ref().is_some_and(|key| key.partition_key == "present");
                self.serve::<()>(request.into_inner()).await?;
                let version = is_present.then(|| v1::Version { revision: REVISION, ..Default::default() });
                Ok(Response::new(v1::GetResponse { version, ..Default::default() }))
            }

            /// The value of each item is its partition key.
            async fn transact(&self, request: Request<v1::TransactRequest>) -> Reply<v1::TransactResponse> {
                let request = request.into_inner();
                self.transactions.lock().push(request.clone());
                self.serve::<()>(&request).await?;
                let values = request.items.into_iter().map(|item| item.key.map(|key| key.partition_key));
                let results = values.map(|value| v1::TransactResult { value, ..Default::default() }).collect();
                Ok(Response::new(v1::TransactResponse { results, ..Default::default() }))
            }

            /// Finds all keys absent.
            async fn get_many(&self, request: Request<v1::GetManyRequest>) -> Reply<v1::GetManyResponse> {
                let absent = v1::GetResult { result: Some(v1::get_result::Result::Found(Default::default())) };
                let results = vec![absent; request.get_ref().keys.len()];
                self.serve::<()>(request.into_inner()).await?;
                Ok(Response::new(v1::GetManyResponse { results, ..Default::default() }))
            }

            async fn session(&self, request: Request<Streaming<v1::SessionRequest>>) -> Reply<Self::SessionStream> {
                if *self.mode.borrow() == Mode::PassesNoStream {
                    return Err(Status::unimplemented("session"));
                }
                let (node, sessions) = (self.clone(), Arc::clone(&self.sessions));
                let session = sessions.lock().len();
                sessions.lock().push((0, false));
                let welcome = v1::SessionResponse { welcome: Some(Default::default()), ..Default::default() };
                let answers = request.into_inner().map(move |request| Ok(node.answer(session, request?)));
                let end = stream::poll_fn(move |_| {
                    sessions.lock()[session].1 = true;
                    std::task::Poll::Ready(None)
                });
                Ok(Response::new(stream::iter([Ok(welcome)]).chain(answers).chain(end).boxed()))
            }

            $(async fn $name(&self, request: Request<$request>) -> Reply<$response> {
                self.serve(request.into_inner()).await
            })*
            $(async fn $other(&self, _: Request<$input>) -> Reply<$output> {
                Err(Status::unimplemented(stringify!($other)))
            })*
        }
    };
}

impl_kv! {
    served:
        view(v1::ViewRequest) -> v1::ViewResponse,
        range(v1::RangeRequest) -> v1::RangeResponse,
        put_if(v1::PutIfRequest) -> v1::WriteResponse,
        put_keeping_ttl(v1::PutKeepingTtlRequest) -> v1::WriteResponse,
        touch(v1::TouchRequest) -> v1::WriteResponse,
        apply_if(v1::ApplyIfRequest) -> v1::ApplyResponse,
        apply_keeping_ttl(v1::ApplyKeepingTtlRequest) -> v1::ApplyResponse,
        apply_and_view(v1::ApplyAndViewRequest) -> v1::ApplyResponse,
        put_state(v1::PutStateRequest) -> v1::WriteResponse,
        put_state_if_absent(v1::PutStateRequest) -> v1::WriteResponse,
        delete(v1::DeleteRequest) -> v1::WriteResponse,
        delete_if(v1::DeleteIfRequest) -> v1::WriteResponse,
        delete_range(v1::DeleteRangeRequest) -> v1::DeleteRangeResponse,
        batch_if(v1::BatchIfRequest) -> v1::BatchResponse,
        apply(v1::ApplyRequest) -> v1::ApplyResponse;
    refused:
        scan(v1::ScanRequest) -> Messages<v1::ScanResponse>,
        watch(v1::WatchRequest) -> Messages<v1::WatchResponse>
}
