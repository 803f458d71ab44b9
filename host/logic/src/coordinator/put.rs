//! One write (a put or a delete) as its coordinator sees it, from the stamp to the quorum.

use crate::cluster::{TableDigest, Tables};
use crate::coordinator::quorum::{OWNERS_MAX, Spread, Tally, Verdict};
use crate::coordinator::retry::Name;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::time::Hlc;
use crate::model::version::{Version, value_digest};
use crate::port::{Durability, Policy, TypeError};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::job::{Apply, Deed};
use crate::protocol::message::{Refused, WriteOutcome};
use crate::replica::SIBLINGS_MAX;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

/// How often owners may answer with a later timestamp after that of a write is final, before the write gets a new one.
const MERGES_MAX: u8 = 8;

/// A node outside the owner list that may keep a write for an owner (the Dynamo paper, 4.6).
#[derive(Clone, Debug)]
struct StandIn {
    node: NodeId,
    zone: u8,
    /// The owner it was asked to stand in for, as a position; `None`: not asked.
    seat: Option<usize>,
    answer: Option<bool>,
}

/// Who shall hold a write, while it may be that its partition moves.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seats {
    /// All owners.
    pub owners: Vec<NodeId>,
    /// See [`Tally::tables`].
    pub tables: [u16; 2],
    /// How many of each table must take it; where there is one, the first.
    pub needed: [u8; 2],
    /// How many replicas of each table must store the write before its timestamp is final; see [`WriteOp::is_ordered`].
    pub ordering: [u8; 2],
    /// How far apart those must be who take it.
    pub spread: Spread,
    /// Nodes that may stand in for owners, each with its zone, the first before the others.
    pub stand_ins: Vec<(NodeId, u8)>,
}

impl Seats {
    /// The owners of these tables. The client may say how many of them must take it: as many as a table has at most.
    #[must_use]
    pub fn of(tables: Tables<'_>, quorum: Option<u8>) -> Self {
        let owners = tables.all();
        let most = [tables.old, tables.next.unwrap_or(tables.old)].map(|table| table.len().max(1) as u8);
        let needed = [0, 1].map(|i| quorum.unwrap_or(tables.w[i]).min(most[i]));
        // Any W replicas that stored an earlier write include one of these, and it would have refused this one.
        let ordering = [0, 1].map(|i| (most[i] / 2 + 1).max((most[i] + 1).saturating_sub(tables.w[i])));
        let bits = |table: &[NodeId]| {
            owners.iter().enumerate().fold(0, |bits, (i, owner)| bits | u16::from(table.contains(owner)) << i)
        };
        let tables = tables.next.map_or([0; 2], |next| [bits(tables.old), bits(next)]);
        Self { owners, tables, needed, ordering, ..Self::default() }
    }
}

/// How far a write has come. Writes of causal keyspaces begin at `NeedsDot`, all others at `Replicating`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The version has no dot yet. The coordinator's own store must allocate one before any other owner gets the write.
    NeedsDot,
    /// The local write that allocates the dot is in progress.
    AllocatingDot,
    /// The owners get the version. One that stores a later timestamp makes the coordinator choose a new timestamp.
    Replicating,
    /// The timestamp is final: see [`WriteOp::is_ordered`].
    Ordered,
}

impl Stage {
    const fn first(version: &Version) -> Self {
        if version.dot.counter == 0 { Self::NeedsDot } else { Self::Replicating }
    }
}

/// A write under way.
#[derive(Clone, Debug)]
pub struct WriteOp {
    /// Which record.
    pub key: Key,
    /// The version that this attempt sends. In a causal keyspace its dot has no counter until this node's own disk has
    /// taken it, and nobody else hears of it before.
    pub version: Version,
    /// Dots that it supersedes.
    pub past: Context,
    /// Of an operation on a data type, until our own disk has done it: the version has no value before.
    pub apply: Option<Apply>,
    /// The operation that makes the version, and the claim of this attempt: zero for a first one. See `node::recall`.
    pub receipt: Option<(ReceiptId, Hlc)>,
    /// Who shall hold it.
    pub owners: Vec<NodeId>,
    /// What an ack promises.
    pub durability: Durability,
    /// How versions of the keyspace supersede one another.
    pub policy: Policy,
    /// The client allows other nodes to stand in for owners.
    pub sloppy: bool,
    /// How many owners must take it, where the client has said so.
    pub quorum: Option<u8>,
    /// This node's tables in the epoch of the version.
    pub table: TableDigest,
    stage: Stage,
    tables: [u16; 2],
    tally: Tally,
    /// See [`Seats::ordering`] and [`Self::is_ordered`].
    ordering: [u8; 2],
    /// Answers with a later timestamp that came after that.
    superseded: u8,
    refusals: BTreeSet<Refused>,
    /// Owners that refused for a reason that does not pass, one bit each.
    never: u16,
    /// Of a sloppy quorum only, in the order in which they are asked.
    stand_ins: Vec<StandIn>,
    spread: Spread,
    late: bool,
    /// What the data type said.
    said: Option<Bytes>,
}

/// What an answer leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Wait for more answers.
    Wait,
    /// An owner holds a later stamp, and the stamp of this write is final: ask that owner to merge it as it is.
    Merge,
    /// An owner holds a later stamp: write a new version, stamped above it.
    Restamp {
        /// The latest stamp there.
        above: Hlc,
    },
    /// An owner is in a later epoch: write again once this node is there too.
    AwaitEpoch {
        /// The owner's epoch.
        epoch: Epoch,
    },
    /// It is over.
    Done(Reply),
}

impl WriteOp {
    /// A write of `version`.
    #[must_use]
    pub fn new(
        key: Key,
        (version, past): (Version, Context),
        seats: Seats,
        durability: Durability,
        policy: Policy,
    ) -> Self {
        let mut op = Self {
            key,
            stage: Stage::first(&version),
            version,
            past,
            apply: None,
            receipt: None,
            owners: Vec::new(),
            durability,
            policy,
            sloppy: false,
            quorum: None,
            table: TableDigest::default(),
            tables: [0; 2],
            tally: Tally::new(0, 0),
            ordering: [0; 2],
            superseded: 0,
            refusals: BTreeSet::new(),
            never: 0,
            stand_ins: Vec::new(),
            spread: Spread::default(),
            late: false,
            said: None,
        };
        op.sit(seats);
        op
    }

    fn sit(&mut self, Seats { owners, tables, needed, ordering, spread, stand_ins }: Seats) {
        self.tally = Tally::new(owners.len(), 0).tables(tables, needed).spread(spread);
        let stand_in = |(node, zone)| StandIn { node, zone, seat: None, answer: None };
        self.stand_ins = stand_ins.into_iter().filter(|(node, _)| !owners.contains(node)).map(stand_in).collect();
        self.stand_ins.truncate(OWNERS_MAX);
        self.tally.spare(self.stand_ins.len());
        (self.owners, self.tables, self.spread) = (owners, tables, spread);
        (self.ordering, self.superseded) = (ordering, 0);
    }

    /// True when the timestamp is final: a majority of the replicas stored the write with it, so no write that was
    /// acknowledged before this one began has a later one. A replica with a later timestamp holds a newer write, whose
    /// client may have read this one. A new timestamp would put this write above that one.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.stage == Stage::Ordered
    }

    /// Continues an earlier attempt with its version. `ordered`: the timestamp of that attempt was final.
    pub fn resume(&mut self, version: Version, ordered: bool) {
        self.stage = if ordered { Stage::Ordered } else { Stage::first(&version) };
        self.version = version;
    }

    /// Records that the coordinator's own store has got the job that allocates the dot.
    pub fn start_allocating_dot(&mut self) {
        self.stage = Stage::AllocatingDot;
    }

    /// Whether the local write that allocates the dot is in progress.
    #[must_use]
    pub fn is_allocating_dot(&self) -> bool {
        self.stage == Stage::AllocatingDot
    }

    /// The size of the key, the values and the context that the write holds in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let seen_bytes = |apply: &Apply| apply.seen.iter().map(Version::value_bytes).sum();
        let value_bytes = self.apply.as_ref().map_or(self.version.value_bytes(), seen_bytes);
        self.key.partition_key.len() + self.key.sort_key.len() + value_bytes + self.past.bytes()
    }

    /// Whether these are the owners that it needs, table by table.
    #[must_use]
    pub fn is_for(&self, seats: &Seats) -> bool {
        self.owners == seats.owners && self.tables == seats.tables
    }

    /// Distinct zones that those must lie in who take it.
    #[must_use]
    pub fn zones_min(&self) -> u8 {
        self.spread.zones_min
    }

    /// True while the version has no name: our own disk has not taken it.
    #[must_use]
    pub fn is_nameless(&self) -> bool {
        matches!(self.stage, Stage::NeedsDot | Stage::AllocatingDot)
    }

    /// What a retry of this write goes by. An operation that was done before stays done when a retry of it gets no
    /// name.
    #[must_use]
    pub fn name(&self) -> Name {
        let name = Name { ordered: self.is_ordered(), ..Name::of(&self.version) };
        match self.apply {
            Some(Apply { deed: Deed::Again(dot), .. }) if self.is_nameless() => Name { dot, ..name },
            _ => name,
        }
    }

    /// True when this retry can't say that nothing was written.
    #[must_use]
    pub fn is_again(&self) -> bool {
        matches!(self.apply, Some(Apply { deed: Deed::Again(_), .. }))
    }

    /// True when other nodes may stand in for owners.
    #[must_use]
    pub fn is_sloppy(&self) -> bool {
        !self.stand_ins.is_empty()
    }

    /// From now on owners that have not answered are taken for absent.
    pub fn mark_late(&mut self) {
        self.late = true;
    }

    /// Asks as many nodes to stand in for owners that are away, late or not willing as the quorum lacks, and no more:
    /// pairs of such a node and the owner.
    pub fn call_stand_ins(&mut self, is_there: impl Fn(NodeId) -> bool) -> Vec<(NodeId, NodeId)> {
        let mut called = Vec::new();
        let nobody = self.stand_ins.is_empty() || self.is_nameless();
        if nobody || self.tally.verdict() != Verdict::Pending {
            return called;
        }
        let (mut seats, mut spread) = (0u16, self.spread);
        for (i, owner) in self.owners.iter().enumerate() {
            let comes = !self.tally.answered(i) && !self.late && is_there(*owner);
            seats |= u16::from(comes || self.tally.acked(i)) << i;
        }
        for StandIn { node, zone, seat, answer } in &self.stand_ins {
            let Some(seat) = seat.filter(|seat| seats & 1 << seat == 0) else { continue };
            if *answer == Some(true) || answer.is_none() && is_there(*node) {
                seats |= 1 << seat;
                spread.zones[seat] = *zone;
            }
        }
        while !self.tally.suffices(seats, &spread) {
            // While the partition moves, an owner in both tables is worth two.
            let free = (0..self.owners.len()).filter(|i| seats & 1 << i == 0);
            let worth = |i: &usize| core::cmp::Reverse(self.tally.lacking(*i, seats, &spread));
            let seat = free.min_by_key(worth);
            let known = |zone: u8| (0..self.owners.len()).any(|i| seats & 1 << i != 0 && spread.zones[i] == zone);
            let free = |s: &&mut StandIn| s.seat.is_none() && is_there(s.node);
            // Where zones count, one that is not there yet comes first; `min_by_key` keeps the order otherwise.
            let next = self.stand_ins.iter_mut().filter(free).min_by_key(|s| spread.zones_min > 1 && known(s.zone));
            let (Some(seat), Some(next)) = (seat, next) else { break };
            next.seat = Some(seat);
            seats |= 1 << seat;
            spread.zones[seat] = next.zone;
            called.push((next.node, self.owners[seat]));
        }
        called
    }

    /// Nodes that were asked to stand in for an owner and have not answered, and that owner.
    pub fn unanswered_stand_ins(&self) -> impl Iterator<Item = (NodeId, NodeId)> + '_ {
        let open = |s: &StandIn| s.seat.filter(|_| s.answer.is_none()).map(|seat| (s.node, self.owners[seat]));
        self.stand_ins.iter().filter_map(open)
    }

    /// Owners that have not answered this attempt.
    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> + '_ {
        let open = |(i, node): (usize, &NodeId)| (!self.tally.answered(i)).then_some(*node);
        self.owners.iter().enumerate().filter_map(open)
    }

    /// Owners that are not known to hold this attempt's version, may take it yet, and whom nobody stands in for.
    pub fn owed(&self) -> impl Iterator<Item = NodeId> + '_ {
        let settled = |i| self.tally.acked(i) || self.tally.kept(i) || self.never & 1 << i != 0;
        self.owners.iter().enumerate().filter(move |(i, _)| !settled(*i)).map(|(_, node)| *node)
    }

    /// Nodes that certainly hold this attempt's version, or one that supersedes it: owners, and those that stand in for
    /// others.
    #[must_use]
    pub fn holders(&self) -> u8 {
        self.tally.acks() + self.tally.hints()
    }

    /// Takes in an owner's answer that came after the reply. True when the owner would take the version if it did not
    /// come as a write of this moment.
    pub fn late(&mut self, owner: NodeId, outcome: &WriteOutcome) -> bool {
        matches!(self.answered(owner, outcome), Next::Merge | Next::Restamp { .. } | Next::AwaitEpoch { .. })
    }

    /// Takes in the answer to this attempt of an owner, or of a node that stands in for one.
    pub fn answered(&mut self, node: NodeId, outcome: &WriteOutcome) -> Next {
        if self.stage == Stage::AllocatingDot && node == self.version.dot.node {
            self.stage = Stage::NeedsDot;
        }
        let Some(i) = self.owners.iter().position(|o| *o == node) else { return self.stood_in(node, outcome) };
        match outcome {
            WriteOutcome::Held => self.tally.ack(i),
            WriteOutcome::Minted { counter } => {
                (self.version.dot.counter, self.stage) = (*counter, Stage::Replicating);
                self.tally.ack(i);
            }
            WriteOutcome::Applied { counter, state, past, reply } => {
                (self.version.dot.counter, self.stage) = (*counter, Stage::Replicating);
                self.version.digest = value_digest(Some(state));
                self.version.value = Some(state.clone());
                self.past = past.clone();
                self.said = reply.clone();
                self.apply = None;
                self.tally.ack(i);
            }
            WriteOutcome::Recalled(_) => {}
            WriteOutcome::NotApplied(_) if self.is_again() => return Next::Done(Err(self.lost())),
            // Another owner may have the room that this node lacks.
            WriteOutcome::NotApplied(TypeError::NoRoom(_)) => return Next::Done(Err(self.not_named(Refused::Busy))),
            WriteOutcome::NotApplied(error) => return Next::Done(Err(OpError::Type { error: error.clone() })),
            WriteOutcome::Refused(refused) if self.is_nameless() => {
                self.refusals.insert(*refused);
                return Next::Done(Err(self.not_named(*refused)));
            }
            WriteOutcome::StaleStamp { .. } if self.merges() => return Next::Merge,
            // No ack. Where the later write was acknowledged, every write quorum meets an owner that says so: an
            // attempt that wins all the same was above everything acknowledged before it began.
            WriteOutcome::StaleStamp { latest } => return Next::Restamp { above: *latest },
            WriteOutcome::StaleEpoch { current } => return Next::AwaitEpoch { epoch: *current },
            WriteOutcome::Refused(refused) => {
                self.tally.refuse(i);
                self.never |= u16::from(!refused.passes()) << i;
                self.refusals.insert(*refused);
            }
        }
        // In a causal keyspace a new timestamp changes no order.
        if !self.policy.causal && self.tally.acked_by(self.ordering) {
            self.stage = Stage::Ordered;
        }
        self.next()
    }

    /// Whether an owner with a later timestamp is asked to merge the write. Owners of an earlier release can't, and say
    /// the same again.
    fn merges(&mut self) -> bool {
        self.superseded = self.superseded.saturating_add(1);
        self.is_ordered() && self.superseded <= MERGES_MAX
    }

    fn stood_in(&mut self, node: NodeId, outcome: &WriteOutcome) -> Next {
        let asked = self.stand_ins.iter_mut().find(|s| s.node == node);
        let Some((stand_in, seat)) = asked.and_then(|s| s.seat.map(|seat| (s, seat))) else { return Next::Wait };
        match outcome {
            WriteOutcome::Held => {
                stand_in.answer = Some(true);
                self.tally.keep(seat, stand_in.zone);
            }
            WriteOutcome::StaleEpoch { current } => return Next::AwaitEpoch { epoch: *current },
            // It keeps nothing below a clock that it has promised to be over.
            WriteOutcome::StaleStamp { latest } if self.stage != Stage::Ordered => {
                return Next::Restamp { above: *latest };
            }
            WriteOutcome::StaleStamp { .. } | WriteOutcome::Refused(_) => {
                stand_in.answer.get_or_insert(false);
                if let WriteOutcome::Refused(refused) = outcome {
                    self.refusals.insert(*refused);
                }
                self.tally.spare(self.stand_ins.iter().filter(|s| s.answer.is_none()).count());
            }
            WriteOutcome::Minted { .. } | WriteOutcome::Applied { .. } => {}
            WriteOutcome::Recalled(_) | WriteOutcome::NotApplied(_) => {}
        }
        self.next()
    }

    fn next(&self) -> Next {
        match self.tally.verdict() {
            Verdict::Pending => Next::Wait,
            Verdict::Won => Next::Done(Ok(self.answer())),
            Verdict::Lost => Next::Done(Err(self.lost())),
        }
    }

    fn answer(&self) -> Answer {
        let context = self.policy.causal.then(|| {
            let mut context = self.past.clone();
            context.add(self.version.dot);
            context
        });
        let (acks, hints) = (self.tally.acks(), self.tally.hints());
        if self.policy.typed() {
            return Answer::Applied { written: self.version.written, acks, hints, reply: self.said.clone() };
        }
        Answer::Written { written: self.version.written, acks, hints, context }
    }

    /// Starts over with another version, and with those who own its key now: answers to the one before no longer count.
    pub fn again(&mut self, version: Version, seats: Seats) {
        self.resume(version, false);
        self.sit(seats);
        self.refusals.clear();
        self.never = 0;
    }

    /// The error at the deadline.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        OpError::Timeout {
            write: true,
            acks: self.tally.acks(),
            needed: self.tally.needed(),
            owners: self.tally.owners(),
            hints: self.tally.hints(),
        }
    }

    fn not_named(&self, refused: Refused) -> OpError {
        match refused {
            // After some failures of a store nobody knows what it holds: another owner would name the write once more.
            Refused::Store | Refused::TooManySiblings => self.lost(),
            _ if self.is_again() => self.lost(),
            refused => OpError::NotNamed { refused: refused.to_string() },
        }
    }

    fn too_many_siblings(&self) -> OpError {
        let (acks, needed, owners) = (self.tally.acks(), self.tally.needed(), self.tally.owners());
        OpError::TooManySiblings { max: SIBLINGS_MAX as u32, acks, needed, owners, causal: self.policy.causal }
    }

    fn lost(&self) -> OpError {
        if self.refusals.contains(&Refused::TooManySiblings) {
            return self.too_many_siblings();
        }
        OpError::QuorumLost {
            write: true,
            acks: self.tally.acks(),
            needed: self.tally.needed(),
            owners: self.tally.owners(),
            hints: self.tally.hints(),
            refused: reasons(&self.refusals),
        }
    }
}

/// The distinct reasons of refusals, for people.
#[must_use]
pub fn reasons(refusals: &BTreeSet<Refused>) -> String {
    let mut out = String::new();
    for refused in refusals {
        if !out.is_empty() {
            out.push_str(", ");
        }
        out.push_str(&refused.to_string());
    }
    out
}

#[cfg(test)]
mod tests;
