//! Smooths the measured delays of links and disks.

use crate::model::time::MonoUs;
use crate::protocol::timing::{DiskDelay, FrameTiming, HEARTBEAT_US, SpeedReport};

/// The length of a window of samples, in microseconds. Each heartbeat of an idle link begins a new one.
const WINDOW_US: u64 = HEARTBEAT_US * 4 / 5;
/// The number of windows that count. A node that was slow is avoided for about as many heartbeats.
const WINDOWS: usize = 6;

/// The lowest and the highest sample in each of the latest windows of time.
///
/// A mean would hide a node that pauses often, because most of its samples are from the moments in which it runs.
#[derive(Clone, Copy, Debug, Default)]
struct RecentDelays {
    /// The newest window comes first.
    lows: [u32; WINDOWS],
    highs: [u32; WINDOWS],
    window_ends_us: Option<MonoUs>,
}

impl RecentDelays {
    fn record(&mut self, now_us: MonoUs, delay_us: u64) {
        let delay_us = u32::try_from(delay_us).unwrap_or(u32::MAX);
        if self.window_ends_us.is_none() {
            self.lows.fill(delay_us);
        }
        if self.window_ends_us.is_none_or(|ends_us| now_us >= ends_us) {
            self.window_ends_us = Some(now_us + WINDOW_US);
            for bounds in [&mut self.lows, &mut self.highs] {
                bounds.rotate_right(1);
                bounds[0] = delay_us;
            }
        }
        self.lows[0] = self.lows[0].min(delay_us);
        self.highs[0] = self.highs[0].max(delay_us);
    }

    const fn is_measured(&self) -> bool {
        self.window_ends_us.is_some()
    }

    /// The delay without any queue or pause.
    fn least_us(&self) -> u64 {
        self.lows.into_iter().min().unwrap_or_default().into()
    }

    /// The highest delay that two windows have reached. So a single hiccup does not count.
    fn peak_us(&self) -> u64 {
        let top_two = |(first, second): (u32, u32), high: u32| (first.max(high), second.max(first.min(high)));
        u64::from(self.highs.into_iter().fold((0, 0), top_two).1).max(self.least_us())
    }
}

/// How fast a peer answers this node. All times are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerDelay {
    /// The lowest recent round trip: the length of the link. `None` until the peer's frames carry an echo.
    pub round_trip_us: Option<u64>,
    /// The round trip that a request must expect at worst, with queues, lost packets and pauses. It is at least the
    /// time by which the peer's next frame is overdue.
    pub peak_us: u64,
    pub report: SpeedReport,
}

/// What the frames of one peer have told about its speed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerSpeed {
    round_trips: RecentDelays,
    report: SpeedReport,
    heard_us: Option<MonoUs>,
    /// An upper bound of the time that the latest frame has travelled.
    travelled_us: u64,
}

impl PeerSpeed {
    pub(crate) fn observe(&mut self, now_us: MonoUs, timing: FrameTiming) {
        let round_trip_us = timing.round_trip_us(now_us);
        self.travelled_us = round_trip_us.unwrap_or(0);
        if timing.is_bulk {
            return;
        }
        self.heard_us = Some(now_us);
        self.report = timing.report;
        match round_trip_us {
            Some(round_trip_us) => self.round_trips.record(now_us, round_trip_us),
            None => self.round_trips = RecentDelays::default(),
        }
    }

    pub(crate) const fn report(&self) -> SpeedReport {
        self.report
    }

    pub(crate) const fn heard_us(&self) -> Option<MonoUs> {
        self.heard_us
    }

    pub(crate) const fn travelled_us(&self) -> u64 {
        self.travelled_us
    }

    pub(crate) fn delay(&self, now_us: MonoUs) -> PeerDelay {
        let overdue_us = self.heard_us.map_or(0, |heard_us| now_us.saturating_sub(heard_us + HEARTBEAT_US));
        PeerDelay {
            round_trip_us: self.round_trips.is_measured().then(|| self.round_trips.least_us()),
            peak_us: self.round_trips.peak_us().max(overdue_us),
            report: self.report,
        }
    }
}

/// What a node knows about its own speed.
#[derive(Debug, Default)]
pub(crate) struct OwnSpeed {
    reads: RecentDelays,
    writes: RecentDelays,
    report: SpeedReport,
}

impl OwnSpeed {
    pub(crate) fn observe(&mut self, now_us: MonoUs, disk: DiskDelay, nearest_us: u64) {
        self.reads.record(now_us, disk.read_us);
        self.writes.record(now_us, disk.write_us);
        let disk = DiskDelay { read_us: self.reads.peak_us(), write_us: self.writes.peak_us() };
        self.report = SpeedReport { disk, nearest_us };
    }

    pub(crate) const fn report(&self) -> SpeedReport {
        self.report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peak after each of `samples`, which are a heartbeat apart.
    fn peaks<const N: usize>(samples: [u64; N]) -> [u64; N] {
        let (mut delays, mut now_us) = (RecentDelays::default(), 0);
        samples.map(|delay_us| {
            now_us += HEARTBEAT_US;
            delays.record(now_us, delay_us);
            delays.peak_us()
        })
    }

    #[test]
    fn a_single_hiccup_does_not_count() {
        assert_eq!(peaks([1, 1, 900, 1, 1]), [1; 5]);
    }

    #[test]
    fn a_repeated_delay_counts_until_it_has_left_the_windows() {
        assert_eq!(peaks([1, 200, 1, 300, 1, 1, 1, 1]), [1, 1, 1, 200, 200, 200, 200, 1]);
    }

    #[test]
    fn a_silent_peer_is_as_slow_as_its_heartbeat_is_overdue() {
        let mut speed = PeerSpeed::default();
        speed.observe(0, FrameTiming::default());
        assert_eq!([0, 70].map(|late_us| speed.delay(HEARTBEAT_US + late_us).peak_us), [0, 70]);
    }
}
