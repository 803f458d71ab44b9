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

    /// The number of partitions of a keyspace that may lack any write, also from an earlier loss.
    #[must_use]
    pub fn count_lost_partitions(&self, then: &Self, id: KeyspaceId) -> usize {
        let is_lost = |one: &PartitionId| self.losses.include((id, *one)) || self.loses_whole_copies(then, *one, id);
        self.partitions().filter(is_lost).count()
    }

    /// The number of partitions of a keyspace in which the lost members and the damaged survivors were a write quorum.
    #[must_use]
    pub fn count_lost_quorums(&self, then: &Self, id: KeyspaceId) -> usize {
        let Some(replication) = self.replication(id) else { return 0 };
        let lost = |owners: &[NodeId]| owners.iter().filter(|owner| !then.has_living(**owner)).count();
        let has_lost_quorum = |partition: &PartitionId| {
            self.all_tables(*partition, replication).any(|tables| lost(tables.old) >= tables.now.w.into())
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

    /// The survivors with a whole copy of a partition. A damaged survivor trusts each of them to have all versions
    /// below the GC watermark. So there are none if one of them only gains a keyspace that the damaged one had.
    pub(super) fn whole_survivors(&self, then: &Self, partition: PartitionId) -> BTreeSet<NodeId> {
        let damaged = self.damaged_survivors(then, partition);
        let mut whole = BTreeSet::from_iter(self.all_owners(partition, self.widest()));
        whole.retain(|owner| then.has_living(*owner) && !damaged.contains(owner));
        let misleads = |id: &KeyspaceId| {
            let gains = |owner: &NodeId| whole.contains(owner) && !self.owners_of(partition, *id).old.contains(owner);
            damaged.iter().any(|node| self.holds(*node, partition, self.copies_max(*id)))
                && then.owners_of(partition, *id).old.iter().any(gains)
        };
        // Earlier releases serve what they have withheld, unless an owner is complete.
        if !damaged.is_empty() && then.level < LOST_RECORDS_LEVEL || self.keyspaces.keys().any(misleads) {
            whole.clear();
        }
        whole
    }

    fn loses_whole_copies(&self, then: &Self, partition: PartitionId, id: KeyspaceId) -> bool {
        let is_whole = |owner: &NodeId| then.has_living(*owner) && !self.is_damaged(*owner, partition);
        let owners = self.owners_of(partition, id);
        self.loses_partition(then, partition, id)
            || self.keeps_owner(then, partition, id) && !owners.read.iter().chain(owners.old).any(is_whole)
    }

    /// The damaged survivors that cause a loss. They form a write quorum with lost members, or have no whole copy to
    /// tell their purged records from last copies.
    fn damage_behind_loss(&self, then: &Self, partition: PartitionId, id: KeyspaceId) -> Vec<NodeId> {
        let mut damaged = self.damaged_survivors(then, partition);
        let Some(replication) = self.replication(id) else { return Vec::new() };
        if !then.generation.merging.get(&partition).is_some_and(BTreeSet::is_empty) {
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
