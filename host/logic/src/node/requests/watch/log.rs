//! The change log: an in-memory ring buffer of the keys that this node wrote last. It covers only watched keys.

use crate::model::id::{KeyspaceId, PartitionId, Place};
use crate::model::time::MonoUs;
use crate::protocol::message::Tag;
use crate::protocol::page::Span;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// The memory of an entry, without its key.
const ENTRY_BYTES: usize = 64;

/// The keys of a feed. A watch within one partition key needs only its bucket, so most writes are not recorded for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Scope {
    keyspace: KeyspaceId,
    partition: PartitionId,
    /// `None`: all buckets.
    bucket: Option<u16>,
}

impl Scope {
    fn of(span: &Span) -> Self {
        let only = Place::of_engine_key(&span.start).filter(|first| Some(*first) == Place::of_engine_key(&span.end));
        Self { keyspace: span.keyspace, partition: span.partition, bucket: only.map(|place| place.bucket) }
    }

    /// The two scopes that contain a bucket: the whole partition, and the bucket alone.
    pub(super) fn around(keyspace: KeyspaceId, Place { partition, bucket }: Place) -> [Self; 2] {
        [None, Some(bucket)].map(|bucket| Self { keyspace, partition, bucket })
    }
}

/// One ring buffer for the node, indexed by scope.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    feeds: BTreeMap<Scope, Feed>,
    /// The feed of each entry, the oldest entry first.
    order: VecDeque<Scope>,
    /// The position of the next entry.
    head: u64,
    bytes: usize,
    waiting: usize,
}

/// The entries of one scope.
#[derive(Debug, Default)]
struct Feed {
    /// The feed has all its entries from this position on.
    first: u64,
    entries: VecDeque<Entry>,
    /// Polls that wait for an entry in their span.
    waiting: Vec<(Tag, Span)>,
    polled_us: MonoUs,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) position: u64,
    pub(super) engine_key: Bytes,
}

impl ChangeLog {
    pub(super) const fn head(&self) -> u64 {
        self.head
    }

    /// The number of polls that wait.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn is_idle(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn records(&self, scope: Scope) -> bool {
        self.feeds.contains_key(&scope)
    }

    /// Starts or continues to record the changes of a span.
    pub(super) fn open(&mut self, span: &Span, now_us: MonoUs) {
        let feed = self.feeds.entry(Scope::of(span)).or_insert_with(|| {
            // Cursors of an earlier feed of this scope must not fit the new one.
            self.head += 1;
            Feed { first: self.head, ..Feed::default() }
        });
        feed.polled_us = now_us;
    }

    /// The entries of a span from a position on. `None` if the log no longer has all of them.
    pub(super) fn since<'a>(&'a self, span: &'a Span, position: u64) -> Option<impl Iterator<Item = &'a Entry>> {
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

    /// Appends an entry at [`Self::head`], and returns the polls that waited for it.
    pub(super) fn push(&mut self, scope: Scope, engine_key: Bytes, bytes_max: usize) -> Vec<Tag> {
        let Some(feed) = self.feeds.get_mut(&scope) else { return Vec::new() };
        let woken = feed.waiting.extract_if(.., |(_, span)| span.contains(&engine_key));
        let woken: Vec<Tag> = woken.map(|(tag, _)| tag).collect();
        self.waiting -= woken.len();
        self.bytes += ENTRY_BYTES + engine_key.len();
        feed.entries.push_back(Entry { position: self.head, engine_key });
        self.order.push_back(scope);
        self.head += 1;
        while self.bytes > bytes_max
            && let Some(feed) = self.order.pop_front().and_then(|scope| self.feeds.get_mut(&scope))
            && let Some(oldest) = feed.entries.pop_front()
        {
            feed.first = oldest.position + 1;
            self.bytes -= ENTRY_BYTES + oldest.engine_key.len();
            // A partition that was hot for a moment must not keep the memory of the whole log.
            if feed.entries.capacity() > 4 * feed.entries.len() + 16 {
                feed.entries.shrink_to_fit();
            }
        }
        woken
    }

    /// Stops recording the scopes that no watcher has polled since `since_us`.
    pub(super) fn close_unpolled(&mut self, since_us: MonoUs) {
        self.remove(|_, feed| feed.waiting.is_empty() && feed.polled_us < since_us);
    }

    /// Stops recording the partitions that `closes` selects. Returns whether there were any.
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
