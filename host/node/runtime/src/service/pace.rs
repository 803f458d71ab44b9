//! Limits the number of concurrent scans and watches on a node, and throttles their reads.

use crate::net::{LANES, Lane, Portion, SharedLimit};
use mks_logic::model::id::KeyspaceId;
use mks_logic::model::limits::Limits;
use mks_pacing::TokenBucket;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The burst allowance of the read rate limiter. A scan may run ahead of its rate by this much time without pausing.
const BURST: Duration = Duration::from_millis(100);
/// Pages that are read ahead get at most this fraction of each of the node's limits on operations.
const READ_AHEAD_DIVISOR: usize = 4;

/// The limits that all scans and watches of a node share.
#[derive(Debug)]
pub struct StreamLimits {
    slots: Slots,
    watched: Slots,
    read_ahead: Slots,
    throttle: Throttle,
    /// One read of each lane at a time waits for `throttle`, so keyspaces take turns.
    throttled: [tokio::sync::Mutex<()>; LANES],
}

#[derive(Debug)]
struct Slots {
    max: usize,
    taken: Arc<SharedLimit>,
    refused: Arc<Notify>,
}

impl Slots {
    fn new(max: usize) -> Self {
        Self { max, taken: Arc::default(), refused: Arc::default() }
    }

    fn take(&self, lane: Lane, count: usize) -> Option<Slot> {
        // A portion may begin just below the limit, but all slots must be free.
        let Some(taken) = self.taken.take(lane, count, (self.max + 1).saturating_sub(count)) else {
            self.refused.notify_waiters();
            return None;
        };
        Some(Slot { _taken: taken, refused: Arc::clone(&self.refused) })
    }
}

/// One of the node's limited number of concurrent scans or watches. Released on drop.
#[derive(Debug)]
pub struct Slot {
    _taken: Portion,
    refused: Arc<Notify>,
}

impl Slot {
    /// Waits until another scan or watch is rejected for lack of a free slot. The caller can then give up its own slot.
    pub(crate) async fn contended(&self) {
        self.refused.notified().await;
    }
}

impl StreamLimits {
    #[must_use]
    pub fn new(limits: &Limits) -> Arc<Self> {
        let rate = Some(limits.scan_bytes_per_second).filter(|rate| *rate > 0);
        let slots = Slots::new(limits.scans_max);
        let watched = Slots::new(limits.watched_partitions_max);
        let pages = limits.operations_bytes_max / limits.page_bytes_max.max(1);
        let read_ahead = Slots::new(pages.min(limits.operations_max).min(limits.disk_jobs_max) / READ_AHEAD_DIVISOR);
        let throttled = std::array::from_fn(|_| tokio::sync::Mutex::default());
        Arc::new(Self { slots, watched, read_ahead, throttle: Throttle::new(rate), throttled })
    }

    /// Reserves one of the node's slots for concurrent scans.
    ///
    /// # Errors
    /// If all slots are taken, and `keyspace` has its share of them. The error is the number of slots.
    pub fn enter(&self, keyspace: KeyspaceId) -> Result<Slot, usize> {
        self.slots.take(keyspace.into(), 1).ok_or(self.slots.max)
    }

    /// Admits a watch of `partitions` partitions. `None` if that would exceed the node's limit on watched partitions,
    /// and `keyspace` has its share of them.
    #[must_use]
    pub fn watch(&self, keyspace: KeyspaceId, partitions: u32) -> Option<Slot> {
        self.watched.take(keyspace.into(), partitions as usize)
    }

    /// Admits the early read of one page. `None` if the node's scans read enough pages ahead already.
    pub(crate) fn read_ahead(&self) -> Option<Slot> {
        self.read_ahead.take(Lane::default(), 1)
    }

    /// Counts `bytes` against the rate of all scans, and of all watches that reread their keys to catch up.
    pub async fn throttle(&self, keyspace: KeyspaceId, bytes: u64) {
        let _turn = self.throttled[Lane::from(keyspace).0].lock().await;
        self.throttle.read(bytes).await;
    }
}

/// Limits a read rate, in bytes per second.
#[derive(Debug)]
pub struct Throttle {
    rate: Option<u64>,
    /// The moment from which the bucket's times count.
    created: Instant,
    bucket: Mutex<TokenBucket>,
}

impl Throttle {
    /// Creates a rate limiter. A `rate` of `None` means unlimited.
    #[must_use]
    pub fn new(rate: Option<u64>) -> Self {
        Self { rate, created: Instant::now(), bucket: Mutex::new(TokenBucket::new(BURST)) }
    }

    /// Counts `bytes` as read, and sleeps long enough to stay within the read rate limit.
    pub async fn read(&self, bytes: u64) {
        let now = Instant::now();
        if let Some(due) = self.due(now, bytes).filter(|due| *due > now) {
            sleep_until(due).await;
        }
    }

    /// Counts `bytes` as read, and returns when the next read may begin. `None` if the rate is unlimited.
    fn due(&self, now: Instant, bytes: u64) -> Option<Instant> {
        let rate = self.rate?;
        let mut bucket = self.bucket.lock();
        bucket.spend(now - self.created, bytes, rate);
        Some(self.created + bucket.ready_at())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_share_the_rate_of_their_node() {
        let (throttle, begun) = (Throttle::new(Some(1_000)), Instant::now() + Duration::from_secs(1));
        let due = (0..20).map(|_| throttle.due(begun, 500)).last().flatten();
        assert_eq!(due, Some(begun + Duration::from_secs(10) - BURST));
        assert_eq!(Throttle::new(None).due(begun, u64::MAX), None);
    }

    #[tokio::test]
    async fn the_reads_of_one_keyspace_put_only_one_page_ahead_of_another_keyspace() {
        let scans = StreamLimits::new(&Limits { scan_bytes_per_second: 1, ..Limits::default() });
        let mut flood = [(); 100].map(|()| Box::pin(scans.throttle(KeyspaceId(1), 1_000)));
        assert!(flood.iter_mut().all(|read| futures_util::FutureExt::now_or_never(read).is_none()));
        let now = Instant::now();
        assert!(scans.throttle.due(now, 1) < Some(now + Duration::from_secs(1_002)));
    }

    #[test]
    fn the_watches_of_one_keyspace_refuse_none_of_another() {
        let scans = StreamLimits::new(&Limits { watched_partitions_max: 512, ..Limits::default() });
        let watches = [1, 1, 1, 2].map(|keyspace| scans.watch(KeyspaceId(keyspace), 256));
        assert_eq!(watches.each_ref().map(Option::is_some), [true, true, false, true]);
    }

    #[test]
    fn a_slot_is_released_when_its_scan_ends() {
        let scans = StreamLimits::new(&Limits { scans_max: 1, ..Limits::default() });
        let slot = scans.enter(KeyspaceId(1)).expect("the first scan gets a slot");
        assert_eq!(scans.enter(KeyspaceId(1)).err(), Some(1));
        assert!(scans.enter(KeyspaceId(2)).is_ok(), "another keyspace is not refused");
        drop(slot);
        assert!(scans.enter(KeyspaceId(1)).is_ok());
    }
}
