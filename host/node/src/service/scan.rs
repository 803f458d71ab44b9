//! Serves the scan of a keyspace page by page, throttled so that it does not starve other clients.
//!
//! The node holds only one or two pages of a scan in memory, whatever the size of the keyspace. It retries a page while
//! owners are unreachable or partitions are moving. If a page fails for too long, the scan ends. The client can then
//! continue from the last token.

use crate::format::fault::{Fault, Reason};
use crate::format::token::Seals;
use crate::net::{Held, Unread};
use crate::service::handle::Handle;
use crate::service::pace::Pace;
use crate::service::stream::{Parts, Patience, Reader, call_patiently, deliver, read_into};
use futures_util::stream::try_unfold;
use mks_logic::model::id::{KeyspaceId, PartitionId};
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::{Listed, Span};
use mks_logic::protocol::request::Request;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A chunk is complete when it reaches this number of keys, [`CHUNK_BYTES`] or [`CHUNK_TIME`].
const STEP_KEYS: usize = 1_000;
const STEP_BYTES: usize = 512 << 10;
const STEP_TIME: Duration = Duration::from_millis(200);
/// A page that would take a chunk beyond this size goes into the next chunk. gRPC clients reject messages above 4 MiB.
const STEP_BYTES_MAX: usize = 2 << 20;
/// How long a page is retried if the client has set no deadline.
const PATIENCE: Patience = Patience::AfterFailure(Duration::from_secs(30));

/// A validated scan request.
#[derive(Clone, Debug)]
pub struct Walk {
    pub keyspace: KeyspaceId,
    /// The request for the first page.
    pub request: Request,
    /// The partitions to read, including the partition of the first page.
    pub partitions: Range<u32>,
    /// The scan ends after this number of keys.
    pub limit: u64,
    /// The rate limit of this scan, in addition to the node's limit.
    pub bytes_per_second: Option<u64>,
}

/// One message of a scan's response stream.
#[derive(Debug)]
pub struct Step {
    /// The keys, in order.
    pub found: Vec<Listed>,
    /// The number of keys. With `Show::Count`, `found` is empty and only this number is returned.
    pub count: u64,
    /// The token that continues the scan. Empty if the scan is complete.
    pub next: bytes::Bytes,
    /// The number of partitions that are not completely read.
    pub partitions_left: u32,
    /// The memory reservation for `found`.
    pub(crate) _room: Option<Held>,
}

/// Starts a scan. The scan runs until the client has all keys, disconnects, or loses the right to scan.
///
/// # Errors
/// [`Reason::Busy`] if the node already serves its maximum number of scans.
pub(crate) fn start(handle: &Handle, reader: Reader, walk: Walk) -> Result<Parts<(Step, Seals)>, Fault> {
    let place = handle.scans.enter().map_err(|places| {
        let message = format!(
            "this node serves {places} scans already, its limit (limits.scans_max); nothing was read. Try again \
             later, or ask another node"
        );
        Fault::new(Reason::Busy, message)
    })?;
    let (Reader { caller, unread, stopping }, reads) = (reader, (OperationKind::Scan.into(), walk.keyspace));
    let scan = Scan { handle: handle.clone(), pace: Pace::new(walk.bytes_per_second), walk, unread };
    let steps = try_unfold(Some(scan), |scan| async {
        let Some(mut scan) = scan else { return Ok(None) };
        let (step, seals) = (scan.next().await?, scan.handle.seals(&scan.walk.request));
        let goes_on = scan.walk.limit > 0 && !step.next.is_empty();
        Ok(Some(((step, seals), goes_on.then_some(scan))))
    });
    Ok(caller.guard(reads, deliver(steps, place, stopping), |(step, _)| &step.found))
}

/// A running scan.
struct Scan {
    handle: Handle,
    walk: Walk,
    pace: Pace,
    unread: Arc<Unread>,
}

impl Scan {
    /// Waits for a memory reservation, then reads the next chunk.
    async fn next(&mut self) -> Result<Step, Fault> {
        let mut room = self.unread.reserve_page().await;
        let step = read_into(&mut room, self.read()).await?;
        room.resize(step.found.iter().map(Listed::bytes).sum());
        Ok(Step { _room: Some(room), ..step })
    }

    /// Reads pages until a chunk is complete.
    ///
    /// # Errors
    /// If a page can't be read despite retries. The error ends the scan.
    async fn read(&mut self) -> Result<Step, Fault> {
        let begun = Instant::now();
        let mut step = Step { found: Vec::new(), count: 0, next: bytes::Bytes::new(), partitions_left: 0, _room: None };
        let (mut bytes, seals) = (0, self.handle.seals(&self.walk.request));
        loop {
            let answer = self.page(STEP_KEYS - step.found.len()).await?;
            let Answer::Listed { found, count, rest, read_bytes } = answer else { return Err(Fault::wrong_answer()) };
            self.handle.scans.pace().read(read_bytes).await;
            self.pace.read(read_bytes).await;
            bytes += found.iter().map(Listed::bytes).sum::<usize>();
            if bytes > STEP_BYTES_MAX && !step.found.is_empty() {
                return Ok(step);
            }
            step.found.extend(found);
            step.count += count;
            self.walk.limit = self.walk.limit.saturating_sub(count);
            let Operation::List(listing) = &mut self.walk.request.operation else { return Err(Fault::wrong_answer()) };
            let partition = u32::from(listing.span.partition.0);
            let left = self.walk.partitions.end.saturating_sub(partition + 1);
            step.partitions_left = left + u32::from(rest.is_some());
            match &rest {
                Some(rest) => listing.span = listing.span.split(rest).1,
                None if left > 0 => {
                    listing.span = Span::of_partition(listing.span.keyspace, PartitionId((partition + 1) as u16));
                }
                None => {
                    step.next.clear();
                    return Ok(step);
                }
            }
            step.next = seals.seal_next(Some(&listing.span.start));
            let full = step.found.len() >= STEP_KEYS || bytes >= STEP_BYTES || begun.elapsed() >= STEP_TIME;
            if full || self.walk.limit == 0 {
                return Ok(step);
            }
        }
    }

    async fn page(&mut self, room: usize) -> Result<Answer, Fault> {
        if let Operation::List(listing) = &mut self.walk.request.operation {
            listing.limit = self.walk.limit.min(room as u64).max(1) as u32;
        }
        let deadline = self.walk.request.deadline_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        call_patiently(&self.handle, &self.walk.request, deadline.map_or(PATIENCE, Patience::Until)).await
    }
}
