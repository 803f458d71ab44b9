//! The change log: an in-memory ring buffer of the most recently written keys on this node. It covers only watched
//! keys.

use crate::model::id::{KeyspaceId, PartitionId, Place};
use crate::model::time::MonoUs;
use crate::protocol::message::Tag;
use crate::protocol::page::Span;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// A fixed estimate of the bytes that remembering one changed key for watches takes, excluding the key itself.
const ENTRY_BYTES: usize = 64;

/// The keys whose changes are logged for a watch: a whole partition, or just one of its hash buckets if the watch is on
/// a single partition key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Scope {
    keyspace: KeyspaceId,
    partition: PartitionId,
    /// The watched hash bucket of the partition. `None`: the whole partition.
    bucket: Option<u16>,
}

impl Scope {
    fn of(span: &Span) -> Self {
        let only = Place::of_engine_key(&span.start).filter(|first| Some(*first) == Place::of_engine_key(&span.end));
        Self { keyspace: span.keyspace, partition: span.partition, bucket: only.map(|place| place.bucket) }
    }

    /// Returns the two watch scopes that contain a key: its whole partition, and its hash bucket within that partition.
    pub(super) fn around(keyspace: KeyspaceId, Place { partition, bucket }: Place) -> [Self; 2] {
        [None, Some(bucket)].map(|bucket| Self { keyspace, partition, bucket })
    }
}

/// A ring buffer of recently changed keys, shared by all watches on this node and indexed by partition or bucket.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    feeds: BTreeMap<Scope, Feed>,
    /// The scope of each logged change, oldest first. Changes are evicted in this order.
    order: VecDeque<Scope>,
    /// The sequence number that the next entry of the change log will get.
    head: u64,
    bytes: usize,
    waiting: usize,
}

/// The change log entries of one watched partition or hash bucket.
#[derive(Debug, Default)]
struct Feed {
    /// The sequence number from which this feed is complete: it holds every change of its watched keys from that number
    /// on.
    first: u64,
    entries: VecDeque<LoggedChange>,
    /// The watch requests that wait for a change, each with its key range.
    waiting: Vec<(Tag, Span)>,
    polled_us: MonoUs,
}

#[derive(Debug)]
pub(super) struct LoggedChange {
    pub(super) position: u64,
    pub(super) engine_key: Bytes,
}

impl ChangeLog {
    pub(super) const fn head(&self) -> u64 {
        self.head
    }

    /// The number of watch requests that wait for a change.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn is_idle(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn records(&self, scope: Scope) -> bool {
        self.feeds.contains_key(&scope)
    }

    /// Starts or continues to log the changes of a watched key range.
    pub(super) fn open(&mut self, span: &Span, now_us: MonoUs) {
        let feed = self.feeds.entry(Scope::of(span)).or_insert_with(|| {
            // Existing watchers may have missed changes, because these keys were not logged until now. Skip a sequence
            // number, so that they see a gap and rescan.
            self.head += 1;
            Feed { first: self.head, ..Feed::default() }
        });
        feed.polled_us = now_us;
    }

    /// Returns the change log's entries for a key range, starting at the sequence number `position`. `None` if some of
    /// those entries are not in the log.
    pub(super) fn since<'a>(&'a self, span: &'a Span, position: u64) -> Option<impl Iterator<Item = &'a LoggedChange>> {
        let feed = self.feeds.get(&Scope::of(span)).filter(|feed| (feed.first..=self.head).contains(&position))?;
        let at = feed.entries.partition_point(|entry| entry.position < position);
        Some(feed.entries.range(at..).filter(|entry| span.contains(&entry.engine_key)))
    }

    pub(super) fn wait(&mut self, tag: Tag, span: Span) {
        if let Some(feed) = self.feeds.get_mut(&Scope::of(&span)) {
            feed.waiting.push((tag, span));
            self.waiting += 1;
        }
    }

    pub(super) fn stop_waiting(&mut self, tag: Tag, span: &Span) {
        if let Some(feed) = self.feeds.get_mut(&Scope::of(span)) {
            self.waiting -= feed.waiting.extract_if(.., |(waits, _)| *waits == tag).count();
        }
    }

    /// Appends a changed key to the in-memory change log for watches. Returns the watch requests that waited for that
    /// key.
    pub(super) fn push(&mut self, scope: Scope, engine_key: Bytes, bytes_max: usize) -> Vec<Tag> {
        let Some(feed) = self.feeds.get_mut(&scope) else { return Vec::new() };
        let woken = feed.waiting.extract_if(.., |(_, span)| span.contains(&engine_key));
        let woken: Vec<Tag> = woken.map(|(tag, _)| tag).collect();
        self.waiting -= woken.len();
        self.bytes += ENTRY_BYTES + engine_key.len();
        feed.entries.push_back(LoggedChange { position: self.head, engine_key });
        self.order.push_back(scope);
        self.head += 1;
        while self.bytes > bytes_max
            && let Some(feed) = self.order.pop_front().and_then(|scope| self.feeds.get_mut(&scope))
            && let Some(oldest) = feed.entries.pop_front()
        {
            feed.first = oldest.position + 1;
            self.bytes -= ENTRY_BYTES + oldest.engine_key.len();
            // Release unused capacity. Otherwise a partition that was briefly hot would keep a buffer as large as the
            // whole change log.
            if feed.entries.capacity() > 4 * feed.entries.len() + 16 {
                feed.entries.shrink_to_fit();
            }
        }
        woken
    }

    /// Stops recording key changes in each partition or hash bucket that no watcher has polled since `since_us`.
    pub(super) fn close_unpolled(&mut self, since_us: MonoUs) {
        self.remove(|_, feed| feed.waiting.is_empty() && feed.polled_us < since_us);
    }

    /// Stops recording key changes for watches in the partitions that `closes` selects. Returns whether any of those
    /// partitions was being recorded.
    pub(super) fn close(&mut self, closes: impl Fn((KeyspaceId, PartitionId)) -> bool) -> bool {
        self.remove(|scope, _| closes((scope.keyspace, scope.partition)))
    }

    fn remove(&mut self, removes: impl Fn(Scope, &Feed) -> bool) -> bool {
        let before = self.feeds.len();
        for (_, feed) in self.feeds.extract_if(.., |scope, feed| removes(*scope, feed)) {
            self.bytes -= feed.entries.iter().map(|entry| ENTRY_BYTES + entry.engine_key.len()).sum::<usize>();
            self.waiting -= feed.waiting.len();
        }
        let removed = self.feeds.len() < before;
        if removed {
            self.order.retain(|scope| self.feeds.contains_key(scope));
        }
        removed
    }
}
