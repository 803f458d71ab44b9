//! This node's outgoing stream to one peer. The stream reconnects for as long as the peer is a member.

use super::dial::{PeerChannel, reason};
use super::{MESSAGE_BYTES_MAX, Trust, clocks, convert};
use crate::cluster::epoch_log::Kind;
use crate::observe::metrics::Metrics;
use crate::observe::trace::Parent;
use crate::os::clock::NodeClock;
use crate::runtime::event::Event;
use futures_util::stream::{self, Stream};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::message::Message;
use mks_logic::protocol::page::Listed;
use mks_pacing::Backoff;
use mks_proto::v1::{ControlRequest, Frame, PeerMessage, TracedMessage};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

/// The most messages in one frame.
const FRAME_MESSAGES_MAX: usize = 256;
/// Once a frame (a batch of messages to a peer) reaches this size, no more messages are added to it.
const FRAME_BYTES: usize = 1 << 20;
/// The most messages that are queued for one peer. Further messages are dropped, as a network could drop them.
const OUTBOX_MESSAGES_MAX: usize = 65_536;
/// How often an idle stream to a peer sends an empty frame. The frame serves as a heartbeat, and carries this node's
/// current time.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// How often a link logs why it can't connect, for example because the peer rejects the certificate.
const FAILURE_LOG_PERIOD: Duration = Duration::from_secs(30);
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The dependencies that all of a node's outgoing peer streams share.
#[derive(Clone, Debug)]
pub struct LinkParts {
    /// The authenticator that signs this node's RPCs to its peers.
    pub trust: Trust,
    pub metrics: Arc<Metrics>,
    /// Notifies the event loop when a link connects or breaks.
    pub events: mpsc::Sender<Event>,
    /// The node's clock. Every frame to a peer carries the current time.
    pub clock: Arc<NodeClock>,
    /// The most bytes of values that are queued for one peer. A single message may be larger.
    pub outbox_bytes_max: usize,
}

/// The outbox for one peer, and the task that sends its messages. Dropping the link closes the stream.
#[derive(Debug)]
pub struct Link {
    address: String,
    /// The messages that wait for [`Link::flush`]. `load` includes them.
    buffered: Vec<QueuedMessage>,
    outbox: mpsc::UnboundedSender<QueuedMessage>,
    load: Arc<OutboxSize>,
    bytes_max: usize,
    task: JoinHandle<()>,
}

/// A message in a peer's outbox, with its tracing span if the message is traced.
type QueuedMessage = (Message, Option<Parent>);

/// The size of the queue of messages to one peer. The size is tracked here because the queue's channel is unbounded.
#[derive(Debug, Default)]
struct OutboxSize {
    messages: AtomicUsize,
    bytes: AtomicUsize,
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
        let (outbox, queue) = mpsc::unbounded_channel();
        let load = Arc::new(OutboxSize::default());
        let bytes_max = parts.outbox_bytes_max;
        let task = tokio::spawn(stay_connected(peer, address.clone(), parts, queue, Arc::clone(&load)));
        Self { address, buffered: Vec::new(), outbox, load, bytes_max, task }
    }

    /// The peer's address at the time the link was started.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Buffers a message until [`Link::flush`]. Drops it and returns false if the outbox is full, or if the message
    /// exceeds the peer's size limit.
    #[must_use]
    pub fn send(&mut self, message: Message, trace: Option<Parent>) -> bool {
        let bytes = message_bytes(&message);
        if bytes > MESSAGE_BYTES_MAX {
            // Drop an oversized message. All messages to this peer share one stream, and every attempt to send this
            // message would break that stream.
            tracing::warn!(
                address = self.address,
                bytes,
                "dropped a message to another node: the versions of its key are too large"
            );
            return false;
        }
        let waiting = self.load.messages.load(Ordering::Relaxed);
        let full = waiting >= OUTBOX_MESSAGES_MAX
            || (waiting > 0 && self.load.bytes.load(Ordering::Relaxed) + bytes > self.bytes_max);
        if full {
            return false;
        }
        self.load.messages.fetch_add(1, Ordering::Relaxed);
        self.load.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.buffered.push((message, trace));
        !self.outbox.is_closed()
    }

    /// The number of messages that wait for [`Link::flush`].
    #[must_use]
    pub const fn buffered(&self) -> usize {
        self.buffered.len()
    }

    /// Passes the buffered messages to the task that sends them.
    pub fn flush(&mut self) {
        self.buffered.drain(..).for_each(|queued| drop(self.outbox.send(queued)));
    }
}

impl OutboxSize {
    fn subtract(&self, message: &Message) {
        self.messages.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(message_bytes(message), Ordering::Relaxed);
    }
}

fn message_bytes(message: &Message) -> usize {
    use mks_logic::protocol::answer::Answer;
    use mks_logic::protocol::error::OpError;
    use mks_logic::protocol::message::{PageOutcome, ReadOutcome, WriteOutcome};
    let value = |version: &mks_logic::model::version::Version| version.value.as_ref().map_or(0, bytes::Bytes::len);
    64 + match message {
        Message::Write { version, superseded, .. } | Message::StoreHint { version, superseded, .. } => {
            value(version) + superseded.bytes()
        }
        Message::Found { outcome: ReadOutcome::Record(record), .. }
        | Message::Written { outcome: WriteOutcome::DedupAnswer(Some((_, record))), .. } => {
            record.versions().iter().map(value).sum::<usize>() + record.superseded().bytes()
        }
        Message::Forward { request, .. } => request.bytes(),
        Message::Sync { ask, .. } => ask.bytes(),
        Message::Synced { answer, .. } => answer.bytes(),
        Message::Paxos { ask, .. } => ask.bytes(),
        Message::Voted { vote, .. } => vote.bytes(),
        Message::Forwarded { reply: Err(OpError::ConditionFailed { current: Some(current) }), .. } => value(current),
        Message::Forwarded { reply: Ok(Answer::Found { versions, .. }), .. } => versions.iter().map(value).sum(),
        Message::Forwarded { reply: Ok(Answer::Viewed { answer: Some(answer) }), .. } => answer.len(),
        Message::Forwarded { reply: Ok(Answer::Listed { found, .. }), .. } => found.iter().map(Listed::bytes).sum(),
        Message::Forwarded { reply: Ok(Answer::Polled(polled)), .. } => polled.changes.iter().map(Listed::bytes).sum(),
        Message::Listed { outcome: PageOutcome::Page(page), .. } => page.bytes(),
        Message::Dedup { .. }
        | Message::Written { .. }
        | Message::Read { .. }
        | Message::Found { .. }
        | Message::List { .. }
        | Message::Listed { .. }
        | Message::Forwarded { .. } => 0,
    }
}

/// Connects to the peer and reconnects after each failure, with exponential backoff.
async fn stay_connected(
    peer: NodeId,
    address: String,
    parts: LinkParts,
    queue: mpsc::UnboundedReceiver<QueuedMessage>,
    load: Arc<OutboxSize>,
) {
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    // The shortest pause is only for a connection that has lasted.
    backoff.next_pause();
    let mut failure_logged = None::<Instant>;
    loop {
        let began = Instant::now();
        let channel = match PeerChannel::new(&address, parts.trust.clone()) {
            Ok(channel) => channel,
            Err(error) => {
                return tracing::error!(%peer, address, %error, "can't connect to a member: its peer address is invalid");
            }
        };
        // Make a small unary call first, to get the peer's authentication challenge. A peer sends the challenge by
        // rejecting a call, and a rejected streaming call can't be retried.
        let status = ControlRequest { kind: Kind::Status as u32, ..ControlRequest::default() };
        match channel.call(status, |mut client, request| async move { client.control(request).await }).await {
            Ok(_) => {
                failure_logged = None;
                if let Err(status) = serve(peer, channel, &parts, &queue, &load).await {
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

/// Sends frames over one connection until it breaks.
async fn serve(
    peer: NodeId,
    mut channel: PeerChannel,
    parts: &LinkParts,
    queue: &Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<QueuedMessage>>>,
    load: &Arc<OutboxSize>,
) -> Result<(), tonic::Status> {
    let mut queue = Arc::clone(queue).lock_owned().await;
    // Discard the messages that were queued for the previous connection. After the reconnect, this node resends all
    // requests that are still unanswered.
    while let Ok((message, _)) = queue.try_recv() {
        load.subtract(&message);
    }
    let frames = frames(queue, Arc::clone(load), parts.clone());
    let request = channel.signed(frames);
    let mut inbound = channel.client.stream(request).await?.into_inner();
    tracing::info!(%peer, "connected to another node");
    if parts.events.send(Event::Link { peer, up: true }).await.is_err() {
        return Ok(());
    }
    let ended = inbound.message().await;
    tracing::info!(%peer, "lost the connection to another node");
    drop(parts.events.send(Event::Link { peer, up: false }).await);
    ended.map(drop)
}

/// Batches the queued messages into frames. Yields an empty frame as a heartbeat while the queue is empty.
fn frames(
    mut queue: tokio::sync::OwnedMutexGuard<mpsc::UnboundedReceiver<QueuedMessage>>,
    load: Arc<OutboxSize>,
    LinkParts { metrics, clock, trust, .. }: LinkParts,
) -> impl Stream<Item = Frame> + Send + 'static {
    let mut idle: Interval = interval(IDLE_PERIOD);
    idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
    stream::poll_fn(move |cx| {
        let mut messages: Vec<PeerMessage> = Vec::with_capacity(queue.len().min(FRAME_MESSAGES_MAX));
        let mut bytes = 0;
        let mut traces = Vec::new();
        while messages.len() < FRAME_MESSAGES_MAX && bytes < FRAME_BYTES {
            match queue.poll_recv(cx) {
                Poll::Ready(Some((message, trace))) => {
                    traces.extend(trace.map(|span| TracedMessage { tag: message.tag().0, traceparent: span.header() }));
                    load.subtract(&message);
                    bytes += message_bytes(&message);
                    messages.push(convert::to_wire(message));
                }
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => break,
            }
        }
        if messages.is_empty() && idle.poll_tick(cx).is_pending() {
            return Poll::Pending;
        }
        metrics.peer_sent(messages.len() as u64);
        Poll::Ready(Some(Frame { traces, disk_mark: trust.marks.synced(), ..clocks::to_wire(clock.frame(), messages) }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::peer::{FRAME_BYTES_LIMIT, VALUE_BYTES_MAX};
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
        let (superseded, ring_digest, durability) = (Context::default(), RingDigest(u32::MAX), Durability::Sync);
        let (tag, fresh, ordered, receipt) = (Tag(u64::MAX), true, true, Some(ReceiptId(u64::MAX)));
        Message::Write {
            tag,
            key,
            version,
            superseded,
            fresh,
            ordered,
            restores: true,
            ring_digest,
            durability,
            receipt,
        }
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
        }
        .encoded_len();
        assert!(bytes < FRAME_BYTES_LIMIT, "{bytes}");
        assert!(message_bytes(&write(VALUE_BYTES_MAX)) < MESSAGE_BYTES_MAX);
    }

    #[tokio::test]
    async fn an_oversized_message_is_dropped_and_the_largest_value_is_queued() {
        let (events, _events) = mpsc::channel(1);
        let (trust, metrics, clock) = (Trust::of_test(1), Metrics::new(), NodeClock::new(0));
        // No server listens at the test peer's address, so sent messages stay in the outbox.
        let parts = LinkParts { trust, metrics, events, clock, outbox_bytes_max: 128 << 20 };
        let mut link = Link::start(NodeId(2), "127.0.0.1:1".to_owned(), parts);
        let viewed = |bytes: usize| {
            let answer = Some(vec![0; bytes].into());
            Message::Forwarded { tag: Tag(1), reply: Ok(Answer::Viewed { answer }) }
        };
        assert!(!link.send(viewed(MESSAGE_BYTES_MAX), None));
        assert!(link.send(viewed(VALUE_BYTES_MAX), None));
    }
}
