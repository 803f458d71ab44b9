//! Who is asked: the owners of a key as the tables have them now, which may be two while its partition moves. What is
//! under way goes on by the tables of now when they have changed, or when an owner says that it is further.
//!
//! All nodes that are in one epoch have the same tables, as long as all apply the epoch log alike. Questions carry the
//! digest of the tables that they go by ([`TableDigest`]), so that a node that did not is found out by the first owner
//! that it asks, or that is asked by others, and quorums of different tables never add up.

use super::{Kind, Node, Op, Step};
use crate::cluster::{State, TableDigest};
use crate::coordinator::get::ReadOp;
use crate::coordinator::put::Seats;
use crate::coordinator::quorum::Spread;
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::time::Hlc;
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The tables of the epoch that this node is in, and of the one that it was in before.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    now: (Epoch, TableDigest),
    before: (Epoch, TableDigest),
}

/// What an owner makes of a coordinator's tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Compared {
    /// They are its own.
    Same,
    /// They are not those of now, and it was never in that epoch.
    Unknown,
    /// They are not its own of the same epoch.
    Other,
}

impl Digests {
    pub(crate) fn learn(&mut self, state: &State) {
        if state.epoch != self.now.0 {
            self.before = self.now;
            self.now = (state.epoch, state.table_digest());
        }
    }

    /// Of an epoch that is taken ([`Node::takes`]) and in which this process was.
    pub(crate) fn of(&self, epoch: Epoch) -> TableDigest {
        if epoch == self.before.0 { self.before.1 } else { self.now.1 }
    }

    pub(crate) fn compare(&self, epoch: Epoch, theirs: TableDigest) -> Compared {
        let known = [self.now, self.before].iter().any(|(known, _)| *known == epoch);
        match (theirs == self.of(epoch), known) {
            (true, _) => Compared::Same,
            (false, true) => Compared::Other,
            (false, false) => Compared::Unknown,
        }
    }
}

impl Node {
    /// A peer has other tables in the epoch that both are in.
    pub(crate) fn meets_fork(&mut self, peer: NodeId) {
        self.figures.forks += 1;
        self.forked.insert(peer);
    }

    /// Peers that had other tables than this node in the same epoch since this was last asked.
    pub fn take_forked(&mut self) -> BTreeSet<NodeId> {
        core::mem::take(&mut self.forked)
    }

    /// A read of those who are read from now.
    pub(crate) fn read_op(&self, key: Key, (quorum, zones_min): (Option<u8>, Option<u8>)) -> Result<ReadOp, OpError> {
        let policy = self.keyspace(key.keyspace)?.policy();
        let (owners, needed, spread) = self.readers(self.place_of(&key), (quorum, zones_min))?;
        Ok(ReadOp::new(key, owners, needed, policy).spread(spread).asked(quorum))
    }

    /// Who is read from now, the ones that will answer soonest first, and how many of them must answer.
    pub(crate) fn readers(
        &self,
        (keyspace, partition): (KeyspaceId, PartitionId),
        (quorum, zones_min): (Option<u8>, Option<u8>),
    ) -> Result<(Vec<NodeId>, u8, Spread), OpError> {
        let me = self.me;
        let tables = self.state.tables(partition, keyspace);
        let owners = tables.read;
        let needed = quorum.unwrap_or(tables.r).min(owners.len().max(1) as u8);
        // Ourselves first: the whole record from our own disk. Then whoever will answer; which of those takes turns.
        let mut others: Vec<NodeId> = owners.iter().copied().filter(|o| *o != me).collect();
        let turn = self.serial.last() as usize % others.len().max(1);
        others.rotate_left(turn);
        others.sort_by_key(|o| (!self.is_linked(*o), !self.is_alive(*o)));
        if owners.contains(&me) {
            others.insert(0, me);
        }
        let (spread, _) = self.spread(&others, &[], zones_min)?;
        Ok((others, needed, spread))
    }

    /// Asks again those who are read from now, under a new tag: answers to the question before no longer count.
    pub(crate) fn reread(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: Kind::Read(op), .. }) = self.ops.get(&tag) else { return };
        let ((quorum, zones_min), (began_us, _), tells_deletes) = (op.wants(), op.begun(), op.tells_deletes());
        let floor = self.unsealed(&op.key, op.floor());
        match self.read_op(op.key.clone(), (quorum, Some(zones_min))).map(|op| op.at_least(floor)) {
            Ok(op) => {
                let Some(Op { waiter, deadline, .. }) = self.remove(tag) else { return };
                let kind = Kind::Read(op.began((began_us, self.state.epoch)).telling_deletes(tells_deletes));
                self.begin_read(step, Op { waiter, deadline, bytes: 0, kind });
            }
            Err(error) => self.finish(step, tag, Err(error)),
        }
    }

    /// An owner has reached the epoch that these wait for, or this node has: they go on by the tables of now.
    pub(crate) fn go_on(&mut self, step: &mut Step<'_>, tag: Tag) {
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(Kind::Write { .. }) => self.restamp(step, tag, Hlc::ZERO),
            Some(Kind::Read(_)) => self.reread(step, tag),
            Some(Kind::List(_)) => self.relist(step, tag),
            _ => {}
        }
    }

    /// True when the owners of the key are others by now than those that were asked, or may have been meanwhile.
    pub(crate) fn is_outdated(&self, tag: Tag) -> bool {
        let tables = |key: &Key| self.state.tables(key.place(self.state.partition_bits).partition, key.keyspace);
        match self.ops.get(&tag).map(|op| &op.kind) {
            Some(Kind::Write { op, .. }) => !op.is_for(&Seats::of(tables(&op.key), None)),
            // Questions that a new link carries are of the epoch of now, and the rule by which answers count is not.
            Some(Kind::Read(op)) => !self.takes(op.begun().1) || !op.is_for(tables(&op.key).read),
            Some(Kind::List(op)) => {
                let span = &op.listing().span;
                !self.takes(op.begun().1) || !op.is_for(self.state.tables(span.partition, span.keyspace).read)
            }
            _ => false,
        }
    }

    /// Who shall take a write of `key` now, and who may stand in for them.
    pub(crate) fn seats(
        &self,
        key: &Key,
        sloppy: bool,
        (quorum, zones_min): (Option<u8>, Option<u8>),
    ) -> Result<Seats, OpError> {
        self.keyspace(key.keyspace)?;
        let tables = self.state.tables(key.place(self.state.partition_bits).partition, key.keyspace);
        let seats = Seats::of(tables, quorum);
        let stand_ins = if sloppy { self.stand_ins(&seats.owners) } else { Vec::new() };
        let (spread, zones) = self.spread(&seats.owners, &stand_ins, zones_min)?;
        Ok(Seats { spread, stand_ins: stand_ins.into_iter().zip(zones).collect(), ..seats })
    }
}
