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

use super::{PURGE_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use serde::{Deserialize, Serialize};

/// Two cutoffs for GC: a wall clock time for deleting expired values, and an epoch for deleting tombstones in keyspaces
/// with causal versioning. GC computes one such pair per epoch (version of the cluster configuration). A partition uses
/// the pair once its owners are in sync up to that epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// GC may treat a value as expired if its expiry time is at or before this Unix time, in milliseconds. It is the
    /// earliest wall clock time that the members have reported, rounded down to a whole second.
    ///
    /// This time may go backwards from one epoch to the next. That way, values stop expiring early once clocks that ran
    /// far ahead are corrected.
    pub expired_ms: u64,
    /// In keyspaces with causal versioning, GC may delete tombstones that were written in this epoch (version of the
    /// cluster configuration) or earlier. All writes that those tombstones supersede have finished, including their
    /// retries.
    pub causal: Epoch,
}

/// GC's record of one epoch (version of the cluster configuration) in which all writes have finished. It says when GC
/// learned that, and holds the resulting cutoffs for deleting expired values and tombstones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Closing {
    /// The epoch that the cluster had reached when GC learned that all writes had finished in the older epoch that this
    /// record describes.
    during: Epoch,
    /// How far GC had got when the described epoch ended: all writes from the epoch `previous` and earlier were then
    /// known to have finished.
    previous: Epoch,
    horizon: Horizon,
}

/// The GC cutoffs of recent epochs. Each epoch has a wall clock time up to which values count as expired, and a cutoff
/// epoch for tombstones in keyspaces with causal versioning. Also holds each member's last reported wall clock time,
/// from which GC computes the next expiry cutoff.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizons {
    /// The first epoch ever for which GC computed cutoffs for expired values and causal tombstones (a [`Horizon`]).
    /// Zero if there is none yet.
    first: Epoch,
    /// The wall clock that each member last reported, in Unix milliseconds.
    walls: BTreeMap<NodeId, u64>,
    closings: BTreeMap<Epoch, Closing>,
}

impl State {
    /// Returns two cutoffs for GC: a wall clock time for expired values, and an epoch for tombstones in keyspaces with
    /// causal versioning. They apply to a partition whose owners are in sync up to the epoch `closed`.
    ///
    /// Returns `None` if GC has no cutoffs for that epoch. GC computes them only from the feature level [`PURGE_LEVEL`]
    /// on.
    #[must_use]
    pub fn horizon(&self, closed: Epoch) -> Option<Horizon> {
        self.horizons.closings.get(&closed).map(|closing| closing.horizon)
    }

    /// Returns true if GC was already computing cutoffs for expired values and causal tombstones (a [`Horizon`]) when
    /// it reached the epoch `closed`. The cutoffs may have been discarded since. GC starts computing them once all
    /// members support that feature ([`PURGE_LEVEL`]).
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

    /// Computes GC's cutoffs ([`Horizon`]) once all writes of the epoch `closed` have finished: a wall clock time for
    /// expired values, and an epoch for tombstones in keyspaces with causal versioning.
    ///
    /// GC must keep such a tombstone until no version that it supersedes can still arrive. So GC waits three times.
    /// Each wait lasts until all writes of one epoch have finished:
    ///
    /// 1. The tombstone's epoch. After this wait, every write that the tombstone supersedes has begun.
    /// 2. The epoch in which the first wait ended. After this wait, the superseded writes have finished.
    /// 3. The epoch in which the second wait ended. The superseded writes may have been retried until then, and a retry
    ///    creates a version in the epoch in which it runs.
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
