//! The thread that advances wasmtime's epoch, by which calls notice their deadlines. It rests while no plugin runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::{self, Thread};
use std::time::Duration;

/// The thread goes on for this many ticks that nobody has asked for, so that few calls have to wake it.
const SPARE_TICKS: u64 = 100;
/// A resting thread still ticks this often. A call may have been suspended between its request and its deadline.
const RESTING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Ticker {
    ticks_left: Arc<AtomicU64>,
    thread: Thread,
}

impl Ticker {
    /// Starts a thread that calls `tick` until that returns false.
    pub(super) fn start(interval: Duration, mut tick: impl FnMut() -> bool + Send + 'static) -> std::io::Result<Self> {
        let ticks_left = Arc::new(AtomicU64::new(0));
        let left = Arc::clone(&ticks_left);
        let run = move || {
            while tick() {
                if left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
                    thread::park_timeout(RESTING_INTERVAL);
                }
                thread::sleep(interval);
            }
        };
        let thread = thread::Builder::new().name("plugin-clock".into()).stack_size(64 << 10).spawn(run)?;
        Ok(Self { ticks_left, thread: thread.thread().clone() })
    }

    /// Makes sure that the next `ticks` come on time.
    pub(super) fn request(&self, ticks: u64) {
        let is_short = self.ticks_left.load(Relaxed) < ticks + SPARE_TICKS / 2;
        if is_short && self.ticks_left.fetch_max(ticks + SPARE_TICKS, Relaxed) == 0 {
            self.thread.unpark();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::sync_channel;

    #[test]
    fn requested_ticks_come_and_then_the_thread_rests() {
        let (sender, ticks) = sync_channel(0);
        let ticker = Ticker::start(Duration::ZERO, move || sender.send(()).is_ok()).unwrap();
        ticker.request(1_000);
        let mut came = 0;
        while ticker.ticks_left.load(Relaxed) > 0 {
            ticks.recv().unwrap();
            came += 1;
        }
        assert!((1_000..=1_001 + SPARE_TICKS).contains(&came), "{came}");
    }
}
