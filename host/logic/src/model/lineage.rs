//! Decides which states of a data type (CRDT) are alive after deletes and expiry.
//!
//! A state contains all earlier operations on its key. So superseding a state is not enough to delete it: a concurrent
//! operation would bring the whole old value back. Instead, each state records when its value was *born*, and a delete
//! sets a *cutoff*. A state that was born before the cutoff is dead, whenever it arrives. Every later version of the
//! key inherits the cutoff.
//!
//! Sibling states expire together, because together they are one value.

use crate::model::id::Incarnation;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version};
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// Returns a key's cutoff at `wall_ms`: CRDT states created before it count as deleted.
///
/// This is the latest cutoff among `versions`, raised past the creation of any expired value. Otherwise a new value
/// could merge with the expired one and revive it.
#[must_use]
pub fn cutoff(versions: &[Version], wall_ms: u64) -> Hlc {
    let mut cutoff = versions.iter().map(|version| version.lineage.cutoff).max().unwrap_or_default();
    if !versions.iter().any(|version| version.is_expired(wall_ms)) {
        return cutoff;
    }
    let mut states: Vec<&Version> = born_since(versions, cutoff).collect();
    states.sort_by_key(|state| state.lineage.born);
    let mut end_ms = 0;
    for (i, state) in states.iter().enumerate().take_while(|(_, state)| state.is_expired(wall_ms)) {
        end_ms = state.expires_ms.max(end_ms);
        let is_new_value = |next: &&Version| next.lineage.born > state.lineage.born && next.lineage.born.ms() >= end_ms;
        if states.get(i + 1).is_none_or(is_new_value) {
            cutoff = state.lineage.born.next();
        }
    }
    cutoff
}

/// The CRDT states in `versions` that were created at or after `cutoff`. Tombstones are skipped.
pub fn born_since(versions: &[Version], cutoff: Hlc) -> impl Iterator<Item = &Version> + Clone {
    versions.iter().filter(move |version| !version.is_tombstone() && version.lineage.born >= cutoff)
}

/// Returns the versions that make up the key's value at `wall_ms`, without deleted or expired values. In a CRDT
/// keyspace, these are the CRDT states to merge.
///
/// In any other keyspace, the result is empty exactly if each version is a tombstone or has expired.
pub fn alive(versions: &[Version], wall_ms: u64) -> impl Iterator<Item = &Version> + Clone {
    born_since(versions, cutoff(versions, wall_ms))
}

/// Returns the expiry time of a CRDT value, in Unix milliseconds: the latest expiry among its sibling `states`. Zero
/// means never.
pub fn expires_ms<'a>(states: impl Iterator<Item = &'a Version>) -> u64 {
    let latest = states.map(|state| state.expires_ms.wrapping_sub(1)).max();
    // Zero means "never expires", so it must win the `max`. Subtracting 1 wrapped it to `u64::MAX`; adding 1 undoes
    // that.
    latest.map_or(0, |latest| latest.wrapping_add(1))
}

impl Lineage {
    /// Derives the actor id for updates of a CRDT value from the node's own actor id, `base`.
    ///
    /// A CRDT requires that an actor's state contains all earlier updates of that actor. A value that is deleted and
    /// created again would break this rule. So the id also depends on when the value was created and last deleted.
    #[must_use]
    pub fn actor(self, base: Incarnation) -> Incarnation {
        if self == Self::NONE {
            return base;
        }
        Incarnation(xxh3_64([base.0, self.born.0, self.cutoff.0].map(u64::to_le_bytes).as_flattened()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::version;
    use proptest::prelude::*;

    fn state(born_ms: u64, expires_ms: u64) -> Version {
        let lineage = Lineage { born: Hlc::from_ms(born_ms), cutoff: Hlc::ZERO };
        Version { lineage, expires_ms, ..version(1, born_ms, Hlc::from_ms(born_ms), Some("state")) }
    }

    fn tombstone(cutoff_ms: u64) -> Version {
        let lineage = Lineage { born: Hlc::ZERO, cutoff: Hlc::from_ms(cutoff_ms) };
        Version { lineage, ..version(2, cutoff_ms, Hlc::from_ms(cutoff_ms), None) }
    }

    fn born(versions: &[Version], wall_ms: u64) -> Vec<u64> {
        alive(versions, wall_ms).map(|state| state.lineage.born.ms()).collect()
    }

    #[test]
    fn a_delete_removes_the_states_that_were_born_before_it() {
        assert_eq!(born(&[state(0, 0), state(5, 0), tombstone(7), state(9, 0)], 10), [9]);
        assert_eq!(born(&[state(0, 0), state(5, 0)], 10), [0, 5]);
    }

    #[test]
    fn siblings_expire_together() {
        let siblings = [state(5, 100), state(5, 200), state(9, 150)];
        assert_eq!((born(&siblings, 199), expires_ms(siblings.iter())), (vec![5, 5, 9], 200));
        assert_eq!(born(&siblings, 200), []);
        assert_eq!(expires_ms([state(5, 100), state(5, 0)].iter()), 0);
    }

    #[test]
    fn a_new_value_does_not_keep_an_expired_value_alive() {
        assert_eq!(born(&[state(5, 100), state(150, 0)], 160), [150]);
    }

    proptest! {
        #[test]
        fn a_later_read_drops_only_expired_states_and_brings_none_back(
            states in prop::collection::vec((0u64..20, 0u64..20), 0..6), wall_ms in 0u64..20,
        ) {
            let states: Vec<Version> = states.into_iter().map(|(born, expires)| state(born, expires)).collect();
            let now = cutoff(&states, wall_ms);
            prop_assert!(states.iter().all(|state| state.lineage.born >= now || state.is_expired(wall_ms)));
            prop_assert!(cutoff(&states, wall_ms + 1) >= now);
            prop_assert_eq!(born(&states, wall_ms).is_empty(), states.iter().all(|state| state.is_expired(wall_ms)));
        }
    }
}
