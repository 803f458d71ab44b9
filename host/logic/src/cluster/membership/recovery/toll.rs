//! What a recovery loses with the members that it gives up, and with the damaged stores of survivors.
//!
//! `self` is the state before the recovery and `then` its first state, unless a method changes the latter.

use crate::cluster::{LOST_RECORDS_LEVEL, State, Tables};
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

impl State {
    pub(super) fn record_toll_of_recovery(&mut self, before: &Self) {
        for id in before.keyspaces.keys().copied() {
            let gone = Vec::from_iter(before.partitions().filter(|one| before.loses_whole_copies(self, *one, id)));
            self.record_loss(id, &gone, None);
            for partition in before.partitions() {
                for node in before.damage_behind_loss(self, partition, id) {
                    self.record_loss(id, &[partition], Some(node));
                }
            }
        }
    }

    /// Notes the keyspaces that whole survivors gain. A damaged survivor must not take their empty copies for whole.
    ///
    /// The damage in an earlier merge no longer shows, so each such merge counts as having some.
    pub(super) fn note_gains_of_survivors(&mut self, before: &Self) {
        let has_damage = |partition: &PartitionId| {
            before.generation.merging.contains_key(partition) || !before.damaged_survivors(self, *partition).is_empty()
        };
        let mut gains = Vec::new();
        for partition in before.partitions().filter(|_| self.level >= LOST_RECORDS_LEVEL).filter(has_damage) {
            for (id, node) in self.keyspaces.keys().flat_map(|id| self.unmerged(partition).map(|node| (*id, node))) {
                gains.extend((!before.owners_of(partition, id).old.contains(&node)).then_some((partition, id, node)));
            }
        }
        self.gained_by_survivors.extend(gains);
    }

    /// The number of partitions of a keyspace that have no whole copy left.
    #[must_use]
    pub fn count_lost_partitions(&self, then: &Self, id: KeyspaceId) -> usize {
        self.partitions().filter(|partition| self.loses_whole_copies(then, *partition, id)).count()
    }

    /// The number of partitions of a keyspace in which the lost members and the damaged survivors were a write quorum,
    /// or that have an earlier loss.
    #[must_use]
    pub fn count_lost_quorums(&self, then: &Self, id: KeyspaceId) -> usize {
        let Some(replication) = self.replication(id) else { return 0 };
        let lost = |owners: &[NodeId]| owners.iter().filter(|owner| !then.has_living(**owner)).count();
        let has_lost_quorum = |partition: &PartitionId| {
            self.all_tables(*partition, replication).any(|tables| lost(tables.old) >= tables.now.w.into())
                || self.losses.include((id, *partition))
                || self.loses_unmerged(then, *partition)
                || !self.damage_behind_loss(then, *partition, id).is_empty()
        };
        self.partitions().filter(has_lost_quorum).count()
    }

    /// Whether a keyspace has a loss because of a damaged survivor.
    #[must_use]
    pub fn loses_by_damage(&self, then: &Self, id: KeyspaceId) -> bool {
        self.partitions().any(|partition| !self.damage_behind_loss(then, partition, id).is_empty())
    }

    /// The survivors with a whole copy of a partition, against which a damaged one checks what it has withheld.
    pub(super) fn whole_survivors(&self, then: &Self, partition: PartitionId) -> BTreeSet<NodeId> {
        let damaged = self.damaged_survivors(then, partition);
        let is_whole = |owner: &NodeId| then.has_living(*owner) && !damaged.contains(owner);
        // Earlier releases serve what they have withheld, unless an owner is complete.
        let is_trusted = damaged.is_empty() || then.level >= LOST_RECORDS_LEVEL;
        self.all_owners(partition, self.widest()).into_iter().filter(|owner| is_trusted && is_whole(owner)).collect()
    }

    fn loses_whole_copies(&self, then: &Self, partition: PartitionId, id: KeyspaceId) -> bool {
        let is_whole = |owner: &NodeId| then.has_living(*owner) && !self.is_damaged(*owner, partition);
        let owners = self.owners_of(partition, id);
        self.loses_partition(then, partition, id)
            || self.keeps_owner(then, partition, id) && !owners.read.iter().chain(owners.old).any(is_whole)
    }

    /// The damaged survivors that cause a loss. They form a write quorum with lost members, or may run a release
    /// that brings purged records back.
    fn damage_behind_loss(&self, then: &Self, partition: PartitionId, id: KeyspaceId) -> Vec<NodeId> {
        let mut damaged = self.damaged_survivors(then, partition);
        let Some(replication) = self.replication(id) else { return Vec::new() };
        if then.level >= LOST_RECORDS_LEVEL || !then.generation.merging.contains_key(&partition) {
            let is_short = |tables: &Tables<'_>| {
                let lost = Vec::from_iter(tables.old.iter().copied().filter(|owner| !then.has_living(*owner)));
                self.is_loss(*tables, partition, &lost)
            };
            damaged.retain(|node| {
                self.all_tables(partition, replication).any(|one| one.old.contains(node) && is_short(&one))
            });
        }
        damaged
    }

    fn damaged_survivors(&self, then: &Self, partition: PartitionId) -> Vec<NodeId> {
        let rebuilt = self.rebuilds.latest.keys().copied();
        rebuilt.filter(|node| then.has_living(*node) && self.is_damaged(*node, partition)).collect()
    }

    /// Whether `owner` is in doubt for another reason than the merge of an earlier recovery.
    fn is_damaged(&self, owner: NodeId, partition: PartitionId) -> bool {
        self.rebuilds.doubts(owner, partition) && !self.generation.merging.contains_key(&partition)
    }
}
