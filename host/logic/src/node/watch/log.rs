//! The change log: keys that this node wrote last, in memory, and only for partitions that a client watches.

use crate::id::{KeyspaceId, PartitionId};
use crate::message::Tag;
use crate::page::Span;
use crate::time::MonoUs;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// Memory of an entry beside its key.
const ENTRY_BYTES: usize = 64;

type Place = (KeyspaceId, PartitionId);

/// One ring buffer for the node, indexed by partition.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    feeds: BTreeMap<Place, Feed>,
    /// The feed of each entry, the oldest entry first.
    order: VecDeque<Place>,
    /// The position of the next entry.
    head: u64,
    bytes: usize,
    waiting: usize,
}

/// The entries of one keyspace in one partition.
#[derive(Debug, Default)]
struct Feed {
    /// It has all entries from this position on.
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

    pub(super) fn records(&self, place: Place) -> bool {
        self.feeds.contains_key(&place)
    }

    /// Starts or continues to record the changes of a partition.
    pub(super) fn open(&mut self, place: Place, now_us: MonoUs) {
        let feed = self.feeds.entry(place).or_insert_with(|| {
            // Cursors of an earlier feed of this partition must not fit the new one.
            self.head += 1;
            Feed { first: self.head, ..Feed::default() }
        });
        feed.polled_us = now_us;
    }

    /// The entries of a span from a position on. `None`: some of them are lost.
    pub(super) fn since<'a>(&'a self, span: &'a Span, position: u64) -> Option<impl Iterator<Item = &'a Entry>> {
        let feed = self.feeds.get(&span.place()).filter(|feed| (feed.first..=self.head).contains(&position))?;
        let at = feed.entries.partition_point(|entry| entry.position < position);
        Some(feed.entries.range(at..).filter(|entry| span.holds(&entry.engine_key)))
    }

    pub(super) fn wait(&mut self, tag: Tag, span: Span) {
        if let Some(feed) = self.feeds.get_mut(&span.place()) {
            feed.waiting.push((tag, span));
            self.waiting += 1;
        }
    }

    pub(super) fn stop_waiting(&mut self, tag: Tag, place: Place) {
        if let Some(feed) = self.feeds.get_mut(&place) {
            self.waiting -= feed.waiting.extract_if(.., |(waits, _)| *waits == tag).count();
        }
    }

    /// Appends an entry at [`Self::head`], and returns the polls that waited for it.
    pub(super) fn push(&mut self, place: Place, engine_key: Bytes, bytes_max: usize) -> Vec<Tag> {
        let Some(feed) = self.feeds.get_mut(&place) else { return Vec::new() };
        let woken = feed.waiting.extract_if(.., |(_, span)| span.holds(&engine_key));
        let woken: Vec<Tag> = woken.map(|(tag, _)| tag).collect();
        self.waiting -= woken.len();
        self.bytes += ENTRY_BYTES + engine_key.len();
        feed.entries.push_back(Entry { position: self.head, engine_key });
        self.order.push_back(place);
        self.head += 1;
        while self.bytes > bytes_max
            && let Some(feed) = self.order.pop_front().and_then(|place| self.feeds.get_mut(&place))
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

    /// Stops recording the partitions that no watcher has polled since that moment.
    pub(super) fn close_unpolled(&mut self, since_us: MonoUs) {
        self.remove(|_, feed| feed.waiting.is_empty() && feed.polled_us < since_us);
    }

    /// Stops recording these partitions. Returns whether there were any.
    pub(super) fn close(&mut self, closes: impl Fn(Place) -> bool) -> bool {
        self.remove(|place, _| closes(place))
    }

    fn remove(&mut self, removes: impl Fn(Place, &Feed) -> bool) -> bool {
        let before = self.feeds.len();
        for (_, feed) in self.feeds.extract_if(.., |place, feed| removes(*place, feed)) {
            self.bytes -= feed.entries.iter().map(|entry| ENTRY_BYTES + entry.engine_key.len()).sum::<usize>();
            self.waiting -= feed.waiting.len();
        }
        let removed = self.feeds.len() < before;
        if removed {
            self.order.retain(|place| self.feeds.contains_key(place));
        }
        removed
    }
}
