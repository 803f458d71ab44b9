//! Shared helpers for streaming scan and watch results to clients. They retry reads, and apply backpressure.

use crate::net::{Reservation, Stopping, Unread};
use crate::security::Caller;
use crate::service::handle::Handle;
use crate::service::pace::Slot;
use crate::service::status::request_fault;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use mks_format::fault::{Fault, Reason, Retry};
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::request::Request;
use mks_proto::v1::ErrorCause;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A stream is closed if its client reads nothing for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// A scan or watch that is left unread this long may be closed to make room for new clients.
const YIELD_AFTER: Duration = Duration::from_secs(10);
/// How long a read may hold the memory reserved for its result. A slower read is probably waiting for a replica, so its
/// reservation is released for other requests to use.
pub(super) const RESERVED_FOR: Duration = Duration::from_secs(1);

/// The identity and the connection state of a client that receives a stream of scan or watch results.
#[derive(Debug)]
pub struct StreamClient {
    pub caller: Arc<Caller>,
    /// Accounts for the memory of responses that the client has not yet read from its connection.
    pub unread: Arc<Unread>,
    pub stopping: Stopping,
    /// The time that is left of the transport's limit for the call.
    pub timeout: Option<Duration>,
}

/// The response messages of a scan or watch. An error ends the stream.
pub(crate) type ResponseStream<T> = BoxStream<'static, Result<T, Fault>>;

/// Awaits `read`. If it is slow, releases the memory reserved for its result, so that other requests can use it.
/// Afterwards, the caller must always resize `reservation` to fit the result.
pub(crate) async fn read_into<T>(reservation: &mut Reservation, read: impl Future<Output = T>) -> T {
    let mut read = pin!(read);
    if let Ok(page) = timeout(RESERVED_FOR, &mut read).await {
        return page;
    }
    reservation.resize(0);
    read.await
}

/// How long a failed read is retried.
#[derive(Clone, Copy, Debug)]
pub enum RetryLimit {
    /// Retry a failed read for this long, counted from its first failure.
    AfterFailure(Duration),
    /// Retry until the client's deadline.
    Until(Instant),
}

/// Sends a read, and retries it while owners are busy or down, or its partition is moving.
pub async fn call_with_retries(handle: &Handle, request: &Request, limit: RetryLimit) -> Result<Answer, Fault> {
    let mut gives_up_at = None;
    loop {
        let mut request = request.clone();
        request.retried |= gives_up_at.is_some() && request.request_id.is_some();
        if let RetryLimit::Until(deadline) = limit {
            request.deadline_ms = Some((deadline.saturating_duration_since(Instant::now()).as_millis() as u64).max(1));
        }
        let fault = match handle.call(request).await {
            Ok(answer) => return Ok(answer),
            Err(OpError::UnknownKeyspace(id)) if handle.state.load().is_dropped(id) => {
                let message = "the keyspace was dropped while it was read; no further keys follow";
                return Err(Fault::new(Reason::UnknownKeyspace, message));
            }
            // An owner has not yet received the definition of this new keyspace. Treat the owner as unavailable, so
            // that the read is retried.
            Err(OpError::UnknownKeyspace(_)) => Fault::from(OpError::NoOwner),
            // A restore lasts far longer than the retries.
            Err(error @ OpError::Restoring { .. }) => return Err(error.into()),
            Err(error) => request_fault(handle, error),
        };
        let is_transient = matches!(fault.reason.retry(), Retry::Yes | Retry::Elsewhere | Retry::SameId);
        let gives_up_at = *gives_up_at.get_or_insert_with(|| match limit {
            RetryLimit::AfterFailure(time) => Instant::now() + time,
            RetryLimit::Until(deadline) => deadline,
        });
        if !is_transient || Instant::now() + RETRY_PAUSE >= gives_up_at {
            return Err(fault);
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Streams response messages with backpressure, so the node produces messages only as fast as the client reads. An
/// interrupted stream always ends with an error. The client thus can't mistake a partial response for a complete one.
pub(crate) fn deliver<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    slot: Slot,
    stopping: Stopping,
) -> ResponseStream<T> {
    deliver_within(parts, slot, stopping.wait(), YIELD_AFTER, READ_TIMEOUT)
}

fn deliver_within<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    slot: Slot,
    stops: impl Future<Output = ()> + Send + 'static,
    yield_after: Duration,
    read_timeout: Duration,
) -> ResponseStream<T> {
    let (sender, receiver) = mpsc::channel(1);
    let cut = |why: &str| Fault::new(Reason::Busy, format!("{why}. Continue through any node, with the last token"));
    tokio::spawn(async move {
        let send_all = async {
            let mut parts = pin!(parts);
            while let Some(part) = parts.next().await.transpose()? {
                let since = Instant::now();
                let must_yield = async {
                    sleep(yield_after).await;
                    slot.contended().await;
                };
                tokio::select! {
                    biased;
                    _ = sender.send(Ok(part)) => {}
                    _ = timeout(read_timeout, must_yield) => {
                        return Err(cut(&format!("the client has read nothing for {} s", since.elapsed().as_secs())));
                    }
                }
            }
            Ok(())
        };
        let ended = tokio::select! {
            ended = send_all => ended,
            () = stops => Err(cut("this node is stopping").with_cause(ErrorCause::Stopping)),
            () = sender.closed() => Ok(()),
        };
        drop(slot);
        if let Err(fault) = ended {
            drop(sender.send(Err(fault)).await);
        }
    });
    ReceiverStream::new(receiver).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::pace::StreamLimits;
    use mks_logic::model::id::KeyspaceId;
    use mks_logic::model::limits::Limits;

    #[tokio::test]
    async fn a_client_that_stops_reading_loses_its_slot_and_gets_an_error() {
        let (soon, never) = (Duration::from_millis(1), Duration::from_secs(3_600));
        // The node closes a scan whose client has stopped reading. Test both triggers: a timeout expires, or another
        // client is refused because too many scans are running.
        for (yield_after, read_timeout) in [(never, soon), (soon, never)] {
            let scans = StreamLimits::new(&Limits { scans_max: 1, ..Limits::default() });
            let parts = futures_util::stream::iter(0..).map(Ok);
            let stream = deliver_within(
                parts,
                scans.enter(KeyspaceId(1)).unwrap(),
                std::future::pending(),
                yield_after,
                read_timeout,
            );
            while scans.enter(KeyspaceId(1)).is_err() {
                sleep(soon).await;
            }
            let all: Vec<_> = stream.map(|part| part.map_err(|fault| fault.reason)).collect().await;
            assert_eq!(all, [Ok(0), Err(Reason::Busy)]);
        }
    }
}
