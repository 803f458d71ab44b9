//! What the cluster has lost with dead members and damaged stores. `docs/design/losses.md` says who respects that.

use super::tables::{Replication, Tables};
use crate::cluster::{Applied, LOSSES_LEVEL, LOST_RECORDS_LEVEL, Refusal, State, WATCH_RESET_LEVEL};
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The partitions of a keyspace that may lack acknowledged writes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Loss {
    pub partitions: BTreeSet<PartitionId>,
    /// The rebuilt owners, which keep their damaged stores. Empty if dead members alone have caused the loss.
    pub nodes: BTreeSet<NodeId>,
    /// The epoch of the latest addition.
    pub epoch: Epoch,
}

/// The losses of all keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Losses {
    /// The losses that were neither restored nor accepted.
    pub open: BTreeMap<KeyspaceId, Loss>,
    /// The latest epoch in which an owner of a keyspace has died, a recovery has left some behind, or its resolver
    /// was exchanged. Below [`WATCH_RESET_LEVEL`], only the loss of a write quorum counts.
    copies_lost: BTreeMap<KeyspaceId, Epoch>,
}

impl Losses {
    /// Whether a partition has a loss that was neither restored nor accepted.
    #[must_use]
    pub fn include(&self, (keyspace, partition): (KeyspaceId, PartitionId)) -> bool {
        self.open.get(&keyspace).is_some_and(|loss| loss.partitions.contains(&partition))
    }
}

/// What the death of some members costs the keyspaces with one kind of replication.
#[derive(Default)]
struct Toll {
    has_lost_quorum: bool,
    partitions: Vec<PartitionId>,
}

impl State {
    /// The latest epoch in which a keyspace may have lost the only copy of a write, or zero. A watcher from before may
    /// hold a value that no owner has.
    #[must_use]
    pub fn copies_lost_in(&self, keyspace: KeyspaceId) -> Epoch {
        let rebuilds = self.rebuilds.latest.values().map(|rebuild| rebuild.began);
        rebuilds.chain(self.losses.copies_lost.get(&keyspace).copied()).max().unwrap_or_default()
    }

    /// Whether the damaged store of `node` may hold the last copy of a write.
    #[must_use]
    pub fn needs_damaged_store(&self, node: NodeId) -> bool {
        self.rebuilds.running(node).is_some() || self.losses.open.values().any(|loss| loss.nodes.contains(&node))
    }

    pub(super) fn record_loss(&mut self, id: KeyspaceId, partitions: &[PartitionId], rebuilt: Option<NodeId>) {
        self.losses.copies_lost.insert(id, self.epoch);
        if !partitions.is_empty() {
            let loss = self.losses.open.entry(id).or_default();
            loss.partitions.extend(partitions);
            loss.nodes.extend(rebuilt);
            loss.epoch = self.epoch;
        }
    }

    /// Makes the watchers of a keyspace start again, because reads now show other values although nothing was written.
    pub(in crate::cluster) fn reset_watchers(&mut self, id: KeyspaceId) {
        if self.level >= WATCH_RESET_LEVEL {
            self.record_loss(id, &[], None);
        }
    }

    /// Records what is lost with the members that were not among `dead_before`.
    pub(super) fn record_deaths(&mut self, dead_before: &[NodeId]) {
        let died: Vec<NodeId> = self.dead_members().filter(|node| !dead_before.contains(node)).collect();
        if self.level < LOSSES_LEVEL || died.is_empty() {
            return;
        }
        let mut tolls = BTreeMap::new();
        for id in Vec::from_iter(self.keyspaces.keys().copied()) {
            let Some(replication) = self.replication(id) else { continue };
            let kind = (replication, self.keyspaces[&id].is_linearizable());
            let toll = tolls.entry(kind).or_insert_with(|| self.toll(id, replication, &died));
            if self.level >= WATCH_RESET_LEVEL || toll.has_lost_quorum || !toll.partitions.is_empty() {
                self.record_loss(id, &toll.partitions, None);
            }
        }
    }

    /// Whether the death of `died` [is a loss](Self::is_loss) in all regions. An operator who gives up the owners in
    /// one region must be able to go on in another.
    fn loses_write_quorum(&self, partition: PartitionId, replication: Replication, died: &[NodeId]) -> bool {
        let is_cut = self.change.as_ref().is_some_and(|change| change.is_cut(partition));
        let serving = |tables| if is_cut { Tables::after_change(tables) } else { tables };
        let all = || self.all_tables(partition, replication).map(serving);
        self.level >= LOST_RECORDS_LEVEL
            && !self.generation.merging.contains_key(&partition)
            && all().any(|one| one.old.iter().any(|owner| died.contains(owner)))
            && all().all(|one| self.is_loss(one, partition, &[]))
    }

    /// A partition is lost without any owner, or with a write quorum. A linearizable one is lost without a majority,
    /// because each of its writes may have reached only that.
    fn toll(&self, id: KeyspaceId, replication: Replication, died: &[NodeId]) -> Toll {
        let is_linearizable = self.keyspaces[&id].is_linearizable();
        let dead = |owners: &[NodeId]| owners.iter().filter(|owner| !self.has_living(**owner)).count();
        let is_hit = |owners: &[NodeId]| owners.iter().any(|owner| died.contains(owner));
        let is_gone = |owners: &[NodeId]| match is_linearizable {
            true => 2 * dead(owners) > owners.len(),
            false => dead(owners) == owners.len(),
        };
        // Until a change closes, a partition can return to its old owners.
        let can_return =
            self.change.as_ref().is_some_and(|change| change.closing.is_none() && change.copies.is_empty());
        let mut toll = Toll::default();
        for partition in self.partitions() {
            let owners = self.owners_of(partition, id);
            let holders = if can_return { owners.old } else { owners.read };
            let has_no_owners = is_gone(owners.read) && is_gone(holders) && (is_hit(owners.read) || is_hit(holders));
            let is_unmerged = self.unmerged(partition).any(|node| died.contains(&node));
            if has_no_owners || is_unmerged || self.loses_write_quorum(partition, replication, died) {
                toll.partitions.push(partition);
            }
            let mut tables = self.all_tables(partition, replication);
            toll.has_lost_quorum |= tables.any(|one| is_hit(one.old) && dead(one.old) >= usize::from(one.now.w));
        }
        toll
    }

    /// # Errors
    /// If no keyspace of this name has an open loss.
    pub fn check_has_loss(&self, name: &str) -> Result<KeyspaceId, Refusal> {
        let (id, _) = self.keyspace(name).ok_or_else(|| Refusal::KeyspaceUnknown(name.into()))?;
        let none = || Refusal::Invalid(format!("keyspace {name:?} has no loss to accept. Nothing was changed"));
        self.losses.open.contains_key(&id).then_some(id).ok_or_else(none)
    }

    pub(in crate::cluster) fn accept_loss(&mut self, name: &str, seen: Option<Epoch>) -> Result<Applied, Refusal> {
        self.check_seen(seen)?;
        let id = self.check_has_loss(name)?;
        self.losses.open.remove(&id);
        self.advance_epoch();
        Ok(Applied::Keyspace(id))
    }

    /// Ends the loss of a keyspace that a restore has filled, unless more was lost since the restore `began`.
    pub(in crate::cluster) fn end_restored_loss(&mut self, id: KeyspaceId, began: Epoch) {
        self.losses.open.retain(|other, loss| *other != id || loss.epoch >= began);
    }

    pub(in crate::cluster) fn forget_losses(&mut self, id: KeyspaceId) {
        self.losses.open.remove(&id);
        self.losses.copies_lost.remove(&id);
    }
}
