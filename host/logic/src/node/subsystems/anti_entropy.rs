//! Anti-entropy: compares this node's partitions with their other owners, and serves the comparisons that they start.
//!
//! [`crate::replica::sync`] has the protocol of one comparison. This module schedules comparisons, limits their number
//! and bandwidth, and connects them to peers and the disk.

mod window;
mod slots;
mod turns;
mod demands;
mod disputes;
mod missing;
mod merge;
mod session;
mod endings;
mod link;
mod schedule;
mod serve;
#[cfg(test)]
mod tests;

use super::acceptor::Acceptor;
use super::budget::Budget;
use super::comparison::{FullComparisons, Pair, SyncPurpose};
use super::hints::Hints;
use super::moves::Moves;
use super::scrub::Scrubber;
use super::tombstone_gc::TombstoneGc;
use super::{Subsystem, agenda};
use crate::cluster::Keyspace;
use crate::index::digest::{Age, Range};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::port::{Resolve, ResolverHash};
use crate::protocol::exchange::{Section, SyncAsk, Work};
use crate::protocol::message::Tag;
use crate::replica::sync::{CopyCursor, Session};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use demands::Demands;
use disputes::Disputes;
use missing::MissedWrites;
use serve::ServedRequest;
use turns::ServedPartitions;
use window::Window;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum number of retries of an on-demand anti-entropy comparison. A comparison is retried after a transient
/// failure, or if it used up its allowed number of requests before finishing.
const RETRIES_MAX: u8 = 64;

/// Anti-entropy statistics since this process started, for metrics and for the progress of `mks repair`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncStats {
    /// On-demand comparisons that are queued or running, one for each pair of (partition, other owner).
    pub demanded: u64,
    /// The number of anti-entropy comparisons in progress.
    pub running: u64,
    /// The number of anti-entropy comparisons that found no difference.
    pub clean: u64,
    /// Comparisons that repaired all differences they found.
    pub repaired: u64,
    /// Comparisons that were refused, timed out or lost their connection. They are retried.
    pub failed: u64,
    /// The number of on-demand comparisons that were given up. An operator's request or a missed write starts such a
    /// comparison.
    pub given_up: u64,
    /// The number of anti-entropy comparisons that found different resolver plugins on the peer. An operator must
    /// intervene.
    pub plugin_drift: u64,
    /// Pairs of (partition, other owner) whose last comparison found different resolver plugins.
    pub drifting: u64,
    /// Approximate bytes that anti-entropy has sent and received.
    pub bytes: u64,
    /// Records sent to other owners.
    pub records_sent: u64,
    /// Records received from other owners.
    pub records_received: u64,
}

/// A running anti-entropy comparison that this node initiated.
#[derive(Debug)]
struct Comparison {
    pair: Pair,
    remaining: RemainingWork,
    /// The partition move or tombstone GC task that needs this comparison. `None` for ordinary anti-entropy.
    purpose: Option<SyncPurpose>,
    session: Session,
    /// The number of versions in the peer's last anti-entropy batch that this node received but failed to store.
    missed: usize,
    waits: WaitingFor,
    /// When the anti-entropy comparison times out if the disk or the other owner has not responded.
    deadline: MonoUs,
    /// When the comparison got its latest answer, or began.
    answered_us: MonoUs,
    /// Whether the other owner's answer is so late that the owner may hang.
    is_late: bool,
}

/// The remaining work of comparing one partition with a peer. Anti-entropy compares up to three groups of records in
/// turn ([`Age`]): those written in older cluster epochs, in the previous epoch and in the current epoch.
#[derive(Debug, Default)]
struct RemainingWork {
    ages: VecDeque<Age>,
    /// The retries left if an operator or a missed write triggered this anti-entropy comparison; otherwise `None`.
    demanded: Option<u8>,
    /// Whether this node failed to store any version that it received from the peer during this comparison.
    is_refused: bool,
}

/// The event that a running anti-entropy comparison needs before it can continue.
#[derive(Debug)]
enum WaitingFor {
    /// Anti-entropy waits for the local disk. `Disk(0)` waits for one read, and any other `Disk(n)` for `n` writes.
    Disk(usize),
    /// Anti-entropy waits until this time for writes in flight, and then starts this read.
    Writes(MonoUs, Work),
    /// Anti-entropy waits until the rate limit allows sending this request.
    Budget(SyncAsk),
    /// Anti-entropy waits for the other owner's response to this request.
    Answer(SyncAsk),
}

/// A sentinel for the scheduled time of an anti-entropy comparison. It means that the comparison is already running,
/// and is never due.
const IN_PROGRESS: MonoUs = MonoUs::MAX;

/// The parts of the node that anti-entropy consults, and those that it reports to.
pub(crate) struct SyncNeighbors<'a> {
    pub(crate) scrub: &'a mut Scrubber,
    pub(crate) moves: &'a mut Moves,
    pub(crate) gc: &'a mut TombstoneGc,
    pub(crate) acceptor: &'a mut Acceptor,
    pub(crate) hints: &'a mut Hints,
    /// Collects the peers whose ring differs from this node's ring for the same epoch.
    pub(crate) forked: &'a mut BTreeSet<NodeId>,
    /// Collects the comparisons that have succeeded for backups, each with the id of its attempt.
    pub(crate) compared_for_backups: &'a mut Vec<(u64, Pair)>,
}

/// The anti-entropy state of this node.
#[derive(Debug, Default)]
pub(crate) struct AntiEntropy {
    /// The (partition, peer) pairs that anti-entropy compares. Each value is the lowest replication factor N for which
    /// both this node and the peer are among the partition's first N owners.
    pairs: BTreeMap<Pair, u8>,
    due: BTreeSet<(MonoUs, Pair)>,
    demands: Demands,
    /// The (partition, other owner) pairs with missed writes that hinted handoff won't deliver. Anti-entropy repairs
    /// these first, and retries until it succeeds.
    missing: MissedWrites,
    drifting: BTreeSet<Pair>,
    disputes: Disputes,
    running: BTreeMap<Tag, Comparison>,
    served: BTreeMap<Tag, ServedRequest>,
    served_partitions: ServedPartitions,
    budget: Budget,
    window: Window,
    /// Where comparisons were interrupted within a large bucket.
    interrupted: BTreeMap<Pair, Section>,
    /// When each partition last received a client write.
    last_write: BTreeMap<PartitionId, MonoUs>,
    stats: SyncStats,
}

impl AntiEntropy {
    /// Anti-entropy statistics since this process started.
    pub(crate) fn stats(&self) -> SyncStats {
        let in_progress = self.running.values().filter(|running| running.remaining.demanded.is_some()).count();
        let demanded = (self.demands.len() + in_progress) as u64;
        let running = self.running.len() as u64;
        let drifting = self.drifting_pairs();
        SyncStats { demanded, running, drifting, ..self.stats }
    }

    /// Notes a client write to a partition. Periodic anti-entropy then skips the partition's records of the current
    /// epoch for `sync_quiet_ms`.
    pub(crate) fn note_write(&mut self, now: MonoUs, partition: PartitionId) {
        self.last_write.insert(partition, now);
    }

    /// Forgets the wait that an earlier rate has caused.
    pub(crate) fn reset_budget(&mut self) {
        self.budget = Budget::default();
    }

    fn has_recent_write(&self, cx: &NodeContext<'_>, partition: PartitionId) -> bool {
        let quiet_us = cx.view.limits.sync_quiet_ms * 1_000;
        self.last_write.get(&partition).is_some_and(|at| at + quiet_us > cx.now.mono_us)
    }

    /// Whether this node is comparing the given partition with the given owner.
    pub(crate) fn is_running(&self, pair: Pair) -> bool {
        self.running.values().any(|running| running.pair == pair)
    }

    /// Schedules the next periodic comparison of a partition with one owner, one period from now, with jitter.
    fn reschedule(&mut self, cx: &mut NodeContext<'_>, pair: Pair) {
        let period = cx.view.limits.sync_period_ms * 1_000;
        let after = period - period / 8 + cx.serial.random_below(period / 4);
        if self.pairs.contains_key(&pair) && self.due.iter().all(|(_, known)| *known != pair) {
            self.due.insert((cx.now.mono_us + after, pair));
        }
    }

    /// Hashes the resolvers of all keyspaces with N >= `copies_min`, even empty ones. Two owners run anti-entropy only
    /// if their hashes match. They are in the same epoch, so they know the same keyspaces.
    ///
    /// A node that lacks a resolver plugin mixes in its own id, so that it matches no peer.
    fn plugins_hash(view: &NodeView, resolve: &dyn Resolve, copies_min: u8) -> u64 {
        let shared = view.state.keyspaces.iter().filter(|(id, _)| view.state.copies_max(**id) >= copies_min);
        shared.fold(0, |hash, (id, keyspace)| {
            let resolver = keyspace.policy().resolver;
            let hash =
                if lacks_plugin(keyspace, resolve) { xxh3_64_with_seed(&view.me.0.to_le_bytes(), hash) } else { hash };
            xxh3_64_with_seed(&resolver.0, hash ^ u64::from(id.0))
        })
    }

    /// Returns the lowest replication factor N for which both this node and `peer` are among the partition's first N
    /// owners. Returns `None` if either node is not an owner.
    fn copies_shared_with(view: &NodeView, partition: PartitionId, peer: NodeId) -> Option<u8> {
        let copies = |node| view.state.copies_at(node, partition);
        Some(copies(view.me)?.max(copies(peer)?))
    }
}

/// Whether this node lacks the resolver plugin that the keyspace runs on writes. CRDT and merge-on-read plugins don't
/// count, because anti-entropy never runs them.
fn lacks_plugin(keyspace: &Keyspace, resolve: &dyn Resolve) -> bool {
    let resolver = keyspace.policy().resolver;
    keyspace.role.resolves_on_write() && resolver != ResolverHash::NONE && !resolve.has(resolver)
}

impl FullComparisons for AntiEntropy {
    fn has_capacity(&self, view: &NodeView) -> bool {
        self.slots(view).has_free_for_full()
    }

    fn start_full(
        &mut self,
        cx: &mut NodeContext<'_>,
        pair: Pair,
        purpose: SyncPurpose,
        comparable: Option<Epoch>,
        copy: Option<CopyCursor>,
    ) -> bool {
        let shared = self.pairs.get(&pair).copied();
        let (copies_min, purged, closed) = match purpose {
            SyncPurpose::Fetch | SyncPurpose::Pack(_) => (shared, comparable, Epoch(0)),
            // A handover only sends records, so it can't bring purged ones back to this node. The two nodes need not
            // have purged alike.
            SyncPurpose::HandOver(copies) => (Some(copies), Some(Epoch(0)), Epoch(0)),
            SyncPurpose::Gc(closed) => (shared, comparable, closed),
        };
        let Some((copies_min, purged)) = copies_min.zip(purged) else { return false };
        if self.is_running(pair) || !self.slots(cx.view).admits_full(pair.1) {
            return false;
        }
        let epoch = cx.view.state.epoch;
        let age = Age::Any;
        let range = Range { partition: pair.0, copies_min, epoch, age, purged, closed };
        self.start_session(cx, pair, range, RemainingWork::default(), Some(purpose), copy);
        true
    }
}

impl Subsystem for AntiEntropy {
    type Neighbors<'a> = SyncNeighbors<'a>;
    type Preconditions<'a> = &'a TombstoneGc;

    fn next_wake(&self, view: &NodeView, gc: Self::Preconditions<'_>) -> Option<MonoUs> {
        agenda::next_wake(self.agenda(view, gc))
    }

    /// Runs all anti-entropy tasks that are due.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        self.window.close_if_idle(cx.now.mono_us);
        self.schedule_missed_writes(cx.view, neighbors, cx.now.mono_us);
        while let Some(task) = self.next_due(cx.view, neighbors.gc, cx.now.mono_us) {
            self.run_task(cx, neighbors, task);
        }
    }

    /// Recomputes the (partition, other owner) pairs that anti-entropy compares. Runs after the ring or the keyspaces
    /// may have changed.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        let widest = cx.view.state.widest();
        let mut pairs = BTreeMap::new();
        for partition in 0..cx.view.state.ring.as_ref().map_or(0, |ring| ring.partitions()) {
            let partition = PartitionId(partition as u16);
            let owners = cx.view.state.all_owners(partition, widest);
            if !owners.contains(&cx.view.me) {
                continue;
            }
            for owner in owners.into_iter().filter(|owner| *owner != cx.view.me) {
                if let Some(copies) = Self::copies_shared_with(cx.view, partition, owner) {
                    pairs.insert((partition, owner), copies);
                }
            }
        }
        self.abort_stale(cx, neighbors);
        if pairs == self.pairs {
            return;
        }
        self.due.retain(|(_, pair)| pairs.contains_key(pair));
        self.missing.retain(|pair| pairs.contains_key(pair));
        self.demands.retain(|pair| pairs.contains_key(pair));
        self.interrupted.retain(|pair, _| pairs.contains_key(pair));
        let of = |partition: PartitionId| (partition, NodeId(0))..=(partition, NodeId(u64::MAX));
        self.last_write.retain(|partition, _| pairs.range(of(*partition)).next().is_some());
        let known: BTreeSet<Pair> = self.pairs.keys().copied().collect();
        for pair in pairs.keys().filter(|pair| !known.contains(pair)) {
            // Start at a random point of the anti-entropy period, so that nodes that boot together do not compare
            // together.
            let after = cx.serial.random_below(cx.view.limits.sync_period_ms * 1_000);
            self.due.insert((cx.now.mono_us + after, *pair));
        }
        self.pairs = pairs;
    }
}
