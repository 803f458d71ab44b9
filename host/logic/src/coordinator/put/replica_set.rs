//! The nodes that a write goes to, and the quorums that it needs among them.

use crate::cluster::{Nodes, Owners};
use crate::coordinator::quorum::{Spread, Tally};
use crate::model::id::NodeId;
use alloc::vec::Vec;

/// The replicas that a write goes to. While its partition moves, these are the old and the new owners.
///
/// Each two-element array has one entry for the old owners and one for the new owners. Without a move, only the first
/// entry applies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaSet {
    /// The owners of the key's partition. While the partition moves, its old owners come first, then its new ones.
    /// Those of other regions come last.
    pub owners: Nodes,
    /// Bit sets that mark the old and the new owners that count towards the quorum, in the field `owners`. Both are
    /// zero if all count, and the partition does not move.
    pub owner_sets: [u32; 2],
    /// The write quorum W, as `[old owners, new owners]`. Only the first applies unless the partition is moving.
    pub needed: [u8; 2],
    /// How many acknowledgements make the write's timestamp final, as `[old owners, new owners]`. Only the first
    /// applies unless the partition is moving.
    pub ordering: [u8; 2],
    /// For a write to all regions: the old and the new owners at home, as bit sets. Only they order it. Zero otherwise.
    pub home_sets: [u32; 2],
    /// The number of zones that the acknowledgements must come from, and the zone of each owner.
    pub spread: Spread,
    /// The available fallback nodes with their zones, in order of preference. Empty unless the quorum is sloppy.
    pub fallbacks: Vec<(NodeId, u8)>,
}

impl ReplicaSet {
    /// Builds the replica set for a partition's owners. `quorum` overrides the keyspace's W, and is capped at the size
    /// of each owner set.
    #[must_use]
    pub fn of(placement: Owners<'_>, quorum: Option<u8>) -> Self {
        let owners = placement.all();
        let sizes = [placement.old, placement.next.unwrap_or(placement.old)].map(|table| table.len().max(1) as u8);
        let needed = [0, 1].map(|i| quorum.unwrap_or(placement.w[i]).min(sizes[i]));
        // The timestamp is final after a majority of the owners, and at least N - W + 1, have acknowledged. They
        // overlap every write quorum, so one would have reported an acknowledged write with a later timestamp.
        let ordering = [0, 1].map(|i| (sizes[i] / 2 + 1).max((sizes[i] + 1).saturating_sub(placement.w[i])));
        let owner_sets = placement.next.map_or([0; 2], |next| [bits(&owners, placement.old), bits(&owners, next)]);
        Self { owners, owner_sets, needed, ordering, ..Self::default() }
    }

    /// Adds the owners of other regions. `all` has the owners of all regions. The quorums stay as they are.
    #[must_use]
    pub fn with_other_regions(mut self, all: Owners<'_>) -> Self {
        if self.owner_sets == [0; 2] {
            self.owner_sets[0] = bits(&self.owners, &self.owners);
        }
        let others: Nodes = all.all().into_iter().filter(|owner| !self.owners.contains(owner)).collect();
        self.owners.extend(others);
        self
    }

    /// Makes the owners of all regions count. The caller adds the regions to the field `spread`.
    ///
    /// The timestamp is final no later than a write of the home region alone would be acknowledged.
    #[must_use]
    pub fn counting(self, all: Owners<'_>) -> Self {
        Self {
            owner_sets: [all.old, all.next.unwrap_or_default()].map(|table| bits(&self.owners, table)),
            home_sets: self.owner_sets,
            ordering: [0, 1].map(|i| self.ordering[i].min(self.needed[i])),
            ..self
        }
    }

    /// An empty count of the acknowledgements of [`Self::owners`].
    #[must_use]
    pub fn tally(&self) -> Tally {
        Tally::new(self.owners.len(), 0).joint(self.owner_sets, self.needed)
    }

    /// The owners that count towards the quorum.
    #[must_use]
    pub fn counted(&self) -> &[NodeId] {
        match self.owner_sets {
            [0, 0] => &self.owners,
            [old, next] => &self.owners[..(old | next).count_ones() as usize],
        }
    }
}

/// The positions in `owners` of the nodes in `table`, as a bit set.
fn bits(owners: &[NodeId], table: &[NodeId]) -> u32 {
    owners.iter().enumerate().fold(0, |bits, (i, owner)| bits | u32::from(table.contains(owner)) << i)
}
