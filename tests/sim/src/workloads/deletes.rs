//! A workload of puts, gets and many deletes, to check that deleted values stay deleted.

use super::Generator;
use mks_logic::protocol::operation::Operation;

pub(super) fn generate(generator: &mut Generator<'_>) -> Operation {
    match generator.rng.below(100) {
        0..45 => Operation::Get { key: generator.key() },
        45..75 => Operation::Put { key: generator.key(), value: generator.value() },
        _ => Operation::Delete { key: generator.key() },
    }
}
