//! Queues on-demand anti-entropy comparisons: those that an operator requested, and retries of unfinished ones.
//!
//! A comparison is retried after a transient failure, such as an owner that is busy or briefly in another epoch.

use super::{AntiEntropy, RETRIES_MAX, SyncNeighbors};
use crate::model::id::PartitionId;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::Subsystem;
use crate::node::subsystems::comparison::Pair;
use crate::node::subsystems::tombstone_gc::TombstoneGc;
use alloc::collections::{BTreeSet, VecDeque};

/// The pause before an anti-entropy comparison is retried after a transient failure, in microseconds.
const PAUSE_US: u64 = 100_000;

#[derive(Debug)]
struct Demand {
    pair: Pair,
    retries: u8,
    not_before: MonoUs,
}

/// The queue of on-demand anti-entropy comparisons, oldest first.
#[derive(Debug, Default)]
pub(super) struct Demands(VecDeque<Demand>);

impl Demands {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&Pair) -> bool) {
        self.0.retain(|demand| stays(&demand.pair));
    }

    /// Lists the queued anti-entropy comparisons for which `ready` returns true. Each item is a comparison's index in
    /// the queue, its partition and its earliest start time.
    pub(super) fn ready(&self, ready: impl Fn(&Pair) -> bool) -> impl Iterator<Item = (usize, PartitionId, MonoUs)> {
        let all = self.0.iter().enumerate().filter(move |(_, demand)| ready(&demand.pair));
        all.map(|(index, demand)| (index, demand.pair.0, demand.not_before))
    }

    /// Removes the queue entry at index `at`. Returns the (partition, other owner) pair to compare, and the number of
    /// retries left.
    pub(super) fn take(&mut self, at: usize) -> Option<(Pair, u8)> {
        self.0.remove(at).map(|demand| (demand.pair, demand.retries))
    }

    /// Queues an anti-entropy comparison that may start immediately.
    pub(super) fn push(&mut self, pair: Pair, retries: u8) {
        self.0.push_back(Demand { pair, retries, not_before: 0 });
    }

    /// Queues an anti-entropy comparison that may start after a pause of [`PAUSE_US`].
    pub(super) fn postpone(&mut self, now: MonoUs, pair: Pair, retries: u8) {
        self.0.push_back(Demand { pair, retries, not_before: now + PAUSE_US });
    }
}

impl AntiEntropy {
    /// Whether a queued comparison may start. It waits for the partition's pending tombstone purge, and for its
    /// turn.
    ///
    /// With an unreachable peer it starts at once, so that it fails instead of staying queued.
    pub(super) fn is_ready(&self, view: &NodeView, gc: &TombstoneGc, pair: &Pair) -> bool {
        !view.is_linked(pair.1) || !self.waits_for_turn(view, *pair) && gc.comparable_epoch(view, pair.0).is_some()
    }

    /// Queues an operator's repair of one partition, or of all partitions if `None`, with each other owner.
    pub(crate) fn request_repair(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        partition: Option<PartitionId>,
    ) {
        let known: BTreeSet<Pair> = self.demands.0.iter().map(|demand| demand.pair).collect();
        let wanted = |pair: &&Pair| partition.is_none_or(|partition| pair.0 == partition) && !known.contains(pair);
        let (pairs, not_before) = (self.pairs.keys().filter(wanted), cx.now.mono_us);
        self.demands.0.extend(pairs.map(|pair| Demand { pair: *pair, retries: RETRIES_MAX, not_before }));
        self.tick(cx, neighbors);
    }
}
