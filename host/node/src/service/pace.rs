//! How many scans and watches a node serves, and how fast they read.

use mks_logic::model::limits::Limits;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// What may be read at once before a scan is held back.
const BURST: Duration = Duration::from_millis(100);

/// All scans and watches of a node.
#[derive(Debug)]
pub struct Scans {
    places: Places,
    places_max: usize,
    watched: Places,
    pace: Pace,
}

#[derive(Debug)]
struct Places {
    free: Arc<Semaphore>,
    refused: Arc<Notify>,
}

impl Places {
    fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), refused: Arc::default() }
    }

    fn take(&self, count: u32) -> Option<Place> {
        let taken = Arc::clone(&self.free).try_acquire_many_owned(count).inspect_err(|_| self.refused.notify_waiters());
        Some(Place { _taken: taken.ok()?, refused: Arc::clone(&self.refused) })
    }
}

/// The place of a scan or a watch; free again when dropped.
#[derive(Debug)]
pub struct Place {
    _taken: OwnedSemaphorePermit,
    refused: Arc<Notify>,
}

impl Place {
    /// Returns when the next client finds no place.
    pub(crate) async fn wanted(&self) {
        self.refused.notified().await;
    }
}

impl Scans {
    /// As many, and as fast, as these limits allow.
    #[must_use]
    pub fn new(limits: &Limits) -> Arc<Self> {
        let rate = Some(limits.scan_bytes_per_second).filter(|rate| *rate > 0);
        let (places, watched) = (Places::new(limits.scans_max), Places::new(limits.watched_partitions_max));
        Arc::new(Self { places, places_max: limits.scans_max, watched, pace: Pace::new(rate) })
    }

    /// A place for one more scan, until it is dropped.
    ///
    /// # Errors
    /// How many there are, if all are taken.
    pub fn enter(&self) -> Result<Place, usize> {
        self.places.take(1).ok_or(self.places_max)
    }

    /// Room for a watch of this number of partitions, until it is dropped. `None`: there is none.
    #[must_use]
    pub fn watch(&self, partitions: u32) -> Option<Place> {
        self.watched.take(partitions)
    }

    /// The rate that all scans, and all replays for watchers, share.
    #[must_use]
    pub const fn pace(&self) -> &Pace {
        &self.pace
    }
}

/// Bytes per second.
#[derive(Debug)]
pub struct Pace {
    rate: Option<u64>,
    /// When what was read so far may have been read.
    due: Mutex<Instant>,
}

impl Pace {
    /// `None`: as fast as it goes.
    #[must_use]
    pub fn new(rate: Option<u64>) -> Self {
        Self { rate, due: Mutex::new(Instant::now()) }
    }

    /// Waits until this has been read no faster than it may be.
    pub async fn read(&self, bytes: u64) {
        if let Some(due) = self.due(Instant::now(), bytes) {
            sleep_until(due - BURST).await;
        }
    }

    fn due(&self, now: Instant, bytes: u64) -> Option<Instant> {
        let time = Duration::from_secs_f64(bytes as f64 / self.rate? as f64);
        let mut due = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        *due = (*due).max(now) + time;
        Some(*due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_share_the_rate_of_their_node() {
        let (pace, begun) = (Pace::new(Some(1_000)), Instant::now() + Duration::from_secs(1));
        let due = (0..20).map(|_| pace.due(begun, 500)).last().flatten();
        assert_eq!(due, Some(begun + Duration::from_secs(10)));
        assert_eq!(Pace::new(None).due(begun, u64::MAX), None);
    }

    #[test]
    fn a_place_is_free_again_when_its_scan_ends() {
        let scans = Scans::new(&Limits { scans_max: 1, ..Limits::default() });
        let place = scans.enter().expect("the first scan has a place");
        assert_eq!(scans.enter().err(), Some(1));
        drop(place);
        assert!(scans.enter().is_ok());
    }
}
