//! Limits the memory of responses that clients have not read yet. All connections share this memory.
//!
//! A client that stops reading must not affect other clients:
//! - Scans and watches have their own memory pool, so they never take memory from other responses. They wait for memory
//!   before each page of results.
//! - While a memory pool is more than half full, connections whose clients have stopped reading are closed.

use super::budget::BufferBudget;
use mks_format::fault::Fault;
use mks_format::version::{current_bytes, current_values};
use mks_logic::admission::SMALL_BYTES;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::{Answer, Reply};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Limits one connection to `1 / PARTS` of the memory for unread responses, so that a slow client can't starve other
/// clients.
const PARTS: usize = 4;
/// The memory that a scan or watch reserves for a page whose size is not yet known. It equals the default size limit of
/// a value.
const PAGE_BYTES: usize = 4 << 20;
/// An answer of this size takes little more memory than its refusal, so the answers of other clients never prevent it.
const TINY_BYTES: usize = 4 << 10;
/// A connection counts as stalled if a chunk of a response has waited this long to be written to the socket.
const STALL: Duration = Duration::from_secs(2);
const STALL_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The memory pool that a response is charged to until the client has read it. A handler selects the pool by putting
/// this value into the HTTP response's extensions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Pool {
    #[default]
    Answers,
    /// The memory pool for the results of scans and watches.
    Streams,
}

impl BufferBudget {
    /// The size of all answers that clients have not read yet, without the results of scans and watches.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unread[Pool::Answers as usize].load(Ordering::Relaxed)
    }

    /// Waits until [`Self::unwritten_bytes`] may have fallen. Only one task may wait.
    pub(crate) async fn answer_written(&self) {
        self.freed[Pool::Answers as usize].notified().await;
    }
}

/// Tracks the response bytes that the client of one connection has not read.
#[derive(Debug)]
pub struct Unread {
    budget: Arc<BufferBudget>,
    /// The response bytes that this connection's client has not read yet, for each memory pool ([`Pool`]).
    bytes: [AtomicUsize; 2],
    /// The response chunks that the HTTP library has not yet written to the socket, each with the time when the library
    /// received the chunk.
    unwritten: Mutex<BTreeMap<u64, Instant>>,
    sending: Notify,
    /// The sequence number of the connection within this process, starting at 1.
    connection: u64,
}

impl Unread {
    pub fn new(budget: Arc<BufferBudget>) -> Arc<Self> {
        let connection = 1 + budget.connections.fetch_add(1, Ordering::Relaxed);
        let (bytes, unwritten, sending) = Default::default();
        Arc::new(Self { budget, bytes, unwritten, sending, connection })
    }

    /// Returns the unread response bytes in `pool`, as (this connection, all connections).
    fn used(&self, pool: Pool) -> (usize, usize) {
        let load = |counters: &[AtomicUsize; 2]| counters[pool as usize].load(Ordering::Relaxed);
        (load(&self.bytes), load(&self.budget.unread))
    }

    /// An id for this connection that is unique in the cluster. `node` is this node.
    pub const fn connection(&self, node: NodeId) -> u64 {
        node.0.rotate_left(32) ^ self.connection
    }

    /// The memory that is still available for responses on this connection. It shrinks as unread responses accumulate.
    pub(crate) fn available(&self) -> usize {
        let bytes_max = self.budget.bytes_max;
        let (own, all) = self.used(Pool::Answers);
        (bytes_max / PARTS).saturating_sub(own).min(bytes_max.saturating_sub(all) / PARTS)
    }

    /// Reserves memory for the values in `reply`, until the reservation is dropped.
    ///
    /// # Errors
    /// `BUSY` if memory is short, and the caller must then drop the reply. Never fails for a write, because
    /// the client must learn whether it took effect. Its failed conditions lose their current values instead, and a
    /// transaction its large results.
    pub fn hold(self: Arc<Self>, reply: &mut Reply) -> Result<Reservation, Fault> {
        let read_bytes = reply.as_ref().map_or(0, Answer::read_bytes);
        let mut held = Reservation::new(self, Pool::Answers, read_bytes + current_bytes(reply));
        if let Ok(Answer::Transacted(transacted)) = reply
            && transacted.has_written
        {
            if read_bytes > SMALL_BYTES && held.check().is_err() {
                transacted.results.clear();
                held.resize(0);
            }
        } else if read_bytes > 0 && !matches!(reply, Ok(Answer::Applied { .. })) {
            held.check()?;
        } else if held.bytes > 0 && held.check().is_err() {
            current_values(reply).for_each(|(_, value)| *value = None);
            held.resize(read_bytes);
        }
        Ok(held)
    }

    /// Counts a large reply until its handler has it, so that the node starts no read for memory that is still taken.
    pub(crate) fn hold_in_transit(self: &Arc<Self>, reply: &Reply) -> Option<Reservation> {
        let bytes = reply.as_ref().map_or(0, Answer::read_bytes);
        (bytes > SMALL_BYTES).then(|| Reservation::new(Arc::clone(self), Pool::Answers, bytes))
    }

    /// Checks that an answer of this size fits into the memory for unread answers now.
    pub fn check_fits(self: Arc<Self>, bytes: usize) -> Result<(), Fault> {
        Reservation::new(self, Pool::Answers, bytes).check()
    }

    fn try_reserve(self: &Arc<Self>, limit: usize) -> Option<Reservation> {
        let bytes = PAGE_BYTES.min(self.budget.bytes_max / PARTS);
        (self.used(Pool::Streams).1 + bytes <= limit).then(|| Reservation::new(Arc::clone(self), Pool::Streams, bytes))
    }

    /// Waits for memory for the next page of results of a scan or watch. The future must be polled or dropped, because
    /// other streams queue behind it.
    pub(crate) async fn reserve_page(self: &Arc<Self>) -> Reservation {
        let _first_in_line = self.budget.waiters.lock().await;
        loop {
            if let Some(held) = self.try_reserve(self.budget.bytes_max) {
                return held;
            }
            self.budget.freed[Pool::Streams as usize].notified().await;
        }
    }

    /// Reserves memory to prefetch a page of watch results. Returns `None` if the reservation would fill more
    /// than half of the memory pool.
    pub(crate) fn reserve_spare_page(self: &Arc<Self>) -> Option<Reservation> {
        self.try_reserve(self.budget.bytes_max / 2)
    }

    /// Reserves `bytes` for a page that a scan reads ahead. Returns `None` if that would fill more than `1 / PARTS` of
    /// the memory pool.
    pub(crate) fn reserve_read_ahead(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let fits = self.used(Pool::Streams).1 + bytes <= self.budget.bytes_max / PARTS;
        fits.then(|| Reservation::new(Arc::clone(self), Pool::Streams, bytes))
    }

    /// Records that the HTTP library has taken a chunk of a response. The chunk counts as unwritten until the returned
    /// guard is dropped.
    pub(super) fn send(self: &Arc<Self>) -> UnwrittenChunk {
        let mut unwritten = self.unwritten.lock();
        let number = unwritten.last_key_value().map_or(0, |(last, _)| last + 1);
        unwritten.insert(number, Instant::now());
        self.sending.notify_one();
        UnwrittenChunk { unread: Arc::clone(self), number }
    }

    /// Waits until this connection has stalled while holding memory that other clients need. The caller must then close
    /// the connection.
    pub async fn stalled(&self) {
        let oldest = || self.unwritten.lock().first_key_value().map(|(_, since)| *since);
        let is_needed = |pool| matches!(self.used(pool), (1.., all) if all > self.budget.bytes_max / 2);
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

/// A guard that marks one chunk of a response as not yet written to the socket, until the guard is dropped.
#[derive(Debug)]
pub(super) struct UnwrittenChunk {
    unread: Arc<Unread>,
    number: u64,
}

impl Drop for UnwrittenChunk {
    fn drop(&mut self) {
        self.unread.unwritten.lock().remove(&self.number);
    }
}

/// Memory reserved for a response, or for a page of a scan or watch. Dropping the reservation releases the memory.
#[derive(Debug)]
pub struct Reservation {
    unread: Arc<Unread>,
    pool: Pool,
    bytes: usize,
}

impl Reservation {
    pub(super) fn new(unread: Arc<Unread>, pool: Pool, bytes: usize) -> Self {
        let mut held = Self { unread, pool, bytes: 0 };
        held.resize(bytes);
        held
    }

    /// Changes the size of the reservation, even if that exceeds the budget.
    pub(crate) fn resize(&mut self, bytes: usize) {
        // Skip the shared atomic counters if the reservation keeps its size. This case is common, because most
        // responses carry no values.
        if bytes == self.bytes {
            return;
        }
        let Unread { budget, bytes: own, .. } = &*self.unread;
        for counters in [own, &budget.unread] {
            counters[self.pool as usize].fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        }
        if bytes < self.bytes {
            budget.freed[self.pool as usize].notify_one();
        }
        self.bytes = bytes;
    }

    /// Checks the memory limits for unread responses, counting this reservation. Fails if this connection or the whole
    /// memory pool is over its limit.
    fn check(&self) -> Result<(), Fault> {
        let budget = &self.unread.budget;
        let (own, all) = self.unread.used(self.pool);
        let small = self.bytes <= SMALL_BYTES;
        // Beside other answers, a large one leaves as much free as it takes. Smaller ones then find room.
        let left_free = self.bytes.min(all.saturating_sub(self.bytes));
        let pool_max =
            if small { budget.bytes_max.saturating_mul(2) } else { budget.bytes_max.saturating_sub(left_free) };
        let part = budget.bytes_max / PARTS;
        let is_tiny = self.bytes <= TINY_BYTES && own <= part;
        let (who, held, limit) = if all > pool_max && !is_tiny {
            ("clients have", all, pool_max)
        } else if own > part.max(self.bytes) && !small {
            // The connection is over its memory limit. One large response may exceed the limit, but only if no others
            // are unread.
            ("this client has", own, part)
        } else {
            return Ok(());
        };
        let message = format!(
            "answers that {who} not read yet hold {held} bytes of memory on this node, the limit is {limit}. Read \
             them first, or ask for less at once"
        );
        Err(budget.refuse(message))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt as _, StreamExt as _};
    use hyper::body::Body as _;
    use mks_format::fault::Reason;

    fn answer(bytes: usize) -> Reply {
        Ok(Answer::Viewed { answer: Some(vec![7; bytes].into()), revision: None, expires_ms: 0 })
    }

    #[test]
    fn a_client_that_does_not_read_leaves_memory_for_others() {
        let (budget, mut large) = (BufferBudget::new(8 * SMALL_BYTES), answer(SMALL_BYTES + 1));
        let client = || Unread::new(Arc::clone(&budget));
        let slow = client();
        let first = Arc::clone(&slow).hold(&mut large).unwrap();
        let refused = Arc::clone(&slow).hold(&mut large).unwrap_err();
        assert_eq!(refused.reason, Reason::Busy);
        assert!(refused.message.contains("this client has"), "{refused}");
        assert!(slow.available() < client().available());

        let mut others: Vec<_> = (0..5).map(|_| client().hold(&mut large).expect("other clients get memory")).collect();
        let refused = client().hold(&mut large).unwrap_err();
        assert!(refused.message.contains("clients have"), "{refused}");
        others.push(slow.hold(&mut answer(SMALL_BYTES)).expect("small responses are accepted"));
        client().hold(&mut answer(0)).expect("an empty response needs no memory");
        others.push(Reservation::new(client(), Pool::Answers, 100 * SMALL_BYTES));
        assert_eq!([TINY_BYTES, SMALL_BYTES].map(|bytes| client().hold(&mut answer(bytes)).is_ok()), [true, false]);
        drop((first, others));
        assert_eq!(client().used(Pool::Answers), (0, 0));
    }

    #[tokio::test]
    async fn streams_wait_for_memory_and_take_none_from_responses() {
        let budget = BufferBudget::new(4 * PAGE_BYTES);
        let (stalled, other) = (Unread::new(Arc::clone(&budget)), Unread::new(budget));
        let mut page = stalled.reserve_page().await;
        page.resize(100 * PAGE_BYTES);
        Arc::clone(&stalled).hold(&mut answer(SMALL_BYTES + 1)).expect("gets on the same connection succeed");
        assert!(other.reserve_spare_page().is_none());
        let mut waiting = std::pin::pin!(other.reserve_page());
        assert!((&mut waiting).now_or_never().is_none());
        drop(page);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_response_counts_until_its_last_chunk_is_written() {
        let unread = Unread::new(BufferBudget::new(usize::MAX));
        let chunks = |bytes: usize| {
            let response = hyper::Response::new(axum::body::Body::from(vec![7_u8; bytes]));
            let body = crate::net::Outgoing::wrap(response, Arc::clone(&unread)).into_body();
            assert_eq!(body.size_hint().exact(), Some(bytes as u64), "the content length is preserved");
            let chunks = axum::body::Body::new(body).into_data_stream().map(Result::unwrap).collect::<Vec<_>>();
            chunks.now_or_never().unwrap()
        };
        let mut large = chunks(300_000);
        assert_eq!((large.concat().len(), unread.unwritten.lock().len()), (300_000, 3));
        large.drain(..2);
        assert_eq!((unread.used(Pool::Answers), unread.unwritten.lock().len()), ((300_000, 300_000), 1));
        drop(large);
        let _small = chunks(1_000);
        assert_eq!((unread.used(Pool::Answers), unread.unwritten.lock().len()), ((0, 0), 0));
    }
}
