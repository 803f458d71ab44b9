//! The pipelined client: one `Kv.Session` stream per node, with many operations in flight and out-of-order results.

use crate::load::op::{Op, Outcome};
use crate::load::{Load, PendingOp, WorkerAction};
use futures_util::stream::{self, Stream};
use mks_client::{Credentials, connect, kv_client};
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{ErrorDetail, SessionOperation, SessionRequest, SessionResult};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The limits of one frame, in messages and approximate value bytes. Receivers reject frames above a few MiB.
const FRAME_MESSAGES_MAX: usize = 256;
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The pause before reconnecting to an unreachable node.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Batches queued messages into frames whenever the stream can send, without waiting for more. `value_size` is the
/// approximate maximum size of a message.
pub(crate) fn frames<T, F>(
    mut queue: mpsc::Receiver<T>,
    value_size: usize,
    frame: impl Fn(Vec<T>) -> F,
) -> impl Stream<Item = F> {
    let messages_max = (FRAME_BYTES_MAX / value_size.max(1)).clamp(1, FRAME_MESSAGES_MAX);
    stream::poll_fn(move |context| {
        let mut messages = Vec::with_capacity(16);
        match queue.poll_recv_many(context, &mut messages, messages_max) {
            Poll::Ready(0) => Poll::Ready(None),
            Poll::Ready(_) => Poll::Ready(Some(frame(messages))),
            Poll::Pending => Poll::Pending,
        }
    })
}

/// Keeps `slots` operations in flight at one node until the load is over. Reconnects if the stream breaks.
pub(super) async fn run(load: Load, address: String, credentials: Credentials, slots: u32) {
    while !load.is_over() {
        match drive(&load, &address, &credentials, slots).await {
            Ok(()) => return,
            Err(reason) => {
                load.recorder().fail(&reason);
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    }
}

/// The operations in flight. The id of an operation is its index in `taken`.
struct Slots {
    taken: Vec<Option<PendingOp>>,
    free: Vec<usize>,
    /// The next requests of operations that have had an answer. They get the free slots first.
    continued: Vec<(Op, PendingOp)>,
    idle_since: Option<Instant>,
}

impl Slots {
    fn new(count: u32) -> Self {
        let count = count as usize;
        Self { taken: vec![None; count], free: (0..count).collect(), continued: Vec::new(), idle_since: None }
    }

    /// Queues due operations while slots are free. Returns when to wake up next, or `Ok(None)` if no more operations
    /// will be due.
    fn fill(&mut self, load: &Load, queue: &mpsc::Sender<SessionOperation>) -> Result<Option<WakeUp>, ()> {
        while let Some(slot) = self.free.last().copied() {
            let continued = self.continued.pop().map(|(op, ticket)| WorkerAction::Send(op, ticket));
            let (op, ticket) = match continued.unwrap_or_else(|| load.next(self.idle_since)) {
                WorkerAction::Send(op, ticket) => (op, ticket),
                WorkerAction::Wait(until) => {
                    self.idle_since.get_or_insert_with(Instant::now);
                    return Ok(Some(WakeUp::At(until)));
                }
                WorkerAction::Stop => return Ok(None),
            };
            self.free.pop();
            self.taken[slot] = Some(ticket);
            let operation = match op {
                Op::Put(put) => Operation::Put(put),
                Op::PutIf(put) => Operation::PutIf(put),
                Op::Get(get) => Operation::Get(get),
                Op::Range(range) => Operation::Range(range),
            };
            // The queue's capacity equals the number of slots, so the queue is never full.
            queue.try_send(SessionOperation { id: slot as u64, operation: Some(operation) }).map_err(drop)?;
        }
        self.idle_since = None;
        Ok(Some(WakeUp::Never))
    }

    fn take(&mut self, id: u64) -> Option<PendingOp> {
        let slot = usize::try_from(id).ok()?;
        let taken = self.taken.get_mut(slot)?.take()?;
        self.free.push(slot);
        Some(taken)
    }

    fn is_idle(&self) -> bool {
        self.free.len() == self.taken.len()
    }

    /// Records all operations in flight as failed, after the stream has broken.
    fn abandon(&mut self, load: &Load, reason: &str) {
        let continued = self.continued.drain(..).map(|(_, ticket)| ticket);
        for ticket in self.taken.iter_mut().filter_map(Option::take).chain(continued) {
            load.fail(ticket, reason);
        }
    }
}

/// When the worker must wake up to send, even if no response arrives.
enum WakeUp {
    At(Instant),
    Never,
}

async fn drive(load: &Load, address: &str, credentials: &Credentials, slots: u32) -> Result<(), String> {
    let channel = connect(address, credentials).await.map_err(|_| "UNREACHABLE".to_owned())?;
    let (queue, queued) = mpsc::channel(slots as usize);
    let requests = frames(queued, load.value_size(), |operations| SessionRequest { operations });
    let opened = kv_client(channel).session(requests).await;
    let mut answers = opened.map_err(|status| reason_of(&status))?.into_inner();
    let mut slots = Slots::new(slots);
    loop {
        let wake = match slots.fill(load, &queue) {
            Ok(None) if slots.is_idle() => return Ok(()),
            Ok(None) => WakeUp::Never,
            Ok(Some(wake)) => wake,
            Err(()) => WakeUp::Never,
        };
        let timer = async {
            match wake {
                WakeUp::At(until) => tokio::time::sleep_until(until.into()).await,
                WakeUp::Never => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            answer = answers.message() => match answer {
                Ok(Some(response)) => record_results(load, &mut slots, response.results),
                Ok(None) => {
                    slots.abandon(load, "CONNECTION_LOST");
                    return Err("CONNECTION_LOST".to_owned());
                }
                Err(status) => {
                    let reason = reason_of(&status);
                    slots.abandon(load, &reason);
                    return Err(reason);
                }
            },
            () = timer => {}
        }
    }
}

fn record_results(load: &Load, slots: &mut Slots, results: Vec<SessionResult>) {
    for SessionResult { id, result, .. } in results {
        let Some(ticket) = slots.take(id) else {
            load.recorder().fail("ANSWER_WITHOUT_QUESTION");
            continue;
        };
        let outcome = match result {
            Some(Answer::Written(written)) => written.into(),
            Some(Answer::Found(found)) => found.into(),
            Some(Answer::Ranged(page)) => page.into(),
            Some(Answer::NotFound(_)) => Outcome::Absent,
            Some(Answer::Error(detail)) => conflict(&detail).unwrap_or(Outcome::Failed(detail.reason)),
            Some(Answer::Batch(_) | Answer::Applied(_) | Answer::Viewed(_) | Answer::Transacted(_)) | None => {
                Outcome::Failed("NONSENSE".to_owned())
            }
        };
        slots.continued.extend(load.answer(ticket, outcome));
    }
}

/// The outcome of a put whose condition did not hold. `None` for any other error.
pub(super) fn conflict(detail: &ErrorDetail) -> Option<Outcome> {
    let revision = detail.current.as_ref().map_or(0, |current| current.revision);
    (detail.reason == "CONDITION_FAILED").then_some(Outcome::Conflict(revision))
}

/// The reason of an error: the node's `ErrorDetail.reason`, or else the gRPC code.
pub(super) fn reason_of(status: &tonic::Status) -> String {
    mks_proto::detail_of(status).map_or_else(|| format!("{:?}", status.code()), |detail| detail.reason)
}
