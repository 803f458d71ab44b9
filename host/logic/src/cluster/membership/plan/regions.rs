//! Dry runs of requests for regions: what would move, and which keyspaces would lose their data.

use super::Plan;
use crate::cluster::membership::regions::RegionChange;
use crate::cluster::membership::tables::Replication;
use crate::cluster::ring::{Move, Ring};
use crate::cluster::{Refusal, State};
use crate::model::id::{KeyspaceId, NodeId, RegionId};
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
        then.advance_generation();
        then.follow_members();
        let ring = self.latest_ring()?;
        let plan = self.plan_to(&then, then.regions.width(), then.regions.copies)?;
        let mut run = RegionDryRun { plan, then, entering: Vec::new() };
        if let RegionChange::Remove { name, .. } = change
            && let Some(region) = self.regions.named(name)
        {
            let kept = self.keyspaces.keys().filter(|id| self.keeps_any_owner(&run.then, **id));
            run.entering.extend(kept.filter_map(|id| Some((*id, self.region_entered(ring, *id, region.id)?))));
            self.plan_fetches(&mut run, ring, region.id);
        }
        Ok(run)
    }

    /// Whether a keyspace has data left to move in the state `then`.
    fn keeps_any_owner(&self, then: &Self, keyspace: KeyspaceId) -> bool {
        self.partitions().any(|partition| self.keeps_owner(then, partition, keyspace))
    }

    /// The region that a keyspace moves into when `removed` goes. All partitions have their owners in the same regions.
    fn region_entered(&self, ring: &Ring, keyspace: KeyspaceId, removed: RegionId) -> Option<RegionId> {
        let (_, row) = ring.iter().next()?;
        let n = usize::from(self.copies_wanted(keyspace)?.n).min(row.len());
        let last_owner = row.iter().filter(|node| self.regions.of(**node) != removed).take(n).last()?;
        (!row[..n].contains(last_owner)).then(|| self.regions.of(*last_owner))
    }

    /// Lists the fetches of a removal, and counts the copies that they create. The rings before and after show only
    /// those of the widest keyspace, but a narrower one may move into the next region.
    fn plan_fetches(&self, run: &mut RegionDryRun, ring: &Ring, removed: RegionId) {
        let RegionDryRun { plan, then, .. } = run;
        let change_of = |id: &KeyspaceId| {
            let is_lost = !self.keeps_any_owner(then, *id);
            let (now, then) = (self.copies_wanted(*id)?, then.copies_wanted(*id)?);
            Some((Replication { now, then, ..self.replication(*id)? }, is_lost))
        };
        let changes: BTreeSet<(Replication, bool)> = self.keyspaces.keys().filter_map(change_of).collect();
        let is_removed = |node: &NodeId| self.regions.of(*node) == removed;
        let mut new_copies: BTreeMap<NodeId, u32> = BTreeMap::new();
        (plan.partitions, plan.moves) = (0, Vec::new());
        for (partition, row) in ring.iter() {
            let [mut losing, mut fetching, mut copying] = [const { BTreeSet::<NodeId>::new() }; 3];
            for &(change, is_lost) in &changes {
                let old = ring.owners(partition, change.now.n);
                let staying = row.iter().copied().filter(|node| !is_removed(node));
                let next: Vec<NodeId> = staying.take(change.then.n.into()).collect();
                losing.extend(old.iter().copied().filter(is_removed));
                copying.extend(next.iter().filter(|node| !is_lost && !old.contains(node)));
                let in_region = |home| self.tables_between([old, &next], change, home).gainers();
                fetching.extend(self.regions.homes().flat_map(in_region));
            }
            plan.partitions += u32::from(!copying.is_empty());
            for node in copying {
                *new_copies.entry(node).or_default() += 1;
            }
            if !losing.is_empty() {
                plan.moves.push(Move { partition, gains: Vec::from_iter(fetching), loses: Vec::from_iter(losing) });
            }
        }
        for load in &mut plan.loads {
            load.gains = new_copies.get(&load.node).copied().unwrap_or(0);
        }
        plan.moved = new_copies.values().sum();
    }
}
