//! Issues the timestamps of writes, and detects clock skew between this node and its peers.
//!
//! Skew is measured on wall clocks. The hybrid logical clock only orders writes. If the wall clocks are set back, the
//! hybrid logical clock may be ahead of them all.
//!
//! Only this module can read the node's wall clock. The rest of the node gets a [`CheckedTime`], so no decision can
//! rest on a clock that has jumped since an earlier check.

use super::serial::Serial;
use super::view::{NodeView, Peer};
use crate::model::id::NodeId;
use crate::model::time::{AHEAD_MAX_MS, Clock, Clocks, Hlc, MonoUs, Now};
use crate::protocol::error::OpError;

/// Each node adds `node id % NODE_SLOTS` to a timestamp, so that concurrent coordinators pick different timestamps.
const NODE_SLOTS: u64 = 16;
/// The number of distinct timestamps that one node can issue within a millisecond. A timestamp's 16-bit counter is
/// shared among `NODE_SLOTS` nodes.
const PER_MS: u64 = (1 << 16) / NODE_SLOTS;
/// Delay explains a clock offset of at most this many milliseconds.
const TRAVEL_MS_MAX: u64 = 60_000;

/// The clocks of this node at one step, with the wall clock hidden.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub(crate) mono_us: MonoUs,
    wall_ms: u64,
}

impl ClockReading {
    pub(crate) const fn of(Now { mono_us, wall_ms }: Now) -> Self {
        Self { mono_us, wall_ms }
    }

    /// How long ago a peer has read its clocks, in milliseconds. That includes the offset between the wall clocks.
    pub(crate) const fn since(self, peer: Clocks) -> u64 {
        self.wall_ms.saturating_sub(peer.wall_ms)
    }

    const fn unchecked(self) -> Now {
        Now { mono_us: self.mono_us, wall_ms: self.wall_ms }
    }
}

/// A wall time that was compared with the clocks of the peers in this step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckedTime(u64);

impl CheckedTime {
    pub(crate) const fn unix_ms(self) -> u64 {
        self.0
    }
}

impl Peer {
    /// The peer's wall clock minus this node's, in milliseconds. It is extrapolated from the peer's last message, so a
    /// jump of the local clock shows at once.
    fn clock_offset_now(&self, now: ClockReading) -> Option<i64> {
        self.clock_base_ms.map(|ours| self.clock_offset_ms - (clock_base_ms(now) - ours))
    }

    /// The part of a clock offset that delay can't explain. A frame that has travelled for long makes the clock of
    /// its sender seem behind.
    pub(crate) fn without_delay(&self, offset_ms: i64) -> i64 {
        let travelled_ms = (self.speed.travelled_us() / 1_000).min(TRAVEL_MS_MAX).cast_signed();
        offset_ms.max(offset_ms.saturating_add(travelled_ms).min(0))
    }
}

/// The wall clock minus the monotonic clock, in milliseconds. It changes only when the wall clock is set.
const fn clock_base_ms(now: ClockReading) -> i64 {
    now.wall_ms as i64 - (now.mono_us / 1_000) as i64
}

impl NodeView {
    /// Records the clock readings in a peer's message, and advances this node's hybrid logical clock.
    ///
    /// One wrong clock could move the whole cluster's timestamps into the future. So if the peer's wall clock is too
    /// far ahead, this node follows it by at most `clock_offset_max_ms`.
    pub(crate) fn observe_clock(&mut self, own: &mut Clock, now: ClockReading, from: NodeId, clock: Clocks) {
        let peer = self.peers.entry(from).or_default();
        peer.clock_offset_ms = clock.wall_ms as i64 - now.wall_ms as i64;
        peer.clock_base_ms = Some(clock_base_ms(now));
        peer.may_have_restarted = false;
        let ahead_max_ms = if self.is_ahead(now, from) { self.limits.clock_offset_max_ms } else { AHEAD_MAX_MS };
        own.observe(clock.hybrid, now.unchecked(), ahead_max_ms);
    }

    /// Whether a peer's wall clock is unknown, or too far ahead of this node's. A clock that seems behind is tolerated,
    /// because network delay also makes a peer's clock seem behind.
    fn is_ahead(&self, now: ClockReading, peer: NodeId) -> bool {
        let offset_ms = self.peers.get(&peer).and_then(|peer| peer.clock_offset_now(now));
        offset_ms.is_none_or(|offset_ms| offset_ms > self.limits.clock_offset_max_ms as i64)
    }

    /// Whether a peer's write must be refused because of a future timestamp.
    ///
    /// Both the timestamp and the peer's wall clock must be more than `clock_offset_max_ms` ahead, because a healthy
    /// node also issues future timestamps after its clock is set back.
    ///
    /// An unknown peer clock counts as ahead. A timestamp above `Hlc::LAST` is always refused.
    pub(crate) fn is_from_future(&self, now: ClockReading, from: NodeId, written: Hlc) -> bool {
        let ahead_ms = written.ms().saturating_sub(now.wall_ms);
        written > Hlc::LAST || ahead_ms > self.limits.clock_offset_max_ms && self.is_ahead(now, from)
    }

    /// This node's clock skew, if it exceeds the limit against more than half of the peers. The node then coordinates
    /// no writes.
    ///
    /// The result is the largest offset in milliseconds, and positive if this node is ahead.
    pub(crate) fn clock_off(&self, now: Now) -> Option<i64> {
        self.skew(ClockReading::of(now))
    }

    fn skew(&self, now: ClockReading) -> Option<i64> {
        let max = self.limits.clock_offset_max_ms as i64;
        // Counts the peers with a known clock and the peers with too much clock skew, and finds the largest offset.
        let tally = |(known, off, worst): (usize, usize, i64), offset_ms: i64| {
            let worst = if offset_ms.abs() >= worst.abs() { offset_ms } else { worst };
            (known + 1, off + usize::from(offset_ms.abs() > max), worst)
        };
        let of = |linked: bool| {
            let peers = self.peers.values().filter(|peer| peer.linked || !linked);
            peers.filter_map(|peer| Some(peer.without_delay(peer.clock_offset_now(now)?))).fold((0, 0, 0), tally)
        };
        // If no peer is connected, estimate this node's clock skew from the last wall-clock reading of each peer.
        let (known, off, worst) = Some(of(true)).filter(|(known, ..)| *known > 0).unwrap_or_else(|| of(false));
        (off * 2 > known).then_some(-worst)
    }

    /// This node's wall time, if the clocks of the peers confirm it.
    pub(crate) fn check_clock(&self, now: ClockReading) -> Result<CheckedTime, OpError> {
        if !self.can_check_clock() {
            return Err(OpError::NotAdmitted);
        }
        self.skew(now).map_or(Ok(CheckedTime(now.wall_ms)), |offset_ms| Err(OpError::ClockOff { offset_ms }))
    }

    /// This node's wall time, unless most peers contradict it. Then it is the earliest time of a peer.
    pub(crate) fn cluster_time(&self, now: ClockReading) -> CheckedTime {
        let earliest = |_| self.peers.values().filter_map(|peer| peer.clock_offset_now(now)).min();
        CheckedTime(now.wall_ms.saturating_add_signed(self.skew(now).and_then(earliest).unwrap_or(0)))
    }

    /// The time up to which values have expired. If this node and most peers disagree, the earlier time counts: a node
    /// with a single peer can't tell whose clock has jumped.
    pub(crate) fn time_passed(&self, now: ClockReading) -> CheckedTime {
        CheckedTime(self.cluster_time(now).0.min(now.wall_ms))
    }

    /// The Unix time in milliseconds up to which values have expired, for the server's work outside the logic.
    pub(crate) fn expired_ms(&self, now: Now) -> u64 {
        self.time_passed(ClockReading::of(now)).unix_ms()
    }

    /// Issues the timestamp of a new write. It is greater than `above`, and than the time `promised` to tombstone GC.
    pub(crate) fn issue_timestamp(
        &self,
        clock: &mut Clock,
        serial: &mut Serial,
        now: ClockReading,
        promised: Hlc,
        above: Hlc,
    ) -> Hlc {
        // Tombstone GC relies on all new writes having timestamps above a minimum. Advance the clock to that minimum,
        // even if it is in the future.
        clock.advance_to(promised);
        clock.advance_to(self.state.backups.clock_min);
        // Add a per-node offset, so that two coordinators that overwrite the same version choose different timestamps.
        let above = Hlc(above.0.saturating_add(self.me.0 % NODE_SLOTS));
        clock.observe(above, now.unchecked(), AHEAD_MAX_MS);
        // Ignore this node's wall clock unless the peers' clocks confirm it. It was checked when a write arrived,
        // but may have jumped since. A backup's request arrives without that check.
        let wall_ms = self.check_clock(now).map_or(0, CheckedTime::unix_ms);
        let written = clock.tick(Now { wall_ms, ..now.unchecked() });
        if written > above {
            return written;
        }
        // `above` is too far in the future to advance the clock to it, so derive the timestamp from `above` directly.
        // The serial number keeps such timestamps distinct. Otherwise hints for two keys could get the same id.
        Hlc(above.0.saturating_add(1 + NODE_SLOTS * (serial.take() % PER_MS)))
    }

    /// Whether this node can check its clock for skew: it has received a peer's clock, or it needs none. A node that
    /// has served alone serves on while the first other members connect.
    pub(crate) fn can_check_clock(&self) -> bool {
        self.peers.values().any(|peer| peer.clock_base_ms.is_some()) || self.has_served_alone || self.is_alone()
    }

    /// Whether no other member is up.
    pub(crate) fn is_alone(&self) -> bool {
        self.state.members.keys().all(|node| *node == self.me || !self.state.is_up(*node))
    }
}
