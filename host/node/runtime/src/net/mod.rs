//! Accepts TCP connections, and enforces the resource limits that every port needs but server libraries do not set.

#[cfg(test)]
mod pieces;
mod files;
mod call_limits;
mod authority;
mod lanes;
mod budget;
mod upload;
mod unread;
mod outgoing;
mod oversize;
mod spare;
mod services;
mod arrivals;
mod incoming;
mod serve;

pub use budget::{BudgetShare, BufferBudget};
pub(crate) use call_limits::{CallBegan, parse_timeout};
pub use call_limits::{CallLimits, INSTALL_TIMEOUT, RESTORE_BYTES_MAX};
pub(crate) use files::explain_full;
pub use files::{files_max, store_files_max};
pub(crate) use lanes::{LANES, SharedLimit};
pub use lanes::{Lane, Portion};
pub use outgoing::Outgoing;
pub(crate) use outgoing::messages::{Placeholder, long_response};
pub(crate) use oversize::OversizedMessages;
pub use serve::{PortOptions, serve_routes};
pub use services::Services;
pub use unread::{Pool, Reservation, Unread};
pub use upload::{KeptUpload, MeteredBody};

use crate::observe::metrics::{Metrics, Surface};
use crate::security::{Connection, Security};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use mks_tls::{Port, Stream};
use socket2::{SockRef, TcpKeepalive};
use spare::SpareConnections;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long open connections may take to finish when the node stops.
pub const STOP_GRACE: Duration = Duration::from_secs(5);

/// The pause after `accept` fails, which is usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// TCP probes a connection that is silent for this long, and again after each [`PROBE_INTERVAL`].
const PROBE_AFTER: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBES: u32 = 4;
/// A connection ends if its other side takes no data and answers no probe for this long.
#[cfg(target_os = "linux")]
const VANISHED_AFTER: Duration = PROBE_AFTER.saturating_add(PROBE_INTERVAL.saturating_mul(PROBES));

/// Turns off Nagle's algorithm, and makes the kernel end the connection if the other machine vanishes. HTTP/1 has no
/// pings, and by default TCP waits for a quarter of an hour, or without end if the connection is idle.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let probes = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_INTERVAL).with_retries(PROBES);
    socket.set_tcp_keepalive(&probes)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(VANISHED_AFTER))?;
    stream.set_nodelay(true)
}

/// Whether a connection is within the limit of its port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The connection is within the port's connection limit, and may make any request.
    Regular,
    /// The connection exceeds the port's connection limit, and may only make health checks.
    Spare,
}

/// A closing connection is dropped after this long without data: the client has read the last response, or never will.
const LINGER_SILENCE: Duration = Duration::from_secs(5);
/// How long a closing connection keeps discarding the client's data.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// The node's shutdown signal. All clones fire together.
#[derive(Clone, Debug)]
pub struct Stopping(watch::Receiver<bool>);

impl Stopping {
    /// Creates the shutdown signal from a channel whose value becomes `true` when the node stops.
    #[must_use]
    pub const fn new(receiver: watch::Receiver<bool>) -> Self {
        Self(receiver)
    }

    /// Completes when the node stops, or immediately if it is already stopping.
    pub async fn wait(mut self) {
        // `wait_for` fails if the channel's sender was dropped. Treat that as a shutdown too.
        drop(self.0.wait_for(|stopping| *stopping).await);
    }
}

/// Polls `future` only after it was woken. In a busy task, the wait for a rare event then takes no lock at each poll.
pub(crate) fn when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    FuturesUnordered::from_iter([future]).into_future().map(|(output, _)| output.expect("the set has one future"))
}

/// Accepts connections and runs `serve` for each. After `stopping` fires, waits up to [`STOP_GRACE`] for the open ones.
///
/// The connection limit is derived from the limit on open files. Clients above the limit may only make health
/// checks ([`Admission::Spare`]). The peer port closes such connections immediately.
///
/// Every accepted socket gets `TCP_NODELAY`. Without it, a small response waits 44 ms for the ACK of the previous one.
/// Server libraries do not set the option on a listener that is passed to them.
pub async fn accept<F, Fut>(
    listener: TcpListener,
    surface: Surface,
    metrics: Arc<Metrics>,
    stopping: Stopping,
    serve: F,
) where
    F: Fn(TcpStream, Admission) -> Fut,
    Fut: Future<Output = ()> + Send + 'static,
{
    let connections_max = files::connections_max();
    let mut connections = JoinSet::new();
    let mut spares = SpareConnections::default();
    let stop = stopping.wait();
    tokio::pin!(stop);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stop => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(surface = surface.word(), %error, "can't accept a connection; trying again shortly");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // That fails only if the connection is already closed.
        if set_options(&stream).is_err() {
            continue;
        }
        // Connections that have ended must not count towards the limit.
        while connections.try_join_next().is_some() {}
        if connections.len() >= connections_max {
            metrics.connection_refused(surface);
            // The logger counts repeats of a line, so this one does not name the client.
            tracing::warn!("{}", explain_full(surface));
            if surface != Surface::Peer {
                spares.add(serve(stream, Admission::Spare)).await;
            }
            continue;
        }
        let open = metrics.connection(surface);
        let connection = serve(stream, Admission::Regular);
        connections.spawn(async move {
            let _open = open;
            connection.await;
        });
    }
    drop(listener);
    if timeout(STOP_GRACE, async { while connections.join_next().await.is_some() {} }).await.is_err() {
        let open = connections.len();
        tracing::info!(
            surface = surface.word(),
            open,
            "closing connections that are still open after the grace period"
        );
    }
}

/// Sets up TLS on an accepted socket if the client starts a handshake. `None` if the handshake fails or the node stops.
pub async fn secure(
    security: &Arc<Security>,
    port: Port,
    socket: TcpStream,
    stopping: Stopping,
) -> Option<(Stream, Arc<Connection>)> {
    let secured = async {
        match security.accept(port, socket).await {
            Ok(secured) => Some(secured),
            Err(socket) => {
                linger(socket?.into()).await;
                None
            }
        }
    };
    tokio::select! {
        biased;
        secured = secured => secured,
        () = stopping.wait() => None,
    }
}

/// Logs that a connection is closed because its client has stopped reading responses while memory is scarce.
pub fn closed_stalled(surface: Surface, connection: &Connection) {
    let surface = surface.word();
    let client = connection.address;
    tracing::info!(surface, %client, "closed a connection that had stopped reading; other clients need its memory");
}

/// Closes a connection whose client may still be sending. An immediate close would reset the connection, and the client
/// could lose the response.
///
/// Discards incoming data until the client closes or is silent for `LINGER_SILENCE`, but for at most `LINGER_MAX`.
pub async fn linger(mut stream: Stream) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut dropped = vec![0; 64 << 10];
    let read = async { while let Ok(Ok(1..)) = timeout(LINGER_SILENCE, stream.read(&mut dropped)).await {} };
    // Timing out is fine: the connection is about to be closed anyway.
    drop(timeout(LINGER_MAX, read).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn accepted_sockets_have_no_delay_and_notice_a_vanished_machine() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopping) = watch::channel(false);
        let (seen, mut nodelay) = mpsc::unbounded_channel();
        let server =
            tokio::spawn(accept(listener, Surface::Grpc, Metrics::new(), Stopping::new(stopping), move |stream, _| {
                let socket = SockRef::from(&stream);
                #[cfg(target_os = "linux")]
                assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(40)));
                seen.send(stream.nodelay().unwrap() && socket.keepalive().unwrap()).unwrap();
                async {}
            }));
        let _client = TcpStream::connect(address).await.unwrap();
        assert_eq!(nodelay.recv().await, Some(true));
        stop.send(true).unwrap();
        server.await.unwrap();
    }
}
