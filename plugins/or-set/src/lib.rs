//! An observed-remove set (OR-Set) of strings, in which an add wins over a concurrent remove.
//!
//! The operations are `add X`, `remove X` and `clear`. The empty query returns a JSON array. The query `contains X`
//! returns `true` or `false`, and `count` returns the number of elements.
//!
//! Each add has a unique dot. A state stores the dots of its current elements, and a compressed set of all dots that it
//! has seen. A dot that was seen but belongs to no element was removed, so removed elements need no tombstones. The
//! elements of an import share one dot.
//!
//! See Bieniusa et al., "An optimized conflict-free replicated set", 2012.

use mks_guest_sdk::Random;
use mks_guest_sdk::codec::{Malformed, Reader, Writer, push_json};
use mks_guest_sdk::data_type::{Actor, Change, Context, DataType, Removals, State, Trimming, command};
use std::collections::{BTreeMap, BTreeSet};

mod observed;
mod expired;

use expired::Expired;
use observed::Observed;

/// The unique id of an add: its actor and the counter of the update.
type Dot = (Actor, u64);

/// The state of an OR-Set: each element with the dots of its live adds, and all dots seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Set {
    elements: BTreeMap<String, BTreeSet<Dot>>,
    observed: Observed,
    expired: Expired,
}

impl Set {
    /// The delta that removes the adds of `element`.
    fn without(&self, element: &str) -> Self {
        let mut delta = Self::default();
        let Some(removed) = self.elements.get(element) else { return delta };
        removed.iter().for_each(|dot| delta.observed.add(*dot));
        // A join would also drop the other elements of an import, unless the delta has them.
        for (other, dots) in
            self.elements.iter().filter(|(other, dots)| *other != element && !dots.is_disjoint(removed))
        {
            delta.elements.insert(other.clone(), dots & removed);
        }
        delta
    }

    fn drop_removed_while_expired(&mut self) {
        if !self.expired.is_empty() {
            self.elements.retain(|element, dots| {
                dots.retain(|dot| !self.expired.has_removed(element, dot));
                !dots.is_empty()
            });
        }
    }
}

impl State for Set {
    fn join(&mut self, other: Self) {
        let Self { elements: theirs, observed, expired } = other;
        let nothing = BTreeSet::new();
        self.elements.retain(|element, dots| {
            let held = theirs.get(element).unwrap_or(&nothing);
            dots.retain(|dot| held.contains(dot) || !observed.contains(dot));
            !dots.is_empty()
        });
        for (element, dots) in theirs {
            let missing: Vec<Dot> = dots.into_iter().filter(|dot| !self.observed.contains(dot)).collect();
            if !missing.is_empty() {
                self.elements.entry(element).or_default().extend(missing);
            }
        }
        self.observed.join(observed);
        self.expired.join(expired);
        self.drop_removed_while_expired();
    }

    fn write(&self, out: &mut Writer) {
        self.observed.write(out);
        for (element, dots) in &self.elements {
            out.bytes(element.as_bytes()).number(dots.len() as u64);
            for ((node, incarnation), counter) in dots {
                out.number(*node).number(*incarnation).number(*counter);
            }
        }
        if !self.expired.is_empty() {
            // An empty element without dots ends the elements.
            self.expired.write(out.bytes(b"").number(0));
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let observed = Observed::read(reader)?;
        let mut elements = BTreeMap::new();
        let mut expired = Expired::default();
        while !reader.is_at_end() {
            let element = reader.text()?.to_owned();
            let mut dots = BTreeSet::new();
            for _ in 0..reader.number()? {
                let dot = ((reader.number()?, reader.number()?), reader.number()?);
                if !observed.contains(&dot) {
                    return Err(Malformed("a dot that was not seen"));
                }
                dots.insert(dot);
            }
            if !dots.is_empty() {
                elements.insert(element, dots);
            } else if element.is_empty() {
                expired = Expired::read(reader)?;
            } else {
                return Err(Malformed("an element without a dot"));
            }
        }
        let mut set = Self { elements, observed, expired };
        set.drop_removed_while_expired();
        Ok(set)
    }
}

/// The `or-set` data type: a set of strings in which an add wins over a concurrent remove.
#[derive(Debug)]
pub struct OrSet;

impl DataType for OrSet {
    const NAME: &'static str = "or-set";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Set;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, state: &Set, op: &[u8]) -> Result<Change<Set>, String> {
        let (word, element) = command(op)?;
        let mut delta = Set::default();
        match (word, element) {
            ("add" | "remove", "") => return Err(format!("write `{word} X`: an element has at least one character")),
            ("add", element) => {
                // The new dot supersedes the element's older dots, so remove them.
                delta = state.without(element);
                delta.observed.add_after(context.actor(), state.observed.last(context.actor()), context.counter);
                delta.elements.insert(element.into(), BTreeSet::from([(context.actor(), context.counter)]));
            }
            ("remove", element) => delta = Set { expired: state.expired.without(element), ..state.without(element) },
            ("clear", "") => {
                state.elements.values().flatten().for_each(|dot| delta.observed.add(*dot));
                delta.expired = state.expired.cleared();
            }
            (other, _) => return Err(format!("an or-set knows `add X`, `remove X` and `clear`, not `{other}`")),
        }
        Ok(Change::silent(delta))
    }

    fn query(state: &Set, question: &[u8]) -> Result<Vec<u8>, String> {
        let answer = match command(question)? {
            ("", "") => {
                let mut json = String::from("[");
                for element in state.elements.keys() {
                    json.push_str(if json.len() > 1 { "," } else { "" });
                    push_json(&mut json, element);
                }
                json.push(']');
                json
            }
            ("contains", element) => state.elements.contains_key(element).to_string(),
            ("count", "") => state.elements.len().to_string(),
            (other, _) => {
                return Err(format!("an or-set answers the empty question, `contains X` and `count`, not `{other}`"));
            }
        };
        Ok(answer.into_bytes())
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        let element = random.pick(&["a", "b", "c"]).copied()?;
        let op = match random.below(12) {
            0 => "clear".to_owned(),
            1..=4 => format!("remove {element}"),
            _ => format!("add {element}"),
        };
        Some(op.into_bytes())
    }
}

impl Trimming for OrSet {
    fn drop_before(state: &mut Set, cutoff: u64) {
        state.elements.retain(|_, dots| {
            dots.retain(|(_, counter)| *counter >= cutoff);
            !dots.is_empty()
        });
    }
}

impl Removals for OrSet {
    fn expire(Set { elements, observed, mut expired }: Set, now: u64) -> Set {
        expired.add(now, observed, elements.keys());
        Set { expired, ..Set::default() }
    }

    fn restate(Set { mut elements, .. }: Set, context: &Context) -> Result<Set, String> {
        let dot = (context.actor(), context.counter);
        elements.values_mut().for_each(|dots| *dots = BTreeSet::from([dot]));
        let mut set = Set { elements, ..Set::default() };
        set.observed.add(dot);
        Ok(set)
    }

    fn forget(state: &mut Set, stable: u64) {
        state.expired.forget(stable);
    }
}

mks_guest_sdk::export_data_type!(OrSet);
mks_guest_sdk::export_removals!(OrSet);
mks_guest_sdk::export_trimming!(OrSet);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::data_type::{decode, encode};
    use mks_guest_sdk::testing::{Replica, assert_data_type, assert_trimming_and_removals};

    const fn at(node: u64, now: u64) -> Context {
        Context { node, incarnation: 1, counter: now, now }
    }

    fn after(mut set: Set, node: u64, now: u64, op: &str) -> Set {
        set.join(OrSet::update(&at(node, now), &set, op.as_bytes()).expect("applied").delta);
        set
    }

    fn members(states: &[&Set]) -> Vec<String> {
        let mut joined = Set::default();
        states.iter().for_each(|state| joined.join(Set::clone(state)));
        joined.elements.into_keys().collect()
    }

    fn two() -> Set {
        after(after(Set::default(), 1, 1, "add a"), 1, 2, "add b")
    }

    #[test]
    fn removals_before_and_after_an_expiry_hold_against_a_renewal() {
        let renewed = after(two(), 2, 3, "add c");
        let mut next = OrSet::expire(after(two(), 1, 4, "remove a"), 5);
        assert_eq!(members(&[&next, &renewed]), ["b", "c"]);
        next = after(OrSet::expire(next, 6), 3, 7, "remove b");
        assert_eq!(members(&[&next, &renewed]), ["c"]);
        OrSet::forget(&mut next, 5);
        assert_eq!(next, Set::default());
    }

    #[test]
    fn the_elements_of_an_import_are_removed_one_by_one() {
        let imported = OrSet::restate(after(two(), 1, 3, "add c"), &at(2, 9)).expect("restated");
        let (one, other) = (after(imported.clone(), 3, 10, "remove a"), after(imported.clone(), 4, 10, "add b"));
        assert_eq!(members(&[&one]), ["b", "c"]);
        assert_eq!(members(&[&one, &other, &imported]), ["b", "c"]);
    }

    #[test]
    fn the_stored_forms_stay_readable() {
        const PLAIN: &[u8] = b"\x01\x01\x01\x01\x00\x02\x01a\x01\x01\x01\x01\x01b\x01\x01\x01\x02";
        const IMPORTED: &[u8] = b"\x01\x02\x01\x01\x09\x00\x01a\x01\x02\x01\x09\x01b\x01\x02\x01\x09";
        const EXPIRED: &[u8] = b"\0\0\0\x05\x01\x01\x01\x01\x00\x02\x01\x8c\xd9\x87\xb0\xc8\x89\xf7\xb1\xaf\x01";
        let imported = OrSet::restate(two(), &at(2, 9)).expect("restated");
        let expired = after(OrSet::expire(two(), 5), 2, 6, "remove b");
        for (bytes, set) in [(PLAIN, two()), (IMPORTED, imported), (EXPIRED, expired)] {
            assert_eq!(encode(&set), bytes);
            assert_eq!(decode(bytes), Ok(set));
        }
    }

    #[test]
    fn an_add_wins_over_a_concurrent_remove() {
        let (mut a, mut b) = (Replica::<OrSet>::new(1), Replica::<OrSet>::new(2));
        a.apply("add milk").expect("added");
        b.merge(&a);
        b.apply("remove milk").expect("removed");
        a.apply("add milk").expect("added again");
        a.merge(&b);
        b.merge(&a);
        assert_eq!((a.query(""), b.query("")), (Ok(r#"["milk"]"#.into()), Ok(r#"["milk"]"#.into())));
    }

    #[test]
    fn a_removed_element_does_not_reappear_after_a_merge() {
        let (mut a, mut b) = (Replica::<OrSet>::new(1), Replica::<OrSet>::new(2));
        a.apply("add milk").expect("added");
        a.apply("add red wine").expect("added");
        b.merge(&a);
        b.apply("remove milk").expect("removed");
        b.merge(&a);
        a.merge(&b);
        assert_eq!((a.query(""), a.query("count")), (Ok(r#"["red wine"]"#.into()), Ok("1".into())));
        assert_eq!((a.query("contains milk"), a.query("contains red wine")), (Ok("false".into()), Ok("true".into())));
        a.apply("clear").expect("cleared");
        assert_eq!(a.query(""), Ok("[]".into()));
    }

    #[test]
    fn the_state_stays_small_after_many_adds_and_removes() {
        let mut a = Replica::<OrSet>::new(1);
        for round in 0..2_000 {
            a.apply(format!("add {round}")).expect("added");
            a.apply(format!("remove {round}")).expect("removed");
        }
        assert!(a.state().expect("a state").len() < 16, "{:?}", a.state());
    }

    #[test]
    fn invalid_operations_are_rejected() {
        let mut a = Replica::<OrSet>::new(1);
        for op in ["", "add", "remove", "remove ", "toggle x", "clear all"] {
            assert!(a.apply(op).is_err(), "{op}");
        }
    }

    #[test]
    fn it_satisfies_the_laws() {
        assert_data_type::<OrSet>();
        assert_trimming_and_removals::<OrSet>();
    }
}
