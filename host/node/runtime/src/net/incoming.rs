//! The stream that the HTTP/2 server of a connection reads. Connections take turns to read.
//!
//! The HTTP/2 server starts a task for each call that it has read. If it read all that a flood has sent, the event loop
//! with its gossip, the peers and the other clients would each wait behind thousands of these tasks.

use bytes::Bytes;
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
pub(super) struct ReadTurns {
    bytes_max: usize,
    read_bytes: Arc<AtomicUsize>,
}

impl ReadTurns {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, read_bytes: Arc::default() }
    }

    /// Polls the future that reads the [`IncomingStream`] of these turns.
    pub(super) async fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        let turn = |cx: &mut Context<'_>| {
            self.read_bytes.store(0, Ordering::Relaxed);
            connection.as_mut().poll(cx)
        };
        poll_fn(turn).await
    }
}

/// A stream that first returns `head`, which was read before, and reads no more once it has used up its turn. `change`
/// may modify all bytes that it returns.
pub(super) struct IncomingStream<S, F> {
    head: Bytes,
    stream: S,
    turns: ReadTurns,
    change: F,
}

impl<S, F> IncomingStream<S, F> {
    pub(super) fn new(head: &[u8], stream: S, turns: &ReadTurns, change: F) -> Self {
        Self { head: Bytes::copy_from_slice(head), stream, turns: turns.clone(), change }
    }
}

impl<S: AsyncRead + Unpin, F: FnMut(&mut [u8]) + Unpin> AsyncRead for IncomingStream<S, F> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { head, stream, turns, change } = &mut *self;
        if turns.read_bytes.load(Ordering::Relaxed) >= turns.bytes_max {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        if head.is_empty() {
            ready!(Pin::new(stream).poll_read(cx, buf))?;
        } else {
            buf.put_slice(&head.split_to(head.len().min(buf.remaining())));
        }
        turns.read_bytes.fetch_add(buf.filled().len() - before, Ordering::Relaxed);
        change(&mut buf.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, F: Unpin> AsyncWrite for IncomingStream<S, F> {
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
    fn a_stream_replays_its_head_and_changes_all_bytes() {
        let (mut all, turns) = (Vec::new(), ReadTurns::new(usize::MAX));
        let mut stream = IncomingStream::new(b"head", &b"tail"[..], &turns, <[u8]>::make_ascii_uppercase);
        stream.read_to_end(&mut all).now_or_never().unwrap().unwrap();
        assert_eq!(all, b"HEADTAIL");
    }

    #[test]
    fn a_connection_that_tries_again_within_its_turn_reads_no_more() {
        let turns = ReadTurns::new(8);
        let mut stream = IncomingStream::new(&[], &[7_u8; 100][..], &turns, |_: &mut [u8]| {});
        for _ in 0..2 {
            let reads = async { [(); 4].map(|()| stream.read(&mut [0; 4]).now_or_never().map(Result::unwrap)) };
            assert_eq!(turns.drive(std::pin::pin!(reads)).now_or_never(), Some([Some(4), Some(4), None, None]));
        }
    }
}
