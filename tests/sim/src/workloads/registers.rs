//! A workload of random puts and gets in a last-write-wins keyspace.

use super::Generator;
use mks_logic::protocol::operation::Operation;

pub(super) fn generate(generator: &mut Generator<'_>) -> Operation {
    if generator.rng.chance(45) {
        return Operation::Get { key: generator.key() };
    }
    Operation::Put { key: generator.key(), value: generator.value() }
}
