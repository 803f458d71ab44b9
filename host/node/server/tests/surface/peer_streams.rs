//! Tests a link to a real peer port. Each test relays the link's connections, so it can stall or break them.

use super::fake::{CLUSTER_KEY, FakeNode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::timing::{DiskDelay, FrameTiming, SpeedReport};
use mks_os::clock::NodeClock;
use mks_proto::v1::Frame;
use mks_runtime::driver::event::{self, Event, EventReceiver, PeerFrame};
use mks_runtime::driver::peer::{self, ControlPlane, Link, LinkParts, Trust};
use mks_runtime::net::Stopping;
use mks_runtime::observe::metrics::Metrics;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const SMALL: usize = 100;
const LARGE: usize = 1 << 20;
const OUTBOX_BYTES: usize = 16 * LARGE;
const HOUR_US: u64 = 3_600_000_000;

struct NoRaft;

impl ControlPlane for NoRaft {
    fn control(&self, _: NodeId, _: u32, _: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async { Ok(Bytes::new()) })
    }
}

/// One relayed connection. Dropping it closes the connection.
struct Relay {
    stalls_requests: watch::Sender<bool>,
    stalls_responses: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut stalls: watch::Receiver<bool>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
        let is_dropped = stalls.wait_for(|stalls| !stalls).await.is_err();
        if is_dropped || to.write_all(&buffer[..bytes]).await.is_err() {
            return;
        }
    }
}

/// A link of node 2, and the peer port of node 1.
struct Pair {
    link: Link,
    clock: Arc<NodeClock>,
    /// The port to which the link connects.
    relays: TcpListener,
    peer_port: SocketAddr,
    sender_events: EventReceiver,
    receiver_events: EventReceiver,
    _stop: watch::Sender<bool>,
}

impl Pair {
    /// Returns the connected pair, and the relay of its main stream.
    async fn start() -> (Self, Relay) {
        let handle = FakeNode::start().await.handle;
        let trust = |node| Trust::new(NodeId(node), &CLUSTER_KEY.into(), Arc::clone(&handle.security));
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer_port = port.local_addr().unwrap();
        let (events, receiver_events) = event::queue();
        let (_stop, stopped) = watch::channel(false);
        let (runs, stopping) = (watch::channel(true).1, Stopping::new(stopped));
        tokio::spawn(peer::serve(port, trust(1), handle.clone(), events, runs, Arc::new(NoRaft), stopping));
        let relays = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (events, sender_events) = event::queue();
        let (metrics, clock) = (Metrics::new(), NodeClock::new(0));
        let parts =
            LinkParts { trust: trust(2), metrics, events, clock: Arc::clone(&clock), outbox_bytes_max: OUTBOX_BYTES };
        let link = Link::start(NodeId(1), relays.local_addr().unwrap().to_string(), parts);
        let mut pair = Self { link, clock, relays, peer_port, sender_events, receiver_events, _stop };
        let main = pair.open_main().await;
        (pair, main)
    }

    async fn relay_next(&self) -> Relay {
        let (from_link, to_link) = soon(self.relays.accept()).await.unwrap().0.into_split();
        let (from_port, to_port) = TcpStream::connect(self.peer_port).await.unwrap().into_split();
        let (stalls_requests, requests) = watch::channel(false);
        let (stalls_responses, responses) = watch::channel(false);
        let task = tokio::spawn(async {
            tokio::join!(copy(from_link, to_port, requests), copy(from_port, to_link, responses));
        });
        Relay { stalls_requests, stalls_responses, task }
    }

    /// Relays the next connection, and waits until both nodes know of the new stream.
    async fn open_main(&mut self) -> Relay {
        let main = self.relay_next().await;
        assert!(matches!(soon(self.sender_events.recv()).await, Some(Event::Link { up: true, .. })));
        while !matches!(soon(self.receiver_events.recv()).await.unwrap(), Event::Arrived { .. }) {}
        main
    }

    async fn open_bulk(&mut self) -> Relay {
        assert!(self.send(0, LARGE));
        let bulk = self.relay_next().await;
        assert_eq!(self.receive().await, Received::Bulk(0));
        bulk
    }

    async fn reconnect(&mut self) -> Relay {
        assert!(matches!(soon(self.sender_events.recv()).await, Some(Event::Link { up: false, .. })));
        self.open_main().await
    }

    /// Sends a message that counts as `bytes` in the outbox.
    fn send(&mut self, tag: u64, bytes: usize) -> bool {
        let reply = Ok(Answer::Viewed { answer: Some(vec![0; bytes - 64].into()), revision: None, expires_ms: 0 });
        let is_queued = self.link.send(Message::Forwarded { tag: Tag(tag), reply }, None);
        self.link.flush();
        is_queued
    }

    /// The next frame that `is_wanted`. The receiver must get no other kind of event before it.
    async fn frame_where(&mut self, is_wanted: impl Fn(&PeerFrame) -> bool) -> PeerFrame {
        soon(async {
            loop {
                match self.receiver_events.recv().await {
                    Some(Event::Frame(frame)) if is_wanted(&frame) => return frame,
                    Some(Event::Frame(_)) => {}
                    other => panic!("{other:?}"),
                }
            }
        })
        .await
    }

    async fn receive(&mut self) -> Received {
        let frame = self.frame_where(|frame| !frame.messages.is_empty()).await;
        let Tag(tag) = frame.messages[0].tag();
        if frame.timing.is_bulk { Received::Bulk(tag) } else { Received::Main(tag) }
    }
}

/// The stream and the tag of a message.
#[derive(PartialEq, Eq, Debug)]
enum Received {
    Main(u64),
    Bulk(u64),
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(180), future).await.unwrap()
}

#[test]
fn a_frame_of_an_older_release_has_the_default_timing() {
    assert_eq!(peer::timing::from_wire(&Frame::default(), false), FrameTiming::default());
}

/// A link breaks if a ping has no answer for 3 seconds.
mod real_time {
    use super::*;

    #[tokio::test]
    async fn heartbeats_carry_the_time_the_echo_and_the_report() {
        let (mut pair, _main) = Pair::start().await;
        let report = SpeedReport { disk: DiskDelay { read_us: 1, write_us: 2 }, nearest_us: 3 };
        pair.link.set_report(report);
        let before_us = pair.clock.mono_us();
        pair.link.note_frame(HOUR_US);
        let after_us = pair.clock.mono_us();
        let frame = pair.frame_where(|frame| frame.sent_us > Some(after_us)).await;
        assert_eq!(frame.timing.report, report);
        let held_us = frame.timing.echo_us.unwrap() - HOUR_US;
        assert!((before_us..=after_us).contains(&(frame.sent_us.unwrap() - held_us)), "{frame:?}");
    }

    #[tokio::test]
    async fn a_longer_route_gets_a_new_bulk_stream_without_a_loss() {
        let (mut pair, _main) = Pair::start().await;
        let _first = pair.open_bulk().await;
        pair.link.set_round_trip(150_000);
        let _second = pair.open_bulk().await;
        assert_eq!(pair.sender_events.waiting(), 0, "the link has stayed up");
    }

    #[tokio::test]
    async fn a_bulk_frame_is_not_echoed_and_leaves_the_slowest_echo_to_the_main_stream() {
        let (mut pair, _main) = Pair::start().await;
        let _bulk = pair.open_bulk().await;
        pair.link.note_frame(7 * HOUR_US);
        pair.link.note_frame(9 * HOUR_US);
        assert!(pair.send(1, LARGE));
        let (mut bulk, mut main) = (Vec::new(), Vec::new());
        while bulk.is_empty() || main.len() < 2 {
            let PeerFrame { timing, sent_us, .. } = pair.frame_where(|frame| frame.timing.echo_us.is_some()).await;
            assert_eq!(sent_us.is_none(), timing.is_bulk);
            let hours = if timing.is_bulk { &mut bulk } else { &mut main };
            hours.extend(timing.echo_us.map(|echo_us| echo_us / HOUR_US));
        }
        assert_eq!(bulk, [9]);
        assert_eq!(main[..2], [7, 9]);
    }

    #[tokio::test]
    async fn a_small_message_overtakes_an_outbox_full_of_large_ones() {
        let (mut pair, _main) = Pair::start().await;
        let bulk = pair.open_bulk().await;
        bulk.stalls_requests.send_replace(true);
        assert_eq!((0..99).take_while(|_| pair.send(1, LARGE)).count(), OUTBOX_BYTES / LARGE);
        assert!(pair.send(2, SMALL) && pair.send(3, SMALL));
        assert_eq!(pair.receive().await, Received::Main(2));
        bulk.stalls_requests.send_replace(false);
        assert_eq!(pair.receive().await, Received::Bulk(1));
    }

    #[tokio::test]
    async fn eight_mebibytes_arrive_within_one_round_trip() {
        let (mut pair, _main) = Pair::start().await;
        let bulk = pair.open_bulk().await;
        bulk.stalls_responses.send_replace(true);
        assert!(pair.send(1, 8 * LARGE));
        assert_eq!(pair.receive().await, Received::Bulk(1));
    }

    #[tokio::test]
    async fn both_nodes_learn_of_a_broken_bulk_stream() {
        let (mut pair, _main) = Pair::start().await;
        drop(pair.open_bulk().await);
        let _main = pair.reconnect().await;
        pair.open_bulk().await;
    }

    #[tokio::test]
    async fn a_stalled_bulk_stream_does_not_delay_a_reconnect() {
        let (mut pair, main) = Pair::start().await;
        let bulk = pair.open_bulk().await;
        bulk.stalls_requests.send_replace(true);
        // The first message fills the window, and the stream blocks with the second. Only then does the third fit.
        for _ in 0..3 {
            soon(async {
                while !pair.send(1, OUTBOX_BYTES) {
                    tokio::task::yield_now().await;
                }
            })
            .await;
        }
        drop(main);
        let _main = pair.reconnect().await;
        pair.open_bulk().await;
    }

    #[tokio::test]
    async fn large_messages_use_the_main_stream_until_the_peer_accepts_a_second_connection() {
        let (mut pair, _main) = Pair::start().await;
        assert!(pair.send(1, LARGE));
        drop(soon(pair.relays.accept()).await);
        assert_eq!(pair.receive().await, Received::Main(1));
        let _bulk = pair.relay_next().await;
        soon(async {
            loop {
                assert!(pair.send(2, LARGE));
                if pair.receive().await == Received::Bulk(2) {
                    break;
                }
            }
        })
        .await;
        assert_eq!(pair.sender_events.waiting(), 0, "the link broke");
    }
}
