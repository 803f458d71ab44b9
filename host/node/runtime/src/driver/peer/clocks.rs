//! Encodes the sender's hybrid logical clock and wall clock in each frame to a peer.

use mks_logic::cluster::LEVEL;
use mks_logic::model::time::{Clocks, Hlc};
use mks_proto::v1::{Frame, PeerMessage};

/// Builds a frame that carries `messages` to a peer, together with this node's hybrid logical clock and wall clock.
#[must_use]
pub fn to_wire(Clocks { hybrid, wall_ms }: Clocks, messages: Vec<PeerMessage>) -> Frame {
    Frame { clock: hybrid.0, messages, wall_ms, level: LEVEL, ..Frame::default() }
}

/// Reads the sender's hybrid logical clock and wall clock from a frame that a peer sent.
#[must_use]
pub fn from_wire(frame: &Frame) -> Clocks {
    // A node of 0.4.0 sends its clock in the field `hybrid` if it is far ahead of the wall clock.
    let hybrid = Hlc(if frame.hybrid == 0 { frame.clock } else { frame.hybrid });
    Clocks { hybrid, wall_ms: frame.wall_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_round_trip() {
        let wall_ms = 1_800_000_000_000;
        for ahead_ms in [0, 7_200_000] {
            let clocks = Clocks { hybrid: Hlc::from_ms(wall_ms + ahead_ms).next(), wall_ms };
            let frame = to_wire(clocks, Vec::new());
            assert_eq!(from_wire(&frame), clocks);
        }
    }

    #[test]
    fn a_clock_that_is_far_ahead_is_read_as_0_4_0_sends_it() {
        let wall_ms = 1_800_000_000_000;
        let hybrid = Hlc::from_ms(wall_ms + 7_200_000).next();
        let frame = Frame { clock: Hlc::from_ms(wall_ms).0, hybrid: hybrid.0, wall_ms, ..Frame::default() };
        assert_eq!(from_wire(&frame), Clocks { hybrid, wall_ms });
    }
}
