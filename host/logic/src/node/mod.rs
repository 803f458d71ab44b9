//! One node: composes the operations, the owner's side and the membership into one state machine.
//!
//! [`Node::step`] takes one [`Input`] and appends [`Effect`]s. Equal inputs at equal times from an equal seed give
//! equal effects. `coordinate` is the side that serves clients, `check` what it refuses at once, `linger` what is left
//! to do after the reply, `repair` what reads mend, `hints` what owners are owed, `sloppy` who stands in for them,
//! `table` whom both ask, `forward` what is handed to an owner, `guest` what code of keyspaces is asked, `own` the side
//! that holds partitions, `read` single keys, `list` pages of keys, `watch` their changes, `moves` how partitions come
//! and go, `clocks` whether this node's clock and the others' are right.
//!
//! Background activities: `scrub` reads the disk to find damaged records, `anti_entropy` compares partitions with their
//! other owners, `tombstone_gc` removes tombstones. Each lists in one place what it has to do and when: see `agenda`.

mod serial;
mod stats;
mod peers;
mod clocks;
mod jobs;
mod table;
mod owner;
mod requests;
mod hints;
mod background;
#[cfg(test)]
mod test_cluster;
#[cfg(test)]
mod tests;

use crate::cluster::State;
use crate::cluster::gossip::{GossipSettings, Membership};
use crate::coordinator::batch::BatchOp;
use crate::coordinator::get::ReadOp;
use crate::coordinator::latency::Latencies;
use crate::coordinator::list::ListOp;
use crate::coordinator::put::WriteOp;
use crate::coordinator::retry::{Handed, Memory, RequestId};
use crate::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::{Clock, Hlc, MonoUs, Now};
use crate::port::Resolve;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::message::{Message, Tag};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
pub use background::anti_entropy::SyncFigures;
pub use background::scrub::{DiskFault, FaultKind, ScrubFigures};
pub use background::tombstone_gc::{Sealing, Undrained};
use hints::Hints;
pub use hints::NeedsSync;
use jobs::{JobFor, Jobs};
use peers::Peer;
use requests::dedup::{Claims, RecallOp};
use requests::plugin::GuestOp;
use requests::read_repair::Repairs;
use serial::Serial;
pub use stats::{Cause, Figures, HintDropped, Load};

/// What a node is made of, besides what the world tells it later.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Who it is.
    pub me: NodeId,
    /// The random name of this opening of the data directory: the epoch log grants the incarnation to it.
    pub opening: u128,
    /// Its bounds.
    pub limits: Limits,
    /// Gossip's settings.
    pub gossip: GossipSettings,
    /// Seed of all randomness.
    pub seed: u64,
    /// What [`crate::replica::scrub::unsure`] says of its disk.
    pub unsure: Vec<Key>,
}

/// Who waits for an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Waiter {
    /// A client of this node.
    Client(Ticket),
    /// Another node, whose client asked there.
    Peer { node: NodeId, tag: Tag },
    /// A batch of this node.
    Item { batch: Tag, item: u32 },
    /// An operation of this node that asks the keyspace's code, whose read it is.
    Guest(Tag),
    /// The poll of a watcher, whose page it is.
    Watch(Tag),
    /// Everybody has a reply; the operation stays for the answers of late owners.
    Nobody,
}

/// The receiver of a request's reply, and the deadline for that reply.
pub(crate) type Client = (Waiter, MonoUs);

/// An operation that this node coordinates.
#[derive(Debug)]
pub(crate) struct Op {
    waiter: Waiter,
    deadline: MonoUs,
    bytes: usize,
    kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Write {
        op: Box<WriteOp>,
        request: Option<RequestId>,
    },
    Read(ReadOp),
    List(Box<ListOp>),
    Watch(Box<requests::watch::WatchOp>),
    Batch(BatchOp),
    /// For the keyspace's code, while its read is under way or the code thinks.
    Guest(GuestOp),
    /// A retry of an operation on a data type, while the owners are asked about earlier attempts.
    Recall(RecallOp),
    /// Handed to an owner; a read may be handed to another one if the link breaks.
    Forward {
        to: NodeId,
        request: Request,
        place: (KeyspaceId, PartitionId),
        tried: BTreeSet<NodeId>,
        /// That owner was asked for it before, and knows what became of it.
        again: bool,
    },
}

/// What can't be done now, but will be soon, is tried again after this part of a usual pause: because another node is
/// busy, say, or in another epoch.
const SOON: u64 = 8;

/// See the module's own words.
#[derive(Debug)]
pub struct Node {
    me: NodeId,
    opening: u128,
    limits: Limits,
    gossip: GossipSettings,
    seed: u64,
    state: Arc<State>,
    tables: table::Digests,
    incarnation: Incarnation,
    clock: Clock,
    dots: u64,
    serial: Serial,
    ops: BTreeMap<Tag, Op>,
    ops_bytes: usize,
    /// Operations in `ops` that wait for late owners only, and the bytes of those: not part of `ops_bytes`.
    lingering: usize,
    lingering_bytes: usize,
    deadlines: BTreeSet<(MonoUs, Tag)>,
    /// When reads ask everybody, and sloppy writes take silent owners for absent. Finished ones stay until their time.
    hedges: BTreeSet<(MonoUs, Tag)>,
    /// How long recent reads took.
    latencies: Latencies,
    jobs: Jobs,
    peers: BTreeMap<NodeId, Peer>,
    membership: Option<Membership>,
    memory: Memory,
    /// Owners to whom operations on data types were handed: sent again, they go there again.
    handed: Handed,
    claims: Claims,
    /// Operations that wait for an epoch that other owners have reached already.
    awaiting_epoch: BTreeMap<Tag, Epoch>,
    /// See [`Node::take_forked`].
    forked: BTreeSet<NodeId>,
    /// Messages from an epoch that this node has not reached yet.
    early: VecDeque<(NodeId, Message)>,
    /// Bytes of the values in them.
    early_bytes: usize,
    repairs: Repairs,
    hints: Hints,
    figures: Figures,
    anti_entropy: background::anti_entropy::AntiEntropy,
    scrub: background::scrub::Scrubber,
    moves: background::moves::Moves,
    gc: background::tombstone_gc::TombstoneGc,
    watches: requests::watch::Watches,
}

/// What a step needs besides its input: bundled so that helpers stay readable.
pub(crate) struct Step<'a> {
    now: Now,
    resolve: &'a dyn Resolve,
    out: &'a mut Vec<Effect>,
}

impl Node {
    /// A node that knows nothing yet. It serves once [`Input::Cluster`] brings a ring, and coordinates writes once the
    /// epoch log has granted its incarnation.
    #[must_use]
    pub fn new(options: NodeOptions) -> Self {
        let memory = Memory::new(options.limits.request_ids_max);
        let handed = Handed::new(options.limits.request_ids_max);
        let claims = Claims::new(options.limits.request_ids_max);
        Self {
            me: options.me,
            opening: options.opening,
            limits: options.limits,
            gossip: options.gossip,
            seed: options.seed,
            state: Arc::default(),
            tables: table::Digests::default(),
            incarnation: Incarnation(0),
            clock: Clock::default(),
            dots: 0,
            // Every opening counts from a place of its own: an owner may still answer what the process before asked.
            serial: Serial::new((options.opening as u64) >> 1, options.seed),
            ops: BTreeMap::new(),
            ops_bytes: 0,
            lingering: 0,
            lingering_bytes: 0,
            deadlines: BTreeSet::new(),
            hedges: BTreeSet::new(),
            latencies: Latencies::default(),
            jobs: Jobs::default(),
            peers: BTreeMap::new(),
            membership: None,
            memory,
            handed,
            claims,
            awaiting_epoch: BTreeMap::new(),
            forked: BTreeSet::new(),
            early: VecDeque::new(),
            early_bytes: 0,
            repairs: Repairs::default(),
            hints: Hints::default(),
            figures: Figures::default(),
            anti_entropy: background::anti_entropy::AntiEntropy::default(),
            scrub: background::scrub::Scrubber::new(options.unsure),
            moves: background::moves::Moves::default(),
            gc: background::tombstone_gc::TombstoneGc::default(),
            watches: requests::watch::Watches::default(),
        }
    }

    /// Takes one input; effects are appended to `out` in the order in which they must happen.
    pub fn step(&mut self, now: Now, input: Input, resolve: &dyn Resolve, out: &mut Vec<Effect>) {
        let mut step = Step { now, resolve, out };
        match input {
            Input::Client { ticket, request } => self.ask(&mut step, Waiter::Client(ticket), request),
            Input::Peer { from, clock, message } => self.heard(&mut step, from, clock, message),
            Input::Clock { from, clock } if self.state.has_living(from) => self.clock_of(now, from, clock),
            Input::Clock { .. } => {}
            Input::Link { peer, up } => self.link(&mut step, peer, up),
            Input::Arrived { peer } => self.arrived(&mut step, peer),
            Input::Datagram { from, incarnation, data } => self.gossiped(&mut step, from, incarnation, &data),
            Input::Done(done) => self.job_done(&mut step, done),
            Input::Supports { peer, level } => self.peers.entry(peer).or_default().level = Some(level),
            Input::Cluster(state) => self.cluster(&mut step, state),
            Input::Tick => self.tick(&mut step),
            Input::Repair { partition } => self.sync_demanded(&mut step, partition),
            Input::Scrub { partition } => self.scrub_requested(&mut step, partition),
        }
    }

    /// When [`Input::Tick`] is due, if ever. Early ticks do no harm.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoUs> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let gossip = self.membership.as_ref().and_then(Membership::next_wake);
        let hedge = self.hedges.first().map(|(at, _)| *at);
        let hints = self.hints_wake();
        let wakes = deadline.into_iter().chain(gossip).chain(hedge).chain(self.repairs.next_wake()).chain(hints);
        wakes
            .chain(self.sync_wake())
            .chain(self.scrub.next_wake(&self.limits))
            .chain(self.moves_wake())
            .chain(self.gc_wake())
            .min()
    }

    /// This node's hybrid clock: it rides on every frame.
    #[must_use]
    pub fn clock(&self) -> Hlc {
        self.clock.latest()
    }

    /// Granted by the epoch log to this opening; zero before.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// True when the epoch log granted this node's place to a later opening: this process must stop.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        let member = self.state.members.get(&self.me);
        self.incarnation.0 != 0 && member.is_none_or(|m| m.opening != self.opening)
    }

    /// Operations that this node coordinates now and that somebody waits for.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.ops.len() - self.lingering
    }

    /// What it holds of work under way.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            operations: self.operations(),
            lingering: self.lingering,
            operations_bytes: self.ops_bytes,
            deadlines: self.deadlines.len(),
            jobs: self.jobs.for_clients(),
            early: self.early.len(),
            awaiting_epoch: self.awaiting_epoch.len(),
            hedges: self.hedges.len(),
            repairs: self.repairs.len(),
            hint_jobs: self.hints.jobs(),
        }
    }

    /// Figures since the start.
    #[must_use]
    pub fn figures(&self) -> Figures {
        self.figures
    }

    fn tag(&mut self) -> Tag {
        self.serial.tag()
    }

    fn dot(&mut self) -> Dot {
        self.dots += 1;
        Dot { node: self.me, incarnation: self.incarnation, counter: self.dots }
    }

    fn cluster(&mut self, step: &mut Step<'_>, state: Arc<State>) {
        let before = core::mem::replace(&mut self.state, state);
        self.tables.learn(&self.state);
        // Whoever is no member any more has no say about our clock.
        for (_, left) in self.peers.iter_mut().filter(|(peer, _)| !self.state.has_living(**peer)) {
            left.heard = None;
        }
        let granted = self.state.members.get(&self.me).filter(|m| m.opening == self.opening).map(|m| m.incarnation);
        if let Some(incarnation) = granted.filter(|i| *i != self.incarnation) {
            self.incarnation = incarnation;
            self.membership = Some(Membership::new(self.me, incarnation, self.seed, &self.gossip));
        }
        if let Some(membership) = &mut self.membership {
            let mut datagrams = Vec::new();
            membership.roster(step.now, &self.state.members, &mut datagrams);
            step.datagrams(datagrams);
        }
        self.recall_cluster(step, &before);
        self.sync_cluster(step);
        self.scrub_cluster(step);
        self.moves_cluster(step);
        self.gc_cluster(step);
        self.watch_cluster(step);
        self.early_bytes = 0;
        for (from, message) in core::mem::take(&mut self.early) {
            self.asked(step, from, message);
        }
        // Until this node is in their epoch too, owners would refuse them once more.
        let reached = self.awaiting_epoch.extract_if(.., |_, epoch| *epoch <= self.state.epoch);
        for (tag, _) in reached.collect::<Vec<_>>() {
            self.go_on(step, tag);
        }
        self.hints_of_members(step);
        self.moves_tick(step);
        self.gc_tick(step);
    }

    fn tick(&mut self, step: &mut Step<'_>) {
        if let Some(membership) = &mut self.membership {
            let mut datagrams = Vec::new();
            membership.tick(step.now, &mut datagrams);
            step.datagrams(datagrams);
        }
        self.recall_tick(step);
        self.hedge(step);
        self.repairs.expire(step.now.mono_us);
        self.watch_tick(step.now.mono_us);
        self.hints_tick(step);
        self.scrub_tick(step);
        // Some partition is always due where there are many, so the others come first.
        self.moves_tick(step);
        self.gc_tick(step);
        self.sync_tick(step);
        while let Some((at, tag)) = self.deadlines.first().copied() {
            if at > step.now.mono_us {
                break;
            }
            self.timed_out(step, at, tag);
        }
    }
}

impl Step<'_> {
    fn datagrams(&mut self, datagrams: Vec<(NodeId, bytes::Bytes)>) {
        self.out.extend(datagrams.into_iter().map(|(to, data)| Effect::Datagram { to, data }));
    }
}
