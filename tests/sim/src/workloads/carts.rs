//! Shopping carts: clients read a key, and write it with the context of the read. Some writes have no context.

use super::{Invented, Work};

pub(super) fn invent(work: &mut Work<'_>) -> Invented {
    let at = work.at();
    match work.dice.below(100) {
        0..45 => work.get(at),
        45..80 => work.put(at, true),
        80..88 => work.put(at, false),
        _ => work.delete(at),
    }
}
