//! What a set remembers of its expired values, so that removals also hold if a renewal brings such a value back.

use crate::Dot;
use crate::observed::Observed;
use mks_guest_sdk::codec::{Malformed, Reader, Writer};
use std::collections::{BTreeMap, BTreeSet};

/// For each expired value, by the time at which a write found it expired and by the dots that it had seen: the hashes
/// of its elements that nobody has removed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Expired(BTreeMap<(u64, Observed), BTreeSet<u64>>);

/// FNV-1a. The hash is part of the stored format.
fn hash(element: &str) -> u64 {
    element.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

impl Expired {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add<'a>(&mut self, now: u64, observed: Observed, elements: impl Iterator<Item = &'a String>) {
        if observed != Observed::default() {
            self.join(Self(BTreeMap::from([((now, observed), elements.map(|element| hash(element)).collect())])));
        }
    }

    /// Whether an expired value has seen the add `dot` of `element`, and the element was removed from it.
    pub(crate) fn has_removed(&self, element: &str, dot: &Dot) -> bool {
        self.0.iter().any(|((_, observed), left)| observed.contains(dot) && !left.contains(&hash(element)))
    }

    /// The delta that removes `element` from all expired values.
    pub(crate) fn without(&self, element: &str) -> Self {
        let removed = hash(element);
        let changed = self.0.iter().filter(|(_, left)| left.contains(&removed));
        Self(changed.map(|(value, left)| (value.clone(), left - &BTreeSet::from([removed]))).collect())
    }

    /// The delta that removes all elements from all expired values.
    pub(crate) fn cleared(&self) -> Self {
        Self(self.0.keys().map(|value| (value.clone(), BTreeSet::new())).collect())
    }

    pub(crate) fn forget(&mut self, stable: u64) {
        self.0.retain(|(time, _), _| *time > stable);
    }

    pub(crate) fn join(&mut self, other: Self) {
        for (value, theirs) in other.0 {
            self.0.entry(value).and_modify(|left| left.retain(|hash| theirs.contains(hash))).or_insert(theirs);
        }
    }

    pub(crate) fn write(&self, out: &mut Writer) {
        for ((time, observed), left) in &self.0 {
            observed.write(out.number(*time));
            left.iter().copied().fold(out.number(left.len() as u64), Writer::number);
        }
    }

    /// Reads to the end of the state.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut expired = BTreeMap::new();
        while !reader.is_at_end() {
            let value = (reader.number()?, Observed::read(reader)?);
            expired.insert(value, (0..reader.number()?).map(|_| reader.number()).collect::<Result<_, _>>()?);
        }
        Ok(Self(expired))
    }
}
