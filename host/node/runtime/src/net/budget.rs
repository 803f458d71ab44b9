//! Limits the total memory of partly received requests. Each request also has its own size limit, but thousands of
//! connections together could still exhaust the memory.

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use mks_format::fault::{Fault, Reason};
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Sleep, sleep};

/// Requests and responses up to this size are still accepted when the client buffers are at their memory limit, up to
/// twice that limit.
pub(super) const SMALL_BYTES: usize = 64 << 10;
/// A receive timeout that is noticed this late means that the node itself stalled. The client then gets another full
/// timeout.
const WAKE_MAX: Duration = Duration::from_secs(1);

/// Limits the buffer memory of all client connections together. There are three pools, each with the same limit: partly
/// received requests, unread scan and watch results, and all other unread responses.
#[derive(Debug)]
pub struct BufferBudget {
    pub(super) bytes_max: usize,
    /// The number of bytes that partly received requests currently occupy.
    bytes: AtomicUsize,
    /// The response bytes that clients have not read yet, for each memory pool ([`super::Pool`]).
    pub(super) unread: [AtomicUsize; 2],
    /// This lock orders the scans and watches that are waiting for memory: first come, first served.
    pub(super) waiters: Mutex<()>,
    /// Wakes the first waiting scan or watch when memory is released.
    pub(super) freed: Notify,
    /// The number of connections accepted so far.
    pub(super) connections: AtomicU64,
}

impl BufferBudget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            unread: Default::default(),
            waiters: Mutex::new(()),
            freed: Notify::new(),
            connections: AtomicU64::new(0),
        })
    }
}

/// The memory that one request has reserved from the budget. Dropping this value releases the memory.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<BufferBudget>,
    bytes: usize,
}

impl BudgetShare {
    pub const fn new(budget: Arc<BufferBudget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Charges `bytes` more bytes of an incoming request to the memory budget.
    ///
    /// # Errors
    /// [`Reason::Busy`] if all requests together exceed the budget.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Fault> {
        self.bytes += bytes;
        let held = self.budget.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let bytes_max = self.budget.bytes_max;
        let limit = if self.bytes <= SMALL_BYTES { bytes_max.saturating_mul(2) } else { bytes_max };
        if held <= limit {
            return Ok(());
        }
        let message = format!(
            "incoming requests hold {held} bytes of memory on this node, the limit is {limit}. This attempt changed \
             nothing; try again"
        );
        Err(Fault::new(Reason::Busy, message))
    }

    /// Releases the request's reserved memory beyond `bytes`.
    fn shrink(&mut self, bytes: usize) {
        let less = self.bytes.saturating_sub(bytes);
        if less > 0 {
            self.bytes -= less;
            self.budget.bytes.fetch_sub(less, Ordering::Relaxed);
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

/// Wraps a gRPC request body, and charges its buffered bytes to the memory budget.
///
/// A message stays charged until it is complete and the service asks for more data.
#[derive(Debug)]
pub(crate) struct MeteredBody<B> {
    body: B,
    share: BudgetShare,
    framing: Framing,
    timer: MessageTimer,
}

impl<B> MeteredBody<B> {
    /// `timeout` limits the wait for the rest of a partly received message. `None` means no limit.
    pub(crate) fn new(body: B, budget: Arc<BufferBudget>, timeout: Option<Duration>) -> Self {
        let timer = MessageTimer { timeout, sleep: None };
        Self { body, share: BudgetShare::new(budget), framing: Framing::default(), timer }
    }
}

impl<B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, share, framing, timer } = &mut *self;
        share.shrink(framing.received);
        let frame = match Pin::new(body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => frame,
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error.into()))),
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Pending if framing.received == 0 => return Poll::Pending,
            Poll::Pending => return timer.poll_expired(cx).map(|late| Some(Err(late.into()))),
        };
        if let Some(data) = frame.data_ref() {
            if framing.pass(data) {
                timer.sleep = None;
            }
            if let Err(fault) = share.grow(data.len()) {
                return Poll::Ready(Some(Err(tonic::Status::from(fault).into())));
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The timeout for the rest of a partly received message. Without a timeout, a silent client could keep the partial
/// message in memory indefinitely.
#[derive(Debug)]
struct MessageTimer {
    timeout: Option<Duration>,
    /// The running timer. It is created only when a partly received message must wait for more data.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl MessageTimer {
    /// Polls the timeout for a partly received message. Once the timeout has expired, returns the error to send to the
    /// client.
    fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<tonic::Status> {
        let Some(timeout) = self.timeout else { return Poll::Pending };
        loop {
            let timer = self.sleep.get_or_insert_with(|| Box::pin(sleep(timeout)));
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            if timer.deadline().elapsed() < WAKE_MAX {
                let message = format!(
                    "the rest of a message did not arrive within {} s. This attempt changed nothing; send it faster",
                    timeout.as_secs()
                );
                return Poll::Ready(tonic::Status::deadline_exceeded(message));
            }
            // This node was not reading when the timeout expired, so flow control may have blocked the client. Give the
            // client another full timeout.
            self.sleep = None;
        }
    }
}

/// Tracks the position in gRPC's message framing: a flag byte, a four-byte length, and the message.
#[derive(Debug, Default)]
struct Framing {
    /// How many bytes of the current gRPC message's five-byte prefix have arrived.
    head: usize,
    /// The bytes of the current gRPC message that have not arrived yet.
    left: usize,
    /// The bytes of the message received so far, including the prefix.
    received: usize,
}

impl Framing {
    const HEAD_BYTES: usize = 5;

    /// Advances the position in the gRPC message stream by the bytes in `data`. Returns true if a message ends within
    /// these bytes.
    fn pass(&mut self, mut data: &[u8]) -> bool {
        let mut ended = false;
        while let Some((first, rest)) = data.split_first() {
            if self.head < Self::HEAD_BYTES {
                let length = (self.left << 8) | usize::from(*first);
                self.left = if self.head == 0 { 0 } else { length };
                self.head += 1;
                self.received += 1;
                data = rest;
            } else {
                let step = self.left.min(data.len());
                self.left -= step;
                self.received += step;
                data = &data[step..];
            }
            if self.head == Self::HEAD_BYTES && self.left == 0 {
                *self = Self::default();
                ended = true;
            }
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::pieces::Pieces;

    fn message(bytes: usize) -> Vec<u8> {
        [&[0_u8][..], &u32::try_from(bytes).unwrap().to_be_bytes(), &vec![7; bytes]].concat()
    }

    fn metered(budget: &Arc<BufferBudget>, bytes: &[u8], piece_bytes: usize) -> MeteredBody<Pieces> {
        MeteredBody::new(Pieces::of(bytes, piece_bytes), Arc::clone(budget), None)
    }

    /// Reads the next chunk of a request body, and returns the bytes charged to the budget. `None` at the body's end.
    fn read(body: &mut MeteredBody<Pieces>) -> Option<Result<usize, tonic::Status>> {
        let mut context = Context::from_waker(std::task::Waker::noop());
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(&mut context) else {
            panic!("there is always a piece")
        };
        let held = || body.share.budget.bytes.load(Ordering::Relaxed);
        frame.map(|frame| frame.map(|_| held()).map_err(tonic::Status::from_error))
    }

    #[test]
    fn complete_messages_are_released_however_they_are_split() {
        let (budget, messages) =
            (BufferBudget::new(usize::MAX), [message(0), message(300), message(1), message(70)].concat());
        for piece_bytes in [1, 2, 3, 7, 64, 1_000] {
            let mut body = metered(&budget, &messages.repeat(20), piece_bytes);
            while let Some(held) = read(&mut body) {
                assert!(held.unwrap() <= 305 + piece_bytes, "pieces of {piece_bytes}");
            }
            assert_eq!(body.framing.received, 0);
            drop(body);
            assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
        }
    }

    #[test]
    fn over_budget_large_requests_are_rejected_and_small_ones_succeed() {
        let (budget, piece) = (BufferBudget::new(3 * SMALL_BYTES), SMALL_BYTES / 2);
        let mut first = metered(&budget, &message(10 * SMALL_BYTES), piece);
        let mut second = metered(&budget, &message(10 * SMALL_BYTES), piece);
        for _ in 0..4 {
            read(&mut first).unwrap().unwrap();
        }
        let refused = (0..4).find_map(|_| read(&mut second).unwrap().err()).expect("the request is rejected");
        assert_eq!(mks_proto::detail_of(&refused).unwrap().reason, "BUSY");
        let mut small = metered(&budget, &message(100), piece);
        read(&mut small).unwrap().unwrap();
        drop(first);
        read(&mut second).unwrap().expect("the first request has released its memory");
    }

    /// A request body that yields one chunk and then stays pending.
    struct Stalled(Option<Bytes>);

    impl Body for Stalled {
        type Data = Bytes;
        type Error = std::convert::Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            self.0.take().map_or(Poll::Pending, |piece| Poll::Ready(Some(Ok(Frame::data(piece)))))
        }
    }

    /// Polls a request body for its next chunk. `None` if there is no result within three minutes.
    async fn next(body: &mut MeteredBody<Stalled>) -> Option<Result<(), tonic::Status>> {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx));
        let frame = tokio::time::timeout(Duration::from_secs(180), frame).await.ok()?;
        frame.map(|frame| frame.map(drop).map_err(tonic::Status::from_error))
    }

    #[tokio::test]
    async fn a_partly_received_message_times_out() {
        let (budget, timeout) = (BufferBudget::new(usize::MAX), Some(Duration::from_millis(10)));
        let message = message(1_000);
        let begun =
            |bytes: &[u8]| MeteredBody::new(Stalled(Some(Bytes::copy_from_slice(bytes))), Arc::clone(&budget), timeout);
        for cut in [1, 5, 1_004] {
            let mut body = begun(&message[..cut]);
            next(&mut body).await.unwrap().unwrap();
            assert_eq!(budget.bytes.load(Ordering::Relaxed), cut);
            let late = next(&mut body).await.expect("the wait times out").unwrap_err();
            assert_eq!(late.code(), tonic::Code::DeadlineExceeded, "{cut} bytes");
            drop(body);
            assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
        }
        let mut whole = begun(&message);
        next(&mut whole).await.unwrap().unwrap();
        let silence = tokio::time::timeout(Duration::from_millis(500), next(&mut whole)).await;
        assert!(silence.is_err(), "a client may be silent between two messages");
    }

    #[tokio::test]
    async fn the_timeout_restarts_if_the_node_was_not_reading() {
        let piece = Bytes::from(message(1_000)).slice(..500);
        let mut body =
            MeteredBody::new(Stalled(Some(piece)), BufferBudget::new(usize::MAX), Some(Duration::from_millis(50)));
        next(&mut body).await.unwrap().unwrap();
        let mut wait = || {
            let mut context = Context::from_waker(std::task::Waker::noop());
            Pin::new(&mut body).poll_frame(&mut context).is_pending()
        };
        assert!(wait());
        tokio::time::sleep(WAKE_MAX + Duration::from_millis(100)).await;
        assert!(wait(), "the timeout restarts");
        assert_eq!(next(&mut body).await.unwrap().unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}
