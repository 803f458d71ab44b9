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
use crate::cluster::{Nodes, REGIONS_MAX};
use crate::coordinator::get::ReadOp;
use crate::coordinator::put::ReplicaSet;
use crate::coordinator::quorum::{QuorumOptions, Spread};
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use crate::protocol::reach::Reach;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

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
        let mut op = ReadOp::new(key, owners, needed, policy).spread(spread).with_options(options);
        op.hedge_after_us = hedge_after_us;
        Ok(op)
    }

    /// Chooses the owners for a read of a partition.
    pub(crate) fn readers(
        &self,
        now_us: MonoUs,
        place: (KeyspaceId, PartitionId),
        QuorumOptions { quorum, zones_min, reach }: QuorumOptions,
    ) -> Result<Readers, OpError> {
        let me = self.view.me;
        let at_home = self.view.owners(place, reach);
        let owners = if reach == Reach::All { self.read_table(place, reach) } else { at_home.read };
        let needed = at_home.read_quorum(quorum);
        // Equally fast owners take turns.
        let mut others: Nodes = owners.iter().copied().filter(|o| *o != me).collect();
        let rotation = self.serial.last() as usize % others.len().max(1);
        others.rotate_left(rotation);
        let ranking = self.view.rank(now_us, others.into_iter().chain(owners.contains(&me).then_some(me)), Work::Read);
        let hedge_after_us = ranking.hedge_after_us(needed).max(self.view.overload_latency_us());
        let mut owners: Nodes = ranking.best_first().collect();
        // Ask this node first, so that the full record comes from the local store. A watch relies on that.
        owners.sort_by_key(|owner| *owner != me);
        let (spread, _) = self.spread(&owners, &[], zones_min)?;
        let regions = self.region_sets(place.0, reach, &owners);
        Ok(Readers { owners, needed, spread: Spread { regions, ..spread }, hedge_after_us })
    }

    /// The owners that a read may ask.
    fn read_table(&self, place @ (keyspace, partition): (KeyspaceId, PartitionId), reach: Reach) -> &[NodeId] {
        match reach {
            Reach::All => self.view.state.owners_of(partition, keyspace).read,
            reach => self.view.owners(place, reach).read,
        }
    }

    /// The value of [`Spread::regions`] for a request to `owners`.
    pub(crate) fn region_sets(&self, keyspace: KeyspaceId, reach: Reach, owners: &[NodeId]) -> [u32; REGIONS_MAX] {
        let state = &self.view.state;
        let mut sets = [0; REGIONS_MAX];
        if reach == Reach::All && state.is_regional(keyspace) {
            let set_of = |region| {
                owners
                    .iter()
                    .zip(0..)
                    .fold(0, |set, (owner, i)| set | u32::from(state.regions.of(*owner) == region) << i)
            };
            let found = state.regions.homes().map(set_of).filter(|set| *set != 0);
            sets.iter_mut().zip(found).for_each(|(entry, set)| *entry = set);
        }
        sets
    }

    /// Restarts a read with the current owners. Late answers to the earlier attempt are ignored.
    pub(crate) fn reread(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Read(op), .. }) = self.ops.get(&tag) else { return };
        let options = op.options();
        let (began_us, _) = op.begun();
        let shown = op.shown();
        let timestamp_min = self.above_watermark(&op.key, op.timestamp_min());
        match self.read_op(step.now.mono_us, op.key.clone(), options).map(|op| op.at_least(timestamp_min)) {
            Ok(op) => {
                let Some(Op { waiter, deadline, .. }) = self.remove_op(step, tag) else { return impossible() };
                let kind = OpKind::Read(op.began((began_us, self.view.state.epoch)).showing(shown));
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
            Some(OpKind::Dedup(_)) => self.restart_dedup(step, tag),
            _ => {}
        }
    }

    /// Whether an operation must restart: its owners have changed, or it is a read that began in an epoch that owners
    /// now refuse.
    pub(crate) fn is_outdated(&self, tag: Tag) -> bool {
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(OpKind::Write { op, .. }) => !op.is_for(&self.owners_of_write(&op.write.key, op.options)),
            // Restart a read if the key's owners changed or now refuse the read's epoch. A mere resend would keep the
            // outdated answers in the quorum.
            Some(OpKind::Read(op)) => {
                !self.view.accepts_epoch(op.begun().1)
                    || !op.is_for(self.read_table(self.view.place_of(&op.key), op.options().reach))
            }
            Some(OpKind::List(op)) => {
                !self.view.accepts_epoch(op.begun().1)
                    || !op.is_for(self.read_table(op.listing().span.place(), op.options().reach))
            }
            _ => false,
        }
    }

    /// The owners and quorums of a write of `key` in the current ring.
    fn owners_of_write(&self, key: &Key, QuorumOptions { quorum, reach, .. }: QuorumOptions) -> ReplicaSet {
        let place @ (keyspace, partition) = self.view.place_of(key);
        let at_home = ReplicaSet::of(self.view.owners(place, reach), quorum);
        if !self.view.state.is_regional(keyspace) {
            return at_home;
        }
        let all = self.view.state.owners_of(partition, keyspace);
        let replicas = at_home.with_other_regions(all);
        if reach == Reach::All { replicas.counting(all) } else { replicas }
    }

    /// The replicas for a write of `key` in the current ring. For a sloppy write this includes the fallback nodes.
    pub(crate) fn replica_set(
        &self,
        now_us: MonoUs,
        key: &Key,
        sloppy: bool,
        options: QuorumOptions,
    ) -> Result<ReplicaSet, OpError> {
        self.view.keyspace(key.keyspace)?;
        let replicas = self.owners_of_write(key, options);
        let fallbacks = if sloppy { self.fallback_nodes(now_us, replicas.counted()) } else { Vec::new() };
        let (spread, zones) = self.spread(replicas.counted(), &fallbacks, options.zones_min)?;
        let spread = Spread { regions: self.region_sets(key.keyspace, options.reach, &replicas.owners), ..spread };
        Ok(ReplicaSet { spread, fallbacks: fallbacks.into_iter().zip(zones).collect(), ..replicas })
    }
}
