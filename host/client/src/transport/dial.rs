//! Opens the sockets of one client, and ends them all when it is closed.

use super::credentials::Credentials;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use mks_tls::Stream;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// What all connections of a client share.
#[derive(Debug)]
pub(crate) struct Dialer {
    pub(crate) credentials: Credentials,
    is_closed: watch::Sender<bool>,
}

impl Dialer {
    pub(crate) fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self { credentials, is_closed: watch::Sender::new(false) })
    }

    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }

    /// Ends after [`Self::close`], and never without it.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut is_closed = self.is_closed.subscribe();
        async move {
            if is_closed.wait_for(|is_closed| *is_closed).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Connects to `HOST:PORT`. `has_ended` is set when the socket is dropped.
    pub(crate) async fn open(&self, address: &str, has_ended: Arc<AtomicBool>) -> io::Result<Socket> {
        tokio::select! {
            biased;
            () = self.closed() => Err(aborted()),
            stream = self.credentials.open(address) => {
                Ok(Socket { stream: stream?, closed: self.closed().boxed().fuse(), has_ended })
            }
        }
    }
}

fn aborted() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the client was closed")
}

/// A socket whose reads fail once its client is closed.
pub(crate) struct Socket {
    stream: Stream,
    closed: Fuse<BoxFuture<'static, ()>>,
    has_ended: Arc<AtomicBool>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.closed.is_terminated() || self.closed.poll_unpin(cx).is_ready() {
            return Poll::Ready(Err(aborted()));
        }
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
