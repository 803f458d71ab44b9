//! An observed-remove set (OR-Set) of strings, in which an add wins over a concurrent remove.
//!
//! The operations are `add X`, `remove X` and `clear`. The empty query returns a JSON array. The query `contains X`
//! returns `true` or `false`, and `count` returns the number of elements.
//!
//! Each add has a unique dot. A state stores the dots of its current elements, and a compressed set of all dots that it
//! has seen. A dot that was seen but belongs to no element was removed, so removed elements need no tombstones.
//!
//! See Bieniusa et al., "An optimized conflict-free replicated set", 2012.

use mks_guest_sdk::Random;
use mks_guest_sdk::codec::{Malformed, Reader, Writer, push_json};
use mks_guest_sdk::data_type::{Actor, Change, Context, DataType, State, Trimming, command};
use std::collections::{BTreeMap, BTreeSet};

mod observed;

use observed::Observed;

/// The unique id of an add: its actor and the counter of the update.
type Dot = (Actor, u64);

/// The state of an OR-Set: each element with the dots of its live adds, and all dots seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Set {
    elements: BTreeMap<String, BTreeSet<Dot>>,
    observed: Observed,
}

impl State for Set {
    fn join(&mut self, other: Self) {
        let Self { elements: theirs, observed } = other;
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
    }

    fn write(&self, out: &mut Writer) {
        self.observed.write(out);
        for (element, dots) in &self.elements {
            out.bytes(element.as_bytes()).number(dots.len() as u64);
            for ((node, incarnation), counter) in dots {
                out.number(*node).number(*incarnation).number(*counter);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let observed = Observed::read(reader)?;
        let mut elements = BTreeMap::new();
        let mut seen = BTreeSet::new();
        while !reader.is_at_end() {
            let element = reader.text()?.to_owned();
            let mut dots = BTreeSet::new();
            for _ in 0..reader.number()? {
                let dot = ((reader.number()?, reader.number()?), reader.number()?);
                if !observed.contains(&dot) || !seen.insert(dot) {
                    return Err(Malformed("a dot that was not seen, or that belongs to two elements"));
                }
                dots.insert(dot);
            }
            if dots.is_empty() {
                return Err(Malformed("an element without a dot"));
            }
            elements.insert(element, dots);
        }
        Ok(Self { elements, observed })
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
        let remove = |delta: &mut Set, dots: &BTreeSet<Dot>| dots.iter().for_each(|dot| delta.observed.add(*dot));
        match (word, element) {
            ("add" | "remove", "") => return Err(format!("write `{word} X`: an element has at least one character")),
            ("add", element) => {
                // The new dot supersedes the element's older dots, so remove them.
                state.elements.get(element).into_iter().for_each(|dots| remove(&mut delta, dots));
                delta.observed.add_after(context.actor(), state.observed.last(context.actor()), context.counter);
                delta.elements.insert(element.into(), BTreeSet::from([(context.actor(), context.counter)]));
            }
            ("remove", element) => state.elements.get(element).into_iter().for_each(|dots| remove(&mut delta, dots)),
            ("clear", "") => state.elements.values().for_each(|dots| remove(&mut delta, dots)),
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

mks_guest_sdk::export_data_type!(OrSet);
mks_guest_sdk::export_trimming!(OrSet);

#[cfg(test)]
mod tests {
    use super::OrSet;
    use mks_guest_sdk::testing::{Replica, assert_data_type, assert_trimming_data_type};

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
        assert_trimming_data_type::<OrSet>();
    }
}
