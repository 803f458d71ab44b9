//! The stream that the HTTP/2 server of a connection reads. Connections take turns to read.
//!
//! The HTTP/2 server starts a task for each call that it has read. If it read all that a flood has sent, the event loop
//! with its gossip, the peers and the other clients would each wait behind thousands of these tasks.

use super::arrivals::{Arrivals, Queued};
use bytes::Bytes;
use mks_tls::{CorkedStream, Stream};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// What a client's connection reads in one turn.
pub(super) const CLIENT_TURN_BYTES: usize = 32 << 10;
/// The least and the most bytes that each call adds to a turn, for the work of its task.
const CALL_BYTES_MIN: usize = CLIENT_TURN_BYTES / 256;
const CALL_BYTES_MAX: usize = CLIENT_TURN_BYTES / 4;
/// Turns get shorter while a connection waits longer than this for its next one. A request needs several rounds of the
/// node's tasks.
const ROUND_MAX: Duration = Duration::from_millis(5);
/// A read gets space for at least this many bytes.
const READ_BYTES_MIN: usize = 512;

/// A stream whose unread input waits in the operating system.
pub(super) trait Socket {
    fn unread_bytes(&self) -> u64;
}

impl Socket for CorkedStream<Stream> {
    fn unread_bytes(&self) -> u64 {
        rustix::io::ioctl_fionread(self.get_ref().tcp()).unwrap_or(0)
    }
}

/// The turns of one connection. A turn is one poll of its task.
///
/// The stream alone can't tell when a turn ends, because the server reads again after each call that it has accepted.
#[derive(Clone, Debug)]
pub(super) struct ReadTurns {
    bytes_max: usize,
    current: Arc<Mutex<Turn>>,
}

#[derive(Debug)]
struct Turn {
    /// What the turn has read, with `call_bytes` for each call.
    cost: usize,
    call_bytes: usize,
    /// The length and the number of calls of the last read.
    last_read: (usize, usize),
    /// When the previous turn has ended, if it was used up.
    used_up: Option<Instant>,
    arrivals: Arrivals,
}

impl Turn {
    const fn new() -> Self {
        Self { cost: 0, call_bytes: CALL_BYTES_MIN, last_read: (0, 0), used_up: None, arrivals: Arrivals::new() }
    }

    fn begin(&mut self, now: impl FnOnce() -> Instant) {
        self.cost = 0;
        let call_bytes = match self.used_up.take() {
            Some(ended) if now() - ended > ROUND_MAX => self.call_bytes * 2,
            _ => self.call_bytes - self.call_bytes / 8,
        };
        self.call_bytes = call_bytes.clamp(CALL_BYTES_MIN, CALL_BYTES_MAX);
    }

    /// How many bytes have the cost `left`, if they are like those of the last read.
    fn bytes_for(&self, left: usize) -> usize {
        match self.last_read {
            (bytes, calls @ 1..) => READ_BYTES_MIN.max(left.saturating_mul(bytes) / (bytes + calls * self.call_bytes)),
            _ => usize::MAX,
        }
    }
}

impl ReadTurns {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, current: Arc::new(Mutex::new(Turn::new())) }
    }

    /// Polls the future that reads the [`IncomingStream`] of these turns.
    pub(super) async fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        let turn = |cx: &mut Context<'_>| {
            self.current.lock().begin(Instant::now);
            connection.as_mut().poll(cx)
        };
        poll_fn(turn).await
    }

    /// How the calls that this turn has read have waited in the socket, if they have.
    pub(super) fn queued(&self) -> Option<Queued> {
        self.current.lock().arrivals.queued()
    }
}

/// A stream that first returns `head`, which was read before, and reads no more once it has used up its turn.
///
/// `filter` may modify all bytes that the stream returns. It tells how many calls begin in them.
pub(super) struct IncomingStream<S, F> {
    head: Bytes,
    stream: S,
    turns: ReadTurns,
    filter: F,
}

impl<S, F> IncomingStream<S, F> {
    pub(super) fn new(head: &[u8], stream: S, turns: &ReadTurns, filter: F) -> Self {
        Self { head: Bytes::copy_from_slice(head), stream, turns: turns.clone(), filter }
    }
}

impl<S: AsyncRead + Socket + Unpin, F: FnMut(&mut [u8]) -> usize + Unpin> AsyncRead for IncomingStream<S, F> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { head, stream, turns, filter } = &mut *self;
        let mut turn = turns.current.lock();
        if turn.cost >= turns.bytes_max {
            let now = *turn.used_up.get_or_insert_with(Instant::now);
            turn.arrivals.pause(now, || stream.unread_bytes());
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let (before, bytes_max) = (buf.filled().len(), turn.bytes_for(turns.bytes_max - turn.cost));
        if !head.is_empty() {
            buf.put_slice(&head.split_to(head.len().min(buf.remaining())));
        } else if Pin::new(&mut stream.take(bytes_max as u64)).poll_read(cx, buf)?.is_pending() {
            turn.arrivals.drained();
            return Poll::Pending;
        }
        let read = &mut buf.filled_mut()[before..];
        let (bytes, calls) = (read.len(), filter(read));
        turn.cost += bytes + calls * turn.call_bytes;
        turn.last_read = (bytes, calls);
        turn.arrivals.read(bytes);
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

    impl Socket for &[u8] {
        fn unread_bytes(&self) -> u64 {
            self.len() as u64
        }
    }

    #[test]
    fn a_stream_replays_its_head_and_filters_all_bytes() {
        let (mut all, turns) = (Vec::new(), ReadTurns::new(usize::MAX));
        let shout = |bytes: &mut [u8]| {
            bytes.make_ascii_uppercase();
            0
        };
        IncomingStream::new(b"head", &b"tail"[..], &turns, shout)
            .read_to_end(&mut all)
            .now_or_never()
            .unwrap()
            .unwrap();
        assert_eq!(all, b"HEADTAIL");
    }

    #[test]
    fn turns_have_fewer_calls_while_rounds_are_slow_but_as_many_other_bytes() {
        let (mut turn, start) = (Turn::new(), Instant::now());
        let mut calls_after = |rounds, round: Duration| {
            for _ in 0..rounds {
                turn.used_up = Some(start);
                turn.begin(|| start + round);
            }
            turn.last_read = (200, 1);
            turn.bytes_for(CLIENT_TURN_BYTES) / 200
        };
        assert_eq!([calls_after(10, 2 * ROUND_MAX), calls_after(50, ROUND_MAX)], [3, 99]);
        turn.last_read = (200, 0);
        assert_eq!(turn.bytes_for(CLIENT_TURN_BYTES), usize::MAX);
    }

    #[test]
    fn a_connection_that_tries_again_within_its_turn_reads_no_more() {
        for (calls, expected) in [(0, [Some(4), Some(4), None, None]), (1, [Some(4), None, None, None])] {
            let turns = ReadTurns::new(8);
            let mut stream = IncomingStream::new(&[], &[7_u8; 100][..], &turns, |_: &mut [u8]| calls);
            for _ in 0..2 {
                let reads = async { [(); 4].map(|()| stream.read(&mut [0; 4]).now_or_never().map(Result::unwrap)) };
                assert_eq!(turns.drive(std::pin::pin!(reads)).now_or_never(), Some(expected));
            }
            assert!(turns.queued().is_some(), "the second turn has read what the first one had left");
        }
    }
}
