//! Computes purge horizons: cluster-wide limits up to which owners may delete expired values and the tombstones of
//! causal keyspaces.
//!
//! The watermark of tombstone GC guarantees that no older write can still reach an owner. That is not enough in two
//! cases:
//!
//! - Owners must agree on which values have expired, so no owner may use its own clock.
//! - In a causal keyspace, a write may get a new timestamp in a later epoch, and keep its dot. So a tombstone can
//!   supersede a version whose epoch is later than the tombstone's.
//!
//! An epoch is *closed* once all members have finished its writes and hints. Each closed epoch gets a [`Horizon`]. See
//! `docs/design/tombstones.md`.

use super::{PURGE_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use serde::{Deserialize, Serialize};

/// The limits up to which tombstone GC may delete expired values and the tombstones of causal keyspaces. Each epoch
/// gets its own limits, which apply once a partition's GC watermark reaches that epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// A Unix time in milliseconds that the wall clocks of all members have passed, rounded down to a whole second.
    ///
    /// This time may decrease from one epoch to the next. Otherwise clocks that were once far ahead would keep expiring
    /// values early, even after being corrected.
    pub expired_ms: u64,
    /// The last epoch whose tombstones GC may delete in causal keyspaces. A version from this epoch or earlier
    /// supersedes only writes that have finished, including all their retries.
    pub causal: Epoch,
}

/// What tombstone GC records about a closed epoch. An epoch is closed once all members have finished its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Closing {
    /// The epoch that the cluster was in when tombstone GC created this record.
    during: Epoch,
    /// The latest epoch that was already closed (all its writes finished) when the epoch of this GC record ended.
    previous: Epoch,
    horizon: Horizon,
}

/// The limits up to which GC may delete expired values and causal tombstones, by epoch. Also holds the members' clock
/// readings, from which the next limits are computed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizons {
    /// The first epoch for which tombstone GC computed deletion limits (a [`Horizon`]). Zero if there is none yet.
    first: Epoch,
    /// The wall clock that each member last reported, in Unix milliseconds.
    walls: BTreeMap<NodeId, u64>,
    closings: BTreeMap<Epoch, Closing>,
}

impl State {
    /// The limits up to which GC may delete expired values and causal tombstones. They apply once a partition's GC
    /// watermark reaches the epoch `closed`. `None` if that epoch was closed before the cluster had the feature level
    /// [`PURGE_LEVEL`].
    #[must_use]
    pub fn horizon(&self, closed: Epoch) -> Option<Horizon> {
        self.horizons.closings.get(&closed).map(|closing| closing.horizon)
    }

    /// Whether tombstone GC ever computed deletion limits (a [`Horizon`]) for the epoch `closed`. The limits may have
    /// been discarded since. GC computes such limits from the feature level [`PURGE_LEVEL`] on.
    #[must_use]
    pub fn had_horizon(&self, closed: Epoch) -> bool {
        self.horizons.first > Epoch(0) && closed >= self.horizons.first
    }

    pub(super) fn check_purge_level(&self) -> Result<(), Refusal> {
        if self.level < PURGE_LEVEL {
            return Err(Refusal::Order("some members run a release that does not purge expired values".to_string()));
        }
        Ok(())
    }

    pub(super) fn note_wall_clock(&mut self, node: NodeId, wall_ms: u64) {
        self.horizons.walls.insert(node, wall_ms);
    }

    /// Computes the deletion limits of tombstone GC ([`Horizon`]) for the epoch `closed`. An epoch is *closed* once all
    /// its writes have finished.
    ///
    /// In causal keyspaces, closing an epoch `e` is not enough to delete its tombstones. GC waits two more rounds. Each
    /// round closes the epoch in which the previous round ended. The reason:
    ///
    /// 1. A version from epoch `e` supersedes only writes that began before `e` was closed.
    /// 2. Such a write may run until its own starting epoch is closed.
    /// 3. Until then, the write may create versions in every epoch.
    pub(super) fn add_horizon(&mut self, closed: Epoch) {
        if self.level < PURGE_LEVEL {
            return;
        }
        let Horizons { walls, closings, .. } = &self.horizons;
        let living = self.members.keys().filter(|node| self.has_living(**node));
        let wall_ms = living.map(|node| walls.get(node).copied().unwrap_or_default()).min().unwrap_or_default();
        let (previous, causal) = closings
            .iter()
            .rfind(|(_, closing)| closing.during <= closed)
            .map_or_else(Default::default, |(epoch, closing)| (*epoch, closing.previous));
        let horizon = Horizon { expired_ms: wall_ms - wall_ms % 1_000, causal };
        let mut horizons = core::mem::take(&mut self.horizons);
        horizons.closings.insert(closed, Closing { during: self.epoch, previous, horizon });
        horizons.closings.retain(|epoch, _| self.knows_closing(*epoch));
        horizons.walls.retain(|node, _| self.members.contains_key(node));
        if horizons.first == Epoch(0) {
            horizons.first = closed;
        }
        self.horizons = horizons;
    }
}
