//! Lets connections take turns to read.
//!
//! The HTTP/2 server starts a task for each call that it has read. If it read all that a flood has sent, the event loop
//! with its gossip, the peers and the other clients would each wait behind thousands of these tasks.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a client's connection reads in one turn.
pub(super) const CLIENT_TURN_BYTES: usize = 32 << 10;

/// The turns of one connection. A turn is one poll of its task.
///
/// The stream alone can't tell when a turn ends, because the server reads again after each call that it has accepted.
#[derive(Clone, Debug)]
pub(super) struct Turns {
    bytes_max: usize,
    read_bytes: Arc<AtomicUsize>,
}

impl Turns {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, read_bytes: Arc::default() }
    }

    /// The future that reads the returned stream must be awaited through [`Self::drive`].
    pub(super) fn limit<S>(&self, stream: S) -> ReadInTurns<S> {
        ReadInTurns { stream, turns: self.clone() }
    }

    pub(super) async fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        let turn = |cx: &mut Context<'_>| {
            self.read_bytes.store(0, Ordering::Relaxed);
            connection.as_mut().poll(cx)
        };
        poll_fn(turn).await
    }
}

/// A stream that reads no more once it has used up its turn. It still writes.
pub(super) struct ReadInTurns<S> {
    stream: S,
    turns: Turns,
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadInTurns<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.turns.read_bytes.load(Ordering::Relaxed) >= self.turns.bytes_max {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.turns.read_bytes.fetch_add(buf.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadInTurns<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use tokio::io::AsyncReadExt as _;

    #[test]
    fn a_connection_that_tries_again_within_its_turn_reads_no_more() {
        let turns = Turns::new(8);
        let mut stream = turns.limit(&[7_u8; 100][..]);
        for _ in 0..2 {
            let reads = async { [(); 4].map(|()| stream.read(&mut [0; 4]).now_or_never().map(Result::unwrap)) };
            assert_eq!(turns.drive(std::pin::pin!(reads)).now_or_never(), Some([Some(4), Some(4), None, None]));
        }
    }
}
