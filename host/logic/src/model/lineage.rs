//! Decides which states of a data type (CRDT) are alive after deletes and expiry.
//!
//! A state contains all earlier operations on its key. So superseding a state is not enough to delete it: a concurrent
//! operation would bring the whole old value back. Instead, each state records when its value was *born*, and a delete
//! sets a *cutoff*. A state that was born before the cutoff is dead, whenever it arrives. Every later version of the
//! key inherits the cutoff.
//!
//! A state that was born before the cutoff and changed after it *straddles* the cutoff. If the cutoff *trims*, the
//! state lives on, without the content that its data type can tell to be older. Otherwise it is discarded.
//!
//! Sibling states expire together, because together they are one value. The delete of a counter relies on that: it sets
//! no cutoff, and leaves an expired state that subtracts what it has seen.

use crate::model::id::Incarnation;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version, value_digest};
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Tells the living states of one key from the deleted and the expired ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cutoffs {
    /// The latest cutoff among the key's versions.
    pub deleted: Hlc,
    /// Whether that cutoff trims.
    pub trims: bool,
    /// `deleted`, raised past the birth of each expired value. Otherwise a new value could merge with the expired one
    /// and revive it.
    pub expired: Hlc,
}

impl Cutoffs {
    #[must_use]
    pub fn of(versions: &[Version], wall_ms: u64) -> Self {
        // The values beside a marker have survived its cutoff, and carry no birth.
        let lineages =
            versions.iter().filter(|version| !Version::is_marker(version.dot)).map(|version| version.lineage);
        let (deleted, discards) = lineages.map(|lineage| (lineage.cutoff, !lineage.trims)).max().unwrap_or_default();
        let mut cutoffs = Self { deleted, trims: !discards, expired: deleted };
        if !versions.iter().any(|version| version.is_expired(wall_ms)) {
            return cutoffs;
        }
        let mut states: Vec<(Hlc, &Version)> = versions.iter().filter_map(|v| Some((cutoffs.birth(v)?, v))).collect();
        states.sort_by_key(|(born, _)| *born);
        let mut end_ms = 0;
        for (i, (born, state)) in states.iter().enumerate().take_while(|(_, (_, state))| state.is_expired(wall_ms)) {
            end_ms = state.expires_ms.max(end_ms);
            if states.get(i + 1).is_none_or(|(next, _)| next > born && next.ms() >= end_ms) {
                cutoffs.expired = born.next();
            }
        }
        cutoffs
    }

    /// When what the deletes have left of a state was born. `None` if they have left nothing, and for a tombstone.
    #[must_use]
    pub fn birth(self, version: &Version) -> Option<Hlc> {
        let survives = version.lineage.born >= self.deleted || self.trims && version.changed() >= self.deleted;
        (survives && !version.is_tombstone()).then(|| version.lineage.born.max(self.deleted))
    }

    #[must_use]
    pub fn is_alive(self, version: &Version) -> bool {
        self.birth(version).is_some_and(|born| born >= self.expired)
    }

    fn inherited_by(self, state: &Version) -> Version {
        Version { lineage: Lineage { cutoff: self.deleted, trims: self.trims, ..state.lineage }, ..state.clone() }
    }
}

/// Returns the versions that make up the key's value at `wall_ms`, without deleted or expired values.
///
/// Outside keyspaces with a data type, the result is empty exactly if each version is a tombstone or has expired.
pub fn alive(versions: &[Version], wall_ms: u64) -> impl Iterator<Item = &Version> + Clone {
    let cutoffs = Cutoffs::of(versions, wall_ms);
    versions.iter().filter(move |version| cutoffs.is_alive(version))
}

/// Like [`alive`], but each state inherits the key's cutoff. So the result still tells which states need trimming.
#[must_use]
pub fn living_states(versions: &[Version], wall_ms: u64) -> Vec<Version> {
    let cutoffs = Cutoffs::of(versions, wall_ms);
    versions.iter().filter(|version| cutoffs.is_alive(version)).map(|state| cutoffs.inherited_by(state)).collect()
}

/// Like [`living_states`], but returns the states that have expired, and that no delete has removed.
#[must_use]
pub fn expired_states(versions: &[Version], wall_ms: u64) -> Vec<Version> {
    let cutoffs = Cutoffs::of(versions, wall_ms);
    let has_expired = |version: &&Version| cutoffs.birth(version).is_some_and(|born| born < cutoffs.expired);
    versions.iter().filter(has_expired).map(|state| cutoffs.inherited_by(state)).collect()
}

/// The states that a cutoff discards, although they were changed after it.
pub fn discarded(versions: &[Version]) -> impl Iterator<Item = &Version> {
    let cutoffs = Cutoffs::of(versions, 0);
    let states = versions.iter().filter(|version| !version.is_tombstone());
    states.filter(move |state| state.changed() >= cutoffs.deleted && cutoffs.birth(state).is_none())
}

/// Returns the expiry time of a CRDT value, in Unix milliseconds: the latest expiry among its sibling `states`. Zero
/// means never.
pub fn expires_ms<'a>(states: impl Iterator<Item = &'a Version>) -> u64 {
    let latest = states.map(|state| state.expires_ms.wrapping_sub(1)).max();
    // Zero means "never expires", so it must win the `max`. Subtracting 1 wrapped it to `u64::MAX`; adding 1 undoes
    // that.
    latest.map_or(0, |latest| latest.wrapping_add(1))
}

/// The version that shows a client the `value` of these living `states`.
#[must_use]
pub fn showing(states: &[Version], value: Bytes) -> Option<Version> {
    let latest = states.iter().max_by_key(|version| version.timestamp())?.clone();
    let (digest, expires_ms) = (value_digest(Some(&value)), expires_ms(states.iter()));
    Some(Version { value: Some(value), digest, expires_ms, ..latest })
}

impl Lineage {
    /// Derives the actor id for updates of a CRDT value from the node's own actor id, `base`.
    ///
    /// A CRDT requires that an actor's state contains all earlier updates of that actor. A value that is deleted and
    /// created again would break this rule. So the id also depends on when the value was created, and on when one was
    /// last deleted or found expired.
    #[must_use]
    pub fn actor(self, base: Incarnation) -> Incarnation {
        if self == Self::NONE {
            return base;
        }
        let parts = [base.0, self.born.0, self.cutoff.0, self.expired_by.0].map(u64::to_le_bytes);
        Incarnation(xxh3_64(parts[..3 + usize::from(self.expired_by != Hlc::ZERO)].as_flattened()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::version;
    use proptest::prelude::*;

    fn state(born_ms: u64, expires_ms: u64) -> Version {
        let lineage = Lineage { born: Hlc::from_ms(born_ms), ..Lineage::NONE };
        Version { lineage, expires_ms, ..version(1, born_ms, Hlc::from_ms(born_ms), Some("state")) }
    }

    fn tombstone(cutoff_ms: u64) -> Version {
        let lineage = Lineage { cutoff: Hlc::from_ms(cutoff_ms), ..Lineage::NONE };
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
    fn a_state_that_straddles_a_cutoff_is_trimmed_or_counts_as_discarded() {
        let straddler = Version { written: Hlc::from_ms(8), ..state(4, 0) };
        let mut versions = [state(5, 0), straddler.clone(), tombstone(7)];
        assert_eq!((born(&versions, 10), discarded(&versions).collect()), (vec![], vec![&straddler]));
        versions[2].lineage.trims = true;
        assert_eq!((born(&versions, 10), discarded(&versions).count()), (vec![4], 0));
        assert_eq!(living_states(&versions, 10)[0].lineage.cutoff, Hlc::from_ms(7));
    }

    #[test]
    fn a_touch_after_a_delete_keeps_only_a_state_that_was_changed_after_it() {
        let touched = |changed_ms| {
            let mut state = Version { written: Hlc::from_ms(9), ..state(4, 0) };
            state.lineage.changed = Hlc::from_ms(changed_ms);
            let mut deleted = tombstone(7);
            deleted.lineage.trims = true;
            born(&[state, deleted], 10)
        };
        assert_eq!([touched(6), touched(8)], [vec![], vec![4]]);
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

    #[test]
    fn the_remains_of_a_delete_live_only_beside_an_older_value() {
        let remains = || state(7, Version::REMAINS_EXPIRE_MS);
        assert_eq!(born(&[remains()], 10), []);
        assert_eq!(born(&[state(5, 0), remains()], 10), [5, 7]);
        let reborn = [remains(), state(9, 0)];
        assert_eq!((born(&reborn, 10), expired_states(&reborn, 10)), (vec![9], vec![remains()]));
    }

    proptest! {
        #[test]
        fn a_later_read_drops_only_expired_states_and_brings_none_back(
            states in prop::collection::vec((0u64..20, 0u64..20), 0..6), wall_ms in 0u64..20,
        ) {
            let states: Vec<Version> = states.into_iter().map(|(born, expires)| state(born, expires)).collect();
            let now = Cutoffs::of(&states, wall_ms).expired;
            prop_assert!(states.iter().all(|state| state.lineage.born >= now || state.is_expired(wall_ms)));
            prop_assert!(Cutoffs::of(&states, wall_ms + 1).expired >= now);
            prop_assert_eq!(born(&states, wall_ms).is_empty(), states.iter().all(|state| state.is_expired(wall_ms)));
        }
    }
}
