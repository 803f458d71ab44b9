//! Where writes are missing that no hint stands for: compared before all others, until that has ended well. And where
//! nothing can be compared, as the other owner settles conflicts with other code.

use super::{End, Pair, Running, UNDER_WAY};
use crate::model::id::{NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::{NeedsSync, Node, Step};
use crate::protocol::message::Tag;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The places where writes are missing, and when each is compared; [`UNDER_WAY`] while that goes on. There may be
/// thousands for a node that is down, and every turn looks for the next one: so those of each owner are in order.
#[derive(Debug, Default)]
pub(super) struct Missing {
    at: BTreeMap<Pair, MonoUs>,
    due: BTreeMap<NodeId, BTreeSet<(MonoUs, PartitionId)>>,
}

impl Missing {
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
    /// Partitions that this node shares with each other owner and that need a comparison, because writes are missing
    /// there that no hint stands for.
    #[must_use]
    pub fn needs_comparison(&self) -> BTreeMap<NodeId, u32> {
        let due = self.anti_entropy.missing.due.iter().filter(|(_, due)| !due.is_empty());
        due.map(|(owner, due)| (*owner, due.len() as u32)).collect()
    }

    /// Where writes are missing that no hint stands for: compared as soon as the other owner can be reached.
    ///
    /// Only places that this node owns a copy of; for others, the owners find the difference in their own period.
    pub(super) fn sync_missing(&mut self, now: MonoUs) {
        let NeedsSync { places, everything } = self.take_needs_sync();
        if everything {
            self.anti_entropy.pairs.keys().for_each(|pair| self.anti_entropy.missing.set(*pair, now));
        }
        for (owner, partition, _) in places {
            // What our own disk refused, any other owner may have.
            let is_there = |pair: &&Pair| pair.0 == partition && (pair.1 == owner || owner == self.me);
            self.anti_entropy.pairs.keys().filter(is_there).for_each(|pair| self.anti_entropy.missing.set(*pair, now));
        }
    }

    /// The place where writes are missing that comes next, and from when on.
    pub(super) fn sync_missing_next(&self) -> Option<(MonoUs, Pair)> {
        let running = |pair: Pair| self.anti_entropy.running.values().any(|running| running.pair == pair);
        let of = |(owner, due): (&NodeId, &BTreeSet<(MonoUs, PartitionId)>)| {
            let mut waits = due.iter().filter(|(at, _)| *at != UNDER_WAY);
            let next = waits.find(|(_, partition)| !running((*partition, *owner)));
            next.map(|(at, partition)| (*at, (*partition, *owner)))
        };
        self.anti_entropy.missing.due.iter().filter(|(owner, _)| self.is_linked(**owner)).filter_map(of).min()
    }

    /// A comparison has ended: what was missing is there, or it is looked at again after a pause.
    pub(super) fn sync_missing_ended(&mut self, now: MonoUs, pair: Pair, well: bool) {
        let again = now + self.limits.hint_retry_ms * 1_000;
        if self.anti_entropy.missing.at.get(&pair) != Some(&UNDER_WAY) {
            return;
        }
        if well {
            self.anti_entropy.missing.remove(pair);
        } else {
            self.anti_entropy.missing.set(pair, again);
        }
    }

    /// A comparison has ended and tells whether both settle conflicts with the same code.
    pub(super) fn sync_drifts(&mut self, pair: Pair, end: End) {
        if end == End::PluginDrift {
            self.anti_entropy.drifting.insert(pair);
        } else if matches!(end, End::Clean | End::Mended) {
            self.anti_entropy.drifting.remove(&pair);
        }
    }

    pub(super) fn sync_drifting(&self) -> u64 {
        self.anti_entropy.drifting.iter().filter(|pair| self.anti_entropy.pairs.contains_key(pair)).count() as u64
    }

    /// Comparisons of a partition begin anew: they may have passed a place that is in doubt by now.
    pub(crate) fn sync_all_anew(&mut self, step: &Step<'_>, partition: PartitionId) {
        let of =
            |(tag, running): (&Tag, &Running)| (running.pair.0 == partition && running.mover.is_none()).then_some(*tag);
        for tag in self.anti_entropy.running.iter().filter_map(of).collect::<Vec<_>>() {
            self.sync_anew(step, tag);
        }
    }

    /// Compares a partition with each other owner as soon as that one can be reached. Owners that were declared dead
    /// are left out.
    pub(crate) fn sync_soon(&mut self, partition: PartitionId) {
        let there = |pair: &&Pair| pair.0 == partition && self.state.has_living(pair.1);
        self.anti_entropy.pairs.keys().filter(there).for_each(|pair| self.anti_entropy.missing.set(*pair, 0));
    }
}
