//! Reads the body of a request within the memory budget.
//!
//! A large message reserves its whole announced length first, and is left unread until then. If each chunk were
//! charged as it arrives, concurrent uploads would all get a part of the memory, and none would finish.

use super::budget::{BudgetShare, BufferBudget, Upload};
use super::call_limits::HEAD_BYTES;
use super::lanes::{Lane, Portion};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use mks_format::fault::Fault;
use mks_logic::admission::SMALL_BYTES;
use parking_lot::Mutex;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// The flow control window: the bytes that a client may send on a connection before the node has consumed them.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// How long a client is taken to wait, unless it names a shorter time.
pub(super) const CLIENT_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// An upload waits at most for the time that it can spare, divided by this. It may have to wait for its grant too.
const WAIT_DIVISOR: u32 = 4;
/// An upload loses the rest of its reservation if less than [`PROGRESS_BYTES_MIN`] arrive in this time. Otherwise a few
/// silent clients could stop all large requests. Its further chunks are charged as they arrive.
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
const PROGRESS_BYTES_MIN: usize = 128 << 10;
/// A receive timeout that is noticed this late means that the node itself stalled. The client then gets another full
/// timeout.
const WAKE_MAX: Duration = Duration::from_secs(1);

/// The uploads of one HTTP/2 connection that wait for memory.
///
/// Their clients can each send one stream window. That must not fill the window of the connection, which the other
/// calls need. What the waiting uploads of all connections have sent may fill the budget once.
#[derive(Debug, Default)]
pub(super) struct WaitingUploads {
    bytes: AtomicUsize,
}

/// Counts the unread bytes of one waiting upload until it is dropped.
struct UnreadUpload {
    connection: Arc<WaitingUploads>,
    /// What its client can send meanwhile.
    sent: usize,
    _place_in_line: Portion,
}

impl UnreadUpload {
    fn new(connection: Arc<WaitingUploads>, budget: &BufferBudget, upload: Upload) -> Option<Self> {
        let sent = upload.bytes.min(STREAM_WINDOW_BYTES as usize);
        let place = budget.waiting_bytes.take(upload.lane, sent, budget.bytes_max)?;
        let all = connection.bytes.fetch_add(sent, Ordering::Relaxed) + sent;
        let fits = all <= (CONNECTION_WINDOW_BYTES - STREAM_WINDOW_BYTES) as usize;
        fits.then_some(Self { connection, sent, _place_in_line: place })
    }
}

impl Drop for UnreadUpload {
    fn drop(&mut self) {
        self.connection.bytes.fetch_sub(self.sent, Ordering::Relaxed);
    }
}

/// Keeps the memory of a large request reserved after its body was read. The next upload then begins only when the node
/// can serve it.
#[derive(Clone, Debug, Default)]
pub struct KeptUpload(Arc<Mutex<Option<BudgetShare>>>);

impl KeptUpload {
    /// Whether the whole body was read.
    #[must_use]
    pub fn was_read(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Releases the memory of a request that has failed without being served.
    pub fn end_refused(&self) {
        self.0.lock().take().iter_mut().for_each(|share| share.end(true));
    }
}

/// Wraps the body of a request, and charges its bytes to the memory budget.
///
/// A message stays charged until the service asks for the next one, or for as long as it is [kept](Self::keep).
#[expect(missing_debug_implementations, reason = "it has a future")]
pub struct MeteredBody<B> {
    body: B,
    share: BudgetShare,
    framing: Framing,
    /// The lane of the current message.
    lane: Lane,
    timer: MessageTimer,
    /// `None` for HTTP/1, where unread bytes stay in the socket.
    connection: Option<Arc<WaitingUploads>>,
    /// How long the client waits for its answer.
    client_timeout: Duration,
    /// Whether the current message has had its turn.
    had_turn: bool,
    turn: Option<BoxFuture<'static, Option<BudgetShare>>>,
    /// The part of `share` that is reserved for bytes which have not arrived yet.
    prepaid: usize,
    /// When the progress of the message is checked next, and what was prepaid one period before.
    progress: Option<(Pin<Box<Sleep>>, usize)>,
    keeper: Option<KeptUpload>,
}

impl<B> MeteredBody<B> {
    /// Wraps the body of an HTTP/1 request that has announced its `length`.
    pub fn of_length(body: B, budget: Arc<BufferBudget>, length: usize, lane: Lane) -> Self {
        let mut metered = Self::new(body, budget, Framing { head: HEAD_BYTES, left: length, received: 0 });
        metered.lane = lane;
        metered
    }

    /// Wraps the body of a gRPC call. `timeout` limits the wait for the rest of a partly received message, and
    /// `client_timeout` is how long the client waits for the whole call.
    pub(super) fn of_messages(
        body: B,
        budget: Arc<BufferBudget>,
        connection: Arc<WaitingUploads>,
        timeout: Option<Duration>,
        client_timeout: Option<Duration>,
    ) -> Self {
        let mut metered = Self::new(body, budget, Framing::default());
        metered.timer.timeout = timeout;
        metered.connection = Some(connection);
        metered.client_timeout = client_timeout.map_or(CLIENT_TIMEOUT_MAX, |timeout| timeout.min(CLIENT_TIMEOUT_MAX));
        metered
    }

    fn new(body: B, budget: Arc<BufferBudget>, framing: Framing) -> Self {
        Self {
            body,
            share: BudgetShare::new(budget),
            framing,
            lane: Lane::default(),
            timer: MessageTimer { timeout: None, sleep: None },
            connection: None,
            client_timeout: CLIENT_TIMEOUT_MAX,
            had_turn: false,
            turn: None,
            prepaid: 0,
            progress: None,
            keeper: None,
        }
    }

    /// Keeps the memory of a large body reserved until the returned value is dropped.
    pub fn keep(&mut self) -> KeptUpload {
        self.keeper.insert(KeptUpload::default()).clone()
    }

    /// Waits until the rest of a large message has its memory.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Fault>> {
        let Some(left) = self.framing.left_if_large().filter(|_| !self.had_turn) else { return Poll::Ready(Ok(())) };
        let deadline = self.keeper.is_some().then(|| Instant::now() + self.client_timeout);
        let (budget, upload) = (&self.share.budget, Upload { bytes: left, lane: self.lane, deadline });
        let reserved = match &mut self.turn {
            Some(turn) => ready!(turn.as_mut().poll(cx)),
            None if self.share.bytes + left > budget.bytes_max => None,
            None if let Some(share) = BudgetShare::try_reserve(budget, upload) => Some(share),
            None => {
                let turn = wait_for_turn(Arc::clone(budget), self.connection.clone(), upload, self.client_timeout);
                ready!(self.turn.insert(Box::pin(turn)).as_mut().poll(cx))
            }
        };
        (self.turn, self.had_turn) = (None, true);
        let mut reserved = reserved.ok_or_else(|| {
            let message = "this node is busy with other large requests. This attempt changed \
                           nothing; try again later, or send fewer at once";
            self.share.budget.refuse(message)
        })?;
        self.prepaid += reserved.bytes;
        self.share.absorb(&mut reserved);
        Poll::Ready(Ok(()))
    }

    /// Releases the reservation of a message that arrives too slowly.
    fn check_progress(&mut self, cx: &mut Context<'_>) {
        while self.prepaid > 0 {
            let (timer, before) = self.progress.get_or_insert_with(|| (Box::pin(sleep(PROGRESS_PERIOD)), self.prepaid));
            if timer.as_mut().poll(cx).is_pending() {
                return;
            }
            if before.saturating_sub(self.prepaid) < PROGRESS_BYTES_MIN {
                self.share.shrink(self.share.bytes - std::mem::take(&mut self.prepaid));
            }
            self.progress = None;
        }
    }

    fn charge(&mut self, data: &[u8]) -> Result<(), Fault> {
        let begins_message = self.framing.head == 0;
        if self.framing.pass(data) {
            (self.timer.sleep, self.progress, self.had_turn) = (None, None, false);
            self.share.note_received();
        } else if begins_message {
            self.lane = Lane::of_message(data.get(HEAD_BYTES..).unwrap_or_default());
        }
        let unpaid = data.len().saturating_sub(self.prepaid);
        self.prepaid = self.prepaid.saturating_sub(data.len());
        if unpaid > 0 { self.share.grow(unpaid) } else { Ok(()) }
    }
}

/// Waits for the memory of an upload. `None` if it can't wait, or has waited too long, and no memory is free.
///
/// An upload that only the window holds back is read nevertheless, unless its client has little time. The node's queue
/// then decides by the request's own deadline.
async fn wait_for_turn(
    budget: Arc<BufferBudget>,
    connection: Option<Arc<WaitingUploads>>,
    upload: Upload,
    client_timeout: Duration,
) -> Option<BudgetShare> {
    let unread = connection.map(|connection| UnreadUpload::new(connection, &budget, upload));
    if matches!(unread, Some(None)) {
        return BudgetShare::take_free(&budget, upload.bytes);
    }
    match timeout(budget.spare(client_timeout) / WAIT_DIVISOR, BudgetShare::reserve(&budget, upload)).await {
        Ok(share) => Some(share),
        Err(_) if client_timeout < CLIENT_TIMEOUT_MAX => None,
        Err(_) => BudgetShare::take_free(&budget, upload.bytes),
    }
}

impl<B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        if this.keeper.is_none() {
            this.share.shrink(this.framing.received + this.prepaid);
        }
        ready!(this.poll_turn(cx)).map_err(tonic::Status::from)?;
        let frame = match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => frame,
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error.into()))),
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Pending => {
                this.check_progress(cx);
                if this.framing.received == 0 {
                    return Poll::Pending;
                }
                return this.timer.poll_expired(cx).map(|late| Some(Err(late.into())));
            }
        };
        if let Some(data) = frame.data_ref() {
            this.charge(data).map_err(tonic::Status::from)?;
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

impl<B> Drop for MeteredBody<B> {
    fn drop(&mut self) {
        if self.framing.left_if_large().is_some() {
            self.share.end(true);
        } else if let Some(KeptUpload(kept)) = &self.keeper
            && self.share.bytes > SMALL_BYTES
        {
            kept.lock().insert(BudgetShare::new(Arc::clone(&self.share.budget))).absorb(&mut self.share);
        }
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
    /// The bytes that are still to come of the current message, if it is large.
    const fn left_if_large(&self) -> Option<usize> {
        if self.head == HEAD_BYTES && self.received + self.left > SMALL_BYTES { Some(self.left) } else { None }
    }

    /// Advances the position in the gRPC message stream by the bytes in `data`. Returns true if a message ends within
    /// these bytes.
    fn pass(&mut self, mut data: &[u8]) -> bool {
        let mut ended = false;
        while let Some((first, rest)) = data.split_first() {
            if self.head < HEAD_BYTES {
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
            if self.head == HEAD_BYTES && self.left == 0 {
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

    fn of_messages<B>(body: B, budget: &Arc<BufferBudget>, timeout: Option<Duration>) -> MeteredBody<B> {
        MeteredBody::of_messages(body, Arc::clone(budget), Arc::default(), timeout, None)
    }

    fn metered(budget: &Arc<BufferBudget>, bytes: &[u8], piece_bytes: usize) -> MeteredBody<Pieces> {
        of_messages(Pieces::of(bytes, piece_bytes), budget, None)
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

    fn waits(body: &mut MeteredBody<Pieces>) -> bool {
        Pin::new(body).poll_frame(&mut Context::from_waker(std::task::Waker::noop())).is_pending()
    }

    /// An upload of `bytes` on `connection`, of which the node has read the length.
    fn announced(budget: &Arc<BufferBudget>, connection: &Arc<WaitingUploads>, bytes: usize) -> MeteredBody<Pieces> {
        let mut body = metered(budget, &message(bytes), 16 << 10);
        (body.connection, body.client_timeout) = (Some(Arc::clone(connection)), Duration::from_secs(3_600));
        read(&mut body).unwrap().unwrap();
        body
    }

    #[tokio::test]
    async fn large_uploads_finish_one_after_the_other_and_small_ones_pass_them() {
        let (budget, connection) = (BufferBudget::new(15 * SMALL_BYTES), Arc::default());
        let [mut first, mut second, mut third] =
            [10, 10, 2].map(|size| announced(&budget, &connection, size * SMALL_BYTES));
        let answering = first.keep();
        read(&mut first).unwrap().unwrap();
        assert!(waits(&mut second) && waits(&mut third), "the third one would fit, but it has come later");
        read(&mut metered(&budget, &message(100), 200)).unwrap().unwrap();
        while read(&mut first).transpose().unwrap().is_some() {}
        drop(first);
        assert!(waits(&mut second), "the first request has not been answered");
        drop(answering);
        for mut body in [second, third] {
            while read(&mut body).transpose().unwrap().is_some() {}
        }
        assert_eq!([budget.bytes.load(Ordering::Relaxed), budget.waiting_bytes.taken()], [0, 0]);
    }

    #[tokio::test]
    async fn waiting_uploads_leave_a_part_of_their_connection_window_free() {
        let (budget, connection) = (BufferBudget::new(14 << 20), Arc::default());
        let _running = BudgetShare::take_free(&budget, 9 << 20);
        let mut bodies = [(); 5].map(|()| announced(&budget, &connection, 3 << 20));
        assert_eq!(bodies[..4].iter_mut().map(waits).collect::<Vec<_>>(), [false, true, true, true]);
        let refused = read(&mut bodies[4]).unwrap().unwrap_err();
        assert_eq!(mks_proto::detail_of(&refused).unwrap().reason, "BUSY");
        assert!(waits(&mut announced(&budget, &Arc::default(), 3 << 20)), "another connection has its own window");
        assert!(!waits(&mut announced(&budget, &connection, 1 << 20)), "one that can't wait takes the free memory");
    }

    #[tokio::test]
    async fn as_many_uploads_wait_as_the_budget_holds_stream_windows() {
        let budget = BufferBudget::new(4 << 20);
        let mut bodies = [(); 6].map(|()| announced(&budget, &Arc::default(), 3 << 20));
        assert_eq!(bodies[..5].iter_mut().map(waits).collect::<Vec<_>>(), [false, true, true, true, true]);
        assert_eq!(mks_proto::detail_of(&read(&mut bodies[5]).unwrap().unwrap_err()).unwrap().reason, "BUSY");
        assert_eq!(budget.take_refusals(), 1);
    }

    #[tokio::test]
    async fn an_upload_of_another_lane_waits_for_only_one_of_a_flood() {
        let budget = BufferBudget::new(3 << 20);
        let running = BudgetShare::take_free(&budget, 3 << 20);
        let in_lane = |lane| {
            let body = Pieces::of(&vec![7; 1 << 20], 16 << 10);
            MeteredBody::of_length(body, Arc::clone(&budget), 1 << 20, Lane(lane))
        };
        let mut bodies = [0, 0, 0, 0, 1].map(in_lane);
        assert!(bodies.iter_mut().all(waits));
        drop(running);
        assert_eq!(bodies.each_mut().map(waits), [false, true, true, true, false]);
    }

    #[tokio::test]
    async fn a_silent_client_loses_its_reservation() {
        let budget = BufferBudget::new(15 * SMALL_BYTES);
        let mut silent = MeteredBody::of_length(Stalled(None), Arc::clone(&budget), 10 * SMALL_BYTES, Lane(0));
        assert!(futures_util::FutureExt::now_or_never(next(&mut silent)).is_none());
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 10 * SMALL_BYTES);
        tokio::select! {
            _ = next(&mut silent) => panic!("the silent client keeps its reservation"),
            _ = BudgetShare::reserve(&budget, Upload { bytes: 10 * SMALL_BYTES, lane: Lane(0), deadline: None }) => {}
        }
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
        let begun = |bytes: &[u8]| of_messages(Stalled(Some(Bytes::copy_from_slice(bytes))), &budget, timeout);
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
            of_messages(Stalled(Some(piece)), &BufferBudget::new(usize::MAX), Some(Duration::from_millis(50)));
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
