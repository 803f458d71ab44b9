//! A workload of single-key requests and of batches that write all keys. Most puts carry the causal context that the
//! client last received for the key.

use super::{Generated, Generator};
use mks_logic::protocol::operation::{Item, Operation};

pub(super) fn generate(generator: &mut Generator<'_>) -> Generated {
    let at = generator.at();
    match generator.rng.below(100) {
        0..30 => generator.get(at),
        30..75 => generator.put(at, true),
        75..80 => generator.put(at, false),
        80..85 => generator.delete(at),
        _ => {
            let mut items = Vec::new();
            let mut observed = Vec::new();
            for at in 0..generator.keys.len() {
                let known = generator.known.get(&at).cloned();
                let deletes = known.is_some() && generator.rng.chance(20);
                let known = known.unwrap_or_default();
                let value = (!deletes).then(|| generator.value());
                items.push(Item {
                    key: generator.keys[at].clone(),
                    value,
                    context: known.context,
                    expires_ms: None,
                    condition: None,
                });
                observed.push(known.observed);
            }
            Generated { operation: Operation::Batch { items }, context: None, observed }
        }
    }
}
