//! What scans and watches share: requests that are tried again, and delivery with backpressure.

use crate::format::fault::{Fault, Reason, Retry};
use crate::net::{Held, Stopping, Unread};
use crate::security::Caller;
use crate::service::handle::Handle;
use crate::service::pace::Place;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::request::Request;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The pause before a request is tried again.
const AGAIN: Duration = Duration::from_millis(200);
/// A client that takes no part for this time loses its stream.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// After this time it loses its stream when another client finds no place.
const YIELD_AFTER: Duration = Duration::from_secs(10);
/// A read that takes longer waits for an owner, and gives back the room that was reserved for its page.
const RESERVED_FOR: Duration = Duration::from_secs(1);

/// The client of a stream.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) caller: Arc<Caller>,
    /// Of its connection.
    pub(crate) unread: Arc<Unread>,
    pub(crate) stopping: Stopping,
}

/// The parts of a stream. An error is its last item.
pub(crate) type Parts<T> = BoxStream<'static, Result<T, Fault>>;

/// Reads a page into room that was reserved for it. The caller resizes `room` when it knows the page.
pub(crate) async fn read_into<T>(room: &mut Held, read: impl Future<Output = T>) -> T {
    let mut read = pin!(read);
    if let Ok(page) = timeout(RESERVED_FOR, &mut read).await {
        return page;
    }
    room.resize(0);
    read.await
}

/// How long a read is sent again.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Patience {
    /// For this time after its first failure.
    AfterFailure(Duration),
    /// Until the deadline of the client.
    Until(Instant),
}

/// Sends a read again while owners are busy, down or moving.
pub(crate) async fn call_patiently(handle: &Handle, request: &Request, patience: Patience) -> Result<Answer, Fault> {
    let mut gives_up_at = None;
    loop {
        let mut request = request.clone();
        if let Patience::Until(deadline) = patience {
            request.deadline_ms = Some((deadline.saturating_duration_since(Instant::now()).as_millis() as u64).max(1));
        }
        let fault = match handle.call(request).await {
            Ok(answer) => return Ok(answer),
            Err(OpError::UnknownKeyspace(id)) if handle.state.load().is_dropped(id) => {
                let message = "the keyspace was dropped while it was read; no further keys follow";
                return Err(Fault::new(Reason::UnknownKeyspace, message));
            }
            // The keyspace is new, and an owner does not know it yet.
            Err(OpError::UnknownKeyspace(_)) => Fault::from(OpError::NoOwner),
            Err(error) => Fault::from(error),
        };
        let passes = matches!(fault.reason.retry(), Retry::Yes | Retry::Elsewhere | Retry::SameId);
        let gives_up_at = *gives_up_at.get_or_insert_with(|| match patience {
            Patience::AfterFailure(time) => Instant::now() + time,
            Patience::Until(deadline) => deadline,
        });
        if !passes || Instant::now() + AGAIN >= gives_up_at {
            return Err(fault);
        }
        sleep(AGAIN).await;
    }
}

/// Makes the next part while the client takes the one before, and no sooner. A stream that is cut short always ends
/// with an error, so that no client takes it for complete.
pub(crate) fn deliver<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    place: Place,
    stopping: Stopping,
) -> Parts<T> {
    deliver_within(parts, place, stopping.wait(), (YIELD_AFTER, READ_TIMEOUT))
}

fn deliver_within<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    place: Place,
    stops: impl Future<Output = ()> + Send + 'static,
    (yield_after, read_timeout): (Duration, Duration),
) -> Parts<T> {
    let (sender, receiver) = mpsc::channel(1);
    let cut = |why: &str| Fault::new(Reason::Busy, format!("{why}. Continue through any node, with the last token"));
    tokio::spawn(async move {
        let send_all = async {
            let mut parts = pin!(parts);
            while let Some(part) = parts.next().await.transpose()? {
                let since = Instant::now();
                let must_yield = async {
                    sleep(yield_after).await;
                    place.wanted().await;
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
            () = stops => Err(cut("this node is stopping")),
            () = sender.closed() => Ok(()),
        };
        drop(place);
        if let Err(fault) = ended {
            drop(sender.send(Err(fault)).await);
        }
    });
    ReceiverStream::new(receiver).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::pace::Scans;
    use mks_logic::model::limits::Limits;

    #[tokio::test]
    async fn a_client_that_reads_nothing_loses_its_place_and_gets_an_error_later() {
        let (soon, never) = (Duration::from_millis(1), Duration::from_secs(3_600));
        // After its time is up, or when another client has asked for the place.
        for times in [(never, soon), (soon, never)] {
            let scans = Scans::new(&Limits { scans_max: 1, ..Limits::default() });
            let parts = futures_util::stream::iter(0..).map(Ok);
            let stream = deliver_within(parts, scans.enter().unwrap(), std::future::pending(), times);
            while scans.enter().is_err() {
                sleep(soon).await;
            }
            let all: Vec<_> = stream.map(|part| part.map_err(|fault| fault.reason)).collect().await;
            assert_eq!(all, [Ok(0), Err(Reason::Busy)]);
        }
    }
}
