//! Chooses the owners for a read or a write from the current ring, and detects peers whose ring differs.
//!
//! While a partition moves, it has old and new owners. A running operation restarts with the current owners if the ring
//! changes, or if an owner reports a later epoch.
//!
//! All nodes in one epoch have the same ring, provided that they apply the epoch log identically. Each request carries
//! the digest of the sender's ring. So the first request to or from a diverged node exposes that node,
//! and no quorum combines answers from different rings.

use super::shared::ranking::Work;
use super::{Node, Op, OpKind, Step};
use crate::cluster::Nodes;
use crate::coordinator::get::ReadOp;
use crate::coordinator::put::ReplicaSet;
use crate::coordinator::quorum::Spread;
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use crate::protocol::request::Request;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// What a request demands of its quorum.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QuorumOptions {
    /// How many owners must answer. `None`: the keyspace's R or W.
    pub(crate) quorum: Option<u8>,
    /// How many zones those owners must span, if that matters.
    pub(crate) zones_min: Option<u8>,
}

impl QuorumOptions {
    pub(crate) const fn of(request: &Request) -> Self {
        Self { quorum: request.quorum, zones_min: request.node_confirms }
    }
}

/// The owners that serve a read.
#[derive(Debug)]
pub(crate) struct Readers {
    /// The owners in the order in which to ask them.
    pub(crate) owners: Nodes,
    /// The read quorum R.
    pub(crate) needed: u8,
    pub(crate) spread: Spread,
    /// When the read of a single key asks all owners.
    pub(crate) hedge_after_us: u64,
}

impl Node {
    /// Records that `peer` has a different ring in the same epoch.
    pub(crate) fn record_fork(&mut self, peer: NodeId) {
        self.stats.forks += 1;
        self.forked.insert(peer);
    }

    /// Returns and clears the set of peers whose ring differed from this node's ring in the same epoch.
    pub fn take_forked(&mut self) -> BTreeSet<NodeId> {
        core::mem::take(&mut self.forked)
    }

    /// Creates a quorum read of `key` from its current owners.
    pub(crate) fn read_op(&self, now_us: MonoUs, key: Key, options: QuorumOptions) -> Result<ReadOp, OpError> {
        let policy = self.view.keyspace(key.keyspace)?.policy();
        let Readers { owners, needed, spread, hedge_after_us } =
            self.readers(now_us, self.view.place_of(&key), options)?;
        let mut op = ReadOp::new(key, owners, needed, policy).spread(spread).with_quorum(options.quorum);
        op.hedge_after_us = hedge_after_us;
        Ok(op)
    }

    /// Chooses the owners for a read of a partition.
    pub(crate) fn readers(
        &self,
        now_us: MonoUs,
        (keyspace, partition): (KeyspaceId, PartitionId),
        QuorumOptions { quorum, zones_min }: QuorumOptions,
    ) -> Result<Readers, OpError> {
        let me = self.view.me;
        let assigned = self.view.state.owners_of(partition, keyspace);
        let owners = assigned.read;
        let needed = quorum.unwrap_or(assigned.r).min(owners.len().max(1) as u8);
        // Equally fast owners take turns.
        let mut others: Nodes = owners.iter().copied().filter(|o| *o != me).collect();
        let rotation = self.serial.last() as usize % others.len().max(1);
        others.rotate_left(rotation);
        let ranking = self.view.rank(now_us, others.into_iter().chain(owners.contains(&me).then_some(me)), Work::Read);
        let hedge_after_us = ranking.hedge_after_us(needed);
        let mut owners: Nodes = ranking.best_first().collect();
        // Ask this node first, so that the full record comes from the local store. A watch relies on that.
        owners.sort_by_key(|owner| *owner != me);
        let (spread, _) = self.spread(&owners, &[], zones_min)?;
        Ok(Readers { owners, needed, spread, hedge_after_us })
    }

    /// Restarts a read with the current owners. Late answers to the earlier attempt are ignored.
    pub(crate) fn reread(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get(&tag) else { return };
        let (quorum, zones_min) = op.requirements();
        let options = QuorumOptions { quorum, zones_min: Some(zones_min) };
        let (began_us, _) = op.begun();
        let includes_deletes = op.includes_deletes();
        let timestamp_min = self.above_watermark(&op.key, op.timestamp_min());
        match self.read_op(step.now.mono_us, op.key.clone(), options).map(|op| op.at_least(timestamp_min)) {
            Ok(op) => {
                let Some(Op { waiter, deadline, .. }) = self.ops.remove(tag) else { return impossible() };
                let kind = OpKind::Read(op.began((began_us, self.view.state.epoch)).with_deletes(includes_deletes));
                self.begin_read(step, Op { waiter, deadline, bytes: 0, kind });
            }
            Err(error) => self.finish(step, tag, Err(error)),
        }
    }

    /// Restarts an operation that an owner refused for a stale epoch. Called once this node has caught up with that
    /// owner's epoch, so the restart uses the current owners.
    pub(crate) fn restart_op(&mut self, step: &mut Step<'_>, tag: Tag) {
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(OpKind::Write { .. }) => self.retimestamp(step, tag, Hlc::ZERO),
            Some(OpKind::Read(_)) => self.reread(step, tag),
            Some(OpKind::List(_)) => self.relist(step, tag),
            _ => {}
        }
    }

    /// Whether an operation must restart: its owners have changed, or it is a read that began in an epoch that owners
    /// now refuse.
    pub(crate) fn is_outdated(&self, tag: Tag) -> bool {
        let assigned =
            |key: &Key| self.view.state.owners_of(key.place(self.view.state.partition_bits).partition, key.keyspace);
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(OpKind::Write { op, .. }) => !op.is_for(&ReplicaSet::of(assigned(&op.key), None)),
            // Restart a read if the key's owners changed or now refuse the read's epoch. A mere resend would keep the
            // outdated answers in the quorum.
            Some(OpKind::Read(op)) => !self.view.accepts_epoch(op.begun().1) || !op.is_for(assigned(&op.key).read),
            Some(OpKind::List(op)) => {
                let span = &op.listing().span;
                !self.view.accepts_epoch(op.begun().1)
                    || !op.is_for(self.view.state.owners_of(span.partition, span.keyspace).read)
            }
            _ => false,
        }
    }

    /// The replicas for a write of `key` in the current ring. For a sloppy write this includes the fallback nodes.
    pub(crate) fn replica_set(
        &self,
        now_us: MonoUs,
        key: &Key,
        sloppy: bool,
        QuorumOptions { quorum, zones_min }: QuorumOptions,
    ) -> Result<ReplicaSet, OpError> {
        self.view.keyspace(key.keyspace)?;
        let assigned = self.view.state.owners_of(key.place(self.view.state.partition_bits).partition, key.keyspace);
        let replicas = ReplicaSet::of(assigned, quorum);
        let fallbacks = if sloppy { self.fallback_nodes(now_us, &replicas.owners) } else { Vec::new() };
        let (spread, zones) = self.spread(&replicas.owners, &fallbacks, zones_min)?;
        Ok(ReplicaSet { spread, fallbacks: fallbacks.into_iter().zip(zones).collect(), ..replicas })
    }
}
