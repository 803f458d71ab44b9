//! A workload that mixes batches of puts and deletes with single-key requests. A batch may have a key several times.

use super::Generator;
use mks_logic::protocol::operation::{Item, Operation};

pub(super) fn generate(generator: &mut Generator<'_>) -> Operation {
    match generator.rng.below(100) {
        0..45 => Operation::Get { key: generator.key() },
        45..65 => Operation::Put { key: generator.key(), value: generator.value() },
        65..72 => Operation::Delete { key: generator.key() },
        _ => {
            let mut keys = generator.keys.to_vec();
            keys.truncate(6);
            for _ in 0..generator.rng.below(3) {
                keys.push(keys[generator.rng.below(keys.len() as u64) as usize].clone());
            }
            let item = |key| Item {
                key,
                value: (!generator.rng.chance(20)).then(|| generator.value()),
                context: None,
                expires_ms: None,
                condition: None,
            };
            Operation::Batch { items: keys.into_iter().map(item).collect() }
        }
    }
}
