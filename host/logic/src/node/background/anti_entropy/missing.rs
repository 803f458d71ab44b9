//! Runs anti-entropy first for partitions with missed writes that hinted handoff won't deliver.
//!
//! Also tracks plugin drift: two owners can't compare a partition if they use different resolver plugins.

use super::{End, IN_PROGRESS, Pair, Running};
use crate::model::id::{NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::{NeedsSync, Node, Step};
use crate::protocol::message::Tag;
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

impl Node {
    /// Returns, for each other owner, the number of partitions that await repair by anti-entropy. A partition counts if
    /// a write was missed and no hint was stored for that write.
    #[must_use]
    pub fn needs_comparison(&self) -> BTreeMap<NodeId, u32> {
        let due = self.anti_entropy.missing.due.iter().filter(|(_, due)| !due.is_empty());
        due.map(|(owner, due)| (*owner, due.len() as u32)).collect()
    }

    /// Schedules comparisons for newly reported missed writes. Each starts as soon as the other owner is reachable.
    ///
    /// Skips partitions that this node does not own; their owners find the difference in a periodic comparison.
    pub(super) fn sync_missing(&mut self, now: MonoUs) {
        let NeedsSync { places, everything } = self.take_needs_sync();
        if everything {
            self.anti_entropy.pairs.keys().for_each(|pair| self.anti_entropy.missing.set(*pair, now));
        }
        for (owner, partition, _) in places {
            // `owner` missed a write to `partition`, so schedule anti-entropy with it. If `owner` is this node,
            // schedule anti-entropy with all other owners: any of them may have stored the write.
            let is_there = |pair: &&Pair| pair.0 == partition && (pair.1 == owner || owner == self.me);
            self.anti_entropy.pairs.keys().filter(is_there).for_each(|pair| self.anti_entropy.missing.set(*pair, now));
        }
    }

    /// Returns the next comparison that repairs missed writes: its due time, its partition and the other owner. Skips
    /// unreachable owners.
    pub(super) fn sync_missing_next(&self) -> Option<(MonoUs, Pair)> {
        let running = |pair: Pair| self.anti_entropy.running.values().any(|running| running.pair == pair);
        let of = |(owner, due): (&NodeId, &BTreeSet<(MonoUs, PartitionId)>)| {
            let mut waits = due.iter().filter(|(at, _)| *at != IN_PROGRESS);
            let next = waits.find(|(_, partition)| !running((*partition, *owner)));
            next.map(|(at, partition)| (*at, (*partition, *owner)))
        };
        self.anti_entropy.missing.due.iter().filter(|(owner, _)| self.is_linked(**owner)).filter_map(of).min()
    }

    /// Handles the end of a comparison that was started to repair missed writes. A failed comparison is retried after a
    /// pause.
    pub(super) fn sync_missing_ended(&mut self, now: MonoUs, pair: Pair, succeeded: bool) {
        let again = now + self.limits.hint_retry_ms * 1_000;
        if self.anti_entropy.missing.at.get(&pair) != Some(&IN_PROGRESS) {
            return;
        }
        if succeeded {
            self.anti_entropy.missing.remove(pair);
        } else {
            self.anti_entropy.missing.set(pair, again);
        }
    }

    /// Records whether a finished comparison found different resolver plugins on the two owners.
    pub(super) fn sync_note_drift(&mut self, pair: Pair, end: End) {
        if end == End::PluginDrift {
            self.anti_entropy.drifting.insert(pair);
        } else if matches!(end, End::Clean | End::Repaired) {
            self.anti_entropy.drifting.remove(&pair);
        }
    }

    pub(super) fn sync_drifting(&self) -> u64 {
        self.anti_entropy.drifting.iter().filter(|pair| self.anti_entropy.pairs.contains_key(pair)).count() as u64
    }

    /// Restarts a partition's anti-entropy comparisons after scrub has found a corrupt bucket. A running comparison may
    /// already be past that bucket. Comparisons for moves and tombstone GC are not restarted.
    pub(crate) fn sync_restart_partition(&mut self, step: &Step<'_>, partition: PartitionId) {
        let of = |(tag, running): (&Tag, &Running)| {
            (running.pair.0 == partition && running.purpose.is_none()).then_some(*tag)
        };
        for tag in self.anti_entropy.running.iter().filter_map(of).collect::<Vec<_>>() {
            self.sync_restart(step, tag);
        }
    }

    /// Schedules a comparison of the partition with each other owner, as soon as that owner is reachable. Skips owners
    /// that were declared dead.
    pub(crate) fn sync_soon(&mut self, partition: PartitionId) {
        let there = |pair: &&Pair| pair.0 == partition && self.state.has_living(pair.1);
        self.anti_entropy.pairs.keys().filter(there).for_each(|pair| self.anti_entropy.missing.set(*pair, 0));
    }
}
