//! Estimates the keys and bytes of each keyspace from a sample of this node's store.
//!
//! A sample is only taken when a client or a scrape asks for it, and at most one at a time.

mod sample;

pub use sample::{Estimate, Sample, Totals};

use arc_swap::ArcSwapOption;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_logic::port::{Store, StoreError};
use mks_os::{clock, priority};
use sample::BUDGET;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

/// How long an expensive estimate of keyspace sizes is reused for requests, even if the store has changed.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(10);
/// Metrics scrapes trigger a new estimate of keyspace sizes at most once in this period.
const SCRAPE_PERIOD: Duration = Duration::from_secs(60);

/// The inputs for estimating keyspace sizes.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct SamplingInput {
    pub node: NodeId,
    pub store: Arc<dyn Store>,
    /// The number of batches that the store has applied.
    pub batches: u64,
    pub state: Arc<State>,
}

/// A cached estimate of keyspace sizes, with the data that shows whether the estimate is stale.
#[derive(Debug)]
struct CachedSample {
    sample: Arc<Sample>,
    taken: Instant,
    /// The store's write batch count and the cluster's epoch just before sampling. The estimate is stale once either
    /// changes.
    changes: (u64, u64),
}

impl SamplingInput {
    fn changes(&self) -> (u64, u64) {
        (self.batches, self.state.epoch.0)
    }
}

impl CachedSample {
    /// Whether sampling the store again would give the same size estimates.
    fn is_current(&self, source: &SamplingInput) -> bool {
        self.changes == source.changes() && clock::wall_ms() < self.sample.next_expiry_ms
    }
}

/// Estimates keyspace sizes by sampling the store, and caches the latest result.
#[derive(Debug, Default)]
pub struct Sampler {
    latest: ArcSwapOption<CachedSample>,
    /// When the latest sampling of the store started, even if it failed. The mutex is held while sampling runs.
    attempt: Arc<Mutex<Option<Instant>>>,
}

impl Sampler {
    /// Estimates keyspace sizes for a client request. For a small store, the estimate includes all earlier writes.
    ///
    /// # Errors
    /// If the store can't be read, or no thread can be started.
    pub async fn recent(self: &Arc<Self>, source: SamplingInput) -> Result<Arc<Sample>, StoreError> {
        let attempt = Arc::clone(&self.attempt).lock_owned().await;
        if let Some(cached) = self.latest.load_full()
            && (cached.is_current(&source) || cached.sample.was_costly && cached.taken.elapsed() < REQUEST_AGE_MAX)
        {
            return Ok(Arc::clone(&cached.sample));
        }
        let taken = self.start(source, attempt).await;
        taken.map_err(|_| StoreError::Io("the thread that samples the store has failed".to_owned()))?
    }

    /// Returns the cached estimate of keyspace sizes without waiting. Refreshes a stale estimate in the background, at
    /// most once per `SCRAPE_PERIOD`.
    pub fn latest(self: &Arc<Self>, source: SamplingInput) -> Option<Arc<Sample>> {
        let cached = self.latest.load_full();
        if !cached.as_ref().is_some_and(|cached| cached.is_current(&source))
            && let Ok(attempt) = Arc::clone(&self.attempt).try_lock_owned()
            && attempt.is_none_or(|began| began.elapsed() >= SCRAPE_PERIOD)
        {
            drop(self.start(source, attempt));
        }
        cached.map(|cached| Arc::clone(&cached.sample))
    }

    /// Samples the store on a low-priority thread, to estimate keyspace sizes.
    fn start(
        self: &Arc<Self>,
        source: SamplingInput,
        mut attempt: OwnedMutexGuard<Option<Instant>>,
    ) -> oneshot::Receiver<Result<Arc<Sample>, StoreError>> {
        let sampler = Arc::clone(self);
        let (sender, receiver) = oneshot::channel();
        let work = move || {
            priority::lower();
            let taken = Instant::now();
            let changes = source.changes();
            *attempt = Some(taken);
            let result = sample::take(&*source.store, &source.state, source.node, clock::wall_ms(), BUDGET);
            let result = result.map(Arc::new);
            let cached = result.as_ref().ok().map(|sample| CachedSample { sample: Arc::clone(sample), taken, changes });
            sampler.latest.store(cached.map(Arc::new));
            drop(sender.send(result));
        };
        // Ignore a failure to start the thread. The caller then finds the result channel closed.
        drop(thread::Builder::new().name("mks-usage".to_owned()).spawn(work));
        receiver
    }
}
