//! A stock of items that never falls below zero, for linearizable keyspaces.
//!
//! The operations are `add`, `add N`, `take` and `take N`. Each replies with the number of items that are left, and the
//! empty query returns the same number. A `take` of more items than are left is refused.
//!
//! The rule holds only if each operation sees all earlier ones, so nodes run the operations only in linearizable
//! keyspaces. Earlier releases ran them in any keyspace, where two nodes could each sell the last item. The state keeps
//! totals per node, so such a stock has lost no sale, and shows a negative number.

use mks_guest_sdk::Random;
use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use mks_guest_sdk::data_type::{Actor, Change, Context, DataType, State, command};
use std::collections::BTreeMap;

/// The items that each actor has added and taken. Actors with two zero totals are omitted, so that the encoding is
/// canonical.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals(BTreeMap<Actor, (u64, u64)>);

impl Totals {
    /// The number of items in stock.
    fn left(&self) -> i128 {
        self.0.values().map(|(added, taken)| i128::from(*added) - i128::from(*taken)).sum()
    }
}

impl State for Totals {
    fn join(&mut self, other: Self) {
        for (actor, (added, taken)) in other.0 {
            let held = self.0.entry(actor).or_default();
            *held = (added.max(held.0), taken.max(held.1));
        }
    }

    fn write(&self, out: &mut Writer) {
        for ((node, incarnation), (added, taken)) in &self.0 {
            out.number(*node).number(*incarnation).number(*added).number(*taken);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut totals = BTreeMap::new();
        while !reader.is_at_end() {
            let actor = (reader.number()?, reader.number()?);
            let total = (reader.number()?, reader.number()?);
            if total == (0, 0) {
                return Err(Malformed("totals of nothing"));
            }
            totals.insert(actor, total);
        }
        Ok(Self(totals))
    }
}

/// The `stock` data type: a number of items, of which a client can take only those that are left.
#[derive(Debug)]
pub struct Stock;

impl DataType for Stock {
    const NAME: &'static str = "stock";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Totals;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, state: &Totals, op: &[u8]) -> Result<Change<Totals>, String> {
        let (word, count) = command(op)?;
        let (added, taken) = state.0.get(&context.actor()).copied().unwrap_or_default();
        let left = state.left();
        let (total, left) = match word {
            "add" => {
                let count = parse(count)?;
                (added.checked_add(count).map(|added| (added, taken)), left + i128::from(count))
            }
            "take" => {
                let count = parse(count)?;
                if i128::from(count) > left {
                    return Err(format!("can't take {count}: {left} left"));
                }
                (taken.checked_add(count).map(|taken| (added, taken)), left - i128::from(count))
            }
            other => return Err(format!("a stock knows `add`, `add N`, `take` and `take N`, not `{other}`")),
        };
        let total = total.ok_or("one node's part of this stock would go beyond 2^64 - 1")?;
        let delta = Totals((total != (0, 0)).then_some((context.actor(), total)).into_iter().collect());
        Ok(Change { delta, reply: Some(left.to_string().into_bytes()) })
    }

    fn query(state: &Totals, question: &[u8]) -> Result<Vec<u8>, String> {
        match command(question)? {
            ("", "") => Ok(state.left().to_string().into_bytes()),
            (other, _) => Err(format!("a stock answers the empty question, not `{other}`")),
        }
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        let word = random.pick(&["add", "add", "take"]).copied()?;
        Some(format!("{word} {}", random.below(10)).into_bytes())
    }
}

/// Parses the number of items of an operation. Without a number, it is one item.
fn parse(count: &str) -> Result<u64, String> {
    match count.trim() {
        "" => Ok(1),
        count => count.parse().map_err(|_| format!("`{count}` is no number from 0 to 2^64 - 1")),
    }
}

mks_guest_sdk::export_data_type!(Stock);

#[cfg(test)]
mod tests {
    use super::Stock;
    use mks_guest_sdk::testing::{Replica, assert_data_type};

    #[test]
    fn only_the_items_that_are_left_can_be_taken() {
        let mut stock = Replica::<Stock>::new(1);
        assert_eq!(stock.apply("take"), Err("can't take 1: 0 left".into()));
        assert_eq!(stock.apply("add 3"), Ok(Some("3".into())));
        assert_eq!(stock.apply("take"), Ok(Some("2".into())));
        assert_eq!(stock.apply("take 3"), Err("can't take 3: 2 left".into()));
        assert_eq!(stock.apply("take 2"), Ok(Some("0".into())));
        assert_eq!(stock.query(""), Ok("0".into()));
    }

    #[test]
    fn a_node_can_take_what_another_has_added() {
        let (mut a, mut b) = (Replica::<Stock>::new(1), Replica::<Stock>::new(2));
        a.apply("add 2").expect("added");
        b.merge(&a);
        assert_eq!(b.apply("take 2"), Ok(Some("0".into())));
        a.merge(&b);
        assert!(a.apply("take").is_err());
    }

    #[test]
    fn concurrent_sales_of_the_last_item_show_as_a_negative_stock() {
        let (mut a, mut b) = (Replica::<Stock>::new(1), Replica::<Stock>::new(2));
        a.apply("add").expect("added");
        b.merge(&a);
        a.apply("take").expect("taken");
        b.apply("take").expect("taken");
        a.merge(&b);
        assert_eq!(a.query(""), Ok("-1".into()));
    }

    #[test]
    fn other_operations_and_overflows_are_refused() {
        let mut stock = Replica::<Stock>::new(1);
        stock.apply(format!("add {}", u64::MAX)).expect("the maximum fits");
        for op in ["", "sub 1", "add -1", "take -1", "take x", "add"] {
            assert!(stock.apply(op).is_err(), "{op}");
        }
        assert_eq!(stock.query(""), Ok(u64::MAX.to_string()));
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_data_type::<Stock>();
    }
}
