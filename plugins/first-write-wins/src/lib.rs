//! The first-write-wins resolver, for keys that clients claim, such as user names or locks. A key keeps its earliest
//! value until a client that has read that value overwrites it.
//!
//! The version with the lowest timestamp wins. On a tie, a value beats a tombstone, then the lower node id wins, then
//! the lower value hash.

use core::cmp::Reverse;
use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};

/// The `first-write-wins` resolver, which keeps the version with the earliest timestamp.
#[derive(Debug)]
pub struct FirstWriteWins;

impl Resolver for FirstWriteWins {
    const NAME: &'static str = "first-write-wins";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");

    fn settle(conflict: Conflict<'_>) -> Verdict {
        conflict.keep_max_by_key(|version| {
            let rank = (version.written, version.tombstone, version.node, version.digest);
            Reverse((rank, version.incarnation, version.counter))
        })
    }
}

mks_guest_sdk::export_resolver!(FirstWriteWins);

#[cfg(test)]
mod tests {
    use super::FirstWriteWins;
    use mks_guest_sdk::resolver::{Sibling, Verdict, settle};

    const BASE: Sibling =
        Sibling { node: 5, incarnation: 1, counter: 1, written: 100, size: 3, tombstone: false, digest: 50 };

    fn beats(winner: Sibling, loser: Sibling) {
        let verdicts = settle::<FirstWriteWins>(&[&[winner, loser], &[loser, winner]]);
        assert_eq!(verdicts, [Verdict::Keep(0), Verdict::Keep(1)], "{winner:?} against {loser:?}");
    }

    #[test]
    fn the_earlier_timestamp_wins_over_everything_else() {
        beats(BASE, Sibling { written: 101, node: 1, digest: 0, ..BASE });
        beats(Sibling { written: 99, tombstone: true, node: 9, ..BASE }, BASE);
    }

    #[test]
    fn at_equal_timestamps_a_value_wins_over_a_delete() {
        beats(Sibling { node: 9, ..BASE }, Sibling { tombstone: true, node: 1, ..BASE });
    }

    #[test]
    fn remaining_ties_go_to_the_lower_node_and_then_the_lower_hash() {
        beats(Sibling { node: 4, digest: 99, ..BASE }, BASE);
        beats(Sibling { digest: 49, ..BASE }, BASE);
    }

    #[test]
    fn the_lower_dot_wins_if_all_else_is_equal() {
        beats(Sibling { counter: 7, ..BASE }, Sibling { incarnation: 2, ..BASE });
    }
}
