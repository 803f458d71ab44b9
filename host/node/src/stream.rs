//! What scans and watches share: requests that are tried again, and delivery with backpressure.

use crate::fault::{Fault, Reason, Retry};
use crate::handle::Handle;
use crate::net::Stopping;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use mks_logic::event::{Answer, OpError, Request};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The pause before a request is tried again.
const AGAIN: Duration = Duration::from_millis(200);
/// A client that reads nothing for this time loses its stream, so that other clients get its place.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// The parts of a stream. An error is its last item.
pub(crate) type Parts<T> = BoxStream<'static, Result<T, Fault>>;

/// Sends a read again while owners are busy, down or moving, for up to `patience` after its first failure.
pub(crate) async fn call_patiently(handle: &Handle, request: &Request, patience: Duration) -> Result<Answer, Fault> {
    let mut failing_since = None;
    loop {
        let fault = match handle.call(request.clone()).await {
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
        if !passes || failing_since.get_or_insert_with(Instant::now).elapsed() >= patience {
            return Err(fault);
        }
        sleep(AGAIN).await;
    }
}

/// Makes the next part while the client takes the one before, and no sooner. A stream that is cut short always ends
/// with an error, so that no client takes it for complete.
pub(crate) fn deliver<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    stopping: Stopping,
) -> Parts<T> {
    deliver_within(parts, stopping.wait(), READ_TIMEOUT)
}

fn deliver_within<T: Send + 'static>(
    parts: impl Stream<Item = Result<T, Fault>> + Send + 'static,
    stops: impl Future<Output = ()> + Send + 'static,
    read_timeout: Duration,
) -> Parts<T> {
    let (sender, receiver) = mpsc::channel(1);
    let cut = |why: &str| Fault::new(Reason::Busy, format!("{why}. Continue through any node, with the last token"));
    tokio::spawn(async move {
        let send_all = async {
            let mut parts = pin!(parts);
            while let Some(part) = parts.next().await.transpose()? {
                if timeout(read_timeout, sender.send(Ok(part))).await.is_err() {
                    return Err(cut(&format!("the client has read nothing for {} s", read_timeout.as_secs())));
                }
            }
            Ok(())
        };
        let ended = tokio::select! {
            ended = send_all => ended,
            () = stops => Err(cut("this node is stopping")),
            () = sender.closed() => Ok(()),
        };
        if let Err(fault) = ended {
            drop(sender.send(Err(fault)).await);
        }
    });
    ReceiverStream::new(receiver).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_client_that_reads_nothing_loses_its_place_and_gets_an_error_later() {
        let (place, freed) = oneshot::channel::<()>();
        let parts = futures_util::stream::iter(0..).map(move |number| Ok((number, place.is_closed())));
        let stream = deliver_within(parts, std::future::pending(), Duration::from_millis(1));
        freed.await.unwrap_err();
        let all: Vec<_> = stream.map(|part| part.map_err(|fault| fault.reason)).collect().await;
        assert_eq!(all, [Ok((0, false)), Err(Reason::Busy)]);
    }
}
