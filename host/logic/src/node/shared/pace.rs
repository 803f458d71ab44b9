//! Slows background work while clients wait for this node.
//!
//! The measure is the share of the last second in which any client waited. It needs no latency threshold, so it fits
//! fast and slow disks alike. It also rises when background work delays clients.

use crate::model::time::MonoUs;

/// The time constant of the moving average: 2^20 microseconds, about a second.
const WINDOW_BITS: u32 = 20;
/// The fixed-point value of "all the time".
const ALWAYS: u64 = 1 << 32;

/// Tracks how much of the time clients wait, and derives the rate of background work from that.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// The moving average of the share of time in which a client waited.
    waited: u64,
    observed_at: MonoUs,
    clients_wait: bool,
}

impl Pace {
    /// Records whether clients wait from `now` on.
    pub(crate) fn observe(&mut self, now: MonoUs, clients_wait: bool) {
        let elapsed = now.saturating_sub(self.observed_at).min(1 << WINDOW_BITS);
        let part = |share: u64| (share * elapsed) >> WINDOW_BITS;
        self.waited = self.waited - part(self.waited) + if self.clients_wait { part(ALWAYS) } else { 0 };
        self.observed_at = now;
        self.clients_wait = clients_wait;
    }

    /// The percentage of its rate limit at which background work may run: from 100 if no client waits, down to
    /// `percent_min`.
    pub(crate) fn percent(&self, percent_min: u8) -> u8 {
        let span = u64::from(100 - percent_min.clamp(1, 100));
        100 - ((span * self.waited.min(ALWAYS) + ALWAYS / 2) / ALWAYS) as u8
    }

    /// Lowers a rate limit to the present [percentage](Self::percent).
    pub(crate) fn rate(&self, bytes_per_second: u64, percent_min: u8) -> u64 {
        bytes_per_second.saturating_mul(self.percent(percent_min).into()) / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs for `seconds` in which clients wait for the first `waits_us` of every millisecond.
    fn run(pace: &mut Pace, seconds: u64, waits_us: u64) -> u8 {
        let start = pace.observed_at.next_multiple_of(1_000);
        for now in (start..start + seconds * 1_000_000).step_by(1_000) {
            pace.observe(now, true);
            pace.observe(now + waits_us, false);
        }
        pace.percent(20)
    }

    #[test]
    fn the_rate_falls_with_the_share_of_time_in_which_clients_wait_and_recovers() {
        let mut pace = Pace::default();
        assert_eq!([0, 100, 500, 1_000, 0].map(|waits_us| run(&mut pace, 8, waits_us)), [100, 92, 60, 20, 100]);
    }

    #[test]
    fn a_stalled_client_can_not_stop_background_work() {
        let mut pace = Pace::default();
        [0, u64::MAX / 2, u64::MAX].into_iter().for_each(|now| pace.observe(now, true));
        assert_eq!([0, 25, 100].map(|percent_min| pace.rate(1_000, percent_min)), [10, 250, 1_000]);
    }
}
