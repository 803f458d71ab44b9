//! Pipelines requests to a node over one shared `Kv.Session` stream. That costs the node several times less than unary
//! calls.

use super::connect::{kv_client, root_cause};
use super::credentials::Channel;
use futures_util::StreamExt as _;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{SessionOperation, SessionRequest, SessionResponse, SessionResult};
use std::collections::HashMap;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

/// Size limit of a pipelined operation. A larger operation would delay the others, so it is sent as a unary call.
pub(crate) const OPERATION_BYTES_MAX: usize = 16 << 10;
/// Maximum number of operations in one stream message.
const OPERATIONS_MAX: usize = 64;
/// Maximum number of operations in flight. Further callers wait.
const WINDOW: usize = 1_024;

type Caller = oneshot::Sender<Result<SessionResult, Status>>;

/// A handle to the session stream of one node. The stream ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Pipeline(mpsc::Sender<(Operation, Caller)>);

impl Pipeline {
    pub(crate) async fn open(channel: Channel) -> Result<Self, Status> {
        let (outbox, operations) = mpsc::unbounded_channel();
        let messages = UnboundedReceiverStream::new(operations).ready_chunks(OPERATIONS_MAX);
        let responses = kv_client(channel).session(messages.map(|operations| SessionRequest { operations })).await?;
        let (sender, calls) = mpsc::channel(WINDOW);
        tokio::spawn(run(calls, outbox, responses.into_inner()));
        Ok(Self(sender))
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    /// Sends an operation and waits for its result. `None`: the stream had ended, and nothing was sent.
    pub(crate) async fn call(&self, operation: Operation) -> Option<Result<SessionResult, Status>> {
        let (caller, answer) = oneshot::channel();
        self.0.send((operation, caller)).await.ok()?;
        answer.await.ok()
    }
}

/// The callers whose operations are in flight. On drop, each gets an error, because a closed channel would mean "not
/// sent".
struct InFlight {
    callers: HashMap<u64, Caller>,
    ended: String,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        for (_, caller) in self.callers.drain() {
            drop(caller.send(Err(Status::unavailable(&self.ended))));
        }
    }
}

async fn run(
    mut calls: mpsc::Receiver<(Operation, Caller)>,
    outbox: mpsc::UnboundedSender<SessionOperation>,
    mut responses: Streaming<SessionResponse>,
) {
    let mut sent = InFlight { callers: HashMap::new(), ended: "the stream has ended".to_owned() };
    for id in 0.. {
        tokio::select! {
            biased;
            response = responses.message() => match response {
                Ok(Some(response)) => {
                    for result in response.results {
                        if let Some(caller) = sent.callers.remove(&result.id) {
                            drop(caller.send(Ok(result)));
                        }
                    }
                }
                Ok(None) => return,
                Err(status) => {
                    sent.ended = root_cause(&status);
                    return;
                }
            },
            call = calls.recv(), if sent.callers.len() < WINDOW => {
                let Some((operation, caller)) = call else { return };
                if !caller.is_closed() && outbox.send(SessionOperation { id, operation: Some(operation) }).is_ok() {
                    sent.callers.insert(id, caller);
                }
            }
        }
    }
}
