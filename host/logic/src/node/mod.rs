//! The state machine of one node: [`Node`] combines the coordinator, the replica, hinted handoff and background work.
//!
//! [`Node::step`] takes one [`Input`] and appends [`Effect`]s. It does no I/O. The same inputs, times and seed always
//! give the same effects.
//!
//! The main parts, from the bottom up:
//!
//! - `shared`: what all parts use, such as the view of the cluster, the clocks and the table of disk jobs.
//! - `subsystems`: scrub, partition moves, tombstone GC, hinted handoff, anti-entropy and both roles of Paxos. Each is
//!   a type with private state, and never sees the [`Node`].
//! - `wiring`: lends each subsystem what it needs, and wakes the subsystems in a fixed order.
//! - `owner`: the replica. It serves the reads and writes that coordinators send for this node's partitions.
//! - `requests`: the coordinator. It checks and routes client requests, and runs quorum reads and writes.
//!
//! `op_table` holds the running operations, and `placement` chooses their owners. `peers` dispatches messages from
//! other nodes, and `jobs` dispatches the results of disk jobs. `status` reports on the subsystems.
//!
//! # The path of a put
//!
//! 1. `requests::dispatch` checks and admits the request. If this node does not own the key, it forwards the request.
//! 2. `requests::write` creates the version, and sends it to all N owners.
//! 3. On each owner, `owner` checks the write and starts a disk job. When the job is done, `jobs` acknowledges the
//!    write.
//! 4. `requests::write` counts the acknowledgements, and replies to the client when it has W of them.
//! 5. `requests::linger` waits briefly for the other owners. `hints` stores a hint for each owner that missed the
//!    write.

mod shared;
mod op_table;
mod subsystems;
mod wiring;
mod placement;
mod admission;
mod owner;
mod requests;
mod peers;
mod jobs;
mod status;
#[cfg(test)]
mod test_cluster;
#[cfg(test)]
mod tests;

use crate::admission::{Admission, Recipient};
use crate::cluster::State;
use crate::cluster::gossip::{GossipSettings, Membership};
use crate::coordinator::batch::{BatchOp, TimedOutBatches};
use crate::coordinator::get::ReadOp;
use crate::coordinator::list::ListOp;
use crate::coordinator::put::WriteOp;
use crate::coordinator::retry::{Attempts, RequestId};
use crate::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::{Clock, Hlc, MonoUs, Now};
use crate::model::version::Version;
use crate::port::Resolve;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::message::Tag;
use crate::protocol::request::Request;
use crate::replica::scrub::StoredScrub;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use op_table::OpTable;
use owner::EarlyRequests;
use requests::dedup::{Claims, DedupOp};
use requests::linearizable::transaction::Transactions;
use requests::linger::read_repair::Repairs;
use requests::pack::{PackOp, Packs};
use requests::plain::{ClaimedIds, HeldWrite};
use requests::plugin::PluginOp;
use requests::watch::Watches;
use shared::clocks::ClockReading;
use shared::delays::OwnSpeed;
pub use shared::delays::PeerDelay;
use shared::jobs::Jobs;
use shared::pace::Pace;
use shared::ring_digests::RingDigests;
use shared::serial::Serial;
pub use shared::stats::{Cause, HintDropped, Load, PaxosStats, Stats, TransactionStats};
use shared::view::NodeView;
use subsystems::acceptor::Acceptor;
use subsystems::anti_entropy::AntiEntropy;
pub use subsystems::anti_entropy::SyncStats;
use subsystems::hints::Hints;
pub use subsystems::hints::NeedsSync;
use subsystems::moves::Moves;
use subsystems::proposer::{Proposer, QueuedCommand};
use subsystems::scrub::Scrubber;
pub use subsystems::scrub::{DiskFault, FaultKind, ScrubStats};
use subsystems::tombstone_gc::TombstoneGc;
pub use subsystems::tombstone_gc::{GcProgress, Undrained};
use wiring::{Signal, SubsystemId};

/// The arguments of [`Node::new`].
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub me: NodeId,
    /// A random id for this run of the node's process. The cluster assigns a sequence number to each run, and tells the
    /// runs apart by this id.
    pub boot_id: u128,
    pub limits: Limits,
    pub gossip: GossipSettings,
    /// The seed for all random choices that the node makes.
    pub seed: u64,
    /// Loaded by [`crate::replica::scrub::load`].
    pub scrub: StoredScrub,
    /// Loaded by [`crate::replica::load_unsettled`].
    pub unsettled: Vec<(Key, Version)>,
    /// From [`crate::port::StoreStats::may_lack_unsynced`].
    pub may_lack_unsynced: bool,
}

/// The client, peer or enclosing request that gets an operation's reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Waiter {
    /// A client that is connected directly to this node.
    Client(Ticket),
    /// The peer that forwarded a client's request to this node.
    Peer { node: NodeId, tag: Tag },
    /// The operation is one item of a batch request that this node coordinates. The batch collects the replies of its
    /// items.
    Item { batch: Tag, item: u32 },
    /// The result goes to the request with this tag, which passes it to a CRDT or resolver plugin.
    Plugin(Tag),
    /// The result, a page of changed keys, goes to the watch request with this tag.
    Watch(Tag),
    /// The linearizable read confirms the record with this index in the page of a backup's request.
    Pack { page: Tag, record: usize },
    /// The linearizable read with this index decides a key on which the owners differ in a range or a scan.
    List { page: Tag, read: usize },
    /// The operation is the step of a transaction for its item at this position.
    Step { transaction: Tag, position: usize },
    /// The reply was already sent. The operation stays only to collect the answers of slow owners.
    Replied,
}

impl Recipient for Waiter {
    fn number(self) -> u64 {
        match self {
            Self::Client(Ticket(number)) | Self::Peer { tag: Tag(number), .. } => number,
            // The others have no grant.
            _ => 0,
        }
    }
}

/// Where to send a request's reply, paired with the request's deadline.
pub(crate) type Client = (Waiter, MonoUs);

/// An operation that this node coordinates.
#[derive(Debug)]
pub(crate) struct Op {
    waiter: Waiter,
    deadline: MonoUs,
    /// The memory that the operation uses, as counted towards the node's limit for running operations.
    bytes: usize,
    kind: OpKind,
}

impl Op {
    /// Whether a client waits for a read or write of one key. Watches and backups wait by design, and do not count.
    fn keeps_client_waiting(&self) -> bool {
        self.waiter != Waiter::Replied
            && matches!(self.kind, OpKind::Write { .. } | OpKind::Read(_) | OpKind::Peek(_) | OpKind::Queued(_))
    }
}

/// The state of an operation that this node coordinates. There is one variant for each type of operation.
#[derive(Debug)]
pub(crate) enum OpKind {
    Write {
        op: Box<WriteOp>,
        request: Option<RequestId>,
    },
    Read(ReadOp),
    List(Box<ListOp>),
    Watch(Box<requests::watch::WatchOp>),
    Batch(BatchOp),
    /// A CRDT update, a CRDT query, or a get whose siblings a resolver plugin merges. It first waits for a quorum read,
    /// and then for the plugin.
    Plugin(Box<PluginOp>),
    /// A put or a batch that waits for the validators of its keyspaces.
    Validation(Box<requests::dispatch::validation::ValidationOp>),
    /// A retry in a causal keyspace. It waits for the owners to say whether they have applied an earlier attempt.
    Dedup(Box<DedupOp>),
    /// A write in a plain keyspace that may not be the first attempt, and waits for its turn.
    Held(Box<HeldWrite>),
    /// A linearizable read that tries to answer in one round trip.
    Peek(Box<requests::linearizable::Peek>),
    /// A linearizable request that waits for a Paxos round of its key.
    Queued(Box<QueuedCommand>),
    /// A backup's read of digests or records.
    Pack(Box<PackOp>),
    /// A request that was forwarded to an owner. If the link breaks, a read can go to another owner.
    Forward {
        to: NodeId,
        request: Box<Request>,
        place: (KeyspaceId, PartitionId),
        tried: BTreeSet<NodeId>,
    },
}

/// After a transient failure, the normal retry delay is divided by this number. A failure is transient if, for example,
/// the peer is busy or in another epoch.
const SHORT_RETRY_DIVISOR: u64 = 8;

/// One member of the cluster, as a deterministic state machine without I/O.
///
/// A node coordinates client requests, serves the partitions that it owns, and repairs them in the background. Its
/// driver (the event loop, or a simulator) passes each input to [`Self::step`] and carries out the effects in order.
/// The driver also sends [`Input::Tick`] at the time that [`Self::next_wake`] returns.
#[derive(Debug)]
pub struct Node {
    // What all parts share. Subsystems borrow these fields as a `NodeContext`.
    view: NodeView,
    /// The hybrid logical clock, which gives writes their timestamps.
    clock: Clock,
    /// The counter for message tags and disk job ids. Hashing the counter also gives random numbers.
    serial: Serial,
    /// The unfinished disk jobs, except those of hinted handoff.
    jobs: Jobs,
    stats: Stats,

    // The node as a coordinator.
    admission: Admission<Waiter>,
    ops: OpTable,
    /// The counter of the last dot that this node allocated for a keyspace that is not causal.
    dot_counter: u64,
    attempts: Attempts,
    timed_out_batches: TimedOutBatches,
    /// Keeps a write in a causal keyspace from being applied twice when it is retried through another node.
    claims: Claims,
    repairs: Repairs,
    /// The log of recently changed keys, and the watch requests that wait for a change.
    watches: Watches,
    packs: Packs,
    transactions: Transactions,

    // The node as an owner.
    early: EarlyRequests,
    claimed_ids: ClaimedIds,
    /// Peers whose ring differs from this node's ring for the same epoch. [`Node::take_forked`] empties the set.
    forked: BTreeSet<NodeId>,

    // The subsystems, which `wiring` connects.
    scrub: Scrubber,
    moves: Moves,
    gc: TombstoneGc,
    acceptor: Acceptor,
    hints: Hints,
    anti_entropy: AntiEntropy,
    proposer: Proposer,
}

/// The context of one [`Node::step`]: the time, the conflict resolver and the list of effects.
pub(crate) struct Step<'a> {
    now: ClockReading,
    resolve: &'a dyn Resolve,
    out: &'a mut Vec<Effect>,
}

impl Node {
    /// Creates a node without cluster state. The node serves requests once [`Input::Cluster`] brings a ring. The node
    /// coordinates writes only after it has registered with the cluster, which it does on every start.
    #[must_use]
    pub fn new(options: NodeOptions) -> Self {
        let attempts = Attempts::new(options.limits.request_ids_max);
        let claims = Claims::new(options.limits.request_ids_max, options.may_lack_unsynced);
        let claimed_ids = ClaimedIds::new(options.limits.request_ids_max);
        let view = NodeView {
            step_us: 0,
            overload: (0, 0),
            me: options.me,
            boot_id: options.boot_id,
            incarnation: Incarnation(0),
            has_served_alone: false,
            started_us: None,
            limits: options.limits,
            gossip: options.gossip,
            seed: options.seed,
            state: Arc::default(),
            epoch_of_peers: Epoch(0),
            ring_digests: RingDigests::default(),
            peers: BTreeMap::new(),
            membership: None,
            pace: Pace::default(),
            own_speed: OwnSpeed::default(),
        };
        Self {
            view,
            clock: Clock::default(),
            // Start the message tags at a random number, so that late answers to the previous process match no request.
            serial: Serial::new((options.boot_id as u64) >> 1, options.seed),
            jobs: Jobs::default(),
            stats: Stats::default(),
            admission: Admission::default(),
            ops: OpTable::default(),
            dot_counter: 0,
            attempts,
            timed_out_batches: TimedOutBatches::default(),
            claims,
            claimed_ids,
            repairs: Repairs::default(),
            watches: Watches::default(),
            packs: Packs::default(),
            transactions: Transactions::default(),
            early: EarlyRequests::default(),
            forked: BTreeSet::new(),
            scrub: Scrubber::new(options.scrub),
            moves: Moves::default(),
            gc: TombstoneGc::default(),
            acceptor: Acceptor::new(&options.unsettled),
            hints: Hints::default(),
            anti_entropy: AntiEntropy::default(),
            proposer: Proposer::default(),
        }
    }

    /// Handles one input. Appends the effects to `out` in the order in which they must happen.
    pub fn step(&mut self, now: Now, input: Input, resolve: &dyn Resolve, out: &mut Vec<Effect>) {
        let step = &mut Step { now: ClockReading::of(now), resolve, out };
        self.view.step_us = now.mono_us;
        let is_measurement = matches!(input, Input::Timing { .. } | Input::DiskDelay(_));
        match input {
            Input::Client { ticket, request } => self.handle_request(step, Waiter::Client(ticket), request),
            Input::Abandoned(tickets) => self.on_abandoned(step, tickets),
            Input::Closed(ticket) => self.admission.close(step.now.mono_us, Waiter::Client(ticket)),
            Input::Unwritten(bytes) => self.admission.unwritten_bytes = bytes,
            Input::Peer { from, clock, message } => self.on_peer_message(step, from, clock, message),
            Input::Clock { from, clock } if self.view.state.has_living(from) => {
                self.view.observe_clock(&mut self.clock, step.now, from, clock)
            }
            Input::Timing { from, timing } if self.view.state.has_living(from) => {
                self.view.peers.entry(from).or_default().speed.observe(now.mono_us, timing)
            }
            Input::Clock { .. } | Input::Timing { .. } => {}
            Input::DiskDelay(disk) => self.view.update_speed(now.mono_us, disk),
            Input::Link { peer, up } => self.on_link_change(step, peer, up),
            Input::Arrived { peer } => self.on_peer_stream(step, peer),
            Input::Datagram { from, incarnation, data } => self.on_gossip(step, from, incarnation, &data),
            Input::Done(done) => self.job_done(step, done),
            Input::Supports { peer, level } => self.view.peers.entry(peer).or_default().level = Some(level),
            Input::Cluster(state) => self.on_cluster_state(step, state),
            Input::Tick => self.tick(step),
            Input::Rates(rates) => {
                self.view.limits.set_rates(rates);
                self.scrub.reset_budget();
                self.anti_entropy.reset_budget();
            }
            Input::Repair { partition } => {
                self.with_anti_entropy(step, |sync, cx, neighbors| sync.request_repair(cx, neighbors, partition))
            }
            Input::DropKept => self.with_moves(step, |moves, cx, _| moves.drop_kept(cx)),
            Input::Scrub { partition } => {
                self.with_scrub(step, |scrub, cx, neighbors| scrub.start_requested(cx, neighbors, partition))
            }
        }
        // A measurement frees no room, and has no effects.
        if !is_measurement {
            self.serve_waiting(step);
        }
        self.view.pace.observe(now.mono_us, self.ops.awaited() + self.jobs.for_peers() > 0);
    }

    /// The percentage of its rate limit at which background work should run now. It falls while clients wait.
    #[must_use]
    pub fn background_percent(&self) -> u8 {
        self.view.pace.percent(self.view.limits.background_percent_min)
    }

    /// The time at which the next [`Input::Tick`] is due, if any. An early tick is harmless.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoUs> {
        let deadline = self.ops.deadlines().first().map(|(at, _)| *at);
        let gossip = self.view.membership.as_ref().and_then(Membership::next_wake);
        let hedge = self.ops.hedges.first().map(|(at, _)| *at);
        let others = [self.admission.next_wake(), self.repairs.next_wake(), self.subsystems_wake()];
        [deadline, gossip, hedge, self.acceptor.unsettled.next_wake()].into_iter().chain(others).flatten().min()
    }

    /// This node's hybrid logical clock. It is sent along with all messages to peers.
    #[must_use]
    pub fn clock(&self) -> Hlc {
        self.clock.latest()
    }

    /// The number that the cluster assigned to this start of the node. Zero until it is assigned.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.view.incarnation
    }

    /// Whether this process must stop: the cluster has removed this node, or a newer process has registered as this
    /// node.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        let member = self.view.state.members.get(&self.view.me);
        self.view.incarnation.0 != 0 && member.is_none_or(|m| m.boot_id != self.view.boot_id)
    }

    /// The number of operations that this node coordinates and that have not replied yet.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.ops.unreplied()
    }

    /// The operations that count towards [`Limits::operations_max`]: those that run, and those that are reserved.
    pub(crate) fn operations_taken(&self) -> usize {
        self.operations() + self.transactions.reserved_operations()
    }

    /// Counts the operations, disk jobs and timers that are in progress on this node.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            operations: self.operations(),
            awaited: self.ops.awaited(),
            lingering: self.ops.lingering(),
            operations_bytes: self.ops.unreplied_bytes(),
            waiting: self.admission.waiting(),
            reserved_bytes: self.admission.reserved_bytes(),
            deadlines: self.ops.deadlines().len(),
            jobs: self.jobs.for_clients(),
            early: self.early.messages.len(),
            awaiting_epoch: self.ops.awaiting_epoch.len(),
            hedges: self.ops.hedges.len(),
            rounds: self.proposer.len(),
            transactions: self.transactions.len(),
            settlements: self.transactions.settlements(),
            repairs: self.repairs.len(),
            hint_jobs: self.hints.jobs(),
        }
    }

    /// Changes [`Limits::disk_jobs_max`]. Jobs that are queued already stay.
    pub const fn set_disk_jobs_max(&mut self, max: usize) {
        self.view.limits.disk_jobs_max = max;
    }

    /// The node's event counters since the process started, for metrics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn next_tag(&mut self) -> Tag {
        self.serial.tag()
    }

    /// Issues the timestamp of a new write. It is greater than `above`.
    fn timestamp(&mut self, now: ClockReading, above: Hlc) -> Hlc {
        let promised = self.gc.promised_clock(&self.view);
        self.view.issue_timestamp(&mut self.clock, &mut self.serial, now, promised, above)
    }

    fn next_dot(&mut self) -> Dot {
        self.dot_counter += 1;
        Dot { node: self.view.me, incarnation: self.view.dot_incarnation(), counter: self.dot_counter }
    }

    /// Adopts a new cluster state, notifies each subsystem, and resumes the work that waited for the new epoch.
    fn on_cluster_state(&mut self, step: &mut Step<'_>, state: Arc<State>) {
        let before = core::mem::replace(&mut self.view.state, state);
        self.view.started_us.get_or_insert(step.now.mono_us);
        self.view.ring_digests.update(&self.view.state);
        // Removed and dead members no longer count when this node checks its clock for skew.
        for (_, left) in self.view.peers.iter_mut().filter(|(peer, _)| !self.view.state.has_living(**peer)) {
            left.clock_base_ms = None;
        }
        let granted = self
            .view
            .state
            .members
            .get(&self.view.me)
            .filter(|m| m.boot_id == self.view.boot_id)
            .map(|m| m.incarnation);
        if let Some(incarnation) = granted.filter(|i| *i != self.view.incarnation) {
            self.view.incarnation = incarnation;
            self.view.membership = Some(Membership::new(self.view.me, incarnation, self.view.seed, &self.view.gossip));
        }
        self.view.has_served_alone |= granted.is_some() && self.view.is_alone() && self.view.state.is_up(self.view.me);
        if let Some(membership) = &mut self.view.membership {
            let mut datagrams = Vec::new();
            membership.roster(step.now.mono_us, &self.view.state.members, &mut datagrams);
            step.datagrams(datagrams);
        }
        if before.epoch != self.view.state.epoch {
            self.forget_packs();
            self.admission.forget_dropped(|keyspace| self.view.state.keyspaces.contains_key(keyspace));
        }
        self.end_ops_across_closing(step, &before);
        self.dedup_on_state_change(step, &before);
        self.notify(step, Signal::StateChange, SubsystemId::FOR_OWNER);
        self.end_lost_watches(step, &before);
        for (from, message) in core::mem::take(&mut self.early).messages {
            self.serve_peer(step, from, message);
        }
        // Restart the operations that were waiting for the current epoch or an earlier one. Owners would still refuse
        // the operations that wait for a later epoch.
        let reached = self.ops.awaiting_epoch.extract_if(.., |_, epoch| *epoch <= self.view.state.epoch);
        for (tag, _) in reached.collect::<Vec<_>>() {
            self.restart_op(step, tag);
        }
        self.notify(step, Signal::StateChange, SubsystemId::FOR_COORDINATOR);
        self.notify(step, Signal::Tick, SubsystemId::REPORTING);
    }

    /// Runs all timers that are due.
    fn tick(&mut self, step: &mut Step<'_>) {
        if let Some(membership) = &mut self.view.membership {
            let mut datagrams = Vec::new();
            membership.tick(step.now.mono_us, &mut datagrams);
            step.datagrams(datagrams);
        }
        self.dedup_tick(step);
        self.hedge(step);
        self.notify(step, Signal::Tick, SubsystemId::FOREGROUND);
        self.settle_overdue(step);
        self.repairs.expire(step.now.mono_us);
        self.watch_tick(step);
        self.end_stalled_watches(step);
        self.notify(step, Signal::Tick, SubsystemId::BACKGROUND);
        while let Some((at, tag)) = self.ops.deadlines().first().copied() {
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
