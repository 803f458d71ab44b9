//! Purge horizons: the agreed bounds up to which owners purge expired values and the records of causal keyspaces.
//!
//! A GC watermark shows that nothing older than a version can reach an owner. Two kinds of data need more than that:
//!
//! - An expired value needs an agreed time. No owner may purge by its own clock.
//! - A write in a causal keyspace keeps its dot when it gets a new timestamp in a later epoch. So the versions that a
//!   tombstone supersedes can outlive the epoch of the tombstone.
//!
//! The state machine computes a [`Horizon`] for each epoch that it closes. See `docs/design/tombstones.md`.

use super::{PURGE_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use serde::{Deserialize, Serialize};

/// What owners may purge, in addition to tombstones, when a partition's GC watermark reaches an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// The wall clocks of all members have passed this Unix time, in milliseconds. It is a whole second.
    ///
    /// The time may be earlier than that of the previous horizon. So clocks that were far ahead do no further harm
    /// after they are corrected.
    pub expired_ms: u64,
    /// All writes that the versions up to this epoch supersede have ended, and so have their retries.
    pub causal: Epoch,
}

/// What the state machine recorded when it closed an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Closing {
    /// The cluster's epoch at that moment.
    during: Epoch,
    /// The latest epoch that was closed by the end of the closed epoch.
    previous: Epoch,
    horizon: Horizon,
}

/// The purge horizons of the closed epochs, and the clock readings from which the next horizon is computed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizons {
    /// The first closed epoch that has a horizon, or zero if none has.
    first: Epoch,
    /// The wall clock that each member last reported, in Unix milliseconds.
    walls: BTreeMap<NodeId, u64>,
    closings: BTreeMap<Epoch, Closing>,
}

impl State {
    /// The purge horizon of a closed epoch. An epoch that was closed below [`PURGE_LEVEL`] has none.
    #[must_use]
    pub fn horizon(&self, closed: Epoch) -> Option<Horizon> {
        self.horizons.closings.get(&closed).map(|closing| closing.horizon)
    }

    /// Whether an epoch was closed at [`PURGE_LEVEL`] or later, even if its purge horizon is no longer stored.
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

    /// Computes the purge horizon of the epoch that was just closed.
    ///
    /// A version of epoch `e` supersedes only writes that began before `e` was closed. Such a write has ended when the
    /// epoch in which it began is closed, and it may have versions in every epoch until then. So the horizon for causal
    /// keyspaces is two closings behind.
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
