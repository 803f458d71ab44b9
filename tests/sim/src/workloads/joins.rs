//! A workload of puts and gets. Each put writes one number, and replicas merge it into the key's set of numbers. If
//! there are several keys, clients sometimes delete the first key. That delete is permanent: later puts have no effect.

use super::Generator;
use mks_logic::protocol::operation::Operation;

pub(super) fn generate(generator: &mut Generator<'_>) -> Operation {
    match generator.rng.below(100) {
        0..45 => Operation::Get { key: generator.key() },
        45..48 if generator.keys.len() > 1 => Operation::Delete { key: generator.keys[0].clone() },
        _ => Operation::Put { key: generator.key(), value: generator.value() },
    }
}
