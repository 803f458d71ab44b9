//! Merges concurrent versions of a shopping cart. Each line is `EDITS QUANTITY ITEM`.
//!
//! Of each item, the line with the most edits stays. A removed item keeps its line with the quantity 0, so a device
//! that has not touched the item can't bring it back.

use mks_guest_sdk::Random;
use mks_guest_sdk::values::{Moment, Outcome, Siblings, ValueResolver};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Plugin;

impl ValueResolver for Plugin {
    const NAME: &'static str = "cart";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const WHEN: Moment = Moment::AtRead;

    fn by_value(siblings: &Siblings<'_>) -> Outcome {
        merge((0..siblings.len()).map(|row| siblings.value(row))).map_or(Outcome::KeepAll, Outcome::Merged)
    }

    /// Carts for the check of the merge laws.
    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        Some(format!("{} {} item {}\n", random.below(3), random.below(3), random.below(3)).into_bytes())
    }
}

/// Returns `None` if a value is not a cart.
fn merge(values: impl Iterator<Item = Vec<u8>>) -> Option<Vec<u8>> {
    let mut cart = BTreeMap::<String, (u64, i64)>::new();
    for value in values {
        for line in String::from_utf8(value).ok()?.lines() {
            let (edits, rest) = line.split_once(' ')?;
            let (quantity, item) = rest.split_once(' ')?;
            let edit = (edits.parse().ok()?, quantity.parse().ok()?);
            cart.entry(item.to_owned()).and_modify(|kept| *kept = edit.max(*kept)).or_insert(edit);
        }
    }
    Some(
        cart.iter().flat_map(|(item, (edits, quantity))| format!("{edits} {quantity} {item}\n").into_bytes()).collect(),
    )
}

mks_guest_sdk::export_value_resolver!(Plugin);
