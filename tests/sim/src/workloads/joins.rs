//! Puts and gets where every value stays. The first of several keys is deleted now and then, for good.

use super::Work;
use mks_logic::protocol::operation::Operation;

pub(super) fn invent(work: &mut Work<'_>) -> Operation {
    match work.dice.below(100) {
        0..45 => Operation::Get { key: work.key() },
        45..48 if work.keys.len() > 1 => Operation::Delete { key: work.keys[0].clone() },
        _ => Operation::Put { key: work.key(), value: work.value() },
    }
}
