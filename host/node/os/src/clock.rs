//! Reads the wall clock and the monotonic clock. No other module reads the wall clock.

use mks_logic::model::time::{Clocks, Hlc, Now};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// A node's wall clock and monotonic clock. The event loop reads them, and messages to peers carry a clock reading.
#[derive(Debug)]
pub struct NodeClock {
    began: Instant,
    offset_ms: i64,
    latest: AtomicU64,
}

impl NodeClock {
    /// Creates the node's clock, with the monotonic time starting at zero. `offset_ms` is added to every wall clock
    /// reading. It is nonzero only in tests of clock skew.
    #[must_use]
    pub fn new(offset_ms: i64) -> Arc<Self> {
        Arc::new(Self { began: Instant::now(), offset_ms, latest: AtomicU64::new(0) })
    }

    /// The current monotonic and wall-clock time.
    #[must_use]
    pub fn now(&self) -> Now {
        Now { wall_ms: self.wall_ms(), mono_us: self.mono_us() }
    }

    /// The current monotonic time.
    #[must_use]
    pub fn mono_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    fn wall_ms(&self) -> u64 {
        wall_ms().saturating_add_signed(self.offset_ms)
    }

    /// Converts a monotonic time, as the node's state machine uses it, to an [`Instant`].
    #[must_use]
    pub fn instant(&self, mono_us: u64) -> Instant {
        self.began + Duration::from_micros(mono_us)
    }

    /// Publishes the latest value of the node's hybrid logical clock (HLC). The event loop calls this.
    pub fn set_hlc(&self, latest: Hlc) {
        self.latest.store(latest.0, Ordering::Relaxed);
    }

    /// Returns the clock readings that a frame to a peer carries: the hybrid logical clock and the wall clock. The
    /// hybrid reading is never behind the wall clock.
    #[must_use]
    pub fn frame(&self) -> Clocks {
        let wall_ms = self.wall_ms();
        Clocks { hybrid: Hlc(self.latest.load(Ordering::Relaxed)).max(Hlc::from_ms(wall_ms)), wall_ms }
    }
}

/// The wall clock, in milliseconds since 1970. It is for human-readable times; writes get their timestamps from the
/// HLC.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the source of time that the others ask")]
pub fn wall_ms() -> u64 {
    // A system clock that is set before 1970 yields zero. Every peer then reports a clock offset for this node.
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The CPU time that the calling thread has used.
pub fn thread_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The CPU time that all threads of this process have used.
#[must_use]
pub fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}
