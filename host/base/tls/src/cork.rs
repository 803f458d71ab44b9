//! Joins the small writes of an HTTP/2 connection into one system call.
//!
//! The HTTP/2 library flushes after each data frame of more than 256 bytes. So each response to a get would take its
//! own system call and its own TCP segment, even if twenty are ready together.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that wait for a system call. A client that stops reading keeps this much memory.
const BUFFER_BYTES: usize = 32 << 10;

/// A stream that postpones each flush to the next read, and wakes its task for that read.
///
/// The user must try to read whenever its task runs, as an HTTP/2 connection does, and must end with a shutdown.
#[derive(Debug)]
pub struct CorkedStream<S> {
    stream: S,
    /// The bytes to write. An idle connection has no allocation here.
    buffer: Vec<u8>,
    written: usize,
    needs_flush: bool,
}

impl<S: AsyncWrite + Unpin> CorkedStream<S> {
    /// Wraps a stream.
    pub const fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), written: 0, needs_flush: false }
    }

    /// The wrapped stream.
    pub const fn get_ref(&self) -> &S {
        &self.stream
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
        }
        self.buffer = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_uncork(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(self.poll_drain(cx))?;
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CorkedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A full socket must not block the read. It wakes the task when it has space again.
        let _ = self.poll_uncork(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CorkedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        if self.buffer.len() + bytes > BUFFER_BYTES {
            ready!(self.poll_drain(cx))?;
        }
        self.needs_flush = true;
        if bytes > BUFFER_BYTES {
            let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs));
            cx.waker().wake_by_ref();
            return Poll::Ready(written);
        }
        // If the buffer has bytes, the task is awake already, or a full socket will wake it.
        if self.buffer.is_empty() {
            self.buffer.reserve_exact(BUFFER_BYTES);
            cx.waker().wake_by_ref();
        }
        bufs.iter().for_each(|buf| self.buffer.extend_from_slice(buf));
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_uncork(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    #[tokio::test]
    async fn flushed_writes_leave_together_at_the_next_read() {
        let (near, mut far) = duplex(1 << 10);
        let (mut corked, mut received) = (CorkedStream::new(near), [0; 16]);
        for part in [&b"one"[..], b"two"] {
            corked.write_all(part).await.unwrap();
            corked.flush().await.unwrap();
        }
        assert!(far.read(&mut received).now_or_never().is_none());
        assert!(corked.read_u8().now_or_never().is_none());
        assert_eq!(far.read(&mut received).await.unwrap(), 6);
        assert_eq!(corked.buffer.capacity(), 0);
    }

    /// The task only waits for a read, so nothing but the wake-ups of the stream can deliver its last writes.
    #[tokio::test]
    async fn all_bytes_arrive_in_order_through_a_small_socket_while_the_task_waits_for_a_read() {
        let sizes = [1, 300, BUFFER_BYTES, 5, BUFFER_BYTES + 1, BUFFER_BYTES - 1, 2, 9_000];
        let parts: Vec<Vec<u8>> = (0..).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
        let (expected, (near, mut far)) = (parts.concat(), duplex(700));
        let task = tokio::spawn(async move {
            let mut corked = CorkedStream::new(near);
            for part in parts {
                corked.write_all(&part).await.unwrap();
            }
            corked.read_u8().await.unwrap();
            corked.write_all(b"end").await.unwrap();
            corked.shutdown().await.unwrap();
        });
        let mut received = vec![0; expected.len()];
        far.read_exact(&mut received).await.unwrap();
        assert!(received == expected);
        far.write_u8(0).await.unwrap();
        let mut rest = Vec::new();
        far.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"end");
        task.await.unwrap();
    }
}
