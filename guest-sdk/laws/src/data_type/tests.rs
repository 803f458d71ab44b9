//! Tests that the checker passes correct data types, and catches typical mistakes.

use super::*;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

/// A test data type with text states, defined by an update closure and a merge closure.
struct By<U, M>(U, M);

impl<U, M> DataType for By<U, M>
where
    U: Fn(&Update<'_>) -> String,
    M: Fn(&str, &str) -> String,
{
    fn update(&self, _: Life, update: &Update<'_>) -> CallResult<Effect> {
        Ok(Ok(Effect { state: (self.0)(update).into_bytes(), delta: None, reply: None }))
    }
    fn merge(&self, _: Life, states: &[&[u8]]) -> CallResult<Vec<u8>> {
        let mut states = states.iter().map(|state| text(state).to_owned());
        let first = states.next().unwrap_or_default();
        Ok(Ok(states.fold(first, |a, b| (self.1)(&a, &b)).into_bytes()))
    }
    fn query(&self, _: Life, state: &[u8], _: &[u8]) -> CallResult<Vec<u8>> {
        Ok(Ok(state.to_vec()))
    }
    fn validate(&self, _: Life, state: &[u8]) -> CallResult<()> {
        Ok(std::str::from_utf8(state).map(drop).map_err(|error| error.to_string()))
    }
    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(Some((seed % 5).to_string().into_bytes()))
    }
}

fn text(state: &[u8]) -> &str {
    std::str::from_utf8(state).unwrap_or_default()
}

fn number(state: &str) -> u64 {
    state.parse().unwrap_or(0)
}

fn old<'a>(update: &Update<'a>) -> &'a str {
    update.state.map_or("", text)
}

/// Checks a faulty data type, and returns the law (such as commutativity) that it violates. Asserts that the
/// counterexample is short, and that the reported random seed reproduces the violation.
fn law(update: impl Fn(&Update<'_>) -> String, merge: impl Fn(&str, &str) -> String) -> Law {
    let by = By(update, merge);
    let broken = check_data_type(&by, &Options::default()).expect_err("it breaks a law");
    assert!(broken.history.lines().count() <= 6, "{broken}");
    let again = check_data_type(&by, &Options { seed: broken.seed, cases: 1, until: None });
    assert!(again.is_err(), "the seed {} does not reproduce the violation", broken.seed);
    broken.law
}

/// Parses the state of a grow-only counter: comma-separated `node:count` pairs.
fn counts(state: &str) -> BTreeMap<u64, u64> {
    let pair = |pair: &str| pair.split_once(':').map(|(node, count)| (number(node), number(count)));
    state.split(',').filter_map(pair).collect()
}

fn written(counts: &BTreeMap<u64, u64>) -> String {
    counts.iter().map(|(node, count)| format!("{node}:{count}")).collect::<Vec<_>>().join(",")
}

fn joined(a: &str, b: &str) -> String {
    let mut counts = counts(a);
    for (node, count) in self::counts(b) {
        let held = counts.entry(node).or_default();
        *held = count.max(*held);
    }
    written(&counts)
}

fn counted(update: &Update<'_>) -> String {
    let mut counts = counts(old(update));
    *counts.entry(update.node).or_default() += number(text(update.op));
    written(&counts)
}

#[test]
fn a_counter_with_an_entry_per_node_satisfies_the_laws() {
    struct Counter;
    impl DataType for Counter {
        fn update(&self, _: Life, update: &Update<'_>) -> CallResult<Effect> {
            let delta = counts(&counted(update)).remove(&update.node).map(|n| format!("{}:{n}", update.node));
            let delta = delta.map(String::into_bytes);
            Ok(Ok(Effect { state: counted(update).into_bytes(), delta, reply: None }))
        }
        fn merge(&self, life: Life, states: &[&[u8]]) -> CallResult<Vec<u8>> {
            By(counted, joined).merge(life, states)
        }
        fn query(&self, _: Life, state: &[u8], _: &[u8]) -> CallResult<Vec<u8>> {
            Ok(Ok(counts(text(state)).values().sum::<u64>().to_string().into_bytes()))
        }
        fn validate(&self, _: Life, state: &[u8]) -> CallResult<()> {
            let sound = written(&counts(text(state))).as_bytes() == state;
            Ok(if sound { Ok(()) } else { Err("no counter".into()) })
        }
        fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(Some((seed % 5).to_string().into_bytes()))
        }
    }
    let passed = check_data_type(&Counter, &Options::default()).unwrap_or_else(|broken| panic!("{broken}"));
    assert!(passed.writes > 1_000 && passed.refused == 0, "{passed:?}");
}

#[test]
fn a_check_stops_at_its_deadline() {
    let late = Options { until: Some(std::time::Instant::now()), ..Options::default() };
    assert_eq!(check_data_type(&By(counted, joined), &late), Ok(Passed::default()));
}

#[test]
fn a_counter_that_merges_by_addition_is_caught() {
    let add = |a: &str, b: &str| (number(a) + number(b)).to_string();
    assert!(matches!(
        law(|u| (number(old(u)) + number(text(u.op))).to_string(), add),
        Law::Inflation | Law::Repetition
    ));
}

#[test]
fn a_merge_that_prefers_the_local_state_is_caught() {
    assert!(matches!(law(|u| text(u.op).to_owned(), |a, _| a.to_owned()), Law::Inflation | Law::Order));
    assert_eq!(
        law(|u| format!("{}{}", old(u), text(u.op)), |a, b| if b.starts_with(a) { b } else { a }.to_owned()),
        Law::Order
    );
}

#[test]
fn concatenation_is_caught() {
    assert!(matches!(law(|u| text(u.op).to_owned(), |a, b| format!("{a}{b}")), Law::Inflation | Law::Repetition));
}

#[test]
fn a_removal_without_a_tombstone_is_caught() {
    let letters = |a: &str, b: &str| {
        let set: std::collections::BTreeSet<char> = a.chars().chain(b.chars()).collect();
        set.into_iter().collect::<String>()
    };
    let toggle = |u: &Update<'_>| {
        let (state, op) = (old(u), text(u.op));
        if state.contains(op) { state.replace(op, "") } else { letters(state, op) }
    };
    assert_eq!(law(toggle, letters), Law::Inflation);
}

#[test]
fn dependence_on_hash_map_order_is_caught() {
    // Each hash map has a key of its own, which decides its order. A counter keeps this test repeatable.
    static MAPS: AtomicU64 = AtomicU64::new(0);
    let merge = |a: &str, b: &str| {
        let key = MAPS.fetch_add(1, Ordering::Relaxed);
        let mut letters: Vec<char> = a.chars().chain(b.chars()).collect();
        letters.sort_by_key(|letter| BuildHasherDefault::<DefaultHasher>::default().hash_one((key, *letter)));
        letters.dedup();
        letters.into_iter().collect::<String>()
    };
    let law = law(move |u| merge(old(u), text(u.op)), merge);
    assert!(
        matches!(law, Law::Function | Law::Memory | Law::Inflation | Law::Repetition | Law::Order | Law::Delta),
        "{law}"
    );
}

#[test]
fn unbounded_state_growth_is_caught() {
    let longer = |a: &str, b: &str| if a.len() >= b.len() { a.to_owned() } else { b.to_owned() };
    assert_eq!(law(|u| format!("{}{}", old(u), "x".repeat(20_000)), longer), Law::Growth);
}
