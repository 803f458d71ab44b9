//! Encodes the sender's hybrid logical clock and wall clock in each frame to a peer. The encoding stays compatible with
//! older releases, which read only one clock.

use mks_logic::cluster::LEVEL;
use mks_logic::model::time::{Clocks, Hlc};
use mks_proto::v1::{Frame, PeerMessage};

/// Older releases read a frame's `clock` field as wall time, and would mistake a hybrid logical clock that is far ahead
/// for clock skew. So the field may lead the wall clock by at most this many milliseconds, half the default skew limit.
const NEAR_MS: u64 = 250;

/// Builds a frame that carries `messages` to a peer, together with this node's hybrid logical clock and wall clock.
#[must_use]
pub fn to_wire(Clocks { hybrid, wall_ms }: Clocks, messages: Vec<PeerMessage>) -> Frame {
    let frame = Frame { messages, wall_ms, level: LEVEL, ..Frame::default() };
    if hybrid.ms() <= wall_ms + NEAR_MS {
        Frame { clock: hybrid.0, ..frame }
    } else {
        Frame { clock: Hlc::from_ms(wall_ms).0, hybrid: hybrid.0, ..frame }
    }
}

/// Reads the sender's hybrid logical clock and wall clock from a frame that a peer sent.
#[must_use]
pub fn from_wire(frame: &Frame) -> Clocks {
    let hybrid = Hlc(if frame.hybrid == 0 { frame.clock } else { frame.hybrid });
    if frame.wall_ms == 0 { hybrid.into() } else { Clocks { hybrid, wall_ms: frame.wall_ms } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_round_trip_and_older_releases_see_a_correct_clock() {
        let wall_ms = 1_800_000_000_000;
        for ahead_ms in [0, NEAR_MS, NEAR_MS + 1, 7_200_000] {
            let clocks = Clocks { hybrid: Hlc::from_ms(wall_ms + ahead_ms).next(), wall_ms };
            let frame = to_wire(clocks, Vec::new());
            assert_eq!(from_wire(&frame), clocks);
            assert!(Hlc(frame.clock).ms() - wall_ms <= NEAR_MS, "{ahead_ms} ms ahead");
        }
    }

    #[test]
    fn the_hybrid_clock_of_an_older_release_is_used_as_its_wall_clock() {
        let hybrid = Hlc::from_ms(1_800_000_000_000).next();
        let frame = Frame { clock: hybrid.0, ..Frame::default() };
        assert_eq!(from_wire(&frame), Clocks { hybrid, wall_ms: 1_800_000_000_000 });
    }
}
