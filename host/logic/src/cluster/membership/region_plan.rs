//! Dry runs of requests for regions: what would move, and which keyspaces would lose their data.

use super::plan::Plan;
use super::regions::RegionChange;
use crate::cluster::ring::{Move, RING_WIDTH_MAX, Ring};
use crate::cluster::{Copies, Refusal, State};
use crate::model::id::{KeyspaceId, NodeId, PartitionId, RegionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The result of a dry run of a request for a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionDryRun {
    /// For a removal, the totals and gains count only new copies. Owners that already have a keyspace fetch only the
    /// writes that they lack, so only [`Plan::moves`] lists them.
    pub plan: Plan,
    /// The cluster's state right after the request.
    pub then: State,
    /// The keyspaces with a partition whose data only the dead region has.
    pub lost: Vec<KeyspaceId>,
    /// The keyspaces that move into another region, which takes the place of the removed one.
    pub entering: Vec<(KeyspaceId, RegionId)>,
}

impl State {
    /// Dry-runs a request for a region. Slow for large clusters.
    ///
    /// # Errors
    /// The [`Refusal`] that the request would get if it were really submitted.
    pub fn plan_region(&self, change: &RegionChange) -> Result<RegionDryRun, Refusal> {
        let mut then = self.clone();
        then.change_regions(change, None)?;
        let ring = self.latest_ring()?;
        let before = Copies { n: self.widest().clamp(1, RING_WIDTH_MAX), ..Copies::default() };
        let after = Copies { n: before.n.min(then.regions.width()), ..before };
        let plan = self.plan_between(ring, before, &then.solve()?, after, then.regions.copies);
        let mut run = RegionDryRun { plan, then, lost: Vec::new(), entering: Vec::new() };
        if let RegionChange::Remove { name, dead } = change
            && let Some(region) = self.regions.named(name)
        {
            run.lost.extend(self.keyspaces.keys().filter(|id| *dead && self.is_only_in(**id, region.id)));
            self.count_new_copies(&mut run, ring, region.id);
            run.plan.moves = self.moves_of_removal(ring, region.id);
        }
        Ok(run)
    }

    /// Whether only `region` has the data of some partition of a keyspace.
    fn is_only_in(&self, keyspace: KeyspaceId, region: RegionId) -> bool {
        let is_there = |owner: &NodeId| self.regions.of(*owner) == region;
        self.partitions().any(|partition| self.owners_of(partition, keyspace).read.iter().all(is_there))
    }

    /// Counts the copies that a removal creates. The rings alone show only those of the widest keyspace, but a narrower
    /// one may move into the next region.
    fn count_new_copies(&self, run: &mut RegionDryRun, ring: &Ring, removed: RegionId) {
        let mut widths = BTreeSet::new();
        for id in self.keyspaces.keys().copied().filter(|id| !run.lost.contains(id)) {
            let n = self.width_wanted(id);
            widths.insert(n);
            // All partitions have their owners in the same regions.
            let owner = ring.iter().next().and_then(|(_, row)| self.new_owners(row, n, removed).pop());
            run.entering.extend(owner.map(|owner| (id, self.regions.of(owner))));
        }
        let mut gains: BTreeMap<NodeId, u32> = BTreeMap::new();
        run.plan.partitions = 0;
        for (_, row) in ring.iter() {
            let gainers: BTreeSet<NodeId> = widths.iter().flat_map(|n| self.new_owners(row, *n, removed)).collect();
            run.plan.partitions += u32::from(!gainers.is_empty());
            for node in gainers {
                *gains.entry(node).or_default() += 1;
            }
        }
        for load in &mut run.plan.loads {
            load.gains = gains.get(&load.node).copied().unwrap_or(0);
        }
        run.plan.moved = gains.values().sum();
    }

    /// The nodes that fetch each partition when a region is removed: its new owners, and those in the first region that
    /// stays. The latter serve the requests of the removed region from then on.
    fn moves_of_removal(&self, ring: &Ring, removed: RegionId) -> Vec<Move> {
        let widths: BTreeSet<u8> = self.keyspaces.keys().map(|id| self.width_wanted(*id)).collect();
        let is_removed = |node: &NodeId| self.regions.of(*node) == removed;
        let of_row = |(partition, row): (PartitionId, &[NodeId])| {
            let loses: Vec<NodeId> = row.iter().take((*widths.last()?).into()).copied().filter(is_removed).collect();
            let first = row.iter().copied().filter(|node| !is_removed(node)).take(self.regions.copies.into());
            let new = widths.iter().flat_map(|n| self.new_owners(row, *n, removed));
            let gains: BTreeSet<NodeId> = first.chain(new).collect();
            (!loses.is_empty()).then(|| Move { partition, gains: gains.into_iter().collect(), loses })
        };
        ring.iter().filter_map(of_row).collect()
    }

    /// The N of a keyspace once all requested changes are complete.
    fn width_wanted(&self, keyspace: KeyspaceId) -> u8 {
        self.copies_wanted(keyspace).map_or(0, |wanted| wanted.n)
    }

    /// The nodes that move up into the first `n` places of a ring's row when a region is removed.
    fn new_owners(&self, row: &[NodeId], n: u8, removed: RegionId) -> Vec<NodeId> {
        let n = usize::from(n).min(row.len());
        let staying = row.iter().copied().filter(|node| self.regions.of(*node) != removed);
        staying.take(n).filter(|node| !row[..n].contains(node)).collect()
    }
}
