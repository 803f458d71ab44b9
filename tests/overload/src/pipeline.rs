//! Sends requests over one `Kv.Session` stream, and matches the results to them.
//!
//! A request becomes a message only when the connection can take it. So it carries the rest of its deadline, and a
//! request that expires while flow control holds it back is never sent.

use crate::call::{self, Client};
use crate::kind::{Kind, Request};
use crate::meter::{Failure, Meter, Outcome};
use mks_proto::v1::{SessionOperation, SessionRequest, SessionResult, session_operation, session_result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::Stream;

const OPERATIONS_PER_MESSAGE: usize = 256;
/// How often a pipeline looks for expired requests, and how long it waits before it replaces a broken stream.
const PAUSE: Duration = Duration::from_millis(10);

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) number: u64,
    pub(crate) due: Instant,
    /// The request's share of the limit on requests in flight.
    pub(crate) _permit: OwnedSemaphorePermit,
}

#[derive(Clone, Debug)]
pub(crate) struct Pipeline(Arc<Mutex<Queue>>);

#[derive(Debug)]
struct Queue {
    kind: Kind,
    meter: Arc<Meter>,
    /// The requests in the order of their ids, which is also that of their deadlines. `None`: the request has ended.
    tickets: VecDeque<Option<Ticket>>,
    /// The id of the first of `tickets`.
    first_id: u64,
    /// How many of `tickets` were sent.
    sent: usize,
    /// The number of streams that have broken. Only the latest stream may take requests.
    generation: u64,
    sender: Option<Waker>,
}

impl Pipeline {
    /// Opens the stream. Its tasks end with the runtime.
    pub(crate) fn open(client: Client, kind: Kind, meter: Arc<Meter>) -> Self {
        let queue = Queue { kind, meter, tickets: VecDeque::new(), first_id: 0, sent: 0, generation: 0, sender: None };
        let pipeline = Self(Arc::new(Mutex::new(queue)));
        tokio::spawn(pipeline.clone().keep_open(client));
        tokio::spawn(pipeline.clone().keep_expiring());
        pipeline
    }

    pub(crate) fn push(&self, ticket: Ticket) {
        let mut queue = self.0.lock();
        queue.tickets.push_back(Some(ticket));
        if let Some(sender) = queue.sender.take() {
            sender.wake();
        }
    }

    async fn keep_expiring(self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            self.0.lock().expire(Instant::now());
        }
    }

    async fn keep_open(self, client: Client) {
        loop {
            let failure = self.receive(client.clone()).await.err();
            self.0.lock().fail_sent(&failure.unwrap_or(Failure::Other("the node ended a pipelined stream".into())));
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn receive(&self, client: Client) -> Outcome {
        let generation = self.0.lock().generation;
        let mut responses =
            call::kv(client).session(Outbound { pipeline: self.clone(), generation }).await?.into_inner();
        while let Some(response) = responses.message().await? {
            self.0.lock().answer(response.results, Instant::now());
        }
        Ok(())
    }
}

impl Queue {
    /// Takes the operations of the next message.
    fn take(&mut self, now: Instant) -> Vec<SessionOperation> {
        self.expire(now);
        let unsent = (self.first_id + self.sent as u64..).zip(self.tickets.range(self.sent..).flatten());
        let operation = |(id, ticket): (u64, &Ticket)| {
            let left = (ticket.due + self.meter.deadline).saturating_duration_since(now);
            let operation = match self.kind.request(ticket.number, left) {
                Request::Put(put) => session_operation::Operation::Put(put),
                Request::Get(get) => session_operation::Operation::Get(get),
                Request::Apply(apply) => session_operation::Operation::Apply(apply),
                _ => unreachable!("the pipelined kinds make only puts, gets and operations"),
            };
            SessionOperation { id, operation: Some(operation) }
        };
        let operations: Vec<_> = unsent.take(OPERATIONS_PER_MESSAGE).map(operation).collect();
        self.sent += operations.len();
        operations
    }

    fn answer(&mut self, results: Vec<SessionResult>, now: Instant) {
        for SessionResult { id, result, .. } in results {
            // A request that is no longer in the queue has been counted as a timeout.
            let Some(index) = id.checked_sub(self.first_id).filter(|index| *index < self.sent as u64) else { continue };
            let Some(ticket) = self.tickets[index as usize].take() else { continue };
            let outcome = match result {
                Some(session_result::Result::Error(detail)) => Err(detail.into()),
                Some(session_result::Result::NotFound(_)) | None => Err(Failure::Other("a key is absent".into())),
                Some(_) => Ok(()),
            };
            self.meter.end(ticket.due, now, outcome);
        }
    }

    /// Removes the requests that have ended or expired from the front of the queue.
    fn expire(&mut self, now: Instant) {
        while let Some(front) = self.tickets.front() {
            if let Some(ticket) = front {
                if now < ticket.due + self.meter.deadline {
                    return;
                }
                self.meter.end(ticket.due, now, Err(if self.sent > 0 { Failure::Timeout } else { Failure::Unsent }));
            }
            self.tickets.pop_front();
            self.first_id += 1;
            self.sent = self.sent.saturating_sub(1);
        }
    }

    /// Ends the requests that a broken stream has taken.
    fn fail_sent(&mut self, failure: &Failure) {
        let now = Instant::now();
        for ticket in self.tickets.range_mut(..self.sent).filter_map(Option::take) {
            self.meter.end(ticket.due, now, Err(failure.clone()));
        }
        self.generation += 1;
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

/// The request messages of one stream.
struct Outbound {
    pipeline: Pipeline,
    generation: u64,
}

impl Stream for Outbound {
    type Item = SessionRequest;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<SessionRequest>> {
        let mut queue = self.pipeline.0.lock();
        if queue.generation != self.generation {
            return Poll::Ready(None);
        }
        let operations = queue.take(Instant::now());
        if operations.is_empty() {
            queue.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(SessionRequest { operations }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Counts;
    use mks_proto::v1::WriteResponse;
    use tokio::sync::Semaphore;

    #[test]
    fn each_request_ends_once_and_an_expired_one_is_not_sent() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let meter = Arc::new(Meter::new(Duration::from_millis(100), start..at(1_000)));
        let permits = Arc::new(Semaphore::new(4));
        let ticket =
            |ms| Some(Ticket { number: 0, due: at(ms), _permit: permits.clone().try_acquire_owned().unwrap() });
        let written = |id| {
            let result = Some(session_result::Result::Written(WriteResponse::default()));
            SessionResult { id, result, ..SessionResult::default() }
        };
        let tickets = VecDeque::from([ticket(0), ticket(0)]);
        let mut queue = Queue {
            kind: Kind::Puts,
            meter: meter.clone(),
            tickets,
            first_id: 0,
            sent: 0,
            generation: 0,
            sender: None,
        };
        assert_eq!(queue.take(at(1)).len(), 2);
        queue.answer(vec![written(1)], at(5));
        queue.tickets.extend([ticket(10), ticket(150)]);
        assert_eq!(queue.take(at(200)).iter().map(|operation| operation.id).collect::<Vec<_>>(), [3]);
        queue.answer(vec![written(0), written(3), written(3)], at(210));
        assert_eq!(meter.counts(), Counts { served: 2, timeouts: 2, unsent: 1, ..Counts::default() });
        assert_eq!(permits.available_permits(), 4);
    }
}
