//! Serves the scan of a keyspace page by page, throttled so that it does not starve other clients.
//!
//! The node holds only a few megabytes of a scan in memory, whatever the size of the keyspace. It retries a page while
//! owners are unreachable or partitions are moving. If a page fails for too long, the scan ends. The client can then
//! continue from the last token.

use super::delivery::{ResponseStream, RetryLimit, StreamClient, call_with_retries, deliver, read_into};
use super::read_ahead::{Page, ReadAhead};
use crate::net::{Reservation, Unread};
use crate::service::call::OpenCall;
use crate::service::handle::Handle;
use crate::service::pace::{Slot, Throttle};
use bytes::Bytes;
use futures_util::stream::try_unfold;
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_logic::model::id::{KeyspaceId, PartitionId};
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::{Listed, Show, Span};
use mks_logic::protocol::request::{CallPart, Request};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A scan sends its next response message once it has collected this many keys. Reaching [`CHUNK_BYTES`] or
/// [`CHUNK_TIME`] also sends the message.
const CHUNK_KEYS: usize = 1_000;
const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_TIME: Duration = Duration::from_millis(200);
/// The size limit for one response message of a scan. Keys that do not fit go into the next message. The limit exists
/// because gRPC clients reject messages above 4 MiB.
const CHUNK_BYTES_MAX: usize = 2 << 20;
/// How long a scan retries a failed read if the client has set no deadline.
const RETRY_LIMIT: RetryLimit = RetryLimit::AfterFailure(Duration::from_secs(30));

/// A validated scan request.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    pub keyspace: KeyspaceId,
    /// The read request for the scan's first page of keys.
    pub request: Request,
    /// The ids of the partitions to scan. The scan starts in the first partition of this range.
    pub partitions: Range<u32>,
    /// The maximum number of keys that the whole scan returns.
    pub limit: u64,
    /// The rate limit of this scan, in addition to the node's limit.
    pub bytes_per_second: Option<u64>,
    pub prefix: Option<PrefixFilter>,
}

/// Selects the keys of a scan by the start of their partition keys.
#[derive(Clone, Debug)]
pub struct PrefixFilter {
    pub prefix: Bytes,
    /// What the client has asked to see of each key.
    pub show: Show,
    pub partition_bits: u8,
}

impl PrefixFilter {
    /// Keeps the first `limit` matching keys of a page, and returns their number. If more keys match, moves the page's
    /// boundary `rest` to the first of those.
    fn apply(&self, found: &mut Vec<Listed>, rest: &mut Option<Bytes>, limit: u64) -> u64 {
        found.retain(|listed| listed.key.partition_key.starts_with(&self.prefix));
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        if let Some(next) = found.get(limit) {
            *rest = Some(next.key.engine_key(self.partition_bits).into());
        }
        let count = found.len().min(limit);
        found.truncate(if self.show == Show::Count { 0 } else { count });
        count as u64
    }
}

/// One message of a scan's response stream.
#[derive(Debug)]
pub struct ScanChunk {
    /// The keys in this response message, in scan order.
    pub found: Vec<Listed>,
    /// The number of keys in this message. If the client requested only a count, the keys themselves are omitted.
    pub count: u64,
    /// The token that continues the scan. Empty if the scan is complete.
    pub next: Bytes,
    /// The number of partitions that the scan has not finished reading.
    pub partitions_left: u32,
    /// Counts this message's keys and values against the node's memory budget until the message is dropped.
    pub(crate) _reservation: Option<Reservation>,
}

/// Starts a scan. The scan runs until the client has all keys, disconnects, or loses the right to scan.
///
/// # Errors
/// [`Reason::Busy`] if the node is overloaded, or already serves its maximum number of scans.
pub async fn start(
    handle: &Handle,
    reader: StreamClient,
    mut plan: ScanPlan,
) -> Result<ResponseStream<(ScanChunk, TokenSigner)>, Fault> {
    handle.check_serves_streams()?;
    let slot = enter(handle, plan.keyspace)?;
    let StreamClient { caller, unread, stopping, timeout } = reader;
    let turn = handle.open(&plan.request, 1, timeout).await?;
    plan.request.part = CallPart::Continues;
    let keyspace = plan.keyspace;
    let ahead = ReadAhead::new(handle, Arc::clone(&unread), plan.partitions.end, plan.bytes_per_second);
    let scan =
        Scan { handle: handle.clone(), throttle: Throttle::new(plan.bytes_per_second), plan, unread, ahead, turn };
    let chunks = try_unfold(Some(scan), |scan| async {
        let Some(mut scan) = scan else { return Ok(None) };
        let chunk = scan.next().await?;
        let signer = scan.handle.signer(&scan.plan.request);
        let has_more = scan.plan.limit > 0 && !chunk.next.is_empty();
        Ok(Some(((chunk, signer), has_more.then_some(scan))))
    });
    Ok(caller.guard(OperationKind::Scan.into(), keyspace, deliver(chunks, slot, stopping), |(chunk, _)| &chunk.found))
}

/// Takes one of the node's slots for scans.
pub fn enter(handle: &Handle, keyspace: KeyspaceId) -> Result<Slot, Fault> {
    handle.scans.enter(keyspace).map_err(|slots| {
        handle.metrics.shed(1);
        let message = format!(
            "this node is already serving {slots} scans, which is its limit (limits.scans_max); nothing was read. Try \
             again later, or ask another node"
        );
        Fault::new(Reason::Busy, message)
    })
}

struct Scan {
    handle: Handle,
    plan: ScanPlan,
    throttle: Throttle,
    unread: Arc<Unread>,
    ahead: ReadAhead,
    /// Covers the pages of the first message. Each later page waits for its own turn.
    turn: Option<OpenCall>,
}

impl Scan {
    /// Waits for space in the node's memory budget, then reads the keys for the scan's next response message.
    async fn next(&mut self) -> Result<ScanChunk, Fault> {
        let mut reservation = self.unread.reserve_page().await;
        let chunk = read_into(&mut reservation, self.read()).await?;
        (self.turn, self.plan.request.part) = (None, CallPart::Whole);
        reservation.resize(chunk.found.iter().map(Listed::bytes).sum());
        Ok(ScanChunk { _reservation: Some(reservation), ..chunk })
    }

    /// Reads pages of keys until they fill one message of the scan's response.
    ///
    /// # Errors
    /// Fails if a page can't be read despite retries. The error ends the scan.
    async fn read(&mut self) -> Result<ScanChunk, Fault> {
        let begun = Instant::now();
        let mut chunk =
            ScanChunk { found: Vec::new(), count: 0, next: Bytes::new(), partitions_left: 0, _reservation: None };
        let mut bytes = 0;
        let signer = self.handle.signer(&self.plan.request);
        loop {
            let mut page = self.page(CHUNK_KEYS - chunk.found.len()).await?;
            if let Some(prefix) = &self.plan.prefix {
                page.count = prefix.apply(&mut page.found, &mut page.rest, self.plan.limit);
            }
            self.ahead.note(&page);
            let Page { found, count, rest, read_bytes } = page;
            self.handle.scans.throttle(self.plan.keyspace, read_bytes).await;
            self.throttle.read(read_bytes).await;
            bytes += found.iter().map(Listed::bytes).sum::<usize>();
            if bytes > CHUNK_BYTES_MAX && !chunk.found.is_empty() {
                return Ok(chunk);
            }
            chunk.found.extend(found);
            chunk.count += count;
            self.plan.limit = self.plan.limit.saturating_sub(count);
            let Operation::List(listing) = &mut self.plan.request.operation else { return Err(Fault::wrong_answer()) };
            let partition = u32::from(listing.span.partition.0);
            let left = self.plan.partitions.end.saturating_sub(partition + 1);
            chunk.partitions_left = left + u32::from(rest.is_some());
            match &rest {
                Some(rest) => listing.span = listing.span.split(rest).1,
                None if left > 0 => {
                    listing.span = Span::of_partition(listing.span.keyspace, PartitionId((partition + 1) as u16));
                }
                None => {
                    chunk.next.clear();
                    return Ok(chunk);
                }
            }
            chunk.next = signer.next_page_token(Some(&listing.span.start));
            let full = chunk.found.len() >= CHUNK_KEYS || bytes >= CHUNK_BYTES || begun.elapsed() >= CHUNK_TIME;
            if full || self.plan.limit == 0 {
                return Ok(chunk);
            }
        }
    }

    async fn page(&mut self, keys_max: usize) -> Result<Page, Fault> {
        let deadline = self.plan.request.deadline_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        // Most keys may lack the prefix, so the scan's limit must not shrink the pages.
        let wanted = if self.plan.prefix.is_some() { u64::MAX } else { self.plan.limit };
        let limit = |keys_max: usize| wanted.min(keys_max as u64).max(1) as u32;
        self.ahead.fill(&self.plan.request, limit(CHUNK_KEYS), self.plan.limit);
        let Operation::List(listing) = &mut self.plan.request.operation else { return Err(Fault::wrong_answer()) };
        listing.limit = limit(keys_max);
        if let Some(page) = self.ahead.take(listing).await {
            return Ok(page);
        }
        let retries = deadline.map_or(RETRY_LIMIT, RetryLimit::Until);
        Page::of(call_with_retries(&self.handle, &self.plan.request, retries).await?)
    }
}
