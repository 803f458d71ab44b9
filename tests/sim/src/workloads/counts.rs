//! A workload that increments and reads a mock counter CRDT. A read lists every increment that the counter contains.

use super::{Generated, Generator, Workload};

pub(super) fn generate(generator: &mut Generator<'_>) -> Generated {
    let key = generator.key();
    if generator.rng.chance(35) {
        return Workload::Counts.read(key).into();
    }
    Workload::Counts.write(key, generator.value()).into()
}
