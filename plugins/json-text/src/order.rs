//! Compares JSON values by meaning, whatever their spelling.

use crate::document::{Document, Kind, Position, Value};
use crate::number::Number;
use std::cmp::Ordering;

/// Values of different types are ordered by their [`Kind`]. Numbers compare by value, and strings by their UTF-8. The
/// order of an object's members has no effect.
///
/// A comparison recurses as deep as the flatter of its two values.
impl Ord for Value<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.kind().cmp(&other.kind()).then_with(|| match self.kind() {
            Kind::Null | Kind::Boolean => self.text().cmp(other.text()),
            Kind::Number => self.as_number().cmp(&other.as_number()),
            Kind::String => self.characters().cmp(&other.characters()),
            Kind::Array => self.items().cmp(other.items()),
            Kind::Object => sorted_members(*self).cmp(&sorted_members(*other)),
        })
    }
}

impl PartialOrd for Value<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value<'_> {}

/// Sorts values of one document. Equal ones stay in the order of the text.
fn sort(values: &mut [Value<'_>]) {
    values.sort_unstable_by(|a, b| a.cmp(b).then(a.position().cmp(&b.position())));
}

/// Returns each name of an object, followed by its last value.
fn sorted_members(object: Value<'_>) -> Vec<Value<'_>> {
    let mut names: Vec<_> = object.names().collect();
    sort(&mut names);
    names.chunk_by(Value::eq).filter_map(<[_]>::last).flat_map(|name| [*name, name.value_of_name()]).collect()
}

/// Returns a hash that is the same for equal values, if none of their objects repeats a name.
fn fingerprint(value: Value<'_>) -> u64 {
    let mix = |hash: u64, part: u64| (hash.rotate_left(23) ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let seed = value.kind() as u64 + 1;
    match value.kind() {
        Kind::Null | Kind::Boolean => mix(seed, value.text().len() as u64),
        Kind::Number => value.as_number().into_iter().flat_map(Number::parts).fold(seed, mix),
        Kind::String => value.characters().bytes().map(u64::from).fold(seed, mix),
        Kind::Array => value.items().map(fingerprint).fold(seed, mix),
        Kind::Object => {
            let member = |name| mix(fingerprint(name), fingerprint(name.value_of_name()));
            value.names().map(member).fold(seed, u64::wrapping_add)
        }
    }
}

/// Returns the first of `values` that equals an earlier one. They lie in one document, which repeats no name in them.
///
/// It recurses as deep as the values are.
#[must_use]
pub fn first_repeated<'a>(values: impl Iterator<Item = Value<'a>>) -> Option<Value<'a>> {
    first_repeated_in(&mut values.map(|value| (fingerprint(value), value)).collect::<Vec<_>>())
}

/// Compares the fingerprints first. Each comparison of two objects would sort their members.
fn first_repeated_in<'a>(hashed: &mut [(u64, Value<'a>)]) -> Option<Value<'a>> {
    hashed.sort_unstable_by(|a, b| a.cmp(b).then(a.1.position().cmp(&b.1.position())));
    hashed.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[1].1).min_by_key(|value| value.position())
}

impl Document<'_> {
    /// Returns a name that its object has twice.
    #[must_use]
    pub fn repeated_name(&self) -> Option<Value<'_>> {
        let mut names = Vec::with_capacity(32);
        self.values().filter(|value| value.kind() == Kind::Object).find_map(|object| {
            names.clear();
            names.extend(object.names().map(|name| (fingerprint(name), name)));
            first_repeated_in(&mut names)
        })
    }
}

/// The items of an array, sorted for lookups.
#[derive(Debug)]
pub struct Set(Vec<Position>);

impl Set {
    /// Returns `None` if `array` is no array.
    #[must_use]
    pub fn new(array: Value<'_>) -> Option<Self> {
        let mut items: Vec<_> = array.items().collect();
        sort(&mut items);
        (array.kind() == Kind::Array).then(|| Self(items.into_iter().map(Value::position).collect()))
    }

    /// Whether an item equals `value`. `source` is the document of the array.
    #[must_use]
    pub fn contains(&self, source: &Document<'_>, value: Value<'_>) -> bool {
        self.0.binary_search_by(|item| source.at(*item).cmp(&value)).is_ok()
    }
}
