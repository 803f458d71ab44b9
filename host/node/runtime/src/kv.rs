//! The gRPC service `mks.v1.Kv`. Each unary call is one request to the event loop. For high throughput, clients
//! pipeline operations over one stream instead (see the module `session`).

mod session;

pub use session::SESSION_WINDOW;

use crate::net::{
    CallBegan, CallLimits, OversizedMessages, Placeholder, Pool, Services, Stopping, Unread, long_response,
};
use crate::observe::metrics::Surface;
use crate::observe::trace::Span;
use crate::security::Caller;
use crate::service::convert::{self, Checker, timeout_of};
use crate::service::delete_range::delete_page;
use crate::service::get_many::get_many;
use crate::service::handle::Handle;
use crate::service::status::await_start;
use crate::service::stream::delivery::StreamClient;
use crate::service::stream::scan::{self, ScanChunk};
use crate::service::stream::watch;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::request;
use mks_proto::v1::kv_server::{Kv, KvServer};
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, ApplyResponse, BatchIfRequest,
    BatchRequest, BatchResponse, DeleteIfRequest, DeleteRangeRequest, DeleteRangeResponse, DeleteRequest,
    GetManyRequest, GetManyResponse, GetRequest, GetResponse, PutIfRequest, PutKeepingTtlRequest, PutRequest,
    PutStateRequest, RangeRequest, RangeResponse, ScanRequest, ScanResponse, SessionRequest, SessionResponse,
    TouchRequest, TransactRequest, TransactResponse, ViewRequest, ViewResponse, WatchRequest, WatchResponse,
    WriteResponse,
};
use mks_proto::{CONTEXT_BYTES_MAX, STATUS_BYTES_MAX};
use session::Session;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

/// A repeated call waits this long for a node that is starting, or for half of its time.
const START_WAIT_MAX: Duration = Duration::from_secs(2);

/// The services of the client port: `Kv`, and the `others`.
#[must_use]
pub fn beside(others: Routes, handle: Handle, limits: CallLimits, stopping: Stopping) -> Services {
    let kv = KvServer::new(KvService { handle, stopping }).max_decoding_message_size(limits.message_bytes_max);
    Services::from(others).with_busiest(kv)
}

#[derive(Clone, Debug)]
struct KvService {
    handle: Handle,
    stopping: Stopping,
}

impl KvService {
    /// Returns the memory accounting for responses that the client of this connection has not read yet.
    fn unread<M>(&self, request: &Request<M>) -> Arc<Unread> {
        let known = request.extensions().get::<Arc<Unread>>().cloned();
        known.unwrap_or_else(|| Unread::new(Arc::clone(&self.handle.buffer_budget)))
    }

    fn reader<M>(&self, request: &Request<M>) -> Result<StreamClient, Fault> {
        let (caller, timeout) = (Caller::of(request)?, time_left(request)?);
        Ok(StreamClient { caller, unread: self.unread(request), stopping: self.stopping.clone(), timeout })
    }

    /// Lets a repeated call wait while this node is starting. A retry policy has few attempts, and can't avoid a node
    /// that accepts connections.
    fn let_node_start<M>(&self, request: &Request<M>) -> OptionFuture<BoxFuture<'_, ()>> {
        let left = is_repeated(request.metadata()).then(|| time_left(request).ok()).flatten();
        let patience = left.map(|left| left.map_or(START_WAIT_MAX, |left| START_WAIT_MAX.min(left / 2)));
        patience.map(|patience| await_start(&self.handle, patience).boxed()).into()
    }

    /// Validates a client's request, sends the request to the event loop, and waits for the reply.
    async fn execute<M>(
        &self,
        request: Request<M>,
        check: impl FnOnce(Checker<'_>, M) -> Result<request::Request, Fault>,
    ) -> Result<(Reply, TokenSigner), Fault> {
        let retried = is_repeated(request.metadata());
        if retried {
            self.let_node_start(&request).await;
        }
        self.begin(request, retried, check)?.await
    }

    /// The part of [`Self::execute`] that does not wait. Its large values stay out of the future, which tonic moves
    /// several times.
    fn begin<M, C: FnOnce(Checker<'_>, M) -> Result<request::Request, Fault>>(
        &self,
        request: Request<M>,
        retried: bool,
        check: C,
    ) -> Result<impl Future<Output = Result<(Reply, TokenSigner), Fault>> + use<M, C>, Fault> {
        let handle = &self.handle;
        let unread = self.unread(&request);
        let caller = Caller::of(&request)?;
        let timeout = time_left(&request);
        let span = handle
            .tracer
            .as_ref()
            .and_then(|tracer| tracer.request(|| caller.method_path().to_owned(), request.metadata().as_ref()));
        let (disclosure, mut request) = self.check(&caller, |checker| {
            let request = check(checker.within(timeout?), request.into_inner())?;
            Ok((checker.disclosure(&request, STATUS_BYTES_MAX), request))
        })?;
        request.retried |= retried;
        handle.check_backlog(&request)?;
        request.connection = unread.connection(handle.node);
        let signer = handle.signer(&request);
        Ok(handle.begin_call(request, span.as_ref().map(Span::as_parent)).map(move |mut reply| {
            drop(span);
            disclosure.apply(&mut reply);
            caller.charge(&reply);
            // Fail if the reply does not fit the memory budget for unread responses. This is only a check: the gRPC
            // body makes the lasting reservation, before this task yields.
            drop(unread.hold(&mut reply)?);
            Ok((reply, signer))
        }))
    }

    /// Validates a client's request. If the request is malformed, increments the metric of malformed inputs.
    fn check<T>(&self, caller: &Caller, check: impl FnOnce(Checker<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        convert::check(&self.handle, caller, check).inspect_err(|fault| self.count_malformed(fault))
    }

    fn count_malformed(&self, fault: &Fault) {
        if fault.reason.blames_input() {
            self.handle.metrics.malformed(Surface::Grpc);
        }
    }
}

/// Charges a response to the memory for scans and watches.
fn streamed<T>(mut response: Response<T>) -> Response<T> {
    response.extensions_mut().insert(Pool::Streams);
    response
}

#[tonic::async_trait]
impl Kv for KvService {
    type SessionStream = Placeholder<SessionResponse>;
    type ScanStream = BoxStream<'static, Result<ScanResponse, Status>>;
    type WatchStream = Placeholder<WatchResponse>;

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.put(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.get(message)).await?;
        match convert::found(&self.handle, reply, &signer) {
            // Report an absent key with an empty response instead of `NotFound` if its causal context is large. An
            // error carries the context in headers, which clients limit to a few KiB.
            Err(Fault { reason: Reason::NotFound, context, session, .. }) if context.len() > CONTEXT_BYTES_MAX => {
                Ok(Response::new(GetResponse { context, session, ..GetResponse::default() }))
            }
            found => Ok(Response::new(found?)),
        }
    }

    async fn get_many(&self, request: Request<GetManyRequest>) -> Result<Response<GetManyResponse>, Status> {
        self.let_node_start(&request).await;
        let caller = Caller::of(&request)?;
        let unread = self.unread(&request);
        let timeout = time_left(&request)?;
        let results = get_many(&self.handle, &caller, unread, request.into_inner(), timeout).await;
        Ok(Response::new(results.inspect_err(|fault| self.count_malformed(fault))?))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.delete(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.let_node_start(&request).await;
        let caller = Caller::of(&request)?;
        let timeout = time_left(&request)?;
        let page = delete_page(&self.handle, &caller, request.into_inner(), timeout).await;
        Ok(Response::new(page.inspect_err(|fault| self.count_malformed(fault))?))
    }

    async fn batch(&self, request: Request<BatchRequest>) -> Result<Response<BatchResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.batch(message)).await?;
        Ok(Response::new(convert::batch(&self.handle, reply, &signer)?))
    }

    async fn put_if(&self, request: Request<PutIfRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.put_if(message)).await?;
        let clock_offset_max_ms = self.handle.limits.clock_offset_max_ms;
        Ok(Response::new(WriteResponse { clock_offset_max_ms, ..convert::written(&self.handle, reply, &signer)? }))
    }

    async fn delete_if(&self, request: Request<DeleteIfRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.delete_if(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn batch_if(&self, request: Request<BatchIfRequest>) -> Result<Response<BatchResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.batch_if(message)).await?;
        Ok(Response::new(convert::batch(&self.handle, reply, &signer)?))
    }

    async fn transact(&self, request: Request<TransactRequest>) -> Result<Response<TransactResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.transact(message)).await?;
        Ok(Response::new(convert::transacted(&self.handle, reply, &signer)?))
    }

    async fn touch(&self, request: Request<TouchRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.touch(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn put_keeping_ttl(&self, request: Request<PutKeepingTtlRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.put_keeping_ttl(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.apply(message)).await?;
        Ok(Response::new(convert::applied(&self.handle, reply, &signer)?))
    }

    async fn apply_and_view(&self, request: Request<ApplyAndViewRequest>) -> Result<Response<ApplyResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.apply_and_view(message)).await?;
        Ok(Response::new(convert::applied(&self.handle, reply, &signer)?))
    }

    async fn apply_if(&self, request: Request<ApplyIfRequest>) -> Result<Response<ApplyResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.apply_if(message)).await?;
        Ok(Response::new(convert::applied(&self.handle, reply, &signer)?))
    }

    async fn apply_keeping_ttl(
        &self,
        request: Request<ApplyKeepingTtlRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.apply_keeping_ttl(message)).await?;
        Ok(Response::new(convert::applied(&self.handle, reply, &signer)?))
    }

    async fn view(&self, request: Request<ViewRequest>) -> Result<Response<ViewResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.view(message)).await?;
        Ok(Response::new(convert::viewed(&self.handle, reply, &signer)?))
    }

    async fn put_state(&self, request: Request<PutStateRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.put_state(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn put_state_if_absent(&self, request: Request<PutStateRequest>) -> Result<Response<WriteResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.put_state_if_absent(message)).await?;
        Ok(Response::new(convert::written(&self.handle, reply, &signer)?))
    }

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let (reply, signer) = self.execute(request, |checker, message| checker.range(message)).await?;
        Ok(Response::new(convert::ranged(&self.handle, reply, &signer)?))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<Self::ScanStream>, Status> {
        self.let_node_start(&request).await;
        let reader = self.reader(&request)?;
        let plan = self.check(&reader.caller, |checker| checker.scan(request.into_inner()))?;
        let partitions = plan.partitions.len() as u32;
        let filtered = plan.prefix.is_some();
        let filter_applied = plan.request.filter.is_some();
        let chunks = scan::start(&self.handle, reader, plan).await?;
        let response = move |(ScanChunk { found, count, next, partitions_left, .. }, signer)| {
            let items = convert::items(found, &signer);
            ScanResponse { items, count, next, partitions, partitions_left, filtered, filter_applied }
        };
        Ok(streamed(Response::new(chunks.map(move |chunk| chunk.map(response).map_err(Status::from)).boxed())))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.let_node_start(&request).await;
        let reader = self.reader(&request)?;
        let plan = self.check(&reader.caller, |checker| checker.watch(request.into_inner()))?;
        let notices = watch::start(&self.handle, reader, plan).await?;
        Ok(streamed(long_response(notices.map(|notice| Ok(convert::watched(notice?))))))
    }

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let unread = self.unread(&request);
        let refused = request.extensions().get::<Arc<OversizedMessages>>().cloned().unwrap_or_default();
        let handle = self.handle.clone();
        let stopping = self.stopping.clone();
        Ok(long_response(Session::new(handle, Caller::of(&request)?, request.into_inner(), refused, stopping, unread)))
    }
}

/// The time that the node may still spend on a call, if its client has named a timeout.
fn time_left<M>(request: &Request<M>) -> Result<Option<Duration>, Fault> {
    let spent = || request.extensions().get().map_or(Duration::ZERO, |CallBegan(at)| at.elapsed());
    let Some(left) = timeout_of(request.metadata())?.map(|timeout| timeout.checked_sub(spent())) else {
        return Ok(None);
    };
    let late =
        "the call's timeout has passed before this node could read it. This attempt changed nothing; try again later";
    left.map(Some).ok_or_else(|| Fault::new(Reason::Busy, late))
}

/// Whether the retry policy of a gRPC client, or Envoy, has sent this call before.
fn is_repeated(metadata: &tonic::metadata::MetadataMap) -> bool {
    metadata.contains_key("grpc-previous-rpc-attempts")
        || metadata.get("x-envoy-attempt-count").is_some_and(|count| count != "1")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_call_is_a_retry_from_its_second_attempt_on() {
        let headers =
            [("x-envoy-attempt-count", "1"), ("x-envoy-attempt-count", "2"), ("grpc-previous-rpc-attempts", "1")];
        let repeated = headers.map(|(name, value)| {
            let mut metadata = tonic::metadata::MetadataMap::new();
            metadata.insert(name, value.parse().unwrap());
            super::is_repeated(&metadata)
        });
        assert_eq!(repeated, [false, true, true]);
    }
}
