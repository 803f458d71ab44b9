//! Answers and pages of streams that clients have not read. All connections share the memory for them.
//!
//! A client that stops reading may only hurt itself:
//! - Streams have a pool of their own, so they never take the room of answers. They wait for room before each page.
//! - While a pool is more than half full, connections that have stalled are closed.

use super::intake::{Intake, SMALL_BYTES};
use crate::format::fault::{Fault, Reason};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::{Answer, Reply};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Of the room for answers one connection takes one of so many parts at most: others are served while it reads slowly.
const PARTS: usize = 4;
/// What a stream reserves before it knows the size of its page: the largest value of the default limits.
const PAGE_BYTES: usize = 4 << 20;
/// A connection has stalled when one chunk of an answer has waited for this time.
const STALL: Duration = Duration::from_secs(2);
const STALL_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// What unread bytes count as. A response with this extension counts there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Pool {
    #[default]
    Answers,
    /// Scans and watches.
    Streams,
}

/// What one connection has not read of its answers.
#[derive(Debug)]
pub struct Unread {
    intake: Arc<Intake>,
    /// For each [`Pool`].
    bytes: [AtomicUsize; 2],
    /// The chunks that the HTTP library has taken and not written, in their order, with the time when it took them.
    unwritten: Mutex<BTreeMap<u64, Instant>>,
    sending: Notify,
    /// Counts the connections of this process, from 1.
    connection: u64,
}

impl Unread {
    /// Of a connection that is new.
    pub(crate) fn new(intake: Arc<Intake>) -> Arc<Self> {
        let connection = 1 + intake.connections.fetch_add(1, Ordering::Relaxed);
        let (bytes, unwritten, sending) = Default::default();
        Arc::new(Self { intake, bytes, unwritten, sending, connection })
    }

    /// Bytes of this connection, and of all connections.
    fn used(&self, pool: Pool) -> (usize, usize) {
        let load = |counters: &[AtomicUsize; 2]| counters[pool as usize].load(Ordering::Relaxed);
        (load(&self.bytes), load(&self.intake.unread))
    }

    /// A number that no other connection has, on `node` or on another one.
    pub(crate) const fn connection(&self, node: NodeId) -> u64 {
        node.0.rotate_left(32) ^ self.connection
    }

    /// Bytes of further answers that this connection may ask for: the fewer, the more lies here already.
    pub(crate) fn room(&self) -> usize {
        let (bytes_max, (own, all)) = (self.intake.bytes_max, self.used(Pool::Answers));
        (bytes_max / PARTS).saturating_sub(own).min(bytes_max.saturating_sub(all) / PARTS)
    }

    /// Takes room for the values of a reply, until the outcome is dropped.
    ///
    /// # Errors
    /// [`Reason::Busy`] when there is too little: then the reply must go, too. What a write says is never refused, for
    /// the write was done.
    pub(crate) fn hold(self: Arc<Self>, reply: &Reply) -> Result<Held, Fault> {
        let bytes = reply.as_ref().map_or(0, Answer::read_bytes);
        let held = Held::new(self, Pool::Answers, bytes);
        if bytes > 0 { held.check().map(|()| held) } else { Ok(held) }
    }

    fn try_reserve(self: &Arc<Self>, limit: usize) -> Option<Held> {
        let bytes = PAGE_BYTES.min(self.intake.bytes_max / PARTS);
        (self.used(Pool::Streams).1 + bytes <= limit).then(|| Held::new(Arc::clone(self), Pool::Streams, bytes))
    }

    /// Waits for room for the next page of a stream. The future must be polled or dropped: others wait behind it.
    pub(crate) async fn reserve_page(self: &Arc<Self>) -> Held {
        let _turn = self.intake.turns.lock().await;
        loop {
            if let Some(held) = self.try_reserve(self.intake.bytes_max) {
                return held;
            }
            self.intake.freed.notified().await;
        }
    }

    /// Room for a page that a stream reads ahead, if the node has plenty.
    pub(crate) fn reserve_spare_page(self: &Arc<Self>) -> Option<Held> {
        self.try_reserve(self.intake.bytes_max / 2)
    }

    fn unwritten(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The HTTP library takes a chunk. It counts as unwritten until the outcome is dropped.
    pub(super) fn send(self: &Arc<Self>) -> Unwritten {
        let mut unwritten = self.unwritten();
        let number = unwritten.last_key_value().map_or(0, |(last, _)| last + 1);
        unwritten.insert(number, Instant::now());
        self.sending.notify_one();
        Unwritten { unread: Arc::clone(self), number }
    }

    /// Returns when the connection must be closed: it has stalled, and holds memory that other clients need.
    pub(crate) async fn stalled(&self) {
        let oldest = || self.unwritten().first_key_value().map(|(_, since)| *since);
        let is_needed = |pool| matches!(self.used(pool), (1.., all) if all > self.intake.bytes_max / 2);
        loop {
            self.sending.notified().await;
            sleep(STALL_CHECK_PERIOD).await;
            while let Some(since) = oldest() {
                if since.elapsed() >= STALL && [Pool::Answers, Pool::Streams].into_iter().any(is_needed) {
                    return;
                }
                sleep(STALL_CHECK_PERIOD).await;
            }
        }
    }
}

/// See [`Unread::send`].
#[derive(Debug)]
pub(super) struct Unwritten {
    unread: Arc<Unread>,
    number: u64,
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.unread.unwritten().remove(&self.number);
    }
}

/// Room that an answer or a page takes; given back when dropped.
#[derive(Debug)]
pub struct Held {
    unread: Arc<Unread>,
    pool: Pool,
    bytes: usize,
}

impl Held {
    pub(super) fn new(unread: Arc<Unread>, pool: Pool, bytes: usize) -> Self {
        let mut held = Self { unread, pool, bytes: 0 };
        held.resize(bytes);
        held
    }

    /// Takes more room or less, whether there is any or not.
    pub(crate) fn resize(&mut self, bytes: usize) {
        // Most answers have no values, and must cost nothing.
        if bytes == self.bytes {
            return;
        }
        let Unread { intake, bytes: own, .. } = &*self.unread;
        for counters in [own, &intake.unread] {
            counters[self.pool as usize].fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        }
        if self.pool == Pool::Streams && bytes < self.bytes {
            intake.freed.notify_one();
        }
        self.bytes = bytes;
    }

    /// Says so when there is too much with it.
    fn check(&self) -> Result<(), Fault> {
        let (intake, (own, all)) = (&self.unread.intake, self.unread.used(self.pool));
        let small = self.bytes <= SMALL_BYTES;
        let room = if small { intake.bytes_max.saturating_mul(2) } else { intake.bytes_max };
        let part = intake.bytes_max / PARTS;
        let (who, held, limit) = if all > room {
            ("clients have", all, room)
        } else if own > part.max(self.bytes) && !small {
            // Whoever has read all before it gets any answer.
            ("this client has", own, part)
        } else {
            return Ok(());
        };
        let message = format!(
            "answers that {who} not read yet hold {held} bytes of memory on this node, the limit is {limit}. Read \
             them first, or ask for less at once"
        );
        Err(Fault::new(Reason::Busy, message))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt as _, StreamExt as _};
    use hyper::body::Body as _;

    fn answer(bytes: usize) -> Reply {
        Ok(Answer::Viewed { answer: Some(vec![7; bytes].into()) })
    }

    #[test]
    fn who_does_not_read_leaves_room_for_others() {
        let (intake, large) = (Intake::new(8 * SMALL_BYTES), answer(SMALL_BYTES + 1));
        let client = || Unread::new(Arc::clone(&intake));
        let slow = client();
        let first = Arc::clone(&slow).hold(&large).unwrap();
        let refused = Arc::clone(&slow).hold(&large).unwrap_err();
        assert_eq!(refused.reason, Reason::Busy);
        assert!(refused.message.contains("this client has"), "{refused}");
        assert!(slow.room() < client().room());

        let mut others: Vec<_> = (0..6).map(|_| client().hold(&large).expect("there is room for others")).collect();
        let refused = client().hold(&large).unwrap_err();
        assert!(refused.message.contains("clients have"), "{refused}");
        others.push(slow.hold(&answer(SMALL_BYTES)).expect("small answers go on"));
        client().hold(&answer(0)).expect("nothing takes no room");
        drop((first, others));
        assert_eq!(client().used(Pool::Answers), (0, 0));
    }

    #[tokio::test]
    async fn streams_wait_for_room_and_take_none_from_answers() {
        let intake = Intake::new(4 * PAGE_BYTES);
        let (stalled, other) = (Unread::new(Arc::clone(&intake)), Unread::new(intake));
        let mut page = stalled.reserve_page().await;
        page.resize(100 * PAGE_BYTES);
        Arc::clone(&stalled).hold(&answer(SMALL_BYTES + 1)).expect("its own gets go on too");
        assert!(other.reserve_spare_page().is_none());
        let mut waiting = std::pin::pin!(other.reserve_page());
        assert!((&mut waiting).now_or_never().is_none());
        drop(page);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn what_was_taken_counts_until_its_last_chunk_was_written() {
        let unread = Unread::new(Intake::new(usize::MAX));
        let chunks = |bytes: usize| {
            let response = hyper::Response::new(axum::body::Body::from(vec![7_u8; bytes]));
            let body = crate::net::Outgoing::wrap(response, Arc::clone(&unread)).into_body();
            assert_eq!(body.size_hint().exact(), Some(bytes as u64), "HTTP says how long it is");
            let chunks = axum::body::Body::new(body).into_data_stream().map(Result::unwrap).collect::<Vec<_>>();
            chunks.now_or_never().unwrap()
        };
        let mut large = chunks(300_000);
        assert_eq!((large.concat().len(), unread.unwritten().len()), (300_000, 3));
        large.drain(..2);
        assert_eq!((unread.used(Pool::Answers), unread.unwritten().len()), ((300_000, 300_000), 1));
        drop(large);
        let _small = chunks(1_000);
        assert_eq!((unread.used(Pool::Answers), unread.unwritten().len()), ((0, 0), 0));
    }
}
