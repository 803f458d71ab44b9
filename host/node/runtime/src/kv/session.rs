//! `Kv.Session`: a bidirectional stream that pipelines operations. Results arrive in any order, and the client matches
//! them to its operations by id.
//!
//! A session is a single `Stream`, with no task or channel per operation. Replies from the node's event loop collect in
//! one queue. Whenever the connection can send, the queued results are batched into one response.
//!
//! Flow control relies on HTTP/2. The session stops reading requests when it reaches its limit of operations in flight
//! (its *window*). If the client stops reading responses, the stream is no longer polled. Replies that arrive in that
//! time count against the memory limit for [`Unread`] responses.

use crate::net::{OversizedMessages, Reservation, Stopping, Unread, when_woken};
use crate::observe::metrics::{GaugeGuard, Surface};
use crate::security::Caller;
use crate::service::call::{Call, SessionReply, Waiter};
use crate::service::convert::{self, Checker};
use crate::service::handle::Handle;
use futures_util::future::BoxFuture;
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_proto::v1::{
    ErrorCause, ErrorDetail, SessionOperation, SessionRequest, SessionResponse, SessionResult, Welcome, session_result,
};
use prost::Message;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};
use tokio_stream::Stream;
use tonic::{Code, Status, Streaming};

/// The maximum number of operations in flight in one `Kv.Session` stream.
pub const SESSION_WINDOW: usize = 1_024;
/// The maximum number of operation results in one response message.
const RESULTS_MAX: usize = 256;
/// The session stops adding operation results to a response message once the message has this size.
const RESPONSE_BYTES: usize = 1 << 20;
/// The size limit of a response message with several results, because many clients reject messages above 4 MiB. A
/// result that does not fit goes into the next message. The 4 KiB margin is for the results' length prefixes.
const RESPONSE_BYTES_MAX: usize = (4 << 20) - (4 << 10);
/// An upper bound on the encoded size of one operation's result in a `Kv.Session` stream. It excludes values and
/// variable-length tokens, such as causal contexts.
const SMALL_RESULT_BYTES: usize = 64;
/// The result size that a session assumes at first when it budgets memory for operations. It is small enough not to
/// limit concurrency on an idle node.
const RESULT_BYTES_FIRST: usize = 32 << 10;
/// The maximum number of request messages that a session reads before it yields to other tasks.
const FRAMES_PER_POLL: usize = 64;
/// How long a client has to close its side of the stream after the node has announced that it stops.
const CLOSE_WAIT: Duration = Duration::from_millis(500);

type InboundRequests = Streaming<SessionRequest>;

/// How far the node is with stopping.
enum Phase {
    /// The future ends when the node begins to stop.
    Serving(BoxFuture<'static, ()>),
    /// The client was told. It must close its side before the timer fires.
    Draining(Pin<Box<Sleep>>),
    Cut,
}

/// One open `Kv.Session` call, as the stream of its responses. Dropping the stream discards the results of operations
/// in flight.
pub(super) struct Session<I = InboundRequests> {
    handle: Handle,
    caller: Arc<Caller>,
    /// The stream of the client's requests. `None` once the client has closed that stream, or was cut off.
    inbound: Option<I>,
    /// The ids of the operations whose request message exceeded the size limit. The session fails these operations.
    refused: Arc<OversizedMessages>,
    /// The error that ended the request stream. The client receives this error last, after the results of all started
    /// operations.
    broken: Option<Status>,
    phase: Phase,
    welcomed: bool,
    /// Operations that were received but not started yet, because too many operations are in flight.
    waiting: std::vec::IntoIter<SessionOperation>,
    /// The number of operations that the event loop has not answered yet.
    in_flight: usize,
    sender: mpsc::UnboundedSender<SessionReply>,
    replies: mpsc::UnboundedReceiver<SessionReply>,
    /// A buffer for receiving replies, kept to reuse its allocation.
    taken: Vec<SessionReply>,
    /// Results that are ready to send, each with its memory reservation.
    ready: VecDeque<(SessionResult, Option<Reservation>)>,
    /// Tracks the memory of responses that the client has not read yet. All calls on the client's connection share this
    /// tracker.
    unread: Arc<Unread>,
    /// The estimated size in bytes of the next result in this gRPC stream. A large result raises the estimate at once,
    /// and each smaller result lowers it slightly.
    result_bytes: usize,
    _open: GaugeGuard,
}

impl<I> Session<I> {
    pub(super) fn new(
        handle: Handle,
        caller: Arc<Caller>,
        inbound: I,
        refused: Arc<OversizedMessages>,
        stopping: Stopping,
        unread: Arc<Unread>,
    ) -> Self {
        let (sender, replies) = mpsc::unbounded_channel();
        let open = handle.metrics.session();
        Self {
            handle,
            caller,
            inbound: Some(inbound),
            refused,
            broken: None,
            phase: Phase::Serving(Box::pin(when_woken(stopping.wait()))),
            welcomed: false,
            waiting: Vec::new().into_iter(),
            in_flight: 0,
            sender,
            replies,
            taken: Vec::new(),
            ready: VecDeque::new(),
            unread,
            result_bytes: RESULT_BYTES_FIRST,
            _open: open,
        }
    }

    /// Whether the session may start another operation. Operations in flight and unsent results both count towards the
    /// session's limit. The limit shrinks after large results, so that future results fit into the available memory.
    fn has_capacity(&self) -> bool {
        let window = (self.unread.available() / self.result_bytes).clamp(1, SESSION_WINDOW);
        self.in_flight + self.ready.len() < window
    }

    /// Moves the event loop's replies into the queue of results that are ready to send to the client.
    fn take_replies(&mut self, cx: &mut Context<'_>) {
        let limit = RESULTS_MAX.saturating_sub(self.ready.len());
        if limit == 0 {
            return;
        }
        if let Poll::Ready(count) = self.replies.poll_recv_many(cx, &mut self.taken, limit) {
            self.in_flight -= count;
            for SessionReply { id, signer, reply } in self.taken.drain(..) {
                self.ready.push_back(match reply {
                    Ok((reply, held)) => {
                        self.caller.charge(&reply);
                        (convert::session_result(&self.handle, id, &signer, reply), Some(held))
                    }
                    Err(fault) => (convert::session_fault(id, fault), None),
                });
            }
        }
    }

    /// Starts the operations that the client has already sent, until the session reaches its limit of operations in
    /// flight.
    fn start_waiting(&mut self) {
        if !matches!(self.phase, Phase::Serving(_)) {
            self.refuse_waiting();
        }
        if self.waiting.len() == 0 {
            return;
        }
        let state = self.handle.state.load_full();
        let latest = self.caller.state();
        let permit = self.caller.permit(&latest);
        while self.has_capacity() {
            let checker = Checker::new(&self.handle.limits, &state, &self.handle.tokens, Some(&permit));
            let Some(SessionOperation { id, operation }) = self.waiting.next() else { break };
            match checker.session(operation).map_err(|fault| convert::allow_for_stall(&self.handle, fault)) {
                Ok(request) if let Err(fault) = self.handle.check_backlog(&request) => {
                    self.ready.push_back((convert::session_fault(id, fault), None));
                }
                Ok(mut request) => {
                    self.in_flight += 1;
                    request.connection = self.unread.connection(self.handle.node);
                    let signer = TokenSigner::of(&self.handle.tokens, &state, self.handle.node, &request);
                    let unread = Arc::clone(&self.unread);
                    let replies = self.sender.clone();
                    let disclosure = checker.disclosure(&request, usize::MAX);
                    let waiter = Waiter::Session { id, signer, disclosure, unread, replies };
                    self.handle.submit(Call { request, waiter, trace: None });
                }
                Err(fault) => {
                    if fault.reason.blames_input() {
                        self.handle.metrics.malformed(Surface::Grpc);
                    }
                    self.ready.push_back((convert::session_fault(id, fault), None));
                }
            }
        }
    }

    /// Queues an error result for each operation whose request message exceeded the size limit.
    fn refuse_oversized(&mut self) {
        for (ids, fault) in self.refused.take() {
            self.handle.metrics.malformed(Surface::Grpc);
            self.ready.extend(ids.into_iter().map(|id| (convert::session_fault(id, fault.clone()), None)));
        }
    }

    /// Follows the node's stop. Returns true when the client must be told of it.
    fn begins_to_stop(&mut self, cx: &mut Context<'_>) -> bool {
        match &mut self.phase {
            Phase::Serving(stops) => {
                let has_begun = stops.as_mut().poll(cx).is_ready();
                if has_begun {
                    self.phase = Phase::Draining(Box::pin(sleep(CLOSE_WAIT)));
                }
                return has_begun;
            }
            Phase::Draining(timer) => {
                if self.inbound.is_some() && timer.as_mut().poll(cx).is_ready() {
                    (self.phase, self.inbound, self.broken) = (Phase::Cut, None, Some(stopping_status()));
                }
            }
            Phase::Cut => {}
        }
        false
    }

    /// Fails the operations that were received but have not started, because the node stops.
    fn refuse_waiting(&mut self) {
        for SessionOperation { id, .. } in std::mem::take(&mut self.waiting) {
            self.ready.push_back((convert::session_fault(id, Fault::stopping()), None));
        }
    }

    /// Builds one response from as many ready results as fit. A result above the size limit is sent alone.
    fn response(&mut self) -> SessionResponse {
        let mut bytes = 0;
        let mut results = Vec::with_capacity(self.ready.len().min(RESULTS_MAX));
        while bytes < RESPONSE_BYTES && results.len() < RESULTS_MAX {
            let Some((result, _)) = self.ready.front() else { break };
            let size = result_bytes(result);
            if bytes + size > RESPONSE_BYTES_MAX && !results.is_empty() {
                break;
            }
            // Leave errors out of the size estimate: a short error may stand for a result that was too large to send.
            // A failed condition counts, because it carries a value like a read.
            if !matches!(&result.result, Some(session_result::Result::Error(error)) if error.current.is_none()) {
                // Estimate the next result's size as the largest recent size, decaying by 1/128 per result. One large
                // result is thus forgotten after a few hundred small ones.
                self.result_bytes = size.max(self.result_bytes - self.result_bytes / 128).max(1);
            }
            bytes += size;
            // The result leaves the memory budget only briefly: the gRPC response body counts it again before this task
            // yields.
            results.extend(self.ready.pop_front().map(|(result, _)| result));
        }
        SessionResponse { results, ..SessionResponse::default() }
    }
}

/// The approximate encoded size of an operation's result. Write acknowledgements and not-found results are small, so
/// their size is only estimated.
fn result_bytes(result: &SessionResult) -> usize {
    match &result.result {
        Some(session_result::Result::Written(written)) => {
            SMALL_RESULT_BYTES + written.context.len() + written.session.len()
        }
        Some(session_result::Result::NotFound(_)) | None => {
            SMALL_RESULT_BYTES + result.context.len() + result.session.len()
        }
        Some(_) => result.encoded_len(),
    }
}

impl<I: Stream<Item = Result<SessionRequest, Status>> + Unpin> Session<I> {
    /// Reads the client's request messages and starts their operations. Stops when too many operations are in flight,
    /// or no message is available.
    fn read(&mut self, cx: &mut Context<'_>) {
        for _ in 0..FRAMES_PER_POLL {
            self.start_waiting();
            if self.waiting.len() > 0 || self.ready.len() >= RESULTS_MAX || !self.has_capacity() {
                return;
            }
            let Some(inbound) = &mut self.inbound else { return };
            match Pin::new(inbound).poll_next(cx) {
                Poll::Ready(Some(Ok(frame))) if frame.operations.is_empty() => self.refuse_oversized(),
                Poll::Ready(Some(Ok(frame))) => self.waiting = frame.operations.into_iter(),
                Poll::Ready(Some(Err(status))) => {
                    self.inbound = None;
                    if matches!(status.code(), Code::Internal | Code::OutOfRange | Code::Unimplemented) {
                        self.handle.metrics.malformed(Surface::Grpc);
                    }
                    self.broken = Some(status);
                }
                Poll::Ready(None) => self.inbound = None,
                Poll::Pending => return,
            }
        }
        cx.waker().wake_by_ref();
    }
}

impl<I: Stream<Item = Result<SessionRequest, Status>> + Unpin> Stream for Session<I> {
    type Item = Result<SessionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.welcomed {
            self.welcomed = true;
            let welcome = Welcome { node: self.handle.node.0, window: SESSION_WINDOW as u32 };
            return Poll::Ready(Some(Ok(SessionResponse { welcome: Some(welcome), ..SessionResponse::default() })));
        }
        if self.begins_to_stop(cx) {
            return Poll::Ready(Some(Ok(SessionResponse { stopping: true, ..SessionResponse::default() })));
        }
        self.take_replies(cx);
        self.read(cx);
        if !self.ready.is_empty() {
            return Poll::Ready(Some(Ok(self.response())));
        }
        if self.inbound.is_some() || self.in_flight > 0 {
            return Poll::Pending;
        }
        Poll::Ready(self.broken.take().map(Err))
    }
}

/// Ends a session that its client keeps open while the node stops. Released clients match its code and
/// its message.
fn stopping_status() -> Status {
    let fault = Fault::new(Reason::Busy, "this node is stopping; ask another node").with_cause(ErrorCause::Stopping);
    mks_proto::status_of(&ErrorDetail { code: Code::Unavailable as u32, ..fault.into() })
}
