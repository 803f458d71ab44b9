//! Lets connections take turns to read.
//!
//! The HTTP/2 server starts a task for each call that it has read. If it read all that a flood has sent, the event loop
//! with its gossip, the peers and the other clients would each wait behind thousands of these tasks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a client's connection reads in one turn.
pub(super) const CLIENT_TURN_BYTES: usize = 32 << 10;

/// A stream that lets all other ready tasks run whenever it has read `turn_bytes` without waiting.
pub(super) struct ReadInTurns<S> {
    stream: S,
    turn_bytes: usize,
    read_bytes: usize,
}

impl<S> ReadInTurns<S> {
    pub(super) const fn new(stream: S, turn_bytes: usize) -> Self {
        Self { stream, turn_bytes, read_bytes: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadInTurns<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = if self.read_bytes < self.turn_bytes {
            Pin::new(&mut self.stream).poll_read(cx, buf)
        } else {
            cx.waker().wake_by_ref();
            Poll::Pending
        };
        self.read_bytes = if read.is_ready() { self.read_bytes + buf.filled().len() - before } else { 0 };
        read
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
    fn a_stream_that_is_always_ready_pauses_after_each_turn() {
        let mut stream = ReadInTurns::new(&[7_u8; 100][..], 8);
        let reads = [(); 6].map(|()| stream.read(&mut [0; 4]).now_or_never().map(Result::unwrap));
        assert_eq!(reads, [Some(4), Some(4), None, Some(4), Some(4), None]);
    }
}
