//! The last-write-wins (LWW) resolver, which is the default.
//!
//! The version with the highest timestamp wins. On a tie, a tombstone beats a value, then the higher node id wins, then
//! the higher value hash. This is a strict total order, so replicas agree without coordination.

use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};

/// The `lww` resolver, which keeps the version with the latest timestamp.
#[derive(Debug)]
pub struct LastWriteWins;

impl Resolver for LastWriteWins {
    const NAME: &'static str = "lww";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");

    fn settle(conflict: Conflict<'_>) -> Verdict {
        conflict.keep_max_by_key(|version| (version.written, version.tombstone, version.node, version.digest))
    }
}

mks_guest_sdk::export_resolver!(LastWriteWins);

#[cfg(test)]
mod tests {
    use super::LastWriteWins;
    use mks_guest_sdk::resolver::{Sibling, Verdict, settle};

    const BASE: Sibling =
        Sibling { node: 5, incarnation: 1, counter: 1, written: 100, size: 3, tombstone: false, digest: 50 };

    fn beats(winner: Sibling, loser: Sibling) {
        let verdicts = settle::<LastWriteWins>(&[&[winner, loser], &[loser, winner]]);
        assert_eq!(verdicts, [Verdict::Keep(0), Verdict::Keep(1)], "{winner:?} against {loser:?}");
    }

    #[test]
    fn the_later_timestamp_wins_over_everything_else() {
        let earlier = Sibling { written: 99, tombstone: true, node: 9, digest: 99, ..BASE };
        beats(BASE, earlier);
    }

    #[test]
    fn at_equal_timestamps_a_delete_wins() {
        beats(Sibling { tombstone: true, node: 1, digest: 0, ..BASE }, Sibling { node: 9, digest: 99, ..BASE });
    }

    #[test]
    fn remaining_ties_go_to_the_higher_node_and_then_the_higher_hash() {
        beats(Sibling { node: 6, digest: 0, ..BASE }, BASE);
        beats(Sibling { digest: 51, ..BASE }, BASE);
    }

    #[test]
    fn the_higher_dot_wins_if_all_else_is_equal() {
        beats(Sibling { incarnation: 2, ..BASE }, Sibling { counter: 7, ..BASE });
    }
}
