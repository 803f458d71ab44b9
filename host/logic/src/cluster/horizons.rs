//! Computes *horizons*: cluster-wide limits up to which owners may delete expired values, and the tombstones of causal
//! keyspaces.
//!
//! Ordinary tombstone GC uses a watermark: an epoch such that no write from it or before it can still reach an owner.
//! Two cases need more than that:
//!
//! - Expired values. All owners must agree on which values have expired, so an owner can't use its own clock.
//! - Causal keyspaces. A write may be retried in a later epoch, with a new timestamp but the same dot. So a version
//!   that a tombstone supersedes can still arrive after the watermark has passed the tombstone.
//!
//! Each epoch gets a [`Horizon`] once all members have finished its writes and hints. See `docs/design/tombstones.md`.

use super::{PURGE_LEVEL, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use serde::{Deserialize, Serialize};

/// The limits up to which tombstone GC may delete expired values and the tombstones of causal keyspaces. Each epoch
/// gets its own limits, which apply once a partition's GC watermark reaches that epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// GC may treat a value as expired if its expiry time is at or before this Unix time, in milliseconds. It is the
    /// earliest wall clock time that the members have reported, rounded down to a whole second.
    ///
    /// This time may go backwards from one epoch to the next. If it could not, clocks that were once set far ahead
    /// would keep making values expire early, even after the clocks were corrected.
    pub expired_ms: u64,
    /// The last epoch whose tombstones GC may delete in causal keyspaces. All writes that those tombstones supersede
    /// have finished, including their retries.
    pub causal: Epoch,
}

/// What tombstone GC records about a closed epoch. An epoch is closed once all members have finished its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Closing {
    /// The cluster's current epoch at the moment when GC found that all writes of the closed epoch had finished.
    during: Epoch,
    /// The latest epoch whose writes were all known to have finished by the end of the epoch that this struct
    /// describes.
    previous: Epoch,
    horizon: Horizon,
}

/// For each epoch, the limits up to which GC may delete expired values and the tombstones of causal keyspaces. Also
/// holds each member's last reported wall clock time, which is an input to the next limits.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Horizons {
    /// The first epoch for which tombstone GC computed deletion limits (a [`Horizon`]). Zero if there is none yet.
    first: Epoch,
    /// The wall clock that each member last reported, in Unix milliseconds.
    walls: BTreeMap<NodeId, u64>,
    closings: BTreeMap<Epoch, Closing>,
}

impl State {
    /// The limits up to which GC may delete expired values, and the tombstones of causal keyspaces. A partition may use
    /// these limits once its GC watermark reaches the epoch `closed`. `None` if GC processed that epoch before the
    /// cluster reached the feature level [`PURGE_LEVEL`].
    #[must_use]
    pub fn horizon(&self, closed: Epoch) -> Option<Horizon> {
        self.horizons.closings.get(&closed).map(|closing| closing.horizon)
    }

    /// Whether GC has ever computed deletion limits (a [`Horizon`]) for the epoch `closed`, even if it has since
    /// discarded them. False for epochs that GC processed before the cluster reached the feature level [`PURGE_LEVEL`].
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

    /// Computes the limits ([`Horizon`]) up to which GC may delete data, now that the epoch `closed` is closed. An
    /// epoch is *closed* once all its writes have finished.
    ///
    /// In a causal keyspace, GC keeps a tombstone until no version that it supersedes can still arrive. For a tombstone
    /// from epoch `a`, three epochs must be closed:
    ///
    /// 1. Epoch `a`. Call the epoch in which this happens `b`. Every superseded write began in `b` or earlier.
    /// 2. Epoch `b`. Call the epoch in which this happens `c`. The superseded writes have now finished.
    /// 3. Epoch `c`, because retries of those writes may have created versions as late as `c`.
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
