//! Dry runs: computes which partitions a membership or keyspace change would move, before an operator requests it.

pub(in crate::cluster) mod regions;

use super::change::ChangeRequest;
use super::tables::{Replication, Tables};
use crate::cluster::ring::{Move, RING_WIDTH_MAX, Ring};
use crate::cluster::{Copies, Entry, Keyspace, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The result of a dry run: the data that a membership or keyspace change would move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The cluster's epoch when this preview of a membership or keyspace change was computed. The operator can pass it
    /// with the real request, which is then refused if the epoch has advanced.
    pub epoch: Epoch,
    /// The replication factor N that the dry run uses to count partition copies. For a keyspace change, it is that
    /// keyspace's N. For a membership change, it is the largest N of all keyspaces.
    pub copies: u8,
    /// Number of partitions that at least one node must fetch.
    pub partitions: u32,
    /// Number of partition copies that new owners must fetch.
    pub moved: u32,
    /// Total number of partition copies: the number of partitions times the replication factor.
    pub slots: u32,
    /// The partition counts of each node that owns a partition before or after the planned change, sorted by node id.
    pub loads: Vec<Load>,
    /// For each partition that would move, the nodes that gain it and the nodes that lose it.
    pub moves: Vec<Move>,
    /// The keyspaces that lose data, each with the number of partitions of which the request declares too many
    /// owners dead.
    pub lost: BTreeMap<KeyspaceId, u32>,
    /// The keyspaces whose N follows a change of the members, each with its N before and after.
    pub changes_of_n: Vec<(KeyspaceId, u8, u8)>,
}

impl Plan {
    /// The number of partitions that `node` must fetch, in whole or in part, before the change can complete.
    #[must_use]
    pub fn fetched_by(&self, node: NodeId) -> usize {
        self.moves.iter().filter(|one| one.gains.contains(&node)).count()
    }
}

/// The partition counts of one node, before and after a planned change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    pub node: NodeId,
    pub before: u32,
    pub after: u32,
    /// Number of partitions that the node would fetch.
    pub gains: u32,
    /// Number of partitions that the node would give up.
    pub loses: u32,
}

impl State {
    /// Dry-runs membership requests, together with earlier requests that are still queued. Slow for large clusters.
    ///
    /// # Errors
    /// The [`Refusal`] that the requests would get if they were really submitted.
    pub fn plan(&self, requests: &[ChangeRequest]) -> Result<Plan, Refusal> {
        let mut then = self.clone();
        for request in requests {
            then.apply(&Entry::Change { request: request.clone(), seen: None })?;
        }
        self.plan_to(&then, then.next_width(), RING_WIDTH_MAX)
    }

    /// The plan of requests for members or regions that lead to the state `then`, in which N is at most `n_max`.
    pub(super) fn plan_to(&self, then: &Self, n_max: u8, quorum_width: u8) -> Result<Plan, Refusal> {
        let (ring, changes_of_n) = (then.solve()?, Vec::from_iter(self.changes_of_n(then)));
        let before = self.widest().max(1);
        let after = changes_of_n.iter().map(|(.., n)| *n).fold(before, u8::max).min(n_max);
        let [before, after] = [before, after].map(|n| Copies { n, ..Copies::majority(n.min(quorum_width)) });
        let plan = self.plan_between(self.latest_ring()?, before, &ring, after, quorum_width);
        Ok(Plan { lost: self.lost_partitions(then), changes_of_n, ..plan })
    }

    /// Whether an owner that has a partition's data is still living in the state `then`.
    ///
    /// A new owner counts only after the cutover, because it may lack data until then. An old one counts during the
    /// whole change, because it deletes nothing that it has not handed over.
    pub(super) fn keeps_owner(&self, then: &Self, partition: PartitionId, keyspace: KeyspaceId) -> bool {
        let owners = self.owners_of(partition, keyspace);
        owners.read.iter().chain(owners.old).any(|owner| then.has_living(*owner))
    }

    /// Whether the members that are dead only in the state `then` may have had the last copy of a partition.
    pub(super) fn loses_partition(&self, then: &Self, partition: PartitionId, id: KeyspaceId) -> bool {
        self.keeps_owner(self, partition, id) && !self.keeps_owner(then, partition, id)
            || self.loses_unmerged(then, partition)
    }

    /// Computes [`Plan::lost`] for a request that leads to the state `then`.
    fn lost_partitions(&self, then: &Self) -> BTreeMap<KeyspaceId, u32> {
        let count = |id: KeyspaceId| {
            let is_recorded = |one| then.losses.include((id, one)) && !self.losses.include((id, one));
            let is_lost = |one: &PartitionId| is_recorded(*one) || self.loses_partition(then, *one, id);
            self.partitions().filter(is_lost).count() as u32
        };
        self.keyspaces.keys().map(|id| (*id, count(*id))).filter(|(_, count)| *count > 0).collect()
    }

    /// Computes which partitions would move if a keyspace got a new definition. Other keyspaces are not counted. If the
    /// new N needs a ring with more owners per partition, the result includes that ring change.
    ///
    /// # Errors
    /// The [`Refusal`] that the definition would get if it were really submitted.
    pub fn plan_keyspace(&self, keyspace: &Keyspace) -> Result<Plan, Refusal> {
        let mut then = self.clone();
        then.alter_keyspace(keyspace)?;
        let old = self.latest_ring()?;
        let solved = then.has_pending_requests().then(|| then.solve()).transpose()?;
        let known = self.keyspace(&keyspace.name).and_then(|(id, _)| self.copies(id));
        let before = known.map_or(keyspace.copies(), |(_, next)| next);
        let quorum_width = self.quorum_width(keyspace.is_linearizable());
        Ok(self.plan_between(old, before, solved.as_ref().unwrap_or(old), keyspace.copies(), quorum_width))
    }

    /// This state, and the state at the beginning of each change that is due. Slow for large clusters.
    #[must_use]
    pub fn stages(&self) -> Vec<Self> {
        let mut stages = alloc::vec![self.clone()];
        // At most, the ring widens, then N, R and W change, and then the ring is balanced.
        for _ in 0..3 {
            let mut next = stages[stages.len() - 1].clone();
            if let Some(change) = next.change.as_mut().filter(|change| change.closing.is_none()) {
                change.waits.clear();
            }
            next.end_change();
            if next.due().is_none_or(|begin| next.apply(&begin).is_err()) {
                break;
            }
            stages.push(next);
        }
        stages
    }

    /// The target ring if a ring or replication change is running, and otherwise the current ring.
    pub(super) fn latest_ring(&self) -> Result<&Ring, Refusal> {
        let ring = self.change.as_ref().map_or(self.ring.as_ref(), |change| Some(&change.next));
        ring.ok_or_else(|| Refusal::Order("the cluster is forming: it has no ring yet".into()))
    }

    fn plan_between(&self, old: &Ring, before: Copies, new: &Ring, after: Copies, quorum_width: u8) -> Plan {
        let replication = Replication { now: before, then: after, quorum_width };
        let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
        let mut count = |nodes: &[NodeId], add: fn(&mut Load)| {
            for &node in nodes {
                add(loads.entry(node).or_insert(Load { node, before: 0, after: 0, gains: 0, loses: 0 }));
            }
        };
        let mut moves = Vec::new();
        for (partition, _) in new.iter() {
            let had = old.owners(partition, before.n);
            let has = new.owners(partition, after.n);
            let gains: Vec<NodeId> = Tables::new(had, has, replication).gainers().collect();
            let loses: Vec<NodeId> = had.iter().copied().filter(|node| !has.contains(node)).collect();
            count(had, |load| load.before += 1);
            count(has, |load| load.after += 1);
            count(&gains, |load| load.gains += 1);
            count(&loses, |load| load.loses += 1);
            if !gains.is_empty() || !loses.is_empty() {
                moves.push(Move { partition, gains, loses });
            }
        }
        Plan {
            epoch: self.epoch,
            copies: after.n,
            partitions: moves.iter().filter(|one| !one.gains.is_empty()).count() as u32,
            moved: moves.iter().map(|one| one.gains.len() as u32).sum(),
            slots: new.partitions() as u32 * u32::from(after.n),
            loads: loads.into_values().collect(),
            moves,
            lost: BTreeMap::new(),
            changes_of_n: Vec::new(),
        }
    }
}
