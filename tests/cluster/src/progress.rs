//! The progress of a load's workers. Tests wait for counts of requests, which mean the same on every machine.

use crate::node::WAIT_MAX;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

/// The pause of a worker between two requests. Without it, one load would take all CPU time that other tests need.
const PAUSE: Duration = Duration::from_millis(40);
const POLL: Duration = Duration::from_millis(5);

/// A request of a load that failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub begun: Instant,
    pub ended: Instant,
    /// The index of the client that sent the request.
    pub client: usize,
    pub error: String,
}

/// How a request of a worker ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestEnd {
    Read,
    Written,
    Failed,
}

/// What a test and the workers of a load share. The workers run at full speed only while the test waits for them.
#[derive(Debug)]
pub struct Progress {
    /// The number of ended requests of each worker.
    requests: Vec<AtomicU64>,
    /// The number of acknowledged writes of all workers.
    writes: AtomicU64,
    is_awaited: AtomicBool,
    is_stopped: AtomicBool,
}

impl Progress {
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            requests: (0..workers).map(|_| AtomicU64::new(0)).collect(),
            writes: AtomicU64::new(0),
            is_awaited: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Waits until `further` more writes are acknowledged. Other requests are in flight when it returns.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn writes(&self, further: u64) {
        self.writes_in_all(self.writes.load(Relaxed) + further).await;
    }

    /// Waits until each worker has begun and ended another request, with any result. So no worker hangs.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn request_of_each_worker(&self) {
        // The first request that ends may have begun before this call.
        let goals: Vec<u64> = self.requests.iter().map(|count| count.load(Relaxed) + 2).collect();
        let is_reached = || self.requests.iter().zip(&goals).all(|(count, goal)| count.load(Relaxed) >= *goal);
        wait_until("each worker has ended a request", is_reached).await;
    }

    pub(crate) async fn writes_in_all(&self, total: u64) {
        self.is_awaited.store(true, Relaxed);
        wait_until(&format!("{total} writes are acknowledged"), || self.writes.load(Relaxed) >= total).await;
        self.is_awaited.store(false, Relaxed);
    }

    /// Counts a request of `worker`, and waits until the worker may send the next one.
    pub(crate) async fn request_ended(&self, worker: usize, end: RequestEnd) {
        self.requests[worker].fetch_add(1, Relaxed);
        self.writes.fetch_add(u64::from(end == RequestEnd::Written), Relaxed);
        if end == RequestEnd::Failed || !self.is_awaited.load(Relaxed) {
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }
}

async fn wait_until(what: &str, is_reached: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_reached() {
        assert!(begun.elapsed() < WAIT_MAX, "timed out after {WAIT_MAX:?} waiting until: {what}");
        tokio::time::sleep(POLL).await;
    }
}
