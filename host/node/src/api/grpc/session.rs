//! `Kv.Session`: pipelined operations with the client's own numbers, answered out of order.
//!
//! A session is one stream that is polled, and nothing else: no task and no channel per operation. What the pump
//! answers gathers in one queue; whenever the connection has room for a response, everything that lies there goes into
//! it. Flow control is HTTP/2's own: the session does not read while its window is full, and is not even polled while
//! the client does not read. What the pump answers meanwhile takes the room that there is for [`Unread`] answers.

use crate::format::fault::{Fault, Reason};
use crate::format::token::Seals;
use crate::net::{Held, Refused, Stopping, Unread};
use crate::observe::metrics::{Open, Surface};
use crate::security::Caller;
use crate::service::call::{Call, SessionReply, Waiter};
use crate::service::convert::{self, Checker};
use crate::service::handle::Handle;
use mks_proto::v1::{SessionOperation, SessionRequest, SessionResponse, SessionResult, Welcome, session_result};
use prost::Message;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::{Code, Status, Streaming};

/// Operations that one session lets be under way at once.
pub const SESSION_WINDOW: usize = 1_024;
/// Results of one response at most.
const RESULTS_MAX: usize = 256;
/// A response is closed once it is as long as this ...
const RESPONSE_BYTES: usize = 1 << 20;
/// ... and before a result that would make it longer than this: many clients refuse messages above 4 MiB. The rest is
/// for the lengths of the results.
const RESPONSE_BYTES_MAX: usize = (4 << 20) - (4 << 10);
/// What a result without bytes of users takes at most.
const SMALL_RESULT_BYTES: usize = 64;
/// What the first results are taken for: the whole window fits into the room of a node with little to do.
const RESULT_BYTES_FIRST: usize = 32 << 10;
/// Frames read in one go before other sessions get their turn.
const FRAMES_PER_TURN: usize = 64;

/// Where requests come from.
type Inbound = Streaming<SessionRequest>;

/// One open session: the stream of its responses. Dropping it drops what is under way.
pub(super) struct Session<I = Inbound> {
    handle: Handle,
    caller: Arc<Caller>,
    /// `None` once the client has said all it will say, or the node stops.
    inbound: Option<I>,
    /// Operations of messages above the limit.
    refused: Arc<Refused>,
    /// Why no more can be read. The client hears it after the results of what had started.
    broken: Option<Status>,
    stopping: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    welcomed: bool,
    /// Operations of the last frame for which the window had no room yet.
    waiting: std::vec::IntoIter<SessionOperation>,
    /// Operations that the pump has and has not answered.
    under_way: usize,
    sender: mpsc::UnboundedSender<SessionReply>,
    replies: mpsc::UnboundedReceiver<SessionReply>,
    /// Only there so that its memory is used again.
    taken: Vec<SessionReply>,
    /// Results on their way to the client, with the room that they take.
    ready: VecDeque<(SessionResult, Option<Held>)>,
    /// What the connection has not read, of this session and of all its other calls.
    unread: Arc<Unread>,
    /// Size of the largest results of late, bytes.
    result_bytes: usize,
    _open: Open,
}

impl<I> Session<I> {
    pub(super) fn new(
        handle: Handle,
        caller: Arc<Caller>,
        inbound: I,
        refused: Arc<Refused>,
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
            stopping: Some(Box::pin(stopping.wait())),
            welcomed: false,
            waiting: Vec::new().into_iter(),
            under_way: 0,
            sender,
            replies,
            taken: Vec::new(),
            ready: VecDeque::new(),
            unread,
            result_bytes: RESULT_BYTES_FIRST,
            _open: open,
        }
    }

    /// True while another operation may start: fewer than the window are under way or unread by the client, and
    /// fewer still where results are large, as far as the last ones foretell the next.
    fn has_room(&self) -> bool {
        let room = (self.unread.room() / self.result_bytes).clamp(1, SESSION_WINDOW);
        self.under_way + self.ready.len() < room
    }

    /// Takes what the pump has answered.
    fn take_replies(&mut self, cx: &mut Context<'_>) {
        let limit = RESULTS_MAX.saturating_sub(self.ready.len());
        if limit == 0 {
            return;
        }
        if let Poll::Ready(count) = self.replies.poll_recv_many(cx, &mut self.taken, limit) {
            self.under_way -= count;
            for SessionReply { id, seals, reply } in self.taken.drain(..) {
                self.ready.push_back(match reply {
                    Ok((reply, held)) => {
                        self.caller.charge(&reply);
                        (convert::session_result(id, &seals, reply), Some(held))
                    }
                    Err(fault) => (convert::session_fault(id, fault), None),
                });
            }
        }
    }

    /// Starts operations that wait while there is room.
    fn start_waiting(&mut self) {
        if self.waiting.len() == 0 {
            return;
        }
        let (state, latest) = (self.handle.state.load_full(), self.caller.state());
        let permit = self.caller.permit(&latest);
        while self.has_room() {
            let Some(SessionOperation { id, operation }) = self.waiting.next() else { break };
            match Checker::new(&self.handle.limits, &state, &self.handle.tokens, Some(&permit)).session(operation) {
                Ok(mut request) => {
                    self.under_way += 1;
                    request.connection = self.unread.connection(self.handle.node);
                    let seals = Seals::of(&self.handle.tokens, &state, &request);
                    let (unread, replies) = (Arc::clone(&self.unread), self.sender.clone());
                    let waiter = Waiter::Session { id, seals, unread, replies };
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

    /// Answers the operations of messages above the limit.
    fn refuse_oversized(&mut self) {
        for (ids, fault) in self.refused.take() {
            self.handle.metrics.malformed(Surface::Grpc);
            self.ready.extend(ids.into_iter().map(|id| (convert::session_fault(id, fault.clone()), None)));
        }
    }

    /// The node stops: what has not started never will, and its client hears so.
    fn stop(&mut self) {
        self.inbound = None;
        for SessionOperation { id, .. } in std::mem::take(&mut self.waiting) {
            let fault = Fault::new(Reason::Busy, "this node is stopping. Nothing was started; ask another node");
            self.ready.push_back((convert::session_fault(id, fault), None));
        }
    }

    /// What lies ready, as far as it fits into one response. A result that fits into none goes alone.
    fn response(&mut self) -> SessionResponse {
        let mut bytes = 0;
        let mut results = Vec::with_capacity(self.ready.len().min(RESULTS_MAX));
        while bytes < RESPONSE_BYTES && results.len() < RESULTS_MAX {
            let Some((result, _)) = self.ready.front() else { break };
            let size = result_bytes(result);
            if bytes + size > RESPONSE_BYTES_MAX && !results.is_empty() {
                break;
            }
            // An error foretells nothing: it may stand for a result that was too large.
            if !matches!(result.result, Some(session_result::Result::Error(_))) {
                // It forgets a large result within some hundred small ones.
                self.result_bytes = size.max(self.result_bytes - self.result_bytes / 128).max(1);
            }
            bytes += size;
            // What a result held is given back here: the response is written out, and counts, in the same turn.
            results.extend(self.ready.pop_front().map(|(result, _)| result));
        }
        SessionResponse { welcome: None, results }
    }
}

/// Without walking through what is small anyway.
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
    /// Reads frames while there is room and starts what they ask for. Returns when there is nothing more to do now.
    fn read(&mut self, cx: &mut Context<'_>) {
        for _ in 0..FRAMES_PER_TURN {
            self.start_waiting();
            if self.waiting.len() > 0 || self.ready.len() >= RESULTS_MAX || !self.has_room() {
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
            return Poll::Ready(Some(Ok(SessionResponse { welcome: Some(welcome), results: Vec::new() })));
        }
        let stops = self.stopping.as_mut().is_some_and(|stopping| stopping.as_mut().poll(cx).is_ready());
        if stops {
            self.stopping = None;
            self.stop();
        }
        self.take_replies(cx);
        self.read(cx);
        if !self.ready.is_empty() {
            return Poll::Ready(Some(Ok(self.response())));
        }
        if self.inbound.is_some() || self.under_way > 0 {
            return Poll::Pending;
        }
        if let Some(status) = self.broken.take() {
            return Poll::Ready(Some(Err(status)));
        }
        let stopped = self.stopping.is_none();
        Poll::Ready(stopped.then(|| Err(Status::unavailable("this node is stopping; ask another node"))))
    }
}
