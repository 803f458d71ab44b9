//! The owners that a request uses before and after a change.
//!
//! A regional keyspace has such a pair of tables for the requests of each region. Each pair changes like the tables of
//! a cluster without regions, so all rules of a change apply to each pair (`docs/design/regions.md`).

use super::change::{Owners, same_nodes};
use crate::cluster::ring::RING_WIDTH_MAX;
use crate::cluster::{Copies, State};
use crate::model::id::{KeyspaceId, NodeId, PartitionId, RegionId};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// What decides the owners and quorums of a keyspace, besides the ring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Replication {
    pub(super) now: Copies,
    pub(super) then: Copies,
    /// The number of places among which a quorum counts: K, or all.
    pub(super) quorum_width: u8,
}

/// The owners of a partition among which a request needs its quorum, before and after the running change.
#[derive(Clone, Copy, Debug)]
pub struct Tables<'a> {
    pub old: &'a [NodeId],
    pub next: &'a [NodeId],
    /// The quorums among `old`. N counts only those owners.
    pub now: Copies,
    /// The quorums among `next`. N counts only those owners.
    pub then: Copies,
}

impl<'a> Tables<'a> {
    pub(super) fn new(old: &'a [NodeId], next: &'a [NodeId], replication: Replication) -> Self {
        let Replication { now, then, quorum_width } = replication;
        let [now, then] = [now, then].map(|copies| Copies { n: copies.n.min(quorum_width), ..copies });
        Self { old, next, now, then }
    }

    /// The tables once the next owners serve alone.
    pub(super) const fn after_change(self) -> Self {
        Self { old: self.next, now: self.then, ..self }
    }

    pub(super) fn are_equal(&self) -> bool {
        self.now == self.then && same_nodes(self.old, self.next)
    }

    /// The nodes that must fetch the partition.
    ///
    /// New owners always fetch. If N, R or W changes, the remaining old owners may have to fetch too, to catch up on
    /// writes that they missed. They do so in two cases:
    ///
    /// - A new read quorum might not overlap an old write quorum, so a read could miss an acknowledged write.
    /// - An acknowledged write might be on fewer owners than the new W. Future changes of the ring or the quorums
    ///   assume that W owners have it.
    pub fn gainers(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let Self { old, next, now, then } = self;
        let missed = now.w + then.r <= now.n;
        let few = now.w + then.n < now.n + then.w;
        let all = now != then && (missed || few);
        next.iter().copied().filter(move |node| all || !old.contains(node))
    }
}

impl State {
    pub(super) fn replication(&self, id: KeyspaceId) -> Option<Replication> {
        let (keyspace, (now, then)) = (self.keyspaces.get(&id)?, self.copies(id)?);
        Some(Replication { now, then, quorum_width: self.quorum_width(keyspace.is_linearizable()) })
    }

    /// The distinct settings of all keyspaces.
    pub(super) fn replications(&self) -> BTreeSet<Replication> {
        self.keyspaces.keys().filter_map(|id| self.replication(*id)).collect()
    }

    /// The tables for the requests of the region `home`. A region without copies uses those of the first region.
    fn tables(&self, partition: PartitionId, replication: Replication, home: RegionId) -> Tables<'_> {
        let Replication { now, then, .. } = replication;
        let old = self.owners(partition, now.n);
        let next = self.change.as_ref().map_or(old, |change| change.next.owners(partition, then.n));
        self.tables_between([old, next], replication, home)
    }

    /// Like [`Self::tables`], from the old and the next `owners` in all regions.
    pub(super) fn tables_between<'a>(
        &self,
        owners: [&'a [NodeId]; 2],
        replication: Replication,
        home: RegionId,
    ) -> Tables<'a> {
        let [old, next] = owners.map(|table| self.places_at_home(table, replication.quorum_width, home));
        Tables::new(old, next, replication)
    }

    fn places_at_home<'a>(&self, table: &'a [NodeId], width: u8, home: RegionId) -> &'a [NodeId] {
        let width = usize::from(width);
        if table.len() <= width {
            return table;
        }
        table.chunks(width).find(|places| self.regions.of(places[0]) == home).unwrap_or(&table[..width])
    }

    /// The tables for the requests of each region. Some may be equal.
    pub(super) fn all_tables(
        &self,
        partition: PartitionId,
        replication: Replication,
    ) -> impl Iterator<Item = Tables<'_>> {
        self.regions.homes().map(move |home| self.tables(partition, replication, home))
    }

    /// The tables from whose old owners `node` fetches a partition that it gains or rebuilds. If a write quorum in one
    /// of its own tables is dead or in doubt, only other regions may still have a write, so it fetches from all.
    #[must_use]
    pub fn source_tables(&self, node: NodeId, partition: PartitionId) -> Vec<Tables<'_>> {
        let is_in_doubt = self.rebuilds.doubts(node, partition);
        let is_gained = |tables: &Tables<'_>| match is_in_doubt {
            true => tables.old.contains(&node) || tables.next.contains(&node),
            false => tables.gainers().any(|gainer| gainer == node),
        };
        let has_lost_quorum = |tables| self.has_lost_quorum(tables, partition);
        let mut sources = Vec::new();
        for replication in self.replications() {
            let all = || self.all_tables(partition, replication);
            let needs_all = all().filter(is_gained).any(has_lost_quorum);
            sources.extend(all().filter(|tables| needs_all || is_gained(tables)));
        }
        sources
    }

    /// The owners of a partition in the keyspace `id`, in all regions. In a regional keyspace, their quorums count
    /// within each region.
    #[must_use]
    pub fn owners_of(&self, partition: PartitionId, id: KeyspaceId) -> Owners<'_> {
        self.copies(id).map_or_else(Owners::default, |copies| self.owners_for(partition, copies))
    }

    /// The owners among which a request of the region `home` needs its quorum.
    #[must_use]
    pub fn owners_in(&self, partition: PartitionId, id: KeyspaceId, home: RegionId) -> Owners<'_> {
        self.replication(id).map_or_else(Owners::default, |one| self.owners_at_home(partition, one, home))
    }

    /// The owners and quorums of a partition, for a keyspace whose N, R and W are changing from `now` to `then`.
    #[must_use]
    pub fn owners_for(&self, partition: PartitionId, (now, then): (Copies, Copies)) -> Owners<'_> {
        self.owners_at_home(partition, Replication { now, then, quorum_width: RING_WIDTH_MAX }, RegionId::NONE)
    }

    fn owners_at_home(&self, partition: PartitionId, replication: Replication, home: RegionId) -> Owners<'_> {
        let tables @ Tables { old, next, now, then } = self.tables(partition, replication, home);
        let change = match &self.change {
            Some(change) if !tables.are_equal() => change,
            _ => return Owners { read: old, old, next: None, r: now.r, w: [now.w; 2] },
        };
        let (read, r) = if change.is_cut(partition) { (next, then.r) } else { (old, now.r) };
        Owners { read, old, next: Some(next), r, w: [now.w, then.w] }
    }
}
