//! Caches the result of a call that may wait for a hung disk, so that the runtime's threads never make it.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// No caller waits for a call that has run for this long. It is less than the timeout of a node's report.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The latest result of a blocking call. One call runs at a time, so a hung disk takes only one thread.
#[derive(Debug, Default)]
pub(super) struct BlockingCache<T> {
    latest: Mutex<T>,
    running_since: Mutex<Option<Instant>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl<T: Clone + Send + 'static> BlockingCache<T> {
    pub(super) fn latest(&self) -> T {
        self.latest.lock().clone()
    }

    pub(super) fn set(&self, value: T) {
        *self.latest.lock() = value;
    }

    /// Updates the cache with `read`. If the disk is slow, it returns before that.
    pub(super) async fn refresh(self: &Arc<Self>, read: impl FnOnce() -> T + Send + 'static) {
        let deadline = self.running_since.lock().unwrap_or_else(Instant::now) + WAIT_MAX;
        let Ok(turn) = timeout_at(deadline, Arc::clone(&self.turn).lock_owned()).await else { return };
        *self.running_since.lock() = Some(Instant::now());
        let cache = Arc::clone(self);
        let call = spawn_blocking(move || {
            cache.set(read());
            *cache.running_since.lock() = None;
            drop(turn);
        });
        drop(timeout_at(deadline, call).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_call_leaves_the_previous_value_and_blocks_no_caller() {
        let cache = Arc::new(BlockingCache::default());
        cache.refresh(|| 1).await;
        drop(cache.turn.lock().await);
        let (disk, hung) = std::sync::mpsc::channel();
        cache.refresh(move || hung.recv().unwrap()).await;
        cache.refresh(|| 3).await;
        assert_eq!(cache.latest(), 1);
        disk.send(2).unwrap();
        drop(cache.turn.lock().await);
        assert_eq!(cache.latest(), 2);
    }
}
