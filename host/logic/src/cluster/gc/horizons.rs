//! Computes *horizons*. A [`Horizon`] is a pair of cluster-wide cutoffs for GC: a wall clock time and an epoch (a
//! version of the cluster configuration).
//!
//! Ordinary tombstone GC uses a watermark: an epoch such that no write from it or before it can still reach an owner.
//! Two cases need more than that:
//!
//! - Expired values. All owners must agree on which values have expired, so an owner can't use its own clock. It uses
//!   the horizon's time instead.
//! - Keyspaces with causal versioning. A write may be retried in a later epoch, with a new timestamp but the same dot.
//!   So a version that a tombstone supersedes can still arrive after the watermark has passed the tombstone. The
//!   horizon's epoch lags behind the watermark until those retries have finished.
//!
//! Each epoch gets a horizon once all members have finished its writes and hints. See `docs/design/tombstones.md`.

use crate::cluster::{PURGE_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use serde::{Deserialize, Serialize};

/// The cutoffs up to which GC may purge expired values and the tombstones of causal keyspaces. Each epoch has its own
/// cutoffs, which apply to a partition once its owners are in sync up to that epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// GC may treat a value as expired if its expiry time is at or before this Unix time, in milliseconds. It is the
    /// earliest wall clock time that the members have reported, rounded down to a whole second.
    ///
    /// This time may go backwards from one epoch to the next. That way, values stop expiring early once clocks that ran
    /// far ahead are corrected.
    pub expired_ms: u64,
    /// In causal keyspaces, GC may purge tombstones from this epoch or earlier. All writes that they supersede have
    /// finished, including retries.
    pub causal: Epoch,
}

/// What GC records about an epoch once all its writes have finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct ClosedEpoch {
    /// The cluster's current epoch when GC added this record.
    during: Epoch,
    /// When this record's epoch ended, all writes up to the epoch `previous` were known to have finished.
    previous: Epoch,
    horizon: Horizon,
}

/// The GC cutoffs of recent epochs, and the members' clock readings from which GC computes the next cutoff for expired
/// values.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizons {
    /// The first epoch for which GC ever computed cutoffs ([`Horizon`]), or zero if there is none yet.
    first: Epoch,
    /// The wall clock that each member last reported, in Unix milliseconds.
    walls: BTreeMap<NodeId, u64>,
    closings: BTreeMap<Epoch, ClosedEpoch>,
}

impl State {
    /// Returns the GC cutoffs for a partition whose owners are in sync up to the epoch `closed`.
    ///
    /// Returns `None` if that epoch has no cutoffs, as is always the case below the feature level [`PURGE_LEVEL`].
    #[must_use]
    pub fn horizon(&self, closed: Epoch) -> Option<Horizon> {
        self.horizons.closings.get(&closed).map(|closing| closing.horizon)
    }

    /// Returns true if GC has ever computed cutoffs ([`Horizon`]) for the epoch `closed`, even if it has since
    /// discarded them.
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

    /// Computes the GC cutoffs ([`Horizon`]) for the epoch `closed`, once all its writes have finished.
    ///
    /// In a causal keyspace, a retried write can arrive long after the tombstone that supersedes it. So before GC
    /// purges a tombstone, it waits three times for all writes of an epoch to finish:
    ///
    /// 1. The tombstone's epoch. Every superseded write has then begun.
    /// 2. The epoch in which wait 1 ended. Every superseded write has then finished.
    /// 3. The epoch in which wait 2 ended. This covers the versions that their retries created in later epochs.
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
        horizons.closings.insert(closed, ClosedEpoch { during: self.epoch, previous, horizon });
        horizons.closings.retain(|epoch, _| self.knows_closing(*epoch));
        horizons.walls.retain(|node, _| self.members.contains_key(node));
        if horizons.first == Epoch(0) {
            horizons.first = closed;
        }
        self.horizons = horizons;
        self.expire_snapshots(wall_ms);
    }
}
