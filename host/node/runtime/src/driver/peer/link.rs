//! This node's outgoing streams to one peer. They reconnect for as long as the peer is a member.
//!
//! The main stream carries small messages and heartbeats. The bulk stream carries large messages, on a TCP connection
//! of its own. If either breaks, both are closed, so the logic of both nodes sees a single link.

use super::dial::{PeerChannel, reason};
use super::outbox::{LARGE_BYTES, OutboxSize, message_bytes};
use super::{BULK_HEADER, MESSAGE_BYTES_MAX, Trust, clocks, convert, timing};
use crate::driver::event::{Event, EventSender};
use crate::observe::metrics::Metrics;
use crate::observe::trace::Parent;
use futures_util::stream::{self, Stream, StreamExt as _};
use mks_logic::model::id::NodeId;
use mks_logic::model::time::MonoUs;
use mks_logic::protocol::message::Message;
use mks_logic::protocol::timing::{Echo, HEARTBEAT_US, SpeedReport};
use mks_os::clock::NodeClock;
use mks_pacing::Backoff;
use mks_proto::v1::{Frame, FrameTiming, PeerMessage, TracedMessage};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, OwnedMutexGuard, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::Status;

/// The most messages in one frame.
const FRAME_MESSAGES_MAX: usize = 256;
/// Once a frame reaches this size, no more messages are added to it. The peer reads only whole frames, and at 10 Mbit/s
/// such a frame still arrives within a heartbeat.
const FRAME_BYTES: usize = 256 << 10;
/// How often an idle main stream sends an empty frame as a heartbeat. The margin is for a late timer.
const IDLE_PERIOD: Duration = Duration::from_micros(HEARTBEAT_US * 9 / 10);
/// How often a link logs why it can't connect, for example because the peer rejects the certificate.
const FAILURE_LOG_PERIOD: Duration = Duration::from_secs(30);
/// A bulk stream is replaced once the round trip has doubled, and grown by this many microseconds more. TCP's BBR would
/// keep a window for the earlier route for ten seconds.
const LONGER_ROUTE_US: u64 = 20_000;
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The dependencies that all of a node's outgoing peer streams share.
#[derive(Clone, Debug)]
pub struct LinkParts {
    /// The authenticator that signs this node's RPCs to its peers.
    pub trust: Trust,
    pub metrics: Arc<Metrics>,
    /// Notifies the event loop when a link connects or breaks.
    pub events: EventSender,
    /// The node's clock. Every frame to a peer carries the current time.
    pub clock: Arc<NodeClock>,
    /// The most bytes of values that are queued for one peer. A single message may be larger.
    pub outbox_bytes_max: usize,
}

/// The outbox for one peer, and the task that sends its messages. Dropping the link closes its streams.
#[derive(Debug)]
pub struct Link {
    /// The messages that wait for [`Link::flush`]. The size of the outbox includes them.
    buffered: Vec<QueuedMessage>,
    sender: Arc<Sender>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct QueuedMessage {
    /// The box saves eight copies on the way to the stream.
    message: Box<Message>,
    bytes: usize,
    trace: Option<Parent>,
}

/// The messages that wait for one stream.
#[derive(Debug)]
struct Queue {
    input: mpsc::UnboundedSender<QueuedMessage>,
    /// The current stream holds this lock, so the stream of an earlier connection can't take a message.
    output: Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<QueuedMessage>>>,
}

type QueueOutput = OwnedMutexGuard<mpsc::UnboundedReceiver<QueuedMessage>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamKind {
    Main,
    Bulk,
}

/// The part of a link that the event loop, the link's task and its streams share.
#[derive(Debug)]
struct Sender {
    peer: NodeId,
    address: String,
    parts: LinkParts,
    size: OutboxSize,
    main: Queue,
    bulk: Queue,
    /// Whether the link is connected, so that its bulk stream can take messages.
    accepts_bulk: AtomicBool,
    needs_bulk: Notify,
    echo: Mutex<Echo>,
    report: Mutex<SpeedReport>,
    round_trip_us: watch::Sender<u64>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Link {
    /// Starts connecting to `peer` at `address`.
    #[must_use]
    pub fn start(peer: NodeId, address: String, parts: LinkParts) -> Self {
        let sender = Arc::new(Sender {
            peer,
            address,
            parts,
            size: OutboxSize::default(),
            main: Queue::new(),
            bulk: Queue::new(),
            accepts_bulk: AtomicBool::new(false),
            needs_bulk: Notify::new(),
            echo: Mutex::default(),
            report: Mutex::default(),
            round_trip_us: watch::Sender::new(0),
        });
        let task = tokio::spawn(Arc::clone(&sender).stay_connected());
        Self { buffered: Vec::new(), sender, task }
    }

    /// The peer's address at the time the link was started.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.sender.address
    }

    /// Notes a frame that the peer sent at `sent_us` by its own clock. The next frames to the peer echo that time.
    pub fn note_frame(&self, sent_us: MonoUs) {
        let now_us = self.sender.parts.clock.mono_us();
        self.sender.echo.lock().note(sent_us, now_us);
    }

    /// Sets what the next frames say about this node's speed.
    pub fn set_report(&self, report: SpeedReport) {
        *self.sender.report.lock() = report;
    }

    /// Sets the lowest recent round trip to the peer.
    pub fn set_round_trip(&self, round_trip_us: u64) {
        self.sender.round_trip_us.send_replace(round_trip_us);
    }

    /// Buffers a message until [`Link::flush`]. Drops it and returns false if the outbox is full, or if the message
    /// exceeds the peer's size limit.
    #[must_use]
    pub fn send(&mut self, message: Message, trace: Option<Parent>) -> bool {
        let bytes = message_bytes(&message);
        if bytes > MESSAGE_BYTES_MAX {
            // Every attempt to send this message would break the link.
            tracing::warn!(
                address = self.address(),
                bytes,
                "dropped a message to another node: the versions of its key are too large"
            );
            return false;
        }
        if self.task.is_finished() || !self.sender.size.try_add(bytes, self.sender.parts.outbox_bytes_max) {
            return false;
        }
        self.buffered.push(QueuedMessage { message: Box::new(message), bytes, trace });
        true
    }

    /// The number of messages that wait for [`Link::flush`].
    #[must_use]
    pub const fn buffered(&self) -> usize {
        self.buffered.len()
    }

    /// Passes the buffered messages to their streams.
    pub fn flush(&mut self) {
        for queued in self.buffered.drain(..) {
            if queued.bytes >= LARGE_BYTES && self.sender.accepts_bulk.load(Ordering::Relaxed) {
                self.sender.bulk.push(queued);
                self.sender.needs_bulk.notify_one();
            } else {
                self.sender.main.push(queued);
            }
        }
    }
}

impl Queue {
    fn new() -> Self {
        let (input, output) = mpsc::unbounded_channel();
        Self { input, output: Arc::new(output.into()) }
    }

    fn push(&self, queued: QueuedMessage) {
        self.input.send(queued).expect("the queue owns its receiver");
    }

    /// Discards the messages that were queued for the previous connection. After a reconnect, both nodes resend all
    /// requests that are still unanswered.
    async fn restart(&self, size: &OutboxSize) -> QueueOutput {
        let mut output = Arc::clone(&self.output).lock_owned().await;
        while let Ok(queued) = output.try_recv() {
            size.subtract(queued.bytes);
        }
        output
    }
}

impl Sender {
    /// Connects to the peer and reconnects after each failure, with exponential backoff.
    async fn stay_connected(self: Arc<Self>) {
        let Self { peer, address, parts, .. } = &*self;
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        // The shortest pause is only for a connection that has lasted.
        backoff.next_pause();
        let mut failure_logged = None::<Instant>;
        loop {
            let began = Instant::now();
            let channel = match PeerChannel::new(address, parts.trust.clone()) {
                Ok(channel) => channel,
                Err(error) => {
                    tracing::error!(%peer, address, %error, "can't connect to a member: its peer address is invalid");
                    return;
                }
            };
            match channel.authenticate().await {
                Ok(()) => {
                    failure_logged = None;
                    if let Err(status) = self.serve(channel).await {
                        tracing::debug!(%peer, %status, "the connection to another node ended");
                    }
                }
                Err(status) if failure_logged.is_none_or(|at| at.elapsed() >= FAILURE_LOG_PERIOD) => {
                    failure_logged = Some(began);
                    tracing::info!(%peer, address, "can't connect to another node: {}", reason(&status));
                }
                Err(status) => tracing::debug!(%peer, address, %status, "can't connect to another node"),
            }
            if began.elapsed() > RETRY_MAX {
                backoff.reset();
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// Sends frames until one of the streams breaks.
    async fn serve(self: &Arc<Self>, mut channel: PeerChannel) -> Result<(), Status> {
        let peer = self.peer;
        let main = self.main.restart(&self.size).await;
        let bulk = self.bulk.restart(&self.size).await;
        let request = channel.signed(Arc::clone(self).frames(main, StreamKind::Main));
        let mut response = channel.client.stream(request).await?;
        self.accepts_bulk.store(true, Ordering::Relaxed);
        tracing::info!(%peer, "connected to another node");
        if self.parts.events.send(Event::Link { peer, up: true }).await.is_err() {
            return Ok(());
        }
        let ended = tokio::select! {
            ended = response.get_mut().message() => ended.map(drop),
            ended = self.serve_bulk(bulk) => ended,
        };
        self.accepts_bulk.store(false, Ordering::Relaxed);
        tracing::info!(%peer, "lost the connection to another node");
        drop(self.parts.events.send(Event::Link { peer, up: false }).await);
        ended
    }

    /// Opens the bulk stream for the first large message, and sends frames until one such stream breaks.
    async fn serve_bulk(self: &Arc<Self>, mut queue: QueueOutput) -> Result<(), Status> {
        loop {
            while queue.is_empty() {
                self.needs_bulk.notified().await;
            }
            let mut channel = self.connect_bulk(&mut queue).await;
            let is_outdated = Arc::new(AtomicBool::new(false));
            let frames = Arc::clone(self).frames(queue, StreamKind::Bulk);
            let mut request = channel.signed(frames.take_until(self.route_is_longer(Arc::clone(&is_outdated))));
            request.metadata_mut().insert(BULK_HEADER, 1.into());
            // The peer ends its response when it has read all frames.
            channel.client.stream(request).await?.get_mut().message().await?;
            if !is_outdated.load(Ordering::Relaxed) {
                return Ok(());
            }
            queue = Arc::clone(&self.bulk.output).lock_owned().await;
        }
    }

    /// Ends, and sets `has_ended`, once the round trip is much longer than now.
    fn route_is_longer(&self, has_ended: Arc<AtomicBool>) -> impl Future<Output = ()> + use<> {
        let mut round_trips = self.round_trip_us.subscribe();
        let limit_us = 2 * *round_trips.borrow() + LONGER_ROUTE_US;
        async move {
            drop(round_trips.wait_for(|round_trip_us| *round_trip_us > limit_us).await);
            has_ended.store(true, Ordering::Relaxed);
        }
    }

    /// Makes the connection for the bulk stream. From the first failure until then, large messages use the main stream.
    /// So a link keeps working while the peer accepts no new connection.
    async fn connect_bulk(&self, queue: &mut QueueOutput) -> PeerChannel {
        let Self { peer, address, parts, .. } = self;
        let connect = || PeerChannel::connect_bulk(address, parts.trust.clone());
        match connect().await {
            Ok(channel) => return channel,
            Err(why) => {
                tracing::info!(%peer, address, "can't connect for large messages, so they delay small ones: {why}");
            }
        }
        let mut retries = std::pin::pin!(async {
            loop {
                sleep(RETRY_MAX).await;
                if let Ok(channel) = connect().await {
                    return channel;
                }
            }
        });
        loop {
            tokio::select! {
                channel = &mut retries => return channel,
                Some(queued) = queue.recv() => self.main.push(queued),
            }
        }
    }

    /// Batches the queued messages into frames. The main stream yields heartbeats while its queue is empty.
    fn frames(self: Arc<Self>, mut queue: QueueOutput, kind: StreamKind) -> impl Stream<Item = Frame> + Send + 'static {
        let mut idle = interval(IDLE_PERIOD);
        idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        stream::poll_fn(move |cx| {
            let mut messages: Vec<PeerMessage> = Vec::with_capacity(queue.len().min(FRAME_MESSAGES_MAX));
            let mut frame_bytes = 0;
            let mut traces = Vec::new();
            while messages.len() < FRAME_MESSAGES_MAX && frame_bytes < FRAME_BYTES {
                let Poll::Ready(Some(QueuedMessage { message, bytes, trace })) = queue.poll_recv(cx) else { break };
                traces.extend(trace.map(|span| TracedMessage { tag: message.tag().0, traceparent: span.header() }));
                self.size.subtract(bytes);
                frame_bytes += bytes;
                messages.push(convert::to_wire(*message));
            }
            if messages.is_empty() && (kind == StreamKind::Bulk || idle.poll_tick(cx).is_pending()) {
                return Poll::Pending;
            }
            self.parts.metrics.peer_sent(messages.len() as u64);
            // The timing is read before the wall clock, so that a pause between the two counts as delay.
            let timing = Some(self.timing(kind));
            let frame = clocks::to_wire(self.parts.clock.frame(), messages);
            Poll::Ready(Some(Frame { traces, timing, disk_mark: self.parts.trust.marks.synced(), ..frame }))
        })
    }

    /// The timing of a frame that leaves now.
    fn timing(&self, kind: StreamKind) -> FrameTiming {
        let now_us = self.parts.clock.mono_us();
        let echo_us = match kind {
            StreamKind::Main => self.echo.lock().take(now_us),
            StreamKind::Bulk => self.echo.lock().of_latest(now_us),
        };
        timing::to_wire(now_us, echo_us, *self.report.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::peer::{FRAME_BYTES_LIMIT, VALUE_BYTES_MAX};
    use bytes::Bytes;
    use mks_logic::cluster::RingDigest;
    use mks_logic::index::receipt::ReceiptId;
    use mks_logic::model::context::Context;
    use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::{Lineage, Version};
    use mks_logic::port::Durability;
    use mks_logic::protocol::answer::Answer;
    use mks_logic::protocol::message::Tag;
    use mks_logic::protocol::write::{Write, WriteOrigin};
    use prost::Message as _;

    /// Builds a replica write whose partition key and sort key have the maximum length.
    fn write(value_bytes: usize) -> Message {
        let part = Bytes::from(vec![b'k'; 16 << 10]);
        let key = Key { keyspace: KeyspaceId(u32::MAX), partition_key: part.clone(), sort_key: part };
        let version = Version {
            dot: Dot { node: NodeId(u64::MAX), incarnation: Incarnation(u64::MAX), counter: u64::MAX },
            written: Hlc(u64::MAX),
            epoch: Epoch(u64::MAX),
            expires_ms: u64::MAX,
            digest: u64::MAX,
            value: Some(vec![0; value_bytes].into()),
            lineage: Lineage::NONE,
            trail: None,
        };
        let write = Write::new(key, version, Context::default(), WriteOrigin::Ordered, Durability::Sync);
        let write = Write { receipt: Some(ReceiptId(u64::MAX)), restores: true, ..write };
        Message::Write { tag: Tag(u64::MAX), ring_digest: RingDigest(u32::MAX), write }
    }

    #[test]
    fn the_largest_value_fits_into_a_frame_that_was_nearly_full() {
        let small = FRAME_BYTES / FRAME_MESSAGES_MAX - 64;
        let mut messages: Vec<_> = (1..FRAME_MESSAGES_MAX).map(|_| convert::to_wire(write(small))).collect();
        messages.push(convert::to_wire(write(VALUE_BYTES_MAX)));
        let bytes = Frame {
            clock: u64::MAX,
            messages,
            wall_ms: u64::MAX,
            hybrid: u64::MAX,
            level: u32::MAX,
            traces: Vec::new(),
            disk_mark: u64::MAX,
            timing: Some(timing::to_wire(u64::MAX, Some(u64::MAX), SpeedReport::default())),
        }
        .encoded_len();
        assert!(bytes < FRAME_BYTES_LIMIT, "{bytes}");
        assert!(message_bytes(&write(VALUE_BYTES_MAX)) < MESSAGE_BYTES_MAX);
    }

    #[tokio::test]
    async fn an_oversized_message_is_dropped_and_the_largest_value_is_queued() {
        let (events, _events) = crate::driver::event::queue();
        let (trust, metrics, clock) = (Trust::of_test(1), Metrics::new(), NodeClock::new(0));
        // No server listens at the test peer's address, so sent messages stay in the outbox.
        let parts = LinkParts { trust, metrics, events, clock, outbox_bytes_max: 128 << 20 };
        let mut link = Link::start(NodeId(2), "127.0.0.1:1".to_owned(), parts);
        let viewed = |bytes: usize| {
            let answer = Some(vec![0; bytes].into());
            Message::Forwarded { tag: Tag(1), reply: Ok(Answer::Viewed { answer, revision: None, expires_ms: 0 }) }
        };
        assert!(!link.send(viewed(MESSAGE_BYTES_MAX), None));
        assert!(link.send(viewed(VALUE_BYTES_MAX), None));
    }
}
