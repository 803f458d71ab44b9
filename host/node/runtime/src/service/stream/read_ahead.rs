//! Reads the first pages of a scan's next partitions early, so that small partitions share their round trips.
//!
//! Read-ahead affects only speed. If a page fails, or is too large or too old, the scan reads it again in its turn.

use crate::net::{Reservation, Unread};
use crate::service::handle::Handle;
use bytes::Bytes;
use mks_format::fault::Fault;
use mks_logic::model::id::PartitionId;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listed, Listing, Show, Span, after_partition_key};
use mks_logic::protocol::request::Request;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const PARTITIONS_MAX: u64 = 64;
/// Each finished partition widens the window by this many, so the window quadruples with each round trip.
const GROWTH: u64 = 3;
/// The expected size of all partitions in the window.
const BYTES_MAX: u64 = 4 << 20;
/// A page counts for the rate limits when it is used. So the window holds only this fraction of a second's bytes.
const RATE_DIVISOR: u64 = 8;
/// A client that has paused for longer gets pages that are read again.
const AGE_MAX: Duration = Duration::from_secs(5);

/// The fields of [`Answer::Listed`].
pub(super) struct Page {
    pub(super) found: Vec<Listed>,
    pub(super) count: u64,
    pub(super) rest: Option<Bytes>,
    pub(super) read_bytes: u64,
}

impl Page {
    pub(super) fn of(answer: Answer) -> Result<Self, Fault> {
        let Answer::Listed { found, count, rest, read_bytes } = answer else { return Err(Fault::wrong_answer()) };
        Ok(Self { found, count, rest, read_bytes })
    }

    /// Ends the page where a read of `listing` would end. Returns the remainder with its span, if the page is full.
    fn cut(&mut self, listing: &Listing, partition_bits: u8) -> Option<(Span, Self)> {
        let limit = listing.limit as usize;
        let last = self.found.get(limit.checked_sub(1)?)?.key.engine_key(partition_bits);
        let boundary = if listing.show == Show::PartitionKeys { after_partition_key(&last) } else { None };
        let boundary = boundary.unwrap_or_else(|| listing.span.after(&last));
        let found = self.found.split_off(limit);
        self.count = limit as u64;
        let span = listing.span.split(&boundary).1;
        Some((span, Self { count: found.len() as u64, found, rest: self.rest.replace(boundary), read_bytes: 0 }))
    }
}

/// Estimates how many partitions are worth reading ahead. Keys are hashed, so partitions resemble each other.
#[derive(Debug, Default)]
struct Window {
    bytes_max: u64,
    /// The partitions that the scan has finished, and the keys that it has returned.
    partitions: u64,
    keys: u64,
    /// The partitions that were finished since the latest page that was read in vain.
    streak: u64,
    /// The bytes read from the current partition.
    current_bytes: u64,
    /// The size of the largest recent partition.
    expected_bytes: u64,
}

impl Window {
    fn note(&mut self, page: &Page) {
        self.keys += page.count;
        self.current_bytes += page.read_bytes;
        if page.rest.is_none() {
            self.partitions += 1;
            self.streak += 1;
            self.expected_bytes = std::mem::take(&mut self.current_bytes).max(self.expected_bytes * 3 / 4);
        }
    }

    fn size(&self, keys_left: u64) -> u32 {
        let fitting = self.bytes_max / self.expected_bytes.max(self.current_bytes).max(1);
        let needed = keys_left.saturating_mul(self.partitions) / self.keys.max(1);
        (GROWTH * self.streak).min(fitting).min(needed).min(PARTITIONS_MAX) as u32
    }
}

/// A page that was read before its turn.
struct EarlyPage {
    span: Span,
    page: Page,
    read_at: Instant,
    _memory: Reservation,
}

/// The pages that one scan reads ahead.
pub(super) struct ReadAhead {
    handle: Arc<Handle>,
    unread: Arc<Unread>,
    /// The partition after the scan's last one.
    end: u32,
    window: Window,
    /// The reads of consecutive partitions. Each is a task, so that it also ends while the scan waits for its client.
    reads: VecDeque<(PartitionId, JoinHandle<Option<EarlyPage>>)>,
    /// The part of the latest page that did not fit into the client's message.
    remainder: Option<EarlyPage>,
}

impl ReadAhead {
    pub(super) fn new(handle: &Handle, unread: Arc<Unread>, end: u32, bytes_per_second: Option<u64>) -> Self {
        let rates = bytes_per_second.into_iter().chain([handle.limits.scan_bytes_per_second]);
        let bytes_max = rates.filter(|rate| *rate > 0).map(|rate| rate / RATE_DIVISOR).fold(BYTES_MAX, u64::min);
        let window = Window { bytes_max, ..Window::default() };
        Self { handle: Arc::new(handle.clone()), unread, end, window, reads: VecDeque::new(), remainder: None }
    }

    /// Adapts the window to a page that the scan has filtered and used.
    pub(super) fn note(&mut self, page: &Page) {
        self.window.note(page);
    }

    /// Repeats `request` for the following partitions, as far as the window and the node's spare capacity allow.
    pub(super) fn fill(&mut self, request: &Request, limit: u32, keys_left: u64) {
        let Operation::List(listing) = &request.operation else { return };
        let current = listing.span.partition;
        let latest = self.reads.back().map_or(current, |(partition, _)| *partition);
        let end = self.end.min(u32::from(current.0) + 1 + self.window.size(keys_left));
        for partition in (u32::from(latest.0) + 1..end).map(|number| PartitionId(number as u16)) {
            let span = Span::of_partition(listing.span.keyspace, partition);
            let operation = Operation::List(Listing { span: span.clone(), limit, ..*listing });
            let Some(read) = self.start(span, Request { operation, ..request.clone() }) else { return };
            self.reads.push_back((partition, read));
        }
    }

    fn start(&self, span: Span, request: Request) -> Option<JoinHandle<Option<EarlyPage>>> {
        let slot = self.handle.scans.read_ahead()?;
        let bytes_max = self.handle.limits.page_bytes_max + self.window.expected_bytes as usize;
        let mut memory = self.unread.reserve_read_ahead(bytes_max)?;
        let handle = Arc::clone(&self.handle);
        Some(tokio::spawn(async move {
            let reply = handle.call(request).await;
            drop(slot);
            // Larger pages could fill the pool, and their scans would then wait for their own memory.
            let answer = reply.ok().filter(|answer| answer.read_bytes() <= bytes_max)?;
            memory.resize(answer.read_bytes());
            Some(EarlyPage { span, page: Page::of(answer).ok()?, read_at: Instant::now(), _memory: memory })
        }))
    }

    /// Returns the page for `listing`, or `None` if the scan must read it itself.
    pub(super) async fn take(&mut self, listing: &Listing) -> Option<Page> {
        let remainder = self.remainder.take().filter(|early| early.span == listing.span);
        let early = match self.reads.pop_front_if(|(partition, _)| *partition == listing.span.partition) {
            Some((_, read)) => read.await.ok().flatten(),
            None => Some(remainder?),
        };
        let state = self.handle.state.load();
        let keyspace = listing.span.keyspace;
        let is_open = !state.is_dropped(keyspace) && OpError::if_restoring(&state, keyspace).is_none();
        let Some(mut early) = early.filter(|early| is_open && early.read_at.elapsed() < AGE_MAX) else {
            self.window.streak = 0;
            return None;
        };
        if let Some((span, page)) = early.page.cut(listing, state.partition_bits) {
            self.remainder = Some(EarlyPage { span, page, ..early });
        }
        Some(early.page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Key, KeyspaceId};

    /// The window after `partitions` partitions, each with `count` keys in `read_bytes`.
    fn after(partitions: u64, count: u64, read_bytes: u64) -> Window {
        let mut window = Window { bytes_max: BYTES_MAX, ..Window::default() };
        (0..partitions).for_each(|_| window.note(&Page { found: Vec::new(), count, rest: None, read_bytes }));
        window
    }

    #[test]
    fn the_window_grows_while_partitions_are_small() {
        assert_eq!([0, 1, 4, 100].map(|partitions| after(partitions, 1, 100).size(u64::MAX)), [0, 3, 12, 64]);
        assert_eq!([1 << 20, 5 << 20].map(|bytes| after(100, 1_000, bytes).size(u64::MAX)), [4, 0]);
    }

    #[test]
    fn a_cut_list_of_partition_keys_resumes_after_all_sort_keys_of_the_last_one() {
        let key =
            |sort: &'static str| Key { keyspace: KeyspaceId(1), partition_key: "k".into(), sort_key: sort.into() };
        let span = Span::of_partition(KeyspaceId(1), key("a").place(4).partition);
        for (show, has_next_sort_key) in [(Show::Keys, true), (Show::PartitionKeys, false)] {
            let found =
                vec![Listed { key: key("a"), versions: Vec::new(), context: None, value_bytes: 0, is_excluded: false }];
            let mut page = Page { found, count: 1, rest: None, read_bytes: 0 };
            let (rest, _) = page.cut(&Listing { span: span.clone(), show, limit: 1, scans: true }, 4).unwrap();
            assert_eq!(["a", "b"].map(|sort| rest.contains(&key(sort).engine_key(4))), [false, has_next_sort_key]);
            assert_eq!(page.rest, Some(rest.start));
        }
    }

    #[test]
    fn the_window_ends_where_the_limit_will_be_reached() {
        assert_eq!([9, 50].map(|keys_left| after(20, 10, 1_000).size(keys_left)), [0, 5]);
    }
}
