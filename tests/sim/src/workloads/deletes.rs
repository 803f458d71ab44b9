//! Puts, gets and many deletes, to check that deleted values stay deleted.

use super::Work;
use mks_logic::protocol::operation::Operation;

pub(super) fn invent(work: &mut Work<'_>) -> Operation {
    match work.dice.below(100) {
        0..45 => Operation::Get { key: work.key() },
        45..75 => Operation::Put { key: work.key(), value: work.value() },
        _ => Operation::Delete { key: work.key() },
    }
}
