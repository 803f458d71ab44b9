//! Shopping carts: clients read a key, and write it with the context of the read. Some writes have no context.

use super::{Generated, Generator};

pub(super) fn generate(generator: &mut Generator<'_>) -> Generated {
    let at = generator.at();
    match generator.rng.below(100) {
        0..45 => generator.get(at),
        45..80 => generator.put(at, true),
        80..88 => generator.put(at, false),
        _ => generator.delete(at),
    }
}
