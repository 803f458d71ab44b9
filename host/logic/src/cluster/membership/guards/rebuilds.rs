//! The replicated state of rebuilds: which member may have forgotten which partitions.
//!
//! A member whose store is damaged copies what is readable into a new store. It then reports the rest with
//! [`RebuildChange::Begin`], and fetches it as in a move. `docs/design/rebuilds.md` explains why no write is missed.

use crate::cluster::membership::tables::Tables;
use crate::cluster::{Applied, Copies, LOST_RECORDS_LEVEL, REBUILD_LEVEL, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// What a new store lacks of the damaged one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RebuildScope {
    /// Only records of these partitions.
    Partitions(BTreeSet<PartitionId>),
    /// Any record, promise and receipt, and the node's part of the epoch log.
    Everything,
}

/// A step of a rebuild, as an entry of the epoch log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RebuildChange {
    /// An operator asks for a rebuild. The member may then also return with an empty or an outdated disk.
    Request { node: NodeId },
    /// An operator takes a request back.
    Cancel { node: NodeId },
    /// A running member asks whether it may stop to rebuild. It may not while another one is rebuilt, unless that one
    /// `is_stuck`: it may be waiting for this member's damaged records.
    TakeTurn { node: NodeId, is_stuck: bool },
    /// The admitted process `boot_id` has a new store. `at_ms` is its wall clock.
    Begin { node: NodeId, boot_id: u128, scope: RebuildScope, at_ms: u64 },
    /// The member has fetched these partitions for the rebuild `id`.
    Fetched { node: NodeId, id: u128, partitions: Vec<PartitionId> },
    /// The member must restore a damaged record from too few owners, so the record may lack acknowledged writes.
    LostRecord { node: NodeId, keyspace: KeyspaceId, partition: PartitionId },
}

/// The latest rebuild of a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rebuild {
    /// The boot id of the process that has begun it.
    pub id: u128,
    pub began: Epoch,
    /// When the member last lost its receipts, by its own clock. Zero if it never has.
    pub receipts_lost_ms: u64,
    /// The number of partitions that were in doubt at the beginning.
    pub partitions: u32,
    /// The partitions that are still in doubt. The rebuild has ended when none is left.
    pub waits: BTreeSet<PartitionId>,
}

/// How far a rebuild has come that has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebuildStage {
    Requested,
    /// The member stops, or copies its store.
    Copying,
    /// The member still lacks `left` of the partitions that were in doubt.
    Fetching {
        partitions: u32,
        left: u32,
    },
}

/// The rebuilds of all members.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rebuilds {
    pub latest: BTreeMap<NodeId, Rebuild>,
    /// The members for which an operator has asked, until they begin.
    pub requested: BTreeSet<NodeId>,
    /// The members that are stopping, or copying their stores.
    pub turns: BTreeSet<NodeId>,
}

impl Rebuilds {
    /// Whether `node` may have forgotten writes or promises of `partition`.
    #[must_use]
    pub fn doubts(&self, node: NodeId, partition: PartitionId) -> bool {
        self.latest.get(&node).is_some_and(|rebuild| rebuild.waits.contains(&partition))
    }

    /// The rebuild of `node`, unless it has ended.
    #[must_use]
    pub fn running(&self, node: NodeId) -> Option<&Rebuild> {
        self.latest.get(&node).filter(|rebuild| !rebuild.waits.is_empty())
    }

    /// `None` if no rebuild of `node` is requested or running.
    #[must_use]
    pub fn stage(&self, node: NodeId) -> Option<RebuildStage> {
        if self.turns.contains(&node) {
            return Some(RebuildStage::Copying);
        }
        if self.requested.contains(&node) {
            return Some(RebuildStage::Requested);
        }
        let Rebuild { partitions, waits, .. } = self.running(node)?;
        Some(RebuildStage::Fetching { partitions: *partitions, left: waits.len() as u32 })
    }

    /// Whether `id` is the latest rebuild of `node`.
    #[must_use]
    pub fn has_begun(&self, node: NodeId, id: u128) -> bool {
        self.latest.get(&node).is_some_and(|rebuild| rebuild.id == id)
    }

    /// The members other than `node` that have their turn, or fetch.
    pub fn others_at_work(&self, node: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let fetching = self.latest.keys().filter(|other| self.running(**other).is_some());
        self.turns.iter().chain(fetching).copied().filter(move |other| *other != node)
    }

    /// The epoch in which the latest rebuild of any member began.
    #[must_use]
    pub fn last_began(&self) -> Epoch {
        self.latest.values().map(|rebuild| rebuild.began).max().unwrap_or_default()
    }
}

impl RebuildChange {
    pub(in crate::cluster) fn history_text(&self, is_new_epoch: bool) -> Option<String> {
        match self {
            Self::Request { node } => Some(format!("{node} was asked to rebuild its store")),
            Self::Cancel { node } => Some(format!("the request to rebuild {node} was cancelled")),
            Self::Begin { node, .. } => {
                is_new_epoch.then(|| format!("{node} has a new store, and fetches what it lacks"))
            }
            Self::LostRecord { node, partition, .. } => is_new_epoch
                .then(|| format!("{node} has a damaged record in {partition:?}, and too few owners have a whole copy")),
            Self::TakeTurn { .. } | Self::Fetched { .. } => None,
        }
    }
}

impl State {
    /// Whether an owner has all that it has acknowledged in `partition`, and can still be asked.
    #[must_use]
    pub fn is_complete(&self, owner: NodeId, partition: PartitionId) -> bool {
        self.has_living(owner) && !self.rebuilds.doubts(owner, partition)
    }

    /// The owners of a partition in the keyspace `id`, in all regions, that have each version below the GC watermark:
    /// the complete ones, and the survivors with a whole copy.
    pub fn whole_owners(&self, partition: PartitionId, id: KeyspaceId) -> impl Iterator<Item = NodeId> {
        let is_whole_survivor = move |owner| self.has_living(owner) && self.is_whole_survivor(owner, partition, id);
        let owners = self.owners_of(partition, id).old.iter().copied();
        owners.filter(move |owner| self.is_complete(*owner, partition) || is_whole_survivor(*owner))
    }

    /// Whether a write quorum of these tables may have forgotten a write.
    pub(in crate::cluster) fn has_lost_quorum(&self, tables: Tables<'_>, partition: PartitionId) -> bool {
        self.count_incomplete(tables, partition, &[]) >= usize::from(tables.now.w)
    }

    /// The rule for the losses of rebuilds, scrub and deaths: W owners are dead, in doubt or `damaged`. A cache keeps
    /// a write on one disk and need not read it from there, so it has a loss only without any complete owner.
    pub(in crate::cluster) fn is_loss(&self, tables: Tables<'_>, partition: PartitionId, damaged: &[NodeId]) -> bool {
        let Copies { n, r, w } = tables.now;
        let is_cache = w == 1 && r < n && self.level >= LOST_RECORDS_LEVEL;
        self.count_incomplete(tables, partition, damaged) >= if is_cache { tables.old.len() } else { w.into() }
    }

    fn count_incomplete(&self, tables: Tables<'_>, partition: PartitionId, damaged: &[NodeId]) -> usize {
        tables.old.iter().filter(|owner| damaged.contains(owner) || !self.is_complete(**owner, partition)).count()
    }

    /// Whether the cluster must record a loss before a record is restored whose copies on these owners are `damaged`.
    #[must_use]
    pub fn needs_loss_for(&self, place @ (id, partition): (KeyspaceId, PartitionId), damaged: &[NodeId]) -> bool {
        let is_hit = |tables: &Tables<'_>| tables.old.iter().any(|owner| damaged.contains(owner));
        let has_lost = |replication| {
            let mut tables = self.all_tables(partition, replication).filter(is_hit);
            tables.any(|tables| self.is_loss(tables, partition, damaged))
        };
        self.level >= LOST_RECORDS_LEVEL && !self.losses.include(place) && self.replication(id).is_some_and(has_lost)
    }

    /// Whether tombstone GC takes the word of `node` that it has all writes up to the epoch `closed`. A report on an
    /// epoch from before a rebuild may be that of the damaged store.
    #[must_use]
    pub fn may_confirm(&self, node: NodeId, partition: PartitionId, closed: Epoch) -> bool {
        self.rebuilds.latest.get(&node).is_none_or(|last| last.began <= closed && !last.waits.contains(&partition))
    }

    /// Moves past all epochs, and all incarnations of the only voter, that its `count` lost entries may have begun.
    pub fn skip_lost_entries(&mut self, voter: NodeId, count: u64) {
        self.epoch.0 += 2 * count;
        self.members.entry(voter).and_modify(|member| member.incarnation.0 += count);
    }

    /// # Errors
    /// If a member may run a release that knows no rebuilds.
    pub fn check_can_rebuild(&self) -> Result<(), Refusal> {
        if self.level < REBUILD_LEVEL {
            return Err(Refusal::Invalid(format!(
                "a rebuild needs level {REBUILD_LEVEL}, and the cluster has {}. Upgrade all nodes, or replace this one",
                self.level
            )));
        }
        Ok(())
    }

    pub(in crate::cluster) fn change_rebuilds(&mut self, change: &RebuildChange) -> Result<Applied, Refusal> {
        self.check_can_rebuild()?;
        match change {
            RebuildChange::Request { node } => {
                self.member_mut(*node)?;
                if !self.has_living(*node) {
                    return Err(Refusal::Invalid(format!("{node} was declared dead; start a node with a new id")));
                }
                self.rebuilds.requested.insert(*node);
            }
            RebuildChange::Cancel { node } if self.rebuilds.requested.remove(node) => {}
            RebuildChange::Cancel { node } => {
                return Err(Refusal::Invalid(format!("no rebuild of {node} is waiting to begin")));
            }
            RebuildChange::TakeTurn { node, is_stuck } => {
                self.member_mut(*node)?;
                if !is_stuck && let Some(other) = self.rebuilds.others_at_work(*node).next() {
                    return Err(Refusal::Order(format!("{other} is being rebuilt")));
                }
                self.rebuilds.turns.insert(*node);
            }
            RebuildChange::Begin { node, boot_id, scope, at_ms } => {
                self.begin_rebuild(*node, *boot_id, scope, *at_ms)?
            }
            RebuildChange::Fetched { node, id, partitions } => self.record_rebuilt(*node, *id, partitions)?,
            RebuildChange::LostRecord { node, keyspace, partition } => {
                self.member_mut(*node)?;
                if self.keyspaces.contains_key(keyspace) && !self.losses.include((*keyspace, *partition)) {
                    self.fence_uninformed_coordinators();
                    self.record_loss(*keyspace, &[*partition], Some(*node));
                }
            }
        }
        Ok(Applied::Done)
    }

    /// Coordinators refuse the requests that a loss would mislead. Owners also serve the previous epoch, so two new
    /// ones make each owner that knows of a new loss refuse the coordinators that don't.
    const fn fence_uninformed_coordinators(&mut self) {
        if self.level >= LOST_RECORDS_LEVEL {
            self.epoch.0 += 2;
        }
    }

    fn begin_rebuild(&mut self, node: NodeId, boot_id: u128, scope: &RebuildScope, at_ms: u64) -> Result<(), Refusal> {
        let admitted = self.member_mut(node)?.boot_id;
        if self.rebuilds.has_begun(node, boot_id) {
            return Ok(());
        }
        if admitted != boot_id {
            return Err(Refusal::Superseded { node });
        }
        self.put_in_doubt(node, boot_id, scope, at_ms);
        Ok(())
    }

    /// Records that the store of `node` lacks what `scope` says, as the rebuild `id`.
    pub(in crate::cluster) fn put_in_doubt(&mut self, node: NodeId, id: u128, scope: &RebuildScope, at_ms: u64) {
        let is_partial = matches!(scope, RebuildScope::Partitions(_));
        // Owners also serve the previous epoch. No quorum with an answer of the damaged store may complete from now on.
        self.epoch.0 += 2;
        let last = self.rebuilds.latest.remove(&node);
        let is_lost = |partition: &PartitionId| match scope {
            RebuildScope::Partitions(lost) => {
                lost.contains(partition) || last.as_ref().is_some_and(|last| last.waits.contains(partition))
            }
            RebuildScope::Everything => true,
        };
        let widest = self.widest();
        let waits: BTreeSet<_> = self.partitions().filter(|p| is_lost(p) && self.holds(node, *p, widest)).collect();
        // A damaged survivor repeats this report in the new log. The recovery has recorded its losses already.
        let has_nothing_to_lose = |partition: &PartitionId, whole: &BTreeSet<NodeId>| {
            let was_in_doubt = last.as_ref().is_some_and(|last| last.waits.contains(partition));
            self.level >= LOST_RECORDS_LEVEL && was_in_doubt && !whole.contains(&node)
        };
        self.generation
            .merging
            .retain(|partition, whole| !waits.contains(partition) || has_nothing_to_lose(partition, whole));
        let receipts_lost_ms = if is_partial { last.map_or(0, |last| last.receipts_lost_ms) } else { at_ms.max(1) };
        let rebuild = Rebuild { id, began: self.epoch, receipts_lost_ms, partitions: waits.len() as u32, waits };
        self.rebuilds.latest.insert(node, rebuild);
        self.rebuilds.requested.remove(&node);
        self.rebuilds.turns.remove(&node);
        self.gc.forget_confirmations(node);
    }

    fn record_rebuilt(&mut self, node: NodeId, id: u128, partitions: &[PartitionId]) -> Result<(), Refusal> {
        let is_due = |p: &PartitionId| self.rebuilds.has_begun(node, id) && self.rebuilds.doubts(node, *p);
        let due: Vec<PartitionId> = partitions.iter().copied().filter(is_due).collect();
        if due.is_empty() {
            return Err(Refusal::Order(format!("{node} rebuilds none of these partitions, or has reported them")));
        }
        let unmerged = due.iter().filter(|partition| !self.generation.merging.contains_key(partition));
        let lost = Vec::from_iter(unmerged.flat_map(|partition| self.losses_of(node, *partition)));
        if lost.iter().any(|(place, _)| !self.losses.include(*place)) {
            self.fence_uninformed_coordinators();
        }
        for ((id, partition), owner) in lost {
            self.record_loss(id, &[partition], Some(owner));
        }
        self.rebuilds.latest.entry(node).and_modify(|rebuild| rebuild.waits.retain(|left| !due.contains(left)));
        Ok(())
    }

    /// The keyspaces in which too few complete owners were left when `node` fetched `partition`, with each owner that
    /// is in doubt.
    fn losses_of(&self, node: NodeId, partition: PartitionId) -> Vec<((KeyspaceId, PartitionId), NodeId)> {
        let mut lost = Vec::new();
        for (id, replication) in self.keyspaces.keys().filter_map(|id| Some((*id, self.replication(*id)?))) {
            let is_short = |tables: &Tables<'_>| tables.old.contains(&node) && self.is_loss(*tables, partition, &[]);
            let owners = self.all_tables(partition, replication).filter(is_short).flat_map(|tables| tables.old);
            lost.extend(
                owners.filter(|owner| self.rebuilds.doubts(**owner, partition)).map(|owner| ((id, partition), *owner)),
            );
        }
        lost
    }

    /// Forgets the rebuilds of members and partitions that are gone. Runs after every entry.
    pub(in crate::cluster) fn trim_rebuilds(&mut self) {
        let mut rebuilds = core::mem::take(&mut self.rebuilds);
        rebuilds.latest.retain(|node, _| self.members.contains_key(node));
        for (node, rebuild) in rebuilds.latest.iter_mut().filter(|(_, rebuild)| !rebuild.waits.is_empty()) {
            let widest = self.widest();
            rebuild.waits.retain(|partition| self.has_living(*node) && self.holds(*node, *partition, widest));
        }
        rebuilds.requested.retain(|node| self.has_living(*node));
        rebuilds.turns.retain(|node| self.has_living(*node));
        self.rebuilds = rebuilds;
    }
}
