//! The discrete-event loop: runs events in time order, passes inputs to nodes, and executes their effects.

use crate::backups::{self, BackupClient};
use crate::clients::Clients;
use crate::endings::ClockErrors;
use crate::fault::Fault;
use crate::history::{History, Observed};
use crate::inject::FaultEnd;
use crate::invariants::{self, Invariant, Verdict};
use crate::linearizable::{Bugs, RegisterClients};
use crate::lists;
use crate::log::{self, KEYSPACE, Log, NEIGHBOUR, PARTITION_BITS};
use crate::machine::Machine;
use crate::mutation::Mutation;
use crate::network::{Frame, Header, Network};
use crate::plan::{MS, Plan, part};
use crate::plugins::MockPlugins;
use crate::rng::Rng;
use crate::run::{Report, Violation};
use crate::sessions::Sessions;
use crate::sim_state::{Phase, SimState};
use crate::trace::{Retention, Trace};
use crate::watchers::Watcher;
use bytes::Bytes;
use mks_logic::cluster::Entry;
use mks_logic::model::id::{Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use mks_logic::model::time::Clocks;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::job::{ListJob, MoveJob, ReadJob, WriteJob};
use mks_logic::protocol::message::{Message, WriteOutcome};
use mks_logic::protocol::request::Request;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// A scheduled event of the simulation.
#[derive(Debug)]
pub(crate) enum Event {
    Arrive {
        from: NodeId,
        to: NodeId,
        connection: u32,
        /// Identifies the receiver's process at the time of sending, to detect a restart before the message arrives.
        boot_id: u128,
        header: Header,
        frame: Frame,
    },
    /// A write reaches a replica long after its connection broke.
    Late {
        from: NodeId,
        to: NodeId,
        boot_id: u128,
        clock: Clocks,
        message: Box<Message>,
    },
    /// A sending node notices that its connection to a peer broke.
    Broken {
        from: NodeId,
        to: NodeId,
        boot_id: u128,
    },
    Connect {
        from: NodeId,
        to: NodeId,
    },
    Datagram {
        from: NodeId,
        incarnation: Incarnation,
        to: NodeId,
        data: Bytes,
    },
    Local {
        node: NodeId,
        boot_id: u128,
        what: Local,
    },
    /// A node receives the cluster's metadata log up to, but excluding, the index `upto`.
    Deliver {
        node: NodeId,
        upto: usize,
    },
    Propose(Box<Entry>),
    /// The Raft leader starts the next waiting change of membership or replication, by proposing a log entry.
    Lead,
    /// Every node sends a heartbeat on each of its connections.
    Idle,
    /// The client with this index sends its next request.
    Client(usize),
    /// A watching client requests the changes in one partition. The event is ignored if the client has since scheduled
    /// another request for that partition.
    Poll(Ticket),
    /// A backup begins, unless the load phase has ended.
    Backup,
    /// The running backup sends its next request for one keyspace in one partition.
    Pack((KeyspaceId, PartitionId)),
    Start {
        node: NodeId,
    },
    Fault(Fault),
    /// A periodic timer event that advances the cluster's epoch (configuration number).
    Epoch,
    /// All clocks skip this many microseconds, in which nothing happens.
    SkipTime(u64),
    /// One machine is switched off for a long time, [`Plan::away_us`] microseconds.
    Away,
    /// Cuts a network link in one direction. The fields are the sender, the receiver, the duration in microseconds, and
    /// a random number that decides whether the connection breaks.
    Cut(NodeId, NodeId, u64, u64),
    FaultEnd(FaultEnd),
}

impl Event {
    /// The node whose process handles this event. The event waits while that process is suspended.
    const fn target(&self) -> Option<NodeId> {
        match self {
            Self::Arrive { to, .. } | Self::Datagram { to, .. } | Self::Late { to, .. } => Some(*to),
            Self::Broken { from, .. } | Self::Connect { from, .. } => Some(*from),
            Self::Local { node, .. } | Self::Deliver { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// A scheduled event for one node's process. The event is dropped if that process crashes before the event is due.
#[derive(Debug)]
pub(crate) enum Local {
    Commit,
    /// The fsync of committed writes, on a node that syncs apart from its commits.
    Sync(Vec<(WriteJob, WriteOutcome)>),
    Read(Box<ReadJob>),
    List(Box<ListJob>),
    Move(MoveJob),
    Die,
    Input(Box<Input>),
}

pub(crate) struct Timed {
    pub(crate) at: Reverse<(u64, u64)>,
    pub(crate) event: Event,
}

impl PartialEq for Timed {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at
    }
}

impl Eq for Timed {}

impl PartialOrd for Timed {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Timed {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.at.cmp(&other.at)
    }
}

/// Returns a key that is in the same partition as `key`, but in the run's second keyspace.
fn neighbour_key(key: &Key) -> Key {
    let partition = key.place(PARTITION_BITS).partition;
    let name = |i: u64| [&key.partition_key, format!(" beside {i}").as_bytes()].concat().into();
    let other = |i: u64| Key { keyspace: NEIGHBOUR, partition_key: name(i), ..key.clone() };
    (0..).map(other).find(|other| other.place(PARTITION_BITS).partition == partition).unwrap_or_else(|| key.clone())
}

/// Returns the keys that the workload uses.
fn keys(plan: &Plan) -> Vec<Key> {
    let first = |i: u64| Key {
        keyspace: KEYSPACE,
        partition_key: if plan.backups { backups::partition_key(i / 2) } else { format!("key {}", i / 2).into() },
        sort_key: if i.is_multiple_of(2) { Bytes::new() } else { Bytes::from_static(b"sorted") },
    };
    let key = |i: u64| match i % 2 {
        _ if plan.lists => lists::key(i),
        1 if plan.neighbour => neighbour_key(&first(i)),
        _ => first(i),
    };
    (0..plan.keys).map(key).collect()
}

/// One simulation run: the cluster, its clients, the event queue and the invariants.
#[expect(missing_debug_implementations, reason = "it holds invariants of all kinds")]
pub struct World {
    pub sim: SimState,
    pub clients: Clients,
    pub report: Report,
    pub trace: Trace,
    /// The first violation of an invariant, which ends the run.
    pub violation: Option<Violation>,
    pub(crate) sessions: Sessions,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) registers: RegisterClients,
    pub(crate) backups: BackupClient,
    pub(crate) bugs: Bugs,
    /// Set while a clock is about to jump in the next Paxos round: for how long it will stay ahead.
    pub(crate) next_round_jump_us: Option<u64>,
    pub(crate) net: Network,
    pub(crate) fault_rngs: Vec<Rng>,
    pub(crate) rng: Rng,
    pub(crate) node_rng: Rng,
    pub(crate) heap: BinaryHeap<Timed>,
    scheduled: u64,
    invariants: Vec<Box<dyn Invariant>>,
    effects: Vec<Effect>,
}

impl World {
    /// Creates a simulated cluster in which all nodes have joined and have just started.
    #[must_use]
    pub fn new(plan: Plan, keep: Retention) -> Self {
        Self::checked_by(invariants::all(), plan, keep)
    }

    /// Creates a simulated cluster that must satisfy only the given invariants.
    pub(crate) fn checked_by(invariants: Vec<Box<dyn Invariant>>, plan: Plan, keep: Retention) -> Self {
        let initial_state = log::begin(&plan);
        let seed = plan.seed;
        let machine = |id| Machine {
            gone: id > plan.nodes,
            start_ms: plan.start_ms,
            ..Machine::new(NodeId(id), Arc::clone(&initial_state), 0)
        };
        let machines = (1..=plan.machines()).map(machine).collect();
        let sim = SimState {
            now_us: 0,
            phase: Phase::Safety,
            machines,
            log: Log { state: Arc::clone(&initial_state), ..Log::default() },
            initial_state,
            keys: keys(&plan),
            backups: Vec::new(),
            history: History::default(),
            waiting: 0,
            watchers_behind: 0,
            node_lost: false,
            many_ahead: false,
            w_min: plan.quorums.2,
            skipped_us: 0,
            purged: BTreeMap::new(),
            gc_goal: None,
            clock_errors: ClockErrors::default(),
            healed_us: u64::MAX,
            final_reads_us: u64::MAX,
            plan,
        };
        let plan = &sim.plan;
        let mut world = Self {
            clients: Clients::new(plan),
            report: Report::default(),
            trace: Trace::new(keep),
            violation: None,
            sessions: Sessions::new(plan),
            watchers: Vec::new(),
            registers: RegisterClients::new(plan),
            backups: BackupClient::new(plan),
            bugs: Bugs::default(),
            next_round_jump_us: None,
            net: Network::new(plan.machines() as usize),
            fault_rngs: (0..Fault::ALL.len() as u64).map(|i| Rng::new(seed, part::FAULTS + i)).collect(),
            rng: Rng::new(seed, part::NET),
            node_rng: Rng::new(seed, part::NODES),
            heap: BinaryHeap::new(),
            scheduled: 0,
            invariants,
            effects: Vec::new(),
            sim,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        let plan = self.sim.plan.clone();
        self.note(|| plan.to_string());
        for id in (1..=plan.nodes).map(NodeId) {
            let (plugins, mut rng) = (self.healthy_plugins(id), Rng::new(plan.seed, part::NODES + (id.0 << 8)));
            let machine = self.machine(id);
            machine.level = if plan.faults.has(Fault::Releases) { 0 } else { machine.level };
            machine.plugins = plugins;
            if plan.faults.has(Fault::Skew) {
                machine.skew_ms = rng.around(plan.skew_ms);
            }
            if plan.faults.has(Fault::Drift) {
                machine.drift = rng.around(1_000);
            }
            if plan.mutation == Some(Mutation::NoSync) {
                machine.disk.skip_fsyncs();
            }
            // Most runs cache no whole records, so that their reads meet the faults of the disk.
            let stay_stale = plan.mutation == Some(Mutation::StaleRecordCached);
            if matches!(plan.seed % 16, 2..6) || stay_stale {
                machine.disk.cache_records(stay_stale);
            }
            self.open_digests(id);
            self.open(id);
        }
        for client in 0..plan.clients {
            self.schedule(50 * MS, Event::Client(client));
        }
        self.start_watchers();
        if plan.backups {
            self.schedule_backup();
        }
        self.schedule(0, Event::Idle);
        self.schedule(plan.epoch_us, Event::Epoch);
        if plan.away_us > 0 {
            self.schedule((plan.load_us - plan.away_us) / 2, Event::Away);
        }
        for fault in plan.faults.iter() {
            let first = self.fault_rngs[fault as usize].between(30 * MS, plan.every_us + 60 * MS);
            let rate = matches!(fault, Fault::Datagrams | Fault::Skew | Fault::Drift | Fault::Late);
            if rate {
                self.report.count(fault);
            } else {
                self.schedule(first, Event::Fault(fault));
            }
        }
    }

    /// The mock plugins that a node runs while no plugin fault is active.
    pub(crate) fn healthy_plugins(&self, id: NodeId) -> MockPlugins {
        let wrong = self.sim.plan.mutation == Some(Mutation::WrongWinner) && id == NodeId(1);
        if wrong { MockPlugins::Wrong } else { MockPlugins::Healthy }
    }

    /// Whether the clients have sent all planned requests and received all replies.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.clients.sent >= self.sim.plan.operations && self.clients.waiting() == 0
    }

    /// Runs the simulation for `for_us` microseconds, or until the first violation.
    pub fn advance(&mut self, for_us: u64) {
        let end = self.sim.now_us + for_us;
        self.advance_while(end, |_| true);
    }

    pub(crate) fn advance_while(&mut self, end: u64, condition: impl Fn(&Self) -> bool) {
        while self.violation.is_none() && condition(self) {
            let wake = |m: &Machine| (m.wake_us.max(m.paused_until), m.id);
            let wake = self.sim.machines.iter().filter(|m| m.wake_us < u64::MAX).map(wake).min();
            let next = self.heap.peek().map_or(u64::MAX, |timed| timed.at.0.0);
            match wake {
                Some((at, id)) if at <= end && at < next => {
                    self.sim.now_us = self.sim.now_us.max(at);
                    self.step(id, Input::Tick);
                }
                _ if next <= end => {
                    let Some(Timed { at, event }) = self.heap.pop() else { return };
                    self.sim.now_us = at.0.0;
                    self.handle(event);
                }
                _ => {
                    self.sim.now_us = self.sim.now_us.max(end);
                    return;
                }
            }
        }
    }

    /// Runs anti-entropy twice on each of `nodes`, for all its partitions.
    pub(crate) fn repair_all(&mut self, nodes: &[NodeId]) {
        for node in nodes.iter().chain(nodes) {
            self.step(*node, Input::Repair { partition: None });
            self.advance(500 * MS);
        }
    }

    /// Sends a request to a node and waits for the reply. For each written key, `observed` has the values that the
    /// client had seen.
    pub fn send_and_wait(&mut self, node: NodeId, (request, observed): (Request, Vec<Observed>)) {
        let quorum = request.quorum.or(self.sim.plan.full_read_quorum().filter(|_| request.operation.reads()));
        let request = Request { quorum, ..request };
        let ticket = self.clients.register(None, node, (request.clone(), observed), &mut self.sim);
        self.step(node, Input::Client { ticket, request });
        let end = self.sim.now_us + 2 * crate::plan::DEADLINE_MS * MS;
        self.advance_while(end, |world| world.clients.waits(ticket));
    }

    /// Checks the invariants once the cluster has recovered from the faults. At this point, nodes have had time to
    /// deliver their hints, and clients have sent no new request.
    pub fn check_recovered(&mut self) {
        if self.violation.is_none() {
            self.check(|invariant, sim| invariant.recovered(sim));
        }
    }

    /// Checks the invariants at the end of the run.
    pub fn end(&mut self) {
        self.sim.waiting = self.clients.waiting() + self.registers.waiting();
        if self.violation.is_some() {
            return;
        }
        self.check(|invariant, sim| invariant.ended(sim));
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.line(self.sim.now_us, line);
    }

    pub(crate) fn check(&mut self, hook: impl Fn(&mut dyn Invariant, &SimState) -> Verdict) {
        for i in 0..self.invariants.len() {
            if let Err(text) = hook(self.invariants[i].as_mut(), &self.sim) {
                self.violate(self.invariants[i].name(), text);
            }
        }
    }

    pub(crate) fn violate(&mut self, invariant: &'static str, text: String) {
        self.note(|| format!("VIOLATION {invariant}: {text}"));
        self.violation.get_or_insert(Violation { invariant, text, at_us: self.sim.now_us });
    }

    pub(crate) fn schedule(&mut self, after_us: u64, event: Event) {
        self.scheduled += 1;
        self.heap.push(Timed { at: Reverse((self.sim.now_us + after_us, self.scheduled)), event });
    }

    pub(crate) fn machine(&mut self, id: NodeId) -> &mut Machine {
        &mut self.sim.machines[id.0 as usize - 1]
    }

    pub(crate) fn local(&mut self, node: NodeId, after_us: u64, what: Local) {
        let boot_id = self.machine(node).boot_id;
        self.schedule(after_us, Event::Local { node, boot_id, what });
    }

    fn handle(&mut self, event: Event) {
        if let Some(until) =
            event.target().map(|id| self.machine(id).paused_until).filter(|until| *until > self.sim.now_us)
        {
            self.schedule(until - self.sim.now_us, event);
            return;
        }
        match event {
            Event::Arrive { from, to, connection, boot_id, header, frame } => {
                self.arrive((from, to), (connection, boot_id), header, frame);
            }
            Event::Late { from, to, boot_id, clock, message } => {
                if self.machine(to).boot_id == boot_id {
                    self.receive(from, to, clock, *message);
                }
            }
            Event::Broken { from, to, boot_id } => {
                if self.machine(from).boot_id == boot_id && self.machine(from).node.is_some() {
                    self.net.stream(from, to).breaking = false;
                    self.step(from, Input::Link { peer: to, up: false });
                    let pause = self.rng.between(2 * MS, 60 * MS);
                    self.schedule(pause, Event::Connect { from, to });
                }
            }
            Event::Connect { from, to } => self.connect(from, to),
            Event::Datagram { from, incarnation, to, data } => {
                if self.net.stream(from, to).cuts == 0 {
                    self.step(to, Input::Datagram { from, incarnation, data });
                }
            }
            Event::Local { node, boot_id, what } => {
                if self.machine(node).boot_id == boot_id && self.machine(node).node.is_some() {
                    match what {
                        Local::Commit => self.commit(node),
                        Local::Sync(written) => self.sync(node, written),
                        Local::Read(job) => self.read(node, *job, 0),
                        Local::List(job) => self.list(node, *job, 0),
                        Local::Move(job) => self.moves(node, job),
                        Local::Die => {
                            let lasts = self.rng.between(5 * MS, 100 * MS);
                            self.crash(node, self.sim.plan.loses_power(), lasts);
                        }
                        Local::Input(input) => self.step(node, *input),
                    }
                }
            }
            Event::Deliver { node, upto } => self.deliver(node, upto),
            Event::Propose(entry) => self.append(*entry),
            Event::Lead => self.propose_due(),
            Event::Idle => {
                for (from, to) in self.net.pairs() {
                    self.send(from, to, Frame::Clock);
                }
                self.schedule(self.sim.plan.idle_us, Event::Idle);
            }
            Event::Client(client) if self.sim.plan.paxos.is_some() => self.register_client(client),
            Event::Client(client) => self.client(client),
            Event::Poll(ticket) => self.poll(ticket),
            Event::Backup if self.sim.phase == Phase::Safety => self.begin_backup(),
            Event::Pack(place) => self.send_pack(place),
            Event::Start { node } => self.start(node),
            Event::Fault(fault) => self.fault(fault),
            Event::Epoch => self.epoch(),
            Event::SkipTime(by_us) => self.skip_time(by_us),
            Event::Away => self.away(),
            Event::Cut(from, to, lasts, number) if self.sim.phase == Phase::Safety => {
                self.cut(from, to, lasts, number);
            }
            Event::Cut(..) | Event::Backup => {}
            Event::FaultEnd(end) => self.end_fault(end),
        }
    }

    /// Passes one input to a node, checks the invariants, and carries out the node's outputs, such as sends and disk
    /// writes.
    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let now_us = self.sim.now_us;
        if self.sim.machine(id).node.is_some() {
            self.check(|invariant, sim| invariant.before_step(sim, id, &input));
        }
        let machine = &mut self.sim.machines[id.0 as usize - 1];
        let now = machine.now(now_us);
        let Some(node) = &mut machine.node else { return };
        self.report.steps += 1;
        // A single clock that jumps must not make a linearizable value expire, so its jump excuses nothing.
        let jump_ms = if self.sim.plan.faults.has(Fault::RoundJump) { machine.ahead_ms } else { 0 };
        self.sim.clock_errors.note(now.wall_ms - jump_ms, now_us);
        self.trace.line(now_us, || format!("{id} <- {input:?}"));
        let mut effects = std::mem::take(&mut self.effects);
        if catch_unwind(AssertUnwindSafe(|| node.step(now, input, &machine.plugins, &mut effects))).is_err() {
            return self.violate("assertions", format!("{id} has panicked; its message is on the standard error"));
        }
        // A node that its peers contradict goes by their last messages, whose time is behind by their delay.
        if self.sim.plan.ttl_ms > 0 && node.clock_off(now).is_some() {
            self.sim.clock_errors.note(node.expired_ms(now), now_us);
        }
        let late = if self.sim.plan.mutation == Some(Mutation::LateTick) { 30 * MS } else { 0 };
        let next = node.next_wake();
        // An overdue timer fires at the current time, so that simulated time never goes back.
        machine.wake_us = next.map_or(u64::MAX, |mono| (machine.when(mono) + late).max(now_us));
        self.check(|invariant, sim| invariant.after_step(sim, id, &effects));
        for effect in effects.drain(..) {
            self.trace.line(now_us, || format!("   {id} -> {effect:?}"));
            self.execute(id, effect);
        }
        self.effects = effects;
    }

    fn execute(&mut self, id: NodeId, effect: Effect) {
        let mutation = self.sim.plan.mutation;
        match effect {
            Effect::Send { to, mut message } => {
                if let Message::Write { fresh, ordered, .. } = &mut message {
                    *fresh &= mutation != Some(Mutation::NoFreshMark);
                    *ordered &= mutation != Some(Mutation::OrderForgotten);
                }
                self.may_lose_proposal(id, to, &message);
                self.answer_for_absent_owners(id, &message);
                self.may_jump_in_round(id, &message);
                self.send(id, to, Frame::Message(Box::new(message)));
            }
            Effect::Datagram { to, data } => self.datagram(id, to, &data),
            Effect::Disk(job) => self.submit_job(id, job),
            Effect::Propose { entry } => self.propose_lossy(entry),
            Effect::Reply { ticket, reply } => {
                self.replied(id, ticket, &reply);
                if mutation == Some(Mutation::ReplyTwice) {
                    self.replied(id, ticket, &reply);
                }
            }
        }
    }

    /// Crashes a simulated node after `delay` microseconds plus up to 5 ms, as a real node exits after a fatal storage
    /// error. Until the crash, the node may still send replies.
    pub(crate) fn die_soon(&mut self, id: NodeId, delay: u64) {
        let after = self.rng.between(delay, delay + 5 * MS);
        self.local(id, after, Local::Die);
    }

    /// Proposes a node's entry to the cluster's metadata log. 10 % of these proposals are lost on the way to the Raft
    /// leader.
    fn propose_lossy(&mut self, entry: Entry) {
        if self.rng.chance(10) {
            return;
        }
        self.propose(entry);
    }
}
