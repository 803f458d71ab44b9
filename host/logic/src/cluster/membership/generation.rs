//! What a cluster remembers of its latest recovery, and how its keyspaces get their copies back.

use crate::cluster::ring::REGION_WIDTH_MAX;
use crate::cluster::{Applied, Copies, RECOVERY_LEVEL, Refusal, State};
use crate::model::id::{Epoch, Incarnation, KeyspaceId, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The time between two recoveries, in which one Raft log counts. It is empty before the first recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Generation {
    /// The id of the Raft log. Zero if that is the id of the cluster.
    pub(super) log: u128,
    pub earlier_logs: Vec<u128>,
    /// The first epoch. All incarnations that this generation grants are above its number.
    pub began: Epoch,
    /// The members that recoveries have given up.
    pub lost: BTreeSet<NodeId>,
    /// The partitions whose owners have not merged their copies yet, each with the survivors that had a whole copy.
    /// The recovery has recorded what these partitions have lost.
    pub merging: BTreeMap<PartitionId, BTreeSet<NodeId>>,
    /// The N, R and W to which keyspaces return when there are enough members.
    pub copies: BTreeMap<KeyspaceId, Copies>,
    /// The K to which the regions return.
    pub region_copies: u8,
    /// Writes with a timestamp up to this one may be lost.
    pub clock: Hlc,
}

impl State {
    /// The id that all messages of the epoch log carry, so that those of another generation are refused.
    #[must_use]
    pub const fn log_id(&self) -> u128 {
        if self.generation.log == 0 { self.cluster } else { self.generation.log }
    }

    /// Whether `node` has survived the latest recovery, and the new log has not admitted it yet.
    #[must_use]
    pub fn awaits_survivor(&self, node: NodeId) -> bool {
        let unchanged = Incarnation(self.generation.began.0);
        self.has_living(node) && self.members[&node].incarnation == unchanged
    }

    /// Whether a recovery has given up the node with this data directory.
    #[must_use]
    pub fn has_given_up(&self, node: NodeId, directory: u128) -> bool {
        let of_member = self.members.get(&node).map(|member| member.directory);
        let known = of_member.or_else(|| self.removed.get(&node).map(|removed| removed.directory));
        self.generation.lost.contains(&node) && known == Some(directory)
    }

    /// Whether a survivor is dead in the state `then`, before the other owners have merged its copy of `partition`.
    pub(super) fn loses_unmerged(&self, then: &Self, partition: PartitionId) -> bool {
        self.unmerged(partition).any(|node| self.has_living(node) && !then.has_living(node))
    }

    /// The survivors whose copy of `partition` may still be the only whole one.
    pub(crate) fn unmerged(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> {
        self.generation.merging.get(&partition).into_iter().flatten().copied()
    }

    /// Whether `node` has brought a whole copy of a keyspace's partition into a merge that has not ended.
    pub(crate) fn is_whole_survivor(&self, node: NodeId, partition: PartitionId, id: KeyspaceId) -> bool {
        self.unmerged(partition).any(|survivor| survivor == node)
            && !self.gained_by_survivors.contains(&(partition, id, node))
    }

    /// The N, R and W closest to `goal` that the present members can serve.
    pub(super) fn fitted_copies(&self, id: KeyspaceId, goal: Copies) -> Copies {
        let is_linearizable = self.keyspaces[&id].is_linearizable();
        let places = match self.regions.exist() {
            true => self.regions.width(),
            false => self.members_up().min(REGION_WIDTH_MAX.into()) as u8,
        };
        let n = goal.n.min(places);
        let width = self.quorum_width(is_linearizable);
        let goal_width = goal.n.min(width.max(self.generation.region_copies));
        let majority = self.majority(n, is_linearizable);
        match n.min(width) == goal_width {
            true => Copies { n, ..goal },
            false if goal.r + goal.w > goal_width => majority,
            false => Copies { n, r: goal.r.min(majority.r), w: goal.w.min(majority.w) },
        }
    }

    /// Requests as many of the copies from before a recovery as the members allow. Runs after every entry.
    pub(in crate::cluster) fn advance_generation(&mut self) {
        let rebuilds = &self.rebuilds;
        self.generation
            .merging
            .retain(|partition, _| rebuilds.latest.keys().any(|node| rebuilds.doubts(*node, *partition)));
        self.gained_by_survivors.retain(|(partition, ..)| self.generation.merging.contains_key(partition));
        if let Some(region) = self.regions.list.iter().find(|region| region.keeps_data() && self.lacks_region_copies())
        {
            let copies = self.candidates_in(region.id).len().min(self.generation.region_copies.into()) as u8;
            if copies > self.regions.copies {
                self.regions.copies = copies;
                self.requested_changes += 1;
            }
        }
        for (id, goal) in core::mem::take(&mut self.generation.copies) {
            let Some(wanted) = self.copies_wanted(id) else { continue };
            let next = self.fitted_copies(id, goal);
            if next.n > wanted.n || next == goal && next != wanted {
                self.queue_copies(id, next);
            }
            self.generation.copies.extend((next != goal).then_some((id, goal)));
        }
    }

    /// Whether a recovery has left one region, which has fewer members than K was.
    #[must_use]
    pub const fn lacks_region_copies(&self) -> bool {
        self.generation.region_copies > self.regions.copies
    }

    /// Refuses a new region with data while that would make a lowered K or N permanent.
    pub(super) fn check_has_grown_back(&self) -> Result<(), Refusal> {
        if self.lacks_region_copies() || !self.regions.exist() && !self.generation.copies.is_empty() {
            return Err(Refusal::Invalid(
                "a recovery has lowered the number of copies, and adding a region now would make the lower number \
                 permanent. Nothing was changed; first add the nodes that `mks doctor` asks for"
                    .into(),
            ));
        }
        Ok(())
    }

    /// # Errors
    /// If a member may run a release that can't change the id of its cluster.
    pub fn check_can_change_identity(&self) -> Result<(), Refusal> {
        if self.require_formed().is_err() || self.level < RECOVERY_LEVEL {
            return Err(Refusal::Invalid(format!(
                "a new identity needs a formed cluster at level {RECOVERY_LEVEL}. Nothing was changed; upgrade all nodes"
            )));
        }
        Ok(())
    }

    /// Makes this cluster another one than the `original` whose disks it has copied.
    pub(in crate::cluster) fn change_identity(&mut self, original: u128, cluster: u128) -> Result<Applied, Refusal> {
        self.check_can_change_identity()?;
        if cluster == 0 {
            return Err(Refusal::Invalid("the id of a cluster can't be zero".into()));
        }
        // Otherwise the entry is a retry.
        if original == self.cluster {
            self.generation.log = self.log_id();
            self.cluster = cluster;
            self.generation.copies.clear();
            self.generation.region_copies = 0;
            self.backups.schedules.clear();
            self.backups.last = None;
            self.backup_details.schedules.clear();
            self.backup_makers.clones.clear();
            self.advance_epoch();
        }
        Ok(Applied::Done)
    }
}
