//! A workload of short-lived keys, to test tombstone GC.
//!
//! Clients write and delete each key a few times. They then leave it alone until its tombstone is purged, because a
//! newer write would hide a resurrected value.

use super::Generator;
use mks_logic::protocol::operation::Operation;

/// The number of values that are written to a key before the workload moves to the next key.
const VALUES: u64 = 3;

pub(super) fn generate(generator: &mut Generator<'_>) -> Operation {
    let written = *generator.serial;
    let values = if generator.delete_once { 1 } else { VALUES };
    let of = |value: u64| generator.keys[(value / values) as usize % generator.keys.len()].clone();
    // `last` is the key that the latest put wrote, and `next` is the key that the next put will write.
    let last = of(written.saturating_sub(1));
    let next = of(written);
    match generator.rng.below(100) {
        0..15 => Operation::Get { key: last },
        15..25 => Operation::Get { key: generator.key() },
        25..65 if generator.delete_once => Operation::Put { key: next, value: generator.value() },
        25..55 => Operation::Put { key: next, value: generator.value() },
        _ => Operation::Delete { key: last },
    }
}
