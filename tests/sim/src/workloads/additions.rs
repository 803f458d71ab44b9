//! A workload of operations on a set CRDT. Each element is added once. Clients remove elements that they have read or
//! added.

use super::{Generated, Generator, Workload};
use crate::history::Observed;
use mks_logic::protocol::operation::Operation;

pub(super) fn generate(generator: &mut Generator<'_>) -> Generated {
    let at = generator.at();
    let key = generator.keys[at].clone();
    let seen: Vec<u64> =
        generator.known.get(&at).map(|known| known.observed.iter().copied().collect()).unwrap_or_default();
    match generator.rng.below(100) {
        0..35 => Workload::Additions.read(key).into(),
        35..55 if !seen.is_empty() => {
            let element = generator.rng.pick(&seen);
            let operation = [b"-", &element.to_be_bytes()[..]].concat().into();
            let operation = Operation::Apply { key, operation };
            Generated { operation, context: None, observed: vec![Observed::from([element])] }
        }
        _ => Workload::Additions.write(key, generator.value()).into(),
    }
}
