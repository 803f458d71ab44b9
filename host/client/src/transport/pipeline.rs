//! Pipelines requests to a node over a shared `Kv.Session` stream. That costs both sides several times less than unary
//! calls.
//!
//! Proxies limit the duration and the size of a call, so each stream is soon replaced, and an idle client has none. No
//! request waits for the first stream. So a proxy that passes no stream costs only speed.

use super::connect::{is_unsent, kv_client, root_cause};
use super::credentials::Channel;
use super::speed::Speed;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{ErrorCause, ErrorDetail, SessionOperation, SessionRequest, SessionResponse, SessionResult};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Response, Status};

/// Size limit of a pipelined operation. A larger operation would delay the others, so it is sent as a unary call.
const OPERATION_BYTES_MAX: usize = 16 << 10;
/// Maximum number of operations in one stream message.
const OPERATIONS_MAX: usize = 64;
/// Maximum number of operations in flight on one stream. Further callers wait.
const WINDOW: usize = 1_024;
/// A stream takes operations for this time, and up to this size.
const STREAM_TIME_MAX: Duration = Duration::from_secs(10);
pub(crate) const STREAM_BYTES_MAX: usize = 768 << 10;
/// An upper bound on what a stream adds to an operation.
const ENVELOPE_BYTES: usize = 24;
/// While streams fail, one is tried in each such period.
const TRIAL_PERIOD: Duration = Duration::from_secs(1);

/// A caller that is dropped without a result knows that its operation was not started.
type Caller = oneshot::Sender<Result<SessionResult, Status>>;
type Calls = mpsc::Sender<(Operation, Caller)>;

/// The streams to one node.
#[derive(Debug)]
pub(crate) struct Pipeline {
    node: Arc<Node>,
    newest: Mutex<Option<Intake>>,
}

/// What the streams to one node share.
#[derive(Debug)]
struct Node {
    channel: Channel,
    speed: Arc<Mutex<Speed>>,
    /// Whether a stream has been welcomed, and none has failed since.
    streams_work: watch::Sender<bool>,
}

/// The entry of one stream. Dropping it lets the stream end after its last result.
#[derive(Debug)]
struct Intake {
    calls: Calls,
    opened: Instant,
    bytes: usize,
}

impl Pipeline {
    pub(crate) fn new(channel: Channel, speed: Arc<Mutex<Speed>>) -> Self {
        Self {
            node: Arc::new(Node { channel, speed, streams_work: watch::Sender::new(false) }),
            newest: Mutex::default(),
        }
    }

    /// Opens a stream, and waits until the node has welcomed it.
    pub(crate) async fn open(&self) {
        self.intake(0);
        drop(self.node.streams_work.subscribe().wait_for(|work| *work).await);
    }

    /// Sends an operation and waits for its result. `None`: it was not started, and needs a call of its own.
    pub(crate) async fn call(&self, operation: &Operation) -> Option<Result<SessionResult, Status>> {
        let bytes = Some(operation.encoded_len()).filter(|bytes| *bytes <= OPERATION_BYTES_MAX)?;
        let (caller, answer) = oneshot::channel();
        let mut call = (operation.clone(), caller);
        while let Err(refused) = self.intake(bytes + ENVELOPE_BYTES)?.send(call).await {
            call = refused.0;
        }
        answer.await.ok()
    }

    /// The stream that takes an operation of this size. `None` until streams are known to work.
    fn intake(&self, bytes: usize) -> Option<Calls> {
        let streams_work = *self.node.streams_work.borrow();
        let mut newest = self.newest.lock();
        let is_used_up = |intake: &mut Intake| intake.calls.is_closed() || intake.bytes >= STREAM_BYTES_MAX;
        newest.take_if(|intake| is_used_up(intake) && (streams_work || intake.opened.elapsed() >= TRIAL_PERIOD));
        let intake = newest.get_or_insert_with(|| {
            let (calls, receiver) = mpsc::channel(WINDOW);
            tokio::spawn(run(Arc::clone(&self.node), receiver));
            Intake { calls, opened: Instant::now(), bytes: 0 }
        });
        streams_work.then(|| {
            intake.bytes += bytes;
            intake.calls.clone()
        })
    }
}

/// The callers whose operations are in flight. On drop, each gets the error `ended`.
struct InFlight {
    callers: HashMap<u64, Caller>,
    ended: Status,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        for (_, caller) in self.callers.drain() {
            drop(caller.send(Err(self.ended.clone())));
        }
    }
}

/// Runs one stream until the node ends it.
async fn run(node: Arc<Node>, mut calls: mpsc::Receiver<(Operation, Caller)>) {
    let (outbox, operations) = mpsc::unbounded_channel();
    let messages = UnboundedReceiverStream::new(operations).ready_chunks(OPERATIONS_MAX);
    let mut kv = kv_client(node.channel.clone());
    let opening = kv.session(messages.map(|operations| SessionRequest { operations }));
    let mut responses = pin!(stream::once(opening).map_ok(Response::into_inner).try_flatten());
    let mut sent = InFlight { callers: HashMap::new(), ended: Status::unavailable("the stream has ended") };
    let (mut outbox, mut retirement) = (Some(outbox), pin!(sleep(STREAM_TIME_MAX)));
    let (mut is_welcomed, mut id) = (false, 0);
    let failure = loop {
        tokio::select! {
            biased;
            response = responses.try_next() => match response {
                Ok(Some(SessionResponse { welcome, results, stopping })) => {
                    if welcome.is_some() {
                        is_welcomed = true;
                        node.streams_work.send_replace(true);
                    }
                    for result in results {
                        if let Some(caller) = sent.callers.remove(&result.id) {
                            drop(caller.send(Ok(result)));
                        }
                    }
                    if stopping {
                        leave(&node, &mut calls);
                    }
                }
                Ok(None) if outbox.is_none() => return,
                Ok(None) => break None,
                Err(status) => break Some(status),
            },
            call = calls.recv(), if outbox.is_some() && sent.callers.len() < WINDOW => match call.zip(outbox.as_ref()) {
                Some(((operation, caller), outbox)) => {
                    id += 1;
                    if !caller.is_closed() && outbox.send(SessionOperation { id, operation: Some(operation) }).is_ok() {
                        sent.callers.insert(id, caller);
                    }
                }
                None => outbox = None,
            },
            () = &mut retirement, if !calls.is_closed() => calls.close(),
        }
    };
    node.streams_work.send_replace(false);
    let Some(status) = failure else { return };
    match mks_proto::detail_of(&status) {
        // The node has answered all operations that it has started.
        Some(detail) if detail.cause() == ErrorCause::Stopping => {
            leave(&node, &mut calls);
            sent.ended = stopping();
        }
        detail if !is_welcomed && (detail.is_some() || is_unsent(&status)) => sent.callers.clear(),
        _ => sent.ended = Status::unavailable(root_cause(&status)),
    }
}

/// Sends the waiting and the later operations to other nodes, because this one stops.
fn leave(node: &Node, calls: &mut mpsc::Receiver<(Operation, Caller)>) {
    node.streams_work.send_replace(false);
    node.speed.lock().failed(Instant::now());
    calls.close();
    while let Ok((_, caller)) = calls.try_recv() {
        drop(caller.send(Err(stopping())));
    }
}

fn stopping() -> Status {
    mks_proto::status_of(&ErrorDetail {
        code: Code::Unavailable as u32,
        reason: "BUSY".to_owned(),
        message: "this node is stopping. This attempt changed nothing".to_owned(),
        cause: ErrorCause::Stopping.into(),
        ..ErrorDetail::default()
    })
}
