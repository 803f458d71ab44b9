//! Reserves (holds) the name of a dropped keyspace until every member has applied the drop.
//!
//! A member that has not applied the drop still resolves the name to the old id. If the name were reused, that member
//! would acknowledge writes for the new keyspace and store them in the old one.

use crate::cluster::{Applied, HELD_NAMES_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use core::mem::take;
use serde::{Deserialize, Serialize};

/// Maximum number of dropped keyspaces whose names are still reserved. All these names are part of every snapshot.
pub(in crate::cluster) const HELD_NAMES_MAX: usize = 4_096;

/// Why the name of a dropped keyspace can't be used again yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldName {
    /// The first epoch in which the dropped keyspace no longer exists.
    pub dropped_in: Epoch,
    /// Living members that have not yet reported that they applied the keyspace drop. Never empty.
    pub waits: BTreeSet<NodeId>,
}

impl State {
    /// Returns the epoch of the latest keyspace drop that this member has not confirmed yet, if there is one.
    #[must_use]
    pub fn unreported_drop(&self, node: NodeId) -> Option<Epoch> {
        self.held_names.values().filter(|held| held.waits.contains(&node)).map(|held| held.dropped_in).max()
    }

    pub(super) fn check_name_free(&self, name: &str) -> Result<(), Refusal> {
        let Some(held) = self.held_names.get(name) else { return Ok(()) };
        Err(Refusal::NameHeld { keyspace: name.to_string(), waits: held.waits.iter().copied().collect() })
    }

    pub(super) fn check_can_hold_name(&self) -> Result<(), Refusal> {
        if self.held_names.len() >= HELD_NAMES_MAX {
            return Err(Refusal::Invalid(format!(
                "{HELD_NAMES_MAX} dropped keyspaces are already waiting for members that are down, and that is the \
                 limit. Nothing was dropped; start these members, or declare them dead"
            )));
        }
        Ok(())
    }

    /// Reserves the name of a keyspace that is being dropped, until all living members have applied the drop.
    pub(super) fn hold_name(&mut self, name: String) {
        if self.level >= HELD_NAMES_LEVEL {
            let waits = self.members.keys().copied().filter(|node| self.has_living(*node)).collect();
            self.held_names.insert(name, HeldName { dropped_in: Epoch(self.epoch.0 + 1), waits });
        }
    }

    pub(in crate::cluster) fn drops_applied(&mut self, node: NodeId, epoch: Epoch) -> Result<Applied, Refusal> {
        let covered = self.held_names.values_mut().filter(|held| held.dropped_in <= epoch);
        match covered.map(|held| held.waits.remove(&node)).filter(|removed| *removed).count() {
            0 => Err(Refusal::Order(format!("no drop up to epoch {epoch} waits for {node}"))),
            _ => Ok(Applied::Done),
        }
    }

    /// Frees the names of dropped keyspaces for reuse, once every living member has applied the drop.
    pub(in crate::cluster) fn release_names(&mut self) {
        let mut names = take(&mut self.held_names);
        names.retain(|_, held| {
            held.waits.retain(|node| self.has_living(*node));
            !held.waits.is_empty()
        });
        self.held_names = names;
    }
}
