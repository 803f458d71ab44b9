//! A monotonic clock that also counts the time of a suspend, as the lifetime of a lock does. `Instant` and tokio's
//! timers stand still during a suspend.

use std::time::Duration;

/// The longest time after a suspend until a sleeping task reads the clock again.
const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// The time since the machine has started.
#[cfg(target_os = "linux")]
fn system_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().expect("this clock is never negative")
}

/// The time since the first call. It may lack the time of a suspend.
#[cfg(not(target_os = "linux"))]
fn system_time() -> Duration {
    static FIRST_CALL: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    FIRST_CALL.elapsed()
}

/// Reads the clock.
pub(super) fn now() -> Duration {
    let now = system_time();
    #[cfg(test)]
    let now = now + SUSPENDED.get();
    now
}

/// Sleeps until [`now`] has reached `end`.
pub(super) async fn sleep_until(end: Duration) {
    while let Some(left) = end.checked_sub(now()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(CHECK_PERIOD)).await;
    }
}

#[cfg(test)]
thread_local! {
    /// The length of a simulated suspend.
    pub(super) static SUSPENDED: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) };
}
