//! Operations on a set CRDT. Each element is added once. Clients remove elements that they have read or added.

use super::{Invented, Kind, Work};
use crate::history::Saw;
use mks_logic::protocol::operation::Operation;

pub(super) fn invent(work: &mut Work<'_>) -> Invented {
    let at = work.at();
    let key = work.keys[at].clone();
    let seen: Vec<u64> = work.known.get(&at).map(|known| known.saw.iter().copied().collect()).unwrap_or_default();
    match work.dice.below(100) {
        0..35 => Kind::Additions.look(key).into(),
        35..55 if !seen.is_empty() => {
            let element = work.dice.pick(&seen);
            let operation = [b"-", &element.to_be_bytes()[..]].concat().into();
            let operation = Operation::Apply { key, operation };
            Invented { operation, context: None, saw: vec![Saw::from([element])] }
        }
        _ => Kind::Additions.write(key, work.value()).into(),
    }
}
