//! Whether this node's clock and those of its peers are right. Nodes judge each other by their wall clocks; the hybrid
//! clock only orders writes, and may run above all wall clocks after those were set back.

use super::{Node, Peer};
use crate::cluster::{Member, Standing};
use crate::model::id::NodeId;
use crate::model::time::{AHEAD_MAX_MS, Clocks, Hlc, Now};

/// See [`Node::stamp`].
const TURNS: u64 = 16;
/// Different timestamps of one node above the same one, within a millisecond.
const PER_MS: u64 = (1 << 16) / TURNS;

impl Peer {
    /// Its clock minus ours now, milliseconds, were it to go on as it did: a leap of ours shows at once.
    fn clock_offset_now(&self, now: Now) -> Option<i64> {
        self.heard.map(|ours| self.clock_offset_ms - (leap(now) - ours))
    }
}

/// Our clock minus our monotonic one, milliseconds: it changes when our clock is set.
const fn leap(now: Now) -> i64 {
    now.wall_ms as i64 - (now.mono_us / 1_000) as i64
}

impl Node {
    /// Takes in a peer's clocks. The hybrid clock of a peer whose wall clock is ahead of ours is not followed:
    /// otherwise one wrong clock would drag the whole cluster into the future.
    pub(crate) fn clock_of(&mut self, now: Now, from: NodeId, clock: Clocks) {
        let peer = self.peers.entry(from).or_default();
        peer.clock_offset_ms = clock.wall_ms as i64 - now.wall_ms as i64;
        peer.heard = Some(leap(now));
        peer.may_have_restarted = false;
        let ahead_max_ms = if self.is_ahead(now, from) { self.limits.clock_offset_max_ms } else { AHEAD_MAX_MS };
        self.clock.observe(clock.hybrid, now, ahead_max_ms);
    }

    /// Whether a peer's wall clock is too far ahead of ours. One that seems behind may only have a slow link.
    fn is_ahead(&self, now: Now, peer: NodeId) -> bool {
        let offset_ms = self.peers.get(&peer).and_then(|peer| peer.clock_offset_now(now));
        offset_ms.is_none_or(|offset_ms| offset_ms > self.limits.clock_offset_max_ms as i64)
    }

    /// Whether a peer's write is refused for its timestamp. One that is ahead of our clock is right where the peer's
    /// wall clock is not: clocks were set back since such timestamps were given.
    pub(crate) fn is_from_future(&self, now: Now, from: NodeId, written: Hlc) -> bool {
        let ahead_ms = written.ms().saturating_sub(now.wall_ms);
        written > Hlc::LAST || ahead_ms > self.limits.clock_offset_max_ms && self.is_ahead(now, from)
    }

    /// How far our wall clock is ahead of those of the peers (negative: behind), milliseconds, where more than half of
    /// them say that it is too far. Then this node coordinates no writes.
    #[must_use]
    pub fn clock_off(&self, now: Now) -> Option<i64> {
        let max = self.limits.clock_offset_max_ms as i64;
        // How many peers were heard, how many of those differ by too much, and the greatest difference.
        let tally = |(heard, off, worst): (usize, usize, i64), offset_ms: i64| {
            let worst = if offset_ms.abs() >= worst.abs() { offset_ms } else { worst };
            (heard + 1, off + usize::from(offset_ms.abs() > max), worst)
        };
        let of = |linked: bool| {
            let peers = self.peers.values().filter(|peer| peer.linked || !linked);
            peers.filter_map(|peer| peer.clock_offset_now(now)).fold((0, 0, 0), tally)
        };
        // One that was cut off goes by what it heard last.
        let (heard, off, worst) = Some(of(true)).filter(|(heard, ..)| *heard > 0).unwrap_or_else(|| of(false));
        (off * 2 > heard).then_some(-worst)
    }

    /// The timestamp of a write of this moment, above `above`.
    pub(crate) fn stamp(&mut self, now: Now, above: Hlc) -> Hlc {
        // However far ahead that is: the whole cluster has said that nothing is stamped below it.
        self.clock.rise(self.promised());
        // Nodes that write above the same timestamp at the same time get different ones, so that one of them wins.
        let above = Hlc(above.0.saturating_add(self.me.0 % TURNS));
        self.clock.observe(above, now, AHEAD_MAX_MS);
        // The wall clock may have been set wrong since the write began.
        let wall_ms = if self.clock_off(now).is_none() { now.wall_ms } else { 0 };
        let written = self.clock.tick(Now { wall_ms, ..now });
        if written > above {
            return written;
        }
        // The clock does not follow a timestamp so far ahead, which concerns this key alone. Versions of two keys may
        // have the same dot, and hints of them are told apart by their timestamps: a number of its own goes into each.
        Hlc(above.0.saturating_add(1 + TURNS * (self.serial.take() % PER_MS)))
    }

    /// Whether another member's clock was heard, if there is another one. Until then this node can't tell whether its
    /// own is right.
    #[must_use]
    pub fn hears_clocks(&self) -> bool {
        let others = |(node, member): (&NodeId, &Member)| *node != self.me && member.standing == Standing::Up;
        !self.state.members.iter().any(others) || self.peers.values().any(|peer| peer.heard.is_some())
    }
}
