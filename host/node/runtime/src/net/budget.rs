//! Limits the total memory of partly received requests. Each request also has its own size limit, but thousands of
//! connections together could still exhaust the memory.

use super::lanes::{LANES, Lane, SharedLimit};
use mks_format::fault::{Fault, Reason};
use mks_logic::admission::{BYTES_PER_COST, SMALL_BYTES, Started, WRITE_SLACK_US, Window};
use mks_logic::model::time::MonoUs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout};

/// How often the first waiting upload looks whether running ones have stopped counting against the window.
const WINDOW_CHECK_PERIOD: Duration = Duration::from_millis(50);
/// The smallest window holds two uploads of this cost, so the next one is read while the node serves the one before.
const UPLOAD_COST_MAX: u64 = 16;

/// Limits the buffer memory of all client connections together. There are three pools, each with the same limit: partly
/// received requests, unread scan and watch results, and all other unread responses.
#[derive(Debug)]
pub struct BufferBudget {
    pub(super) bytes_max: usize,
    /// The number of bytes that incoming requests occupy or have reserved.
    pub(super) bytes: AtomicUsize,
    /// These locks order the uploads that wait for memory. The first one of each lane waits for `uploads`, so the lanes
    /// take turns.
    lanes: [Mutex<()>; LANES],
    uploads: Mutex<()>,
    /// Lets only as many uploads run as the node answers without a long queue. Others would be read in vain.
    window: parking_lot::Mutex<Window>,
    created: Instant,
    /// Wakes the first waiting upload.
    released: Notify,
    /// What the uploads that wait on HTTP/2 connections may have sent already.
    pub(super) waiting_bytes: Arc<SharedLimit>,
    /// The requests that a port has refused, and that no metric has counted yet.
    refusals: AtomicU64,
    /// The response bytes that clients have not read yet, for each memory pool ([`super::Pool`]).
    pub(super) unread: [AtomicUsize; 2],
    /// This lock orders the scans and watches that are waiting for memory: first come, first served.
    pub(super) waiters: Mutex<()>,
    /// For each memory pool: wakes the task that waits until memory is released.
    pub(super) freed: [Notify; 2],
    /// The number of connections accepted so far.
    pub(super) connections: AtomicU64,
}

impl BufferBudget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            unread: Default::default(),
            waiters: Mutex::new(()),
            lanes: std::array::from_fn(|_| Mutex::new(())),
            uploads: Mutex::new(()),
            window: parking_lot::Mutex::new(Window::new(2 * UPLOAD_COST_MAX, WRITE_SLACK_US)),
            created: Instant::now(),
            released: Notify::new(),
            waiting_bytes: Arc::default(),
            refusals: AtomicU64::new(0),
            freed: Default::default(),
            connections: AtomicU64::new(0),
        })
    }

    /// How much of its `timeout` an upload can spend before it is read.
    pub(super) fn spare(&self, timeout: Duration) -> Duration {
        Duration::from_micros(self.window.lock().spare_us(timeout.as_micros() as u64))
    }

    /// Counts a request that gets no memory, and returns its error.
    pub(super) fn refuse(&self, message: impl Into<String>) -> Fault {
        self.count_refusal();
        Fault::new(Reason::Busy, message)
    }

    pub(super) fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of refusals since the last call.
    pub(crate) fn take_refusals(&self) -> u64 {
        self.refusals.swap(0, Ordering::Relaxed)
    }

    fn micros(&self, at: Instant) -> MonoUs {
        at.saturating_duration_since(self.created).as_micros() as u64
    }
}

/// The rest of a large message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Upload {
    pub(super) bytes: usize,
    pub(super) lane: Lane,
    /// When its client gives up, if the message is a whole request. It then counts in the window of uploads.
    pub(super) deadline: Option<Instant>,
}

/// The memory that one request has reserved from the budget. Dropping this value releases the memory.
#[derive(Debug)]
pub struct BudgetShare {
    pub(super) budget: Arc<BufferBudget>,
    pub(super) bytes: usize,
    started: Option<Started>,
}

impl BudgetShare {
    pub const fn new(budget: Arc<BufferBudget>) -> Self {
        Self { budget, bytes: 0, started: None }
    }

    /// Reserves the memory of an upload at once, if it may begin and no other upload waits.
    pub(super) fn try_reserve(budget: &Arc<BufferBudget>, upload: Upload) -> Option<Self> {
        let _first_in_line = (budget.lanes[upload.lane.0].try_lock().ok()?, budget.uploads.try_lock().ok()?);
        Self::if_free(budget, upload)
    }

    /// Reserves the memory of an upload after the earlier uploads of its lane.
    pub(super) async fn reserve(budget: &Arc<BufferBudget>, upload: Upload) -> Self {
        let _first_in_line = (budget.lanes[upload.lane.0].lock().await, budget.uploads.lock().await);
        loop {
            if let Some(share) = Self::if_free(budget, upload) {
                return share;
            }
            drop(timeout(WINDOW_CHECK_PERIOD, budget.released.notified()).await);
        }
    }

    /// Reserves `bytes` out of turn and outside the window, if they are free.
    pub(super) fn take_free(budget: &Arc<BufferBudget>, bytes: usize) -> Option<Self> {
        Self::if_free(budget, Upload { bytes, lane: Lane::default(), deadline: None })
    }

    fn if_free(budget: &Arc<BufferBudget>, Upload { bytes, deadline, .. }: Upload) -> Option<Self> {
        let (mut window, now) = (budget.window.lock(), budget.micros(Instant::now()));
        window.advance(now);
        let fits = budget.bytes.load(Ordering::Relaxed).saturating_add(bytes) <= budget.bytes_max;
        if !fits || deadline.is_some() && !window.is_open(0) {
            window.note_waiting();
            return None;
        }
        budget.bytes.fetch_add(bytes, Ordering::Relaxed);
        let cost = UPLOAD_COST_MAX.min(bytes.div_ceil(BYTES_PER_COST) as u64);
        let started = deadline.map(|deadline| window.start(now, cost, budget.micros(deadline)));
        Some(Self { budget: Arc::clone(budget), bytes, started })
    }

    /// Takes over the memory of `other`, and its place in the window.
    pub(super) fn absorb(&mut self, other: &mut Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.started = self.started.take().or_else(|| other.started.take());
    }

    /// Notes that the whole request has arrived.
    pub(super) fn note_received(&mut self) {
        self.started.iter_mut().for_each(|started| started.restart_clock(self.budget.micros(Instant::now())));
    }

    /// Leaves the window. The time that a refused request has taken says nothing about the load.
    pub(super) fn end(&mut self, is_refused: bool) {
        if let Some(started) = self.started.take() {
            self.budget.window.lock().end(self.budget.micros(Instant::now()), started, !is_refused);
        }
    }

    /// Charges `bytes` more bytes of an incoming request to the memory budget.
    ///
    /// # Errors
    /// [`Reason::Busy`] if all requests together exceed the budget.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Fault> {
        self.bytes += bytes;
        let held = self.budget.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let bytes_max = self.budget.bytes_max;
        let limit = if self.bytes <= SMALL_BYTES { bytes_max.saturating_mul(2) } else { bytes_max };
        if held <= limit {
            return Ok(());
        }
        let message = format!(
            "incoming requests hold {held} bytes of memory on this node, the limit is {limit}. This attempt changed \
             nothing; try again"
        );
        Err(self.budget.refuse(message))
    }

    /// Releases the request's reserved memory beyond `bytes`.
    pub(super) fn shrink(&mut self, bytes: usize) {
        let less = self.bytes.saturating_sub(bytes);
        if less > 0 {
            self.bytes -= less;
            self.budget.bytes.fetch_sub(less, Ordering::Relaxed);
            self.budget.released.notify_one();
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.end(false);
        self.shrink(0);
    }
}
