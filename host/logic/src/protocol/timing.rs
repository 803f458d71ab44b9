//! What frames tell about the speed of their sender and its link. Nodes send no messages of their own for that.

use crate::model::time::MonoUs;

/// A node sends each peer a frame at least this often, in microseconds.
pub const HEARTBEAT_US: u64 = 500_000;
/// A disk whose commits take this many microseconds is stalled.
pub const STALLED_US: u64 = 1_000_000;
/// The drift of two clocks can put an echo this many microseconds into the future.
const DRIFT_US: u64 = 10_000;

/// How long a node's store takes, in microseconds. It includes calls that have not returned yet, and excludes the
/// time of resolvers and data types.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskDelay {
    pub read_us: u64,
    /// A commit with its fsync.
    pub write_us: u64,
}

impl DiskDelay {
    #[must_use]
    pub const fn stalls_writes(self) -> bool {
        self.write_us >= STALLED_US
    }
}

/// What a node says about its own speed in each frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpeedReport {
    pub disk: DiskDelay,
    /// The round trip to the node's nearest peer, in microseconds. It is high if the node is far from all others.
    pub nearest_us: u64,
}

/// What one frame tells about speed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FrameTiming {
    /// The sender's [`Echo`], which is a time on the receiver's monotonic clock.
    pub echo_us: Option<MonoUs>,
    pub report: SpeedReport,
    /// Whether the frame came on the stream for large messages. Its delay says nothing about that of small ones.
    pub is_bulk: bool,
}

impl FrameTiming {
    /// The travel time of this frame, plus that of an earlier one in the other direction. `None` if the frame has no
    /// echo, or one of this node's previous process.
    #[must_use]
    pub fn round_trip_us(&self, now_us: MonoUs) -> Option<u64> {
        self.echo_us.filter(|echo_us| *echo_us <= now_us + DRIFT_US).map(|echo_us| now_us.saturating_sub(echo_us))
    }
}

/// Lets one peer measure its round trip to this node, without a common clock.
///
/// The echo is the time at which the peer sent a frame, plus the time since that frame arrived. It is that of the
/// slowest frame since the previous echo. So the peer also sees pauses of this process, and lost packets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Echo {
    /// The peer's send time minus the local arrival time, of the latest frame.
    latest: Option<i64>,
    /// The lowest such difference since the previous echo.
    slowest: Option<i64>,
}

impl Echo {
    /// Notes a frame that the peer sent at `sent_us` by its own clock.
    pub fn note(&mut self, sent_us: MonoUs, now_us: MonoUs) {
        let difference = sent_us.wrapping_sub(now_us).cast_signed();
        self.latest = Some(difference);
        self.slowest = Some(self.slowest.map_or(difference, |slowest| slowest.min(difference)));
    }

    /// The echo for a frame that leaves now.
    pub fn take(&mut self, now_us: MonoUs) -> Option<MonoUs> {
        self.slowest.take().or(self.latest).map(|difference| now_us.wrapping_add_signed(difference))
    }

    /// The echo for a frame on the stream for large messages. It leaves the slowest frame to [`Self::take`].
    #[must_use]
    pub fn of_latest(&self, now_us: MonoUs) -> Option<MonoUs> {
        self.latest.map(|difference| now_us.wrapping_add_signed(difference))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The echoing node's clock minus that of its peer.
    const AHEAD_US: u64 = 7_000_000;

    /// Sends an echo at `at_us` by the peer's clock. It travels for 10 microseconds.
    fn round_trip(echo: &mut Echo, at_us: u64) -> Option<u64> {
        FrameTiming { echo_us: echo.take(AHEAD_US + at_us), ..FrameTiming::default() }.round_trip_us(at_us + 10)
    }

    #[test]
    fn an_echo_shows_the_slowest_frame_once_and_leaves_out_idle_time() {
        let mut echo = Echo::default();
        assert_eq!(round_trip(&mut echo, 0), None);
        echo.note(100, AHEAD_US + 900);
        echo.note(880, AHEAD_US + 900);
        assert_eq!([5_000, 9_000].map(|at_us| round_trip(&mut echo, at_us)), [Some(810), Some(30)]);
    }

    #[test]
    fn an_echo_of_the_previous_process_is_no_round_trip() {
        let mut echo = Echo::default();
        echo.note(60_000_000, AHEAD_US);
        assert_eq!(round_trip(&mut echo, 100), None);
    }
}
