//! Searches a keyspace for keys by prefix, or for keys with siblings.
//!
//! Partition keys are hashed, so a search reads the keyspace. One request does a bounded part of that work.

use super::reader::{Page, Reader, is_about_owners};
use bytes::Bytes;
use futures_util::future::try_join_all;
use mks_format::fault::Fault;
use mks_format::items::put;
use mks_logic::model::id::PartitionId;
use mks_logic::model::lineage;
use mks_logic::model::version::Version;
use mks_logic::protocol::page::{Listed, Listing, Show, Span, after_partition_key};
use serde_json::{Map, Value};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const KEYS_MAX: usize = 100;
const READ_BYTES_MAX: u64 = 64 << 20;
const TIME_MAX: Duration = Duration::from_secs(2);
const PREVIEW_BYTES: usize = 120;
/// After a page below [`SMALL_PAGE_BYTES`], this many partitions share one round trip.
const PARTITIONS_AT_ONCE: usize = 8;
const SMALL_PAGE_BYTES: u64 = 64 << 10;

/// Which keys a search lists.
pub(super) struct Wanted {
    pub(super) prefix: Bytes,
    /// True: each sort key that has siblings. False: the first sort key of each partition key.
    pub(super) siblings: bool,
}

pub(super) struct Search<'a> {
    reader: &'a Reader<'a>,
    wanted: Wanted,
    begun: Instant,
    read_bytes: u64,
    pub(super) keys: Vec<Value>,
    /// The partitions that were skipped, because no owner delivered them.
    pub(super) partitions_missing: u32,
}

impl<'a> Search<'a> {
    pub(super) fn new(reader: &'a Reader<'a>, wanted: Wanted) -> Self {
        Self { reader, wanted, begun: Instant::now(), read_bytes: 0, keys: Vec::new(), partitions_missing: 0 }
    }

    /// Searches from the start of `listing` on. Returns where the next request continues, or `None` at the end.
    pub(super) async fn run(&mut self, listing: &Listing) -> Result<Option<Span>, Fault> {
        let mut span = listing.span.clone();
        // The page at `span`, and the first pages of the following partitions.
        let mut pages = self.read(listing, &span, 1).await?;
        loop {
            let page = pages.pop_front().flatten();
            let is_small = page.as_ref().is_none_or(|page| page.read_bytes < SMALL_PAGE_BYTES);
            self.partitions_missing += u32::from(page.is_none());
            let rest = if let Some(page) = page { self.take(page).await } else { None };
            let next = rest.as_ref().map(|rest| span.split(rest).1).or_else(|| self.next_partition(&span));
            match next {
                Some(next) if !self.is_spent() => span = next,
                next => return Ok(next),
            }
            if rest.is_some() {
                pages.push_front(self.read(listing, &span, 1).await?.pop_front().flatten());
            } else if pages.is_empty() {
                pages = self.read(listing, &span, if is_small { PARTITIONS_AT_ONCE } else { 1 }).await?;
            }
        }
    }

    fn next_partition(&self, span: &Span) -> Option<Span> {
        let next = u32::from(span.partition.0) + 1;
        (next >> self.reader.state.partition_bits == 0)
            .then(|| Span::of_partition(span.keyspace, PartitionId(next as u16)))
    }

    fn is_spent(&self) -> bool {
        self.keys.len() >= KEYS_MAX || self.read_bytes >= READ_BYTES_MAX || self.begun.elapsed() >= TIME_MAX
    }

    /// Reads one page of each of `count` partitions, beginning at `first`.
    async fn read(&mut self, listing: &Listing, first: &Span, count: usize) -> Result<VecDeque<Option<Page>>, Fault> {
        let spans = std::iter::successors(Some(first.clone()), |span| self.next_partition(span)).take(count);
        let reads: Vec<_> =
            spans.map(|span| self.page(Listing { span, show: Show::Stored { owner: None }, ..*listing })).collect();
        let pages = try_join_all(reads).await?;
        let bytes: u64 = pages.iter().flatten().map(|page| page.read_bytes).sum();
        self.read_bytes += bytes;
        self.reader.handle.scans.throttle(first.keyspace, bytes).await;
        Ok(pages.into())
    }

    /// Returns `None` if no owner delivers the page.
    async fn page(&self, listing: Listing) -> Result<Option<Page>, Fault> {
        if !self.reader.owners(&listing.span).iter().any(|owner| self.reader.reaches(*owner)) {
            return Ok(None);
        }
        match self.reader.page(listing).await {
            Err(fault) if is_about_owners(&fault) => Ok(None),
            page => page.map(Some),
        }
    }

    /// Adds the matching keys of a page. Returns the boundary at which the search of its partition continues.
    async fn take(&mut self, page: Page) -> Option<Bytes> {
        let bits = self.reader.state.partition_bits;
        // The latest record whose further sort keys need no look. There may be millions of them.
        let mut finished: Option<&Listed> = None;
        for listed in &page.found {
            if finished.is_some_and(|finished| finished.key.partition_key == listed.key.partition_key) {
                continue;
            }
            if !listed.key.partition_key.starts_with(&self.wanted.prefix) {
                finished = Some(listed);
                continue;
            }
            let alive = self.reader.alive(&listed.versions);
            let values = if self.reader.policy.kind.has_data_type() { alive.len().min(1) } else { alive.len() };
            if values == 0 || self.wanted.siblings && values == 1 {
                continue;
            }
            if self.is_spent() && !self.keys.is_empty() {
                return Some(listed.key.engine_key(bits).into());
            }
            let row = self.row(listed, &alive, values).await;
            self.keys.push(row);
            finished = (!self.wanted.siblings).then_some(listed);
        }
        let skipped = finished.and_then(|finished| after_partition_key(&finished.key.engine_key(bits)));
        page.rest.map(|rest| rest.max(skipped.unwrap_or_default()))
    }

    async fn row(&self, listed: &Listed, alive: &[&Version], values: usize) -> Value {
        let mut row = Map::new();
        put(&mut row, "key", &listed.key.partition_key);
        put(&mut row, "sort", &listed.key.sort_key);
        row.insert("values".into(), values.into());
        row.insert("value_bytes".into(), alive.iter().map(|version| version.value_bytes()).sum::<usize>().into());
        row.insert("expires_ms".into(), lineage::expires_ms(alive.iter().copied()).into());
        let value = if self.reader.policy.kind.has_data_type() {
            // A failing plugin costs only the preview. The key's own page shows the error.
            self.reader.computed(&listed.key).await.unwrap_or_default()
        } else {
            alive.iter().max_by_key(|version| version.timestamp()).and_then(|version| version.value.clone())
        };
        if let Some(value) = value {
            put(&mut row, "preview", preview(&value));
            row.insert("truncated".into(), (value.len() > PREVIEW_BYTES).into());
        }
        row.into()
    }
}

/// The beginning of a value. Text is cut between characters, so that it stays text.
fn preview(value: &[u8]) -> &[u8] {
    let head = &value[..value.len().min(PREVIEW_BYTES)];
    match std::str::from_utf8(head) {
        Err(error) if error.error_len().is_none() && head.len() < value.len() => &head[..error.valid_up_to()],
        _ => head,
    }
}
