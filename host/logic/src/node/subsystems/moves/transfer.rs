//! Transfers the records of a moving partition: fetches them from old owners, or hands them over to new ones.

use super::{Incoming, JobPurpose, MoveNeighbors, Moves};
use crate::cluster::Tables;
use crate::model::id::{NodeId, PartitionId};
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::comparison::{Pair, SyncPurpose};
use crate::protocol::exchange::SyncRefused;
use crate::protocol::job::MoveWork;
use crate::replica::moves::{MoveDirection, MoveError, Phase};
use crate::replica::sync::{End, Session};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// How far a partition was fetched from the old owners of one table.
pub(super) struct Sources {
    pub(super) compared: usize,
    pub(super) needed: usize,
    /// The owners that were not compared yet.
    open: Vec<NodeId>,
}

impl Incoming {
    /// The progress in each table from which this node fetches the partition. It needs N - W + 1 complete owners,
    /// enough to overlap every write quorum. Without that many it needs all that live, so two rebuilds wait for
    /// neither.
    pub(super) fn sources(&self, view: &NodeView, partition: PartitionId) -> Vec<Sources> {
        let mut least: BTreeMap<&[NodeId], u8> = BTreeMap::new();
        for Tables { old, now, .. } in view.state.source_tables(view.me, partition) {
            let w = least.entry(old).or_insert(now.w);
            *w = (*w).min(now.w);
        }
        let group = |(old, w): (&[NodeId], u8)| {
            let others = old.iter().copied().filter(|owner| *owner != view.me && view.state.has_living(*owner));
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = others.partition(|owner| self.compared.contains_key(owner));
            // When the replication factor changes, this node may itself be an old owner, whose copy counts.
            let counts_itself = old.contains(&view.me) && !view.state.rebuilds.doubts(view.me, partition);
            let needed = old.len() + 1 - usize::from(w) - usize::from(counts_itself);
            let needed = needed.min(done.len() + open.len());
            let complete = done.iter().filter(|owner| self.compared[*owner]).count();
            Sources { compared: if open.is_empty() { needed } else { complete.min(needed) }, needed, open }
        };
        least.into_iter().map(group).collect()
    }
}

impl Moves {
    /// Returns the owners to hand a partition over to, for the replication factor `copies`. Also returns how many must
    /// receive it before this node may delete its copy.
    pub(super) fn targets(view: &NodeView, partition: PartitionId, copies: u8) -> (Vec<NodeId>, usize) {
        let state = &view.state;
        let keyspaces = || state.keyspaces.keys().copied().filter(|id| state.copies_max(*id) == copies);
        let w = keyspaces().filter_map(|id| state.copies(id)).map(|(now, next)| now.w.max(next.w)).max();
        let mut owners = state.owners(partition, copies).to_vec();
        // The owners in this node's region serve the same requests as it did.
        let is_near = |owner: &NodeId| state.regions.of(*owner) == state.regions.of(view.me);
        if keyspaces().all(|id| state.is_regional(id)) && owners.iter().any(is_near) {
            owners.retain(is_near);
        }
        (owners, usize::from(w.unwrap_or(0)))
    }

    /// Fetches a partition by running anti-entropy with one old owner per call. Once the node has
    /// synced with enough old owners to overlap every write quorum, flushes the fetched records to disk.
    pub(super) fn fetch(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        partition: PartitionId,
    ) {
        let now = cx.now.mono_us;
        let one = match self.incoming.get(&partition) {
            Some(one) if !self.is_dropping(partition, 0) => one,
            _ => return self.postpone(cx.view, now, partition, MoveDirection::In, None),
        };
        let (orphans, whole) = one.undecided(cx.view, partition);
        if !orphans.is_empty() {
            return self.revive(cx, partition, orphans);
        }
        let is_discarded = one.revival.is_discarded || !cx.view.state.rebuilds.doubts(cx.view.me, partition);
        let short = one.sources(cx.view, partition).into_iter().filter(|table| table.compared < table.needed);
        let mut missing: Vec<NodeId> = short.flat_map(|table| table.open).collect();
        if !whole.is_empty() {
            // Other owners that fetch the partition wait for this.
            missing = whole;
        }
        if missing.is_empty() {
            if !is_discarded {
                return self.discard(cx, partition);
            }
            if !neighbors.store_inherited_promises(cx) {
                return self.postpone(cx.view, now, partition, MoveDirection::In, None);
            }
            self.set_phase(MoveDirection::In, partition, Phase::Flushing);
            self.start_job(cx, JobPurpose::Flush { change: self.change, partition }, MoveWork::Flush);
            return;
        }
        // Any of these owners can supply the partition. Vary their order, so that one failing owner can't block the
        // fetch.
        let offset = cx.serial.last() as usize % missing.len();
        missing.rotate_left(offset);
        self.compare_with(cx, neighbors, partition, missing, SyncPurpose::Fetch);
    }

    /// Starts sending a partition that this node no longer owns to one of its current owners. This node keeps its copy
    /// until enough owners have the partition, and for a limited time after that.
    pub(super) fn hand_over(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        partition: PartitionId,
    ) {
        let Some(one) = self.outgoing.get(&partition) else { return };
        if !cx.jobs.have_ended_up_to(one.barrier) {
            // Postpone the handover: a write that this node accepted while it was an owner may not be on disk yet.
            self.postpone(cx.view, cx.now.mono_us, partition, MoveDirection::Out, None);
            return;
        }
        match self.pending_targets(cx.view, partition) {
            Some((copies, mut open)) => {
                let offset = cx.serial.last() as usize % open.len().max(1);
                open.rotate_left(offset);
                self.compare_with(cx, neighbors, partition, open, SyncPurpose::HandOver(copies));
            }
            None => self.retain(cx, partition),
        }
    }

    fn compare_with(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        partition: PartitionId,
        nodes: Vec<NodeId>,
        purpose: SyncPurpose,
    ) {
        let now = cx.now.mono_us;
        let way = if purpose == SyncPurpose::Fetch { MoveDirection::In } else { MoveDirection::Out };
        if !nodes.iter().any(|node| cx.view.is_linked(*node)) {
            let error = nodes.first().map(|node| MoveError::Unreachable(*node));
            self.postpone(cx.view, now, partition, way, error);
            return;
        }
        if let Some(progress) = self.progress(way, partition) {
            // This node has found a reachable owner, so clear any `Unreachable` error from the move's status.
            progress.error = progress.error.filter(|error| !matches!(error, MoveError::Unreachable(_)));
        }
        let is_incoming = way == MoveDirection::In;
        let copy = if is_incoming { self.incoming.get(&partition).and_then(|one| one.copy.clone()) } else { None };
        for node in nodes {
            if cx.view.is_linked(node) && neighbors.start_comparison(cx, (partition, node), purpose, copy.clone()) {
                if is_incoming && let Some(one) = self.incoming.get_mut(&partition) {
                    one.is_source_complete = cx.view.state.is_complete(node, partition);
                }
                return self.set_phase(way, partition, Phase::Comparing(node));
            }
        }
        // The partition's transfer can't start yet, so retry later. For example, anti-entropy may be comparing this
        // partition with the same owner.
        self.postpone(cx.view, now, partition, way, None);
    }

    /// Handles the end of an anti-entropy comparison that transferred the records of a moving partition. `end` is
    /// `None` after a timeout, a lost connection or an epoch change.
    pub(crate) fn on_compared(
        &mut self,
        cx: &NodeContext<'_>,
        (partition, node): Pair,
        purpose: SyncPurpose,
        end: Option<End>,
        session: &Session,
    ) {
        let now = cx.now.mono_us;
        let way = if purpose == SyncPurpose::Fetch { MoveDirection::In } else { MoveDirection::Out };
        if way == MoveDirection::In && self.is_fetching((partition, node)) {
            self.incoming.entry(partition).and_modify(|one| one.copy = session.copy_cursor());
        }
        // Ignore the result of a comparison that the move no longer waits for, such as one from an earlier ring change.
        let Some(progress) = self.progress(way, partition).filter(|p| p.phase == Phase::Comparing(node)) else {
            return;
        };
        let tally = session.stats();
        progress.bytes += tally.bytes;
        progress.records += if way == MoveDirection::In { tally.received } else { tally.sent };
        let error = match end {
            Some(End::Clean | End::Repaired) => {
                progress.phase = Phase::Waiting;
                progress.at = now;
                progress.error = None;
                match purpose {
                    SyncPurpose::Fetch => {
                        if let Some(one) = self.incoming.get_mut(&partition) {
                            one.compared.insert(node, one.is_source_complete);
                        }
                    }
                    // `node` has received all keyspaces with a replication factor of `copies` or more, so mark it as
                    // done for all those factors. A higher factor only adds owners, so `node` is an owner at each.
                    SyncPurpose::HandOver(copies) => {
                        if let Some(one) = self.outgoing.get_mut(&partition) {
                            one.copies.range_mut(copies..).for_each(|(_, given)| given.extend([node]));
                        }
                    }
                    SyncPurpose::Gc(_) | SyncPurpose::Pack(_) => {}
                }
                None
            }
            None | Some(End::StepLimit | End::Refused(SyncRefused::OtherEpoch(_) | SyncRefused::Busy)) => {
                self.postpone(cx.view, now, partition, way, None);
                None
            }
            Some(End::Partial) => Some(MoveError::Partial(node)),
            Some(End::PluginDrift) => Some(MoveError::PluginDrift(node)),
            Some(End::Unready) => Some(MoveError::Store),
            Some(End::Refused(_) | End::InvalidAnswer) => Some(MoveError::Failed(node)),
        };
        if error.is_some() {
            self.postpone(cx.view, now, partition, way, error);
        }
    }
}
