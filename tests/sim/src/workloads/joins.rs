//! Puts and gets in a keyspace whose owners merge all values. If there are several keys, the first key is sometimes
//! deleted, which is permanent.

use super::Work;
use mks_logic::protocol::operation::Operation;

pub(super) fn invent(work: &mut Work<'_>) -> Operation {
    match work.dice.below(100) {
        0..45 => Operation::Get { key: work.key() },
        45..48 if work.keys.len() > 1 => Operation::Delete { key: work.keys[0].clone() },
        _ => Operation::Put { key: work.key(), value: work.value() },
    }
}
