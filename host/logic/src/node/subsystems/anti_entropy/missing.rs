//! Runs anti-entropy first for partitions with missed writes that hinted handoff won't deliver.
//!
//! Also tracks plugin drift: two owners can't compare a partition if they use different resolver plugins.

use super::{AntiEntropy, Comparison, IN_PROGRESS, SyncNeighbors};
use crate::model::id::{NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::comparison::Pair;
use crate::node::subsystems::hints::NeedsSync;
use crate::protocol::message::Tag;
use crate::replica::sync::End;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// When to run anti-entropy for each (partition, peer) pair with missed writes.
///
/// There may be thousands of pairs, so `due` sorts them by time for the event loop's frequent lookups.
#[derive(Debug, Default)]
pub(super) struct MissedWrites {
    at: BTreeMap<Pair, MonoUs>,
    due: BTreeMap<NodeId, BTreeSet<(MonoUs, PartitionId)>>,
}

impl MissedWrites {
    pub(super) fn set(&mut self, pair: Pair, at: MonoUs) {
        self.remove(pair);
        self.at.insert(pair, at);
        self.due.entry(pair.1).or_default().insert((at, pair.0));
    }

    fn remove(&mut self, pair: Pair) {
        if let Some(at) = self.at.remove(&pair)
            && let Some(due) = self.due.get_mut(&pair.1)
        {
            due.remove(&(at, pair.0));
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&Pair) -> bool) {
        for pair in self.at.keys().filter(|pair| !stays(pair)).copied().collect::<Vec<_>>() {
            self.remove(pair);
        }
        self.due.retain(|_, due| !due.is_empty());
    }
}

impl AntiEntropy {
    /// Returns, for each other owner, the number of partitions that await repair by anti-entropy. A partition counts if
    /// a write was missed and no hint was stored for that write.
    pub(crate) fn needs_comparison(&self) -> BTreeMap<NodeId, u32> {
        let due = self.missing.due.iter().filter(|(_, due)| !due.is_empty());
        due.map(|(owner, due)| (*owner, due.len() as u32)).collect()
    }

    /// Schedules comparisons for newly reported missed writes. Each starts as soon as the other owner is reachable.
    ///
    /// Skips partitions that this node does not own; their owners find the difference in a periodic comparison.
    pub(super) fn schedule_missed_writes(&mut self, view: &NodeView, neighbors: &mut SyncNeighbors<'_>, now: MonoUs) {
        let NeedsSync { places, everything } = neighbors.hints.take_needs_sync();
        if everything {
            self.pairs.keys().for_each(|pair| self.missing.set(*pair, now));
        }
        for (owner, partition, _) in places {
            // `owner` missed a write to `partition`, so schedule anti-entropy with it. If `owner` is this node,
            // schedule anti-entropy with all other owners: any of them may have stored the write.
            let is_there = |pair: &&Pair| pair.0 == partition && (pair.1 == owner || owner == view.me);
            self.pairs.keys().filter(is_there).for_each(|pair| self.missing.set(*pair, now));
        }
    }

    /// Returns the next comparison that repairs missed writes: its due time, its partition and the other owner. Skips
    /// owners that are not available.
    pub(super) fn next_missed_write(
        &self,
        view: &NodeView,
        is_available: impl Fn(NodeId) -> bool,
    ) -> Option<(MonoUs, Pair)> {
        let of = |(owner, due): (&NodeId, &BTreeSet<(MonoUs, PartitionId)>)| {
            let mut waits = due.iter().filter(|(at, _)| *at != IN_PROGRESS);
            let next = waits.find(|(_, partition)| !self.waits_for_turn(view, (*partition, *owner)));
            next.map(|(at, partition)| (*at, (*partition, *owner)))
        };
        self.missing.due.iter().filter(|(owner, _)| is_available(**owner)).filter_map(of).min()
    }

    /// Handles the end of a comparison that was started to repair missed writes. A failed comparison is retried after a
    /// pause.
    pub(super) fn end_missed_write_repair(&mut self, view: &NodeView, now: MonoUs, pair: Pair, succeeded: bool) {
        let again = now + view.limits.hint_retry_ms * 1_000;
        if self.missing.at.get(&pair) != Some(&IN_PROGRESS) {
            return;
        }
        if succeeded {
            self.missing.remove(pair);
        } else {
            self.missing.set(pair, again);
        }
    }

    /// Records whether a finished comparison found different resolver plugins on the two owners.
    pub(super) fn note_drift(&mut self, pair: Pair, end: End) {
        if end == End::PluginDrift {
            self.drifting.insert(pair);
        } else if matches!(end, End::Clean | End::Repaired) {
            self.drifting.remove(&pair);
        }
    }

    pub(super) fn drifting_pairs(&self) -> u64 {
        self.drifting.iter().filter(|pair| self.pairs.contains_key(pair)).count() as u64
    }

    /// Restarts a partition's anti-entropy comparisons after scrub has found a corrupt bucket. A running comparison may
    /// already be past that bucket. Comparisons for moves and tombstone GC are not restarted.
    pub(crate) fn restart_partition(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId) {
        let of = |(tag, running): (&Tag, &Comparison)| {
            (running.pair.0 == partition && running.purpose.is_none()).then_some(*tag)
        };
        for tag in self.running.iter().filter_map(of).collect::<Vec<_>>() {
            self.restart(cx, tag);
        }
    }

    /// Schedules a comparison of the partition with each wanted owner, as soon as that owner is reachable. Skips
    /// owners that were declared dead.
    pub(crate) fn compare_soon(&mut self, view: &NodeView, partition: PartitionId, is_wanted: &dyn Fn(NodeId) -> bool) {
        let there = |pair: &&Pair| pair.0 == partition && is_wanted(pair.1) && view.state.has_living(pair.1);
        self.pairs.keys().filter(there).for_each(|pair| self.missing.set(*pair, 0));
    }
}
