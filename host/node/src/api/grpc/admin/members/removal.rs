//! Finds the copies that the removal of a region creates in other regions.
//!
//! A plan of the ring counts only the widest keyspace. But a narrower one may move into the next region.

use crate::service::status::region_name;
use mks_logic::cluster::State;
use mks_logic::model::id::{NodeId, RegionId};
use mks_proto::v1::ChangePlan;
use std::collections::{BTreeMap, BTreeSet};

/// The copies that nodes get of keyspaces which they did not hold.
#[derive(Debug, Default)]
pub(super) struct NewCopies {
    /// The number of partitions that each node fetches.
    gains: BTreeMap<NodeId, u32>,
    /// The number of partitions that any node fetches.
    partitions: u32,
    /// One line for each keyspace that moves into another region.
    notes: Vec<String>,
}

impl NewCopies {
    /// The keyspaces in `lost` have no data to move.
    pub(super) fn without(state: &State, removed: RegionId, lost: &[String]) -> Self {
        let mut copies = Self::default();
        let ring = state.change.as_ref().map(|change| &change.next).or(state.ring.as_ref());
        let Some(ring) = ring else { return copies };
        let mut widths = BTreeSet::new();
        for (id, keyspace) in state.keyspaces.iter().filter(|(_, keyspace)| !lost.contains(&keyspace.name)) {
            let n = state.copies_wanted(*id).map_or(keyspace.n, |wanted| wanted.n);
            widths.insert(n);
            // All partitions have their owners in the same regions.
            if let Some(node) = ring.iter().next().and_then(|(_, row)| new_owners(state, row, n, removed).pop()) {
                let (name, region) = (&keyspace.name, region_name(state, node));
                copies.notes.push(format!("keyspace {name:?} moves into region {region:?}, which gets all its data"));
            }
        }
        for (_, row) in ring.iter() {
            let gainers: BTreeSet<NodeId> = widths.iter().flat_map(|n| new_owners(state, row, *n, removed)).collect();
            copies.partitions += u32::from(!gainers.is_empty());
            for node in gainers {
                *copies.gains.entry(node).or_default() += 1;
            }
        }
        copies
    }

    /// Makes `plan` count these copies.
    pub(super) fn write_to(self, plan: &mut ChangePlan) {
        for load in &mut plan.loads {
            load.gains = self.gains.get(&NodeId(load.node)).copied().unwrap_or(0);
        }
        plan.moved = self.gains.values().sum();
        plan.partitions = self.partitions;
        // This node's disk may hold other keyspaces than those that move.
        plan.bytes = None;
        plan.notes.extend(self.notes);
    }
}

/// The nodes that move up into the first `n` places of a ring's row when a region is removed.
fn new_owners(state: &State, row: &[NodeId], n: u8, removed: RegionId) -> Vec<NodeId> {
    let n = usize::from(n).min(row.len());
    let staying = row.iter().copied().filter(|node| state.regions.of(*node) != removed);
    staying.take(n).filter(|node| !row[..n].contains(node)).collect()
}
