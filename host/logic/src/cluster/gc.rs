//! The replicated state of tombstone GC: reports of the members, and the GC watermarks that follow from them
//! (`docs/design/tombstones.md`).
//!
//! - A member has *drained* an epoch when it coordinates no write and keeps no hint from that epoch.
//! - An epoch is *closed* when every member has drained it. Owners then refuse late copies of its writes.
//! - A partition's *watermark* advances to a closed epoch when all its owners have *confirmed* that epoch. Each owner
//!   then has every record that the other owners had when the epoch was closed.
//! - The old and new owners of a moved partition are its *leftovers*, until they report that they have deleted all data
//!   that they don't own.

pub(super) mod horizons;

use super::ring::RING_WIDTH_MAX;
use super::{Change, MemberState, Refusal, State};
use crate::model::id::{Epoch, Incarnation, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Number of progress reports that tombstone GC keeps per member. GC works on the slowest member's epoch, so it needs
/// older reports from the faster members.
const DRAINED_KEPT: usize = 4;
/// Number of recent epochs for which tombstone GC accepts an owner's report that it is in sync with the other owners.
/// Reports may arrive late, so accepting only the latest epoch is not enough.
const CLOSINGS_KEPT: usize = 16;
/// Maximum number of partitions that an owner can report as in sync for tombstone GC, in one log entry.
pub const CONFIRM_MAX: usize = 4_096;

/// The epoch and timestamp up to which GC may purge tombstones. Writes from later epochs always have higher timestamps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Watermark {
    /// The last epoch whose tombstones this GC watermark covers.
    pub epoch: Epoch,
    /// Every write from an epoch later than `epoch` has a higher timestamp than this value.
    pub clock: Hlc,
}

impl Watermark {
    /// Returns true if a tombstone is old enough for GC: both its epoch and its timestamp are at or below this
    /// watermark. The versions that it deletes are then old enough too.
    #[must_use]
    pub fn covers(self, epoch: Epoch, written: Hlc) -> bool {
        epoch <= self.epoch && written <= self.clock
    }
}

/// The progress of tombstone GC in the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GcState {
    /// Each member's latest reports to tombstone GC, oldest first. A report says "I have finished all writes and hints
    /// up to this epoch".
    drained: BTreeMap<NodeId, Vec<Watermark>>,
    closed: Watermark,
    /// The timestamp of each epoch's GC watermark. GC keeps tombstones with a higher timestamp. An entry is removed
    /// when no partition can need it.
    clocks: BTreeMap<Epoch, Hlc>,
    /// The epoch of each partition's GC watermark. A partition without an entry has no watermark yet.
    watermarks: BTreeMap<PartitionId, Epoch>,
    /// For each partition, the epoch up to which each owner has reported being in sync with the other owners. An entry
    /// is removed once the partition's GC watermark reaches its epoch.
    confirmed: BTreeMap<PartitionId, BTreeMap<NodeId, Epoch>>,
    /// For each moved partition, the old and new owners that have not yet reported deleting the data that they do not
    /// own. These nodes might still have stale copies.
    leftovers: BTreeMap<PartitionId, BTreeSet<NodeId>>,
}

/// What a partition's GC watermark waits for before it can advance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// Tombstone GC can't move on to the next epoch until these members report that their writes and hints from that
    /// epoch have finished.
    Drained(Vec<NodeId>),
    /// The partition is moving, so tombstone GC waits for the ring or replication change to end.
    Change,
    /// The partition has moved, and these old or new owners might still have stale copies. Tombstone GC waits until
    /// each of these nodes reports that it stores only data that it owns.
    Leftovers(Vec<NodeId>),
    /// Owners that have not yet reported that they are in sync with the other owners of the partition.
    Owners(Vec<NodeId>),
}

impl State {
    /// Returns the upper limit for the GC watermarks of all partitions. All writes and hints up to its epoch have
    /// finished, and owners refuse delayed copies of them. Writes from later epochs have higher timestamps.
    #[must_use]
    pub fn closed(&self) -> Watermark {
        self.gc.closed
    }

    /// The GC watermark of a partition.
    #[must_use]
    pub fn watermark(&self, partition: PartitionId) -> Watermark {
        let epoch = self.gc.watermarks.get(&partition).copied().unwrap_or_default();
        Watermark { epoch, clock: self.gc.clocks.get(&epoch).copied().unwrap_or_default() }
    }

    /// The time up to which the data types of a partition may forget removals. It is that of the latest epoch whose
    /// causal tombstones may be purged: the states that were written without knowledge of it have reached all owners.
    #[must_use]
    pub fn stable(&self, partition: PartitionId) -> Hlc {
        let horizon = self.horizon(self.watermark(partition).epoch);
        horizon.and_then(|horizon| self.gc.clocks.get(&horizon.causal)).copied().unwrap_or_default()
    }

    /// A member's latest report to tombstone GC: the epoch up to which it has no write or hint pending.
    #[must_use]
    pub fn drained(&self, node: NodeId) -> Watermark {
        self.gc.drained.get(&node).and_then(|reports| reports.last()).copied().unwrap_or_default()
    }

    /// Returns the epoch up to which `node` has reported being in sync with the partition's other owners.
    #[must_use]
    pub fn confirmed(&self, partition: PartitionId, node: NodeId) -> Epoch {
        let ahead = self.gc.confirmed.get(&partition).and_then(|owners| owners.get(&node)).copied();
        ahead.unwrap_or_else(|| self.watermark(partition).epoch)
    }

    /// Returns true if all writes of `epoch` have finished, and tombstone GC still tracks that epoch. Owners can report
    /// being in sync only up to such an epoch.
    #[must_use]
    pub fn knows_closing(&self, epoch: Epoch) -> bool {
        self.gc.clocks.contains_key(&epoch)
    }

    /// Returns the old and new owners of a moved partition that have not yet reported deleting the data that they do
    /// not own. These nodes might still have stale copies.
    pub fn leftovers(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        self.gc.leftovers.get(&partition).into_iter().flatten().copied()
    }

    /// Whether no partition moves, and all members store only partitions that they own.
    #[must_use]
    pub fn has_no_leftovers(&self) -> bool {
        self.change.is_none() && self.gc.leftovers.values().all(BTreeSet::is_empty)
    }

    /// For each partition, the nodes that may store its data without owning it.
    pub(super) const fn all_leftovers(&self) -> &BTreeMap<PartitionId, BTreeSet<NodeId>> {
        &self.gc.leftovers
    }

    /// Returns true if `node` might still have copies of moved partitions that it does not own. Tombstone GC waits
    /// until the node has deleted them, because a stale copy could bring deleted values back.
    #[must_use]
    pub fn is_leftover(&self, node: NodeId) -> bool {
        self.gc.leftovers.values().any(|nodes| nodes.contains(&node))
    }

    /// The nodes that store this partition for at least one keyspace: its first N owners, for the largest N. The
    /// partition's GC watermark advances only when all these nodes are in sync.
    #[must_use]
    pub fn gc_owners(&self, partition: PartitionId) -> &[NodeId] {
        self.owners(partition, self.widest())
    }

    /// Whether a running ring or replication change affects the partition. A change of N, R or W affects all
    /// partitions. In a ring change, even reordering the owners counts, because a keyspace uses only the first N.
    #[must_use]
    pub fn is_moving(&self, partition: PartitionId) -> bool {
        let moves = |change: &Change| {
            let next = change.next.owners(partition, RING_WIDTH_MAX);
            !change.copies.is_empty() || next != self.owners(partition, RING_WIDTH_MAX)
        };
        self.change.as_ref().is_some_and(moves)
    }

    /// What the partition's GC watermark waits for before it can advance.
    #[must_use]
    pub fn awaits(&self, partition: PartitionId) -> Awaited {
        let closed = self.closed().epoch;
        if self.is_moving(partition) {
            return Awaited::Change;
        }
        let leftovers: Vec<NodeId> = self.leftovers(partition).collect();
        if !leftovers.is_empty() {
            return Awaited::Leftovers(leftovers);
        }
        let lacks = |node: &NodeId| self.confirmed(partition, *node) < closed;
        let owners: Vec<NodeId> = self.gc_owners(partition).iter().copied().filter(lacks).collect();
        if !owners.is_empty() {
            return Awaited::Owners(owners);
        }
        Awaited::Drained(self.undrained().collect())
    }

    /// Returns the living members that block tombstone GC, because they have not reported finishing the writes and
    /// hints of GC's next epoch.
    pub fn undrained(&self) -> impl Iterator<Item = NodeId> + '_ {
        let living = self.members.iter().filter(|(_, member)| member.state != MemberState::Dead);
        living.map(|(node, _)| *node).filter(|node| self.drained(*node).epoch <= self.gc.closed.epoch)
    }

    pub(super) fn record_drained(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        report: Watermark,
    ) -> Result<(), Refusal> {
        let last = self.drained(node).epoch;
        let member = self.members.get(&node).ok_or(Refusal::NodeUnknown { node })?;
        // Refuse a report that `node` sent before it restarted. The report promises a minimum timestamp for future
        // writes, and a restart may break that promise.
        if member.state == MemberState::Dead || member.incarnation != incarnation {
            return Err(Refusal::Order(format!("{node} has restarted since it reported this, or is dead")));
        }
        if report.epoch <= last {
            return Err(Refusal::Order(format!("{node} has already reported that it is drained of epoch {last}")));
        }
        if report.epoch.0.saturating_add(2) > self.epoch.0 {
            return Err(Refusal::Invalid(format!("{node} may still coordinate writes in epoch {}", report.epoch)));
        }
        let reports = self.gc.drained.entry(node).or_default();
        if reports.len() == DRAINED_KEPT {
            reports.remove(0);
        }
        reports.push(report);
        Ok(())
    }

    pub(super) fn record_drained_at(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        report: Watermark,
        wall_ms: u64,
    ) -> Result<(), Refusal> {
        self.check_purge_level()?;
        self.record_drained(node, incarnation, report)?;
        self.note_wall_clock(node, wall_ms);
        Ok(())
    }

    pub(super) fn record_confirmed(
        &mut self,
        node: NodeId,
        closed: Epoch,
        changes: u64,
        partitions: &[PartitionId],
    ) -> Result<(), Refusal> {
        if !self.has_living(node) {
            return Err(Refusal::NodeUnknown { node });
        }
        if changes != self.changes {
            return Err(Refusal::Order(format!(
                "{node} reported this when {changes} changes had begun; now it is {}",
                self.changes
            )));
        }
        if !self.knows_closing(closed) {
            return Err(Refusal::Order(format!("epoch {closed} is not closed, or a later one is closed already")));
        }
        let may = |partition: &&PartitionId| {
            let waits = self.is_moving(**partition) || self.gc.leftovers.contains_key(*partition);
            let new = self.confirmed(**partition, node) < closed;
            new && !waits && self.gc_owners(**partition).contains(&node) && self.may_confirm(node, **partition, closed)
        };
        let confirmed: Vec<PartitionId> = partitions.iter().take(CONFIRM_MAX).filter(may).copied().collect();
        if confirmed.is_empty() {
            return Err(Refusal::Order(format!("{node} can confirm none of these partitions, or did so already")));
        }
        for partition in confirmed {
            self.gc.confirmed.entry(partition).or_default().insert(node, closed);
            self.advance_watermark(partition);
        }
        Ok(())
    }

    /// Advances a partition's GC watermark to the latest epoch up to which all its owners have reported being in sync.
    fn advance_watermark(&mut self, partition: PartitionId) {
        let owners = self.gc_owners(partition);
        let Some(epoch) = owners.iter().map(|owner| self.confirmed(partition, *owner)).min() else { return };
        if epoch <= self.watermark(partition).epoch {
            return;
        }
        let owners = owners.to_vec();
        self.gc.watermarks.insert(partition, epoch);
        if let Some(ahead) = self.gc.confirmed.get_mut(&partition) {
            ahead.retain(|owner, confirmed| *confirmed > epoch && owners.contains(owner));
            if ahead.is_empty() {
                self.gc.confirmed.remove(&partition);
            }
        }
    }

    pub(super) fn record_data_deleted(&mut self, node: NodeId, changes: u64) -> Result<(), Refusal> {
        if self.change.is_some() || changes != self.changes {
            return Err(Refusal::Order(format!(
                "{node} reported this when {changes} changes had begun; now it is {}",
                self.changes
            )));
        }
        if !self.is_leftover(node) {
            return Err(Refusal::Order(format!("no partition waits for {node} to drop its data")));
        }
        self.gc.forget_leftover(node);
        Ok(())
    }

    /// Suspends tombstone GC for the partitions that begin to move. GC of such a partition resumes once two things have
    /// happened:
    ///
    /// - Every node that owned it before or after the move has reported that it has deleted the data that it does not
    ///   own.
    /// - The partition's owners have reported again that they are in sync.
    pub(super) fn unconfirm_moving(&mut self) {
        for partition in self.partitions().filter(|partition| self.is_moving(*partition)).collect::<Vec<_>>() {
            let holders = self.all_owners(partition, RING_WIDTH_MAX);
            self.gc.unconfirm(partition, holders);
        }
    }

    /// Closes the latest epoch whose writes and hints all living members have finished. Runs after every log entry.
    ///
    /// A delayed write could bring back a value whose tombstone GC has removed. So owners refuse writes from closed
    /// epochs.
    pub(super) fn close_drained_epochs(&mut self) {
        self.forget_removed_members();
        if self.ring.is_none() {
            return;
        }
        let reports = |node: &NodeId| self.gc.drained.get(node).map_or(&[][..], |reports| &reports[..]);
        let living = || self.members.keys().filter(|node| self.has_living(**node));
        let last = |node: &NodeId| reports(node).last().map_or(Epoch(0), |report| report.epoch);
        let Some(epoch) = living().map(last).min().filter(|epoch| *epoch > self.gc.closed.epoch) else { return };
        // Each member reports a lower bound for the timestamps of its writes after `epoch`. Take the lowest. Skip
        // reports about later epochs, because their bounds may be too high.
        let belongs = |report: &&Watermark| report.epoch <= epoch;
        let clock = |node: &NodeId| reports(node).iter().filter(belongs).map(|report| report.clock).max();
        let clock = living().map(|node| clock(node).unwrap_or_default()).min().unwrap_or_default();
        self.gc.closed = Watermark { epoch, clock: clock.max(self.gc.closed.clock) };
        self.gc.clocks.insert(epoch, self.gc.closed.clock);
        self.gc.forget_clocks();
        self.add_horizon(epoch);
    }

    /// Deletes all that tombstone GC has recorded about nodes that are no longer members.
    fn forget_removed_members(&mut self) {
        let gone = |node: &&NodeId| !self.members.contains_key(*node);
        let known = self.gc.drained.keys().chain(self.gc.leftovers.values().flatten());
        let known = known.chain(self.gc.confirmed.values().flat_map(BTreeMap::keys));
        let gone: BTreeSet<NodeId> = known.filter(gone).copied().collect();
        for node in gone {
            self.gc.drained.remove(&node);
            self.gc.forget_leftover(node);
            self.gc.forget_confirmations(node);
        }
    }
}

impl GcState {
    /// Suspends GC of a partition until `holders` have deleted what they don't own, and its owners have compared it.
    pub(super) fn unconfirm(&mut self, partition: PartitionId, holders: impl IntoIterator<Item = NodeId>) {
        self.confirmed.remove(&partition);
        self.leftovers.entry(partition).or_default().extend(holders);
    }

    pub(super) fn forget_confirmations(&mut self, node: NodeId) {
        self.confirmed.retain(|_, owners| owners.remove(&node).is_none() || !owners.is_empty());
    }

    fn forget_leftover(&mut self, node: NodeId) {
        self.leftovers.values_mut().for_each(|nodes| {
            nodes.remove(&node);
        });
        self.leftovers.retain(|_, nodes| !nodes.is_empty());
    }

    fn forget_clocks(&mut self) {
        let used = self.watermarks.values().chain(self.confirmed.values().flat_map(BTreeMap::values));
        let used: BTreeSet<Epoch> = used.copied().collect();
        let latest: BTreeSet<Epoch> = self.clocks.keys().rev().take(CLOSINGS_KEPT).copied().collect();
        self.clocks.retain(|epoch, _| used.contains(epoch) || latest.contains(epoch));
    }
}
