//! The state machine of one node: [`Node`] combines the coordinator, the replica, hinted handoff and background work.
//!
//! [`Node::step`] takes one [`Input`] and appends [`Effect`]s. It does no I/O. The same inputs, times and seed always
//! give the same effects.
//!
//! The five main parts each add methods to [`Node`]:
//!
//! - `requests`: the coordinator. It checks and routes client requests, and runs quorum reads and writes.
//! - `owner`: the replica. It serves the reads and writes that coordinators send for this node's partitions.
//! - `acceptor`: the replica's part in Paxos, for linearizable keyspaces.
//! - `hints`: hinted handoff and sloppy quorums, for owners that miss a write.
//! - `background`: anti-entropy, scrub, partition moves and tombstone GC.
//!
//! The other modules support these parts. `peers` dispatches messages from other nodes, and `jobs` dispatches the
//! results of disk jobs. `placement` chooses the owners for a request. `clocks` issues timestamps and detects clock
//! skew. `serial` allocates ids, and `stats` holds the counters.
//!
//! # The path of a put
//!
//! 1. `requests::dispatch` checks the request. If this node does not own the key, it forwards the request to an owner.
//! 2. `requests::write` creates the version, and sends it to all N owners.
//! 3. On each owner, `owner` checks the write and starts a disk job. When the job is done, `jobs` acknowledges the
//!    write.
//! 4. `requests::write` counts the acknowledgements, and replies to the client when it has W of them.
//! 5. `requests::linger` waits briefly for the other owners. `hints` stores a hint for each owner that missed the
//!    write.

mod serial;
mod stats;
mod peers;
mod clocks;
mod jobs;
mod placement;
mod owner;
mod acceptor;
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
use crate::coordinator::retry::{ForwardedOps, RequestId, RetryCache};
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
pub use background::anti_entropy::SyncStats;
pub use background::scrub::{DiskFault, FaultKind, ScrubStats};
pub use background::tombstone_gc::{GcProgress, Undrained};
use clocks::{CheckedTime, Reading};
use hints::Hints;
pub use hints::NeedsSync;
use jobs::{JobFor, Jobs};
use peers::Peer;
use requests::dedup::{Claims, DedupOp};
use requests::plugin::PluginOp;
use requests::read_repair::Repairs;
use serial::Serial;
pub use stats::{Cause, HintDropped, Load, PaxosStats, Stats};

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
    /// The keys of corrupt records that were replaced with other owners' copies, and may lack recent writes until
    /// anti-entropy has run. Loaded by [`crate::replica::scrub::unsure`].
    pub unverified: Vec<Key>,
}

/// The client, peer or enclosing request that gets an operation's reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
    /// The reply was already sent. The operation stays only to collect the answers of slow owners.
    Replied,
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
    kind: Kind,
}

impl Op {
    /// Whether a client waits for a read or write of one key. Watches and backups wait by design, and do not count.
    fn keeps_client_waiting(&self) -> bool {
        self.waiter != Waiter::Replied
            && matches!(self.kind, Kind::Write { .. } | Kind::Read(_) | Kind::Peek(_) | Kind::Queued(_))
    }
}

/// The state of an operation that this node coordinates. There is one variant for each type of operation.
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
    /// A CRDT update, a CRDT query, or a get whose siblings a resolver plugin merges. It first waits for a quorum read,
    /// and then for the plugin.
    Plugin(PluginOp),
    /// A retried CRDT update. It waits for the owners to say whether they already applied an earlier attempt.
    Dedup(DedupOp),
    /// A linearizable read that tries to answer in one round trip.
    Peek(Box<requests::linearizable::Peek>),
    /// A linearizable request that waits for a Paxos round of its key.
    Queued(Box<requests::rounds::Queued>),
    /// A backup's read of digests or records.
    Pack(Box<background::pack::PackOp>),
    /// A request that was forwarded to an owner. If the link breaks, a read can go to another owner.
    Forward {
        to: NodeId,
        request: Request,
        place: (KeyspaceId, PartitionId),
        tried: BTreeSet<NodeId>,
        /// The request is a retry, sent to the owner that got the earlier attempt and knows its outcome.
        is_retry: bool,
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
    me: NodeId,
    /// A random id that identifies this run of the node's process.
    boot_id: u128,
    limits: Limits,
    gossip: GossipSettings,
    /// The seed for all random choices that the node makes.
    seed: u64,
    /// The latest cluster state from the Raft log: members, keyspaces and the ring.
    state: Arc<State>,
    /// Digests of the current and the previous ring, to detect a peer with a different ring.
    ring_digests: placement::RingDigests,
    /// This process's incarnation: a number that the cluster assigns each time the node starts. Zero until it is
    /// assigned. The node coordinates no writes until then.
    incarnation: Incarnation,
    /// The hybrid logical clock, which gives writes their timestamps.
    clock: Clock,
    /// The counter of the last dot that this node allocated for a keyspace that is not causal.
    dot_counter: u64,
    /// The counter for message tags and disk job ids. Hashing the counter also gives random numbers.
    serial: Serial,
    /// The operations that this node coordinates, keyed by tag. A tag is the id that matches the owners' answers to an
    /// operation.
    ops: BTreeMap<Tag, Op>,
    /// The memory used by operations that have not replied yet.
    ops_bytes: usize,
    /// The number of operations in `ops` for which [`Op::keeps_client_waiting`] is true.
    awaited: usize,
    /// The number of operations that have replied, and only wait for slow owners.
    lingering: usize,
    /// The memory used by operations that have replied, and only wait for slow owners. Not part of `ops_bytes`.
    lingering_bytes: usize,
    /// The deadline of each operation in `ops`, earliest first.
    deadlines: BTreeSet<(MonoUs, Tag)>,
    /// The times at which to hedge slow operations: a read then asks all owners, and a sloppy write is sent to fallback
    /// nodes. An entry stays even if its operation ends first.
    hedges: BTreeSet<(MonoUs, Tag)>,
    /// The latencies of recent reads. They set the delay before a read is hedged.
    latencies: Latencies,
    /// The unfinished disk jobs, except those of hinted handoff.
    jobs: Jobs,
    /// The connection state, the clock offset and the feature level of each peer.
    peers: BTreeMap<NodeId, Peer>,
    /// The failure detector (SWIM gossip). `None` after startup, until this node has registered with the cluster.
    membership: Option<Membership>,
    /// The request ids of recent writes and their outcomes, to deduplicate retries.
    request_ids: RetryCache,
    /// The owner that each recent CRDT operation was forwarded to, so that this node can recognize and route retries.
    forwarded_ops: ForwardedOps,
    /// Keeps an operation on a data type from being applied twice when it is retried through another node.
    claims: Claims,
    /// Operations that an owner refused because it is in a later epoch. Each restarts when this node reaches that
    /// epoch.
    awaiting_epoch: BTreeMap<Tag, Epoch>,
    /// Peers whose ring differs from this node's ring for the same epoch. [`Node::take_forked`] empties the set.
    forked: BTreeSet<NodeId>,
    /// Requests that peers sent in a later epoch than this node's. They wait here until this node reaches that epoch.
    early: VecDeque<(NodeId, Message)>,
    /// The total size of the values in the requests that wait for a later epoch.
    early_bytes: usize,
    rounds: requests::rounds::Rounds,
    packs: background::pack::Packs,
    acceptor: acceptor::Acceptor,
    repairs: Repairs,
    hints: Hints,
    stats: Stats,
    pace: background::pace::Pace,
    anti_entropy: background::anti_entropy::AntiEntropy,
    scrub: background::scrub::Scrubber,
    moves: background::moves::Moves,
    gc: background::tombstone_gc::TombstoneGc,
    /// The log of recently changed keys, and the watch requests that wait for a change.
    watches: requests::watch::Watches,
}

/// The context of one [`Node::step`]: the time, the conflict resolver and the list of effects.
pub(crate) struct Step<'a> {
    now: Reading,
    resolve: &'a dyn Resolve,
    out: &'a mut Vec<Effect>,
}

impl Node {
    /// Creates a node without cluster state. The node serves requests once [`Input::Cluster`] brings a ring. The node
    /// coordinates writes only after it has registered with the cluster, which it does on every start.
    #[must_use]
    pub fn new(options: NodeOptions) -> Self {
        let request_ids = RetryCache::new(options.limits.request_ids_max);
        let forwarded_ops = ForwardedOps::new(options.limits.request_ids_max);
        let claims = Claims::new(options.limits.request_ids_max);
        Self {
            me: options.me,
            boot_id: options.boot_id,
            limits: options.limits,
            gossip: options.gossip,
            seed: options.seed,
            state: Arc::default(),
            ring_digests: placement::RingDigests::default(),
            incarnation: Incarnation(0),
            clock: Clock::default(),
            dot_counter: 0,
            // Start the message tags at a random number, so that late answers to the previous process match no request.
            serial: Serial::new((options.boot_id as u64) >> 1, options.seed),
            ops: BTreeMap::new(),
            ops_bytes: 0,
            awaited: 0,
            lingering: 0,
            lingering_bytes: 0,
            deadlines: BTreeSet::new(),
            hedges: BTreeSet::new(),
            latencies: Latencies::default(),
            jobs: Jobs::default(),
            peers: BTreeMap::new(),
            membership: None,
            request_ids,
            forwarded_ops,
            claims,
            awaiting_epoch: BTreeMap::new(),
            forked: BTreeSet::new(),
            early: VecDeque::new(),
            early_bytes: 0,
            rounds: requests::rounds::Rounds::default(),
            packs: background::pack::Packs::default(),
            acceptor: acceptor::Acceptor::default(),
            repairs: Repairs::default(),
            hints: Hints::default(),
            stats: Stats::default(),
            pace: background::pace::Pace::default(),
            anti_entropy: background::anti_entropy::AntiEntropy::default(),
            scrub: background::scrub::Scrubber::new(options.unverified),
            moves: background::moves::Moves::default(),
            gc: background::tombstone_gc::TombstoneGc::default(),
            watches: requests::watch::Watches::default(),
        }
    }

    /// Handles one input. Appends the effects to `out` in the order in which they must happen.
    pub fn step(&mut self, now: Now, input: Input, resolve: &dyn Resolve, out: &mut Vec<Effect>) {
        let mut step = Step { now: Reading::of(now), resolve, out };
        match input {
            Input::Client { ticket, request } => self.handle_request(&mut step, Waiter::Client(ticket), request),
            Input::Peer { from, clock, message } => self.on_peer_message(&mut step, from, clock, message),
            Input::Clock { from, clock } if self.state.has_living(from) => self.observe_clock(step.now, from, clock),
            Input::Clock { .. } => {}
            Input::Link { peer, up } => self.on_link_change(&mut step, peer, up),
            Input::Arrived { peer } => self.on_peer_stream(&mut step, peer),
            Input::Datagram { from, incarnation, data } => self.on_gossip(&mut step, from, incarnation, &data),
            Input::Done(done) => self.job_done(&mut step, done),
            Input::Supports { peer, level } => self.peers.entry(peer).or_default().level = Some(level),
            Input::Cluster(state) => self.on_cluster_state(&mut step, state),
            Input::Tick => self.tick(&mut step),
            Input::Repair { partition } => self.sync_demanded(&mut step, partition),
            Input::Scrub { partition } => self.scrub_requested(&mut step, partition),
        }
        self.pace.observe(now.mono_us, self.awaited + self.jobs.for_peers() > 0);
    }

    /// The percentage of its rate limit at which background work should run now. It falls while clients wait.
    #[must_use]
    pub fn background_percent(&self) -> u8 {
        self.pace.percent(self.limits.background_percent_min)
    }

    /// The time at which the next [`Input::Tick`] is due, if any. An early tick is harmless.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoUs> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let gossip = self.membership.as_ref().and_then(Membership::next_wake);
        let hedge = self.hedges.first().map(|(at, _)| *at);
        let hints = self.hints_wake();
        let wakes = deadline.into_iter().chain(gossip).chain(hedge).chain(self.repairs.next_wake()).chain(hints);
        wakes
            .chain(self.rounds.next_wake())
            .chain(self.sync_wake())
            .chain(self.scrub.next_wake(&self.limits))
            .chain(self.moves_wake())
            .chain(self.gc_wake())
            .min()
    }

    /// This node's hybrid logical clock. It is sent along with all messages to peers.
    #[must_use]
    pub fn clock(&self) -> Hlc {
        self.clock.latest()
    }

    /// The number that the cluster assigned to this start of the node. Zero until it is assigned.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Whether this process must stop: the cluster has removed this node, or a newer process has registered as this
    /// node.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        let member = self.state.members.get(&self.me);
        self.incarnation.0 != 0 && member.is_none_or(|m| m.boot_id != self.boot_id)
    }

    /// The number of operations that this node coordinates and that have not replied yet.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.ops.len() - self.lingering
    }

    /// Counts the operations, disk jobs and timers that are in progress on this node.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            operations: self.operations(),
            awaited: self.awaited,
            lingering: self.lingering,
            operations_bytes: self.ops_bytes,
            deadlines: self.deadlines.len(),
            jobs: self.jobs.for_clients(),
            early: self.early.len(),
            awaiting_epoch: self.awaiting_epoch.len(),
            hedges: self.hedges.len(),
            rounds: self.rounds.len(),
            repairs: self.repairs.len(),
            hint_jobs: self.hints.jobs(),
        }
    }

    /// The node's event counters since the process started, for metrics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn next_tag(&mut self) -> Tag {
        self.serial.tag()
    }

    fn next_dot(&mut self) -> Dot {
        self.dot_counter += 1;
        Dot { node: self.me, incarnation: self.incarnation, counter: self.dot_counter }
    }

    /// Adopts a new cluster state, notifies each subsystem, and resumes the work that waited for the new epoch.
    fn on_cluster_state(&mut self, step: &mut Step<'_>, state: Arc<State>) {
        let before = core::mem::replace(&mut self.state, state);
        self.ring_digests.update(&self.state);
        // Removed and dead members no longer count when this node checks its clock for skew.
        for (_, left) in self.peers.iter_mut().filter(|(peer, _)| !self.state.has_living(**peer)) {
            left.clock_base_ms = None;
        }
        let granted = self.state.members.get(&self.me).filter(|m| m.boot_id == self.boot_id).map(|m| m.incarnation);
        if let Some(incarnation) = granted.filter(|i| *i != self.incarnation) {
            self.incarnation = incarnation;
            self.membership = Some(Membership::new(self.me, incarnation, self.seed, &self.gossip));
        }
        if let Some(membership) = &mut self.membership {
            let mut datagrams = Vec::new();
            membership.roster(step.now.mono_us, &self.state.members, &mut datagrams);
            step.datagrams(datagrams);
        }
        if before.epoch != self.state.epoch {
            self.forget_packs();
        }
        self.restores_cluster(step, &before);
        self.dedup_cluster(step, &before);
        self.acceptor_cluster(step);
        self.sync_cluster(step);
        self.scrub_cluster(step);
        self.moves_cluster(step);
        self.gc_cluster(step);
        self.watch_cluster(step);
        self.early_bytes = 0;
        for (from, message) in core::mem::take(&mut self.early) {
            self.serve_peer(step, from, message);
        }
        // Restart the operations that were waiting for the current epoch or an earlier one. Owners would still refuse
        // the operations that wait for a later epoch.
        let reached = self.awaiting_epoch.extract_if(.., |_, epoch| *epoch <= self.state.epoch);
        for (tag, _) in reached.collect::<Vec<_>>() {
            self.restart_op(step, tag);
        }
        self.rounds_cluster(step);
        self.reconcile_hints(step);
        self.moves_tick(step);
        self.gc_tick(step);
    }

    /// Runs all timers that are due.
    fn tick(&mut self, step: &mut Step<'_>) {
        if let Some(membership) = &mut self.membership {
            let mut datagrams = Vec::new();
            membership.tick(step.now.mono_us, &mut datagrams);
            step.datagrams(datagrams);
        }
        self.dedup_tick(step);
        self.hedge(step);
        self.rounds_tick(step);
        self.repairs.expire(step.now.mono_us);
        self.watch_tick(step.now.mono_us);
        self.hints_tick(step);
        self.scrub_tick(step);
        // Run partition moves and tombstone GC first. With many partitions, anti-entropy would otherwise starve them.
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
