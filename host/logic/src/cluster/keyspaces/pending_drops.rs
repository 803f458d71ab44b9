//! Delays the drop of a linearizable keyspace until the transactions that it decides have ended.
//!
//! The note on a pivot is the only record that a transaction has committed. If it went with its keyspace, the intents
//! that are left in other keyspaces would be dropped, although some keys already have their writes.

use crate::cluster::{Applied, Refusal, State, TRANSACTION_LEVEL};
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use alloc::collections::BTreeSet;
use alloc::format;
use serde::{Deserialize, Serialize};

/// The reports for a keyspace that is about to be dropped. No new transaction gets its pivot there.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PendingDrop {
    /// Reports count only in their own epoch, because the next one may bring other owners.
    epoch: Epoch,
    /// The members that store no pivot of an unfinished transaction, and accept none in this epoch.
    settled: BTreeSet<NodeId>,
}

impl State {
    /// Whether a transaction with its pivot in the keyspace `id` may have intents in another keyspace.
    pub(super) fn may_decide_for_others(&self, id: KeyspaceId) -> bool {
        let linearizable = self.keyspaces.values().filter(|keyspace| keyspace.is_linearizable()).count();
        self.level >= TRANSACTION_LEVEL && self.keyspaces[&id].is_linearizable() && linearizable > 1
    }

    /// Whether `node` has reported in this epoch that no transaction needs its records of the keyspace `id`.
    #[must_use]
    pub fn has_settled(&self, node: NodeId, id: KeyspaceId) -> bool {
        self.pending_drops.get(&id).is_some_and(|drop| drop.epoch == self.epoch && drop.settled.contains(&node))
    }

    /// Records a member's report, and drops the keyspace if that was the last one needed.
    pub(in crate::cluster) fn record_settled(
        &mut self,
        node: NodeId,
        id: KeyspaceId,
        epoch: Epoch,
    ) -> Result<Applied, Refusal> {
        let is_awaited = epoch == self.epoch && self.has_living(node) && !self.has_settled(node, id);
        let Some(drop) = self.pending_drops.get_mut(&id).filter(|_| is_awaited) else {
            return Err(Refusal::Order(format!("no drop of {id} waits for {node} in epoch {epoch}")));
        };
        if core::mem::replace(&mut drop.epoch, epoch) != epoch {
            drop.settled.clear();
        }
        drop.settled.insert(node);
        if self.partitions().all(|partition| self.is_settled(id, partition)) {
            self.remove_keyspace(id);
        }
        Ok(Applied::Done)
    }

    /// Whether each majority that may have chosen a note has an owner that has reported. Dead owners can't be asked.
    fn is_settled(&self, id: KeyspaceId, partition: PartitionId) -> bool {
        let owners = self.owners_of(partition, id);
        let witnesses = owners.read.iter().filter(|it| self.has_settled(**it, id) && self.is_complete(**it, partition));
        witnesses.count() >= owners.r.into()
            || owners.read.iter().all(|owner| self.has_settled(*owner, id) || !self.has_living(*owner))
    }
}
