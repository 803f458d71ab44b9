//! The event loop, which drives the node's state machine ([`Node`] of `mks-logic`, "the logic").
//!
//! The loop receives client requests, peer messages, disk results and timer ticks in batches, and passes each to the
//! logic as an [`Input`]. It then executes the [`Effect`]s that the logic returns, such as sending a message or queuing
//! a disk job. The loop never blocks on a disk, a socket or a lock.
//!
//! A system call or the wake-up of a thread costs more than a request does in the logic. So the loop holds back disk
//! jobs, messages and replies while further input is ready, and then passes them on in batches. It never waits for a
//! timer to fill a batch.

mod publish;

use crate::driver::disk::{Disk, SharedDigests};
use crate::driver::event::{Event, EventReceiver, PeerFrame};
use crate::driver::pauses::Pauses;
use crate::driver::peer::{Link, LinkParts};
use crate::gossip::{AddressBook, GossipReceiver, GossipSender};
use crate::net::{BufferBudget, Reservation, Unread, when_woken};
use crate::observe::metrics::Metrics;
use crate::observe::trace::{Parent, Steps, Tracer};
use crate::service::backlogs::Backlogs;
use crate::service::call::{Call, OpenCall, OperatorCall, RepairCall, ScrubCall, Waiter};
use crate::service::status::SpeedMonitor;
use crate::service::view::{ChangeView, NodeView, VIEW_PERIOD};
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Entry, State};
use mks_logic::model::counter_map::CounterMap;
use mks_logic::model::id::{Epoch, Incarnation, KeyspaceId, NodeId};
use mks_logic::model::time::{MonoUs, Now};
use mks_logic::node::{Node, ScrubStats, Stats, SyncStats};
use mks_logic::port::Resolve;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::job::{Done, Job, PluginInput, PluginJob};
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_os::lifecycle::Lifecycle;
use mks_registry::{Logs, Shadows};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, Sleep, interval, sleep_until};

/// The most events from the disk threads and the peer streams that one iteration of the event loop handles. The limit
/// keeps these events from starving other input.
const EVENT_BATCH_MAX: usize = 64;
/// The most gossip datagrams that one iteration of the event loop handles.
const DATAGRAM_BATCH_MAX: usize = 64;
/// The most client requests that one iteration of the event loop handles.
const CALL_BATCH_MAX: usize = 256;
/// The loop looks for further input at most this many times before it passes on its output.
const GATHER_ROUNDS_MAX: usize = 4;
/// The loop passes on its output after this many looks that found no input. A request takes two turns of the runtime
/// from its socket to the loop.
const GATHER_MISSES_MAX: usize = 2;
/// After this many vain attempts in a row to gather input, the loop makes only one in [`GATHER_PROBE_PERIOD`]. On a
/// quiet node, each attempt would add two system calls to a request.
const GATHER_FAILURES_MAX: usize = 8;
const GATHER_PROBE_PERIOD: usize = 16;
/// The loop passes on its output as soon as that has this many disk jobs, messages and replies.
const GATHER_OUTPUT_MAX: usize = 256;
/// The logic hears of the unwritten answers in multiples of this size, and so not after each small one.
const UNWRITTEN_STEP_BYTES: usize = 64 << 10;
/// How often the members' gossip addresses are resolved again.
const LOOKUP_PERIOD: Duration = Duration::from_secs(30);

/// Why the event loop exited.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExitReason {
    /// A shutdown was requested.
    #[error("stopped")]
    Stopped,
    /// The store has failed permanently, or a disk thread has panicked.
    #[error("{0}. Restart the node; it recovers from what is on the disk")]
    StoreBroken(String),
    /// The cluster has admitted a newer process with this node's id.
    #[error(
        "another process has since started with node id {0}, so this one stops: two processes must never share an id. \
         Give each node its own id and data directory"
    )]
    Fenced(NodeId),
}

/// The event loop's dependencies: the node's state machine, its sources of input, and the receivers of its effects.
#[expect(missing_debug_implementations, reason = "made of trait objects and queues")]
pub struct EventLoopParts {
    /// The node's state machine, which decides how to handle each request, peer message and disk result.
    pub node: Node,
    pub me: NodeId,
    /// Calls the resolver plugins, for conflicts that a read finds.
    pub resolve: Arc<dyn Resolve>,
    pub disk: Disk,
    /// The anti-entropy digests of the stored records. The event loop updates which keyspaces the digests cover.
    pub digests: Arc<SharedDigests>,
    /// Runs shadow plugins on real conflicts, so that operators can compare them with the active plugins. The
    /// event loop updates the list of shadows from each new cluster state.
    pub shadows: Arc<Shadows>,
    pub plugin_logs: Arc<Logs>,
    /// The dependencies that all outgoing peer streams share. The event loop reads the node's clock from here too.
    pub links: LinkParts,
    pub metrics: Arc<Metrics>,
    /// Creates the spans of traced requests. `None` if tracing is off.
    pub tracer: Option<Tracer>,
    /// Counts the answers that clients have not read yet.
    pub buffer_budget: Arc<BufferBudget>,
    /// Client requests from the gRPC and HTTP handlers.
    pub calls: mpsc::Receiver<Call>,
    pub backlogs: Arc<Backlogs>,
    /// Operator requests to start a repair or a scrub.
    pub operators: mpsc::Receiver<OperatorCall>,
    /// Events from the disk threads and the peer streams.
    pub events: EventReceiver,
    /// The channel that delivers each new cluster state from Raft.
    pub states: watch::Receiver<Arc<State>>,
    /// Carries proposed log entries from the node's state machine to Raft.
    pub proposals: mpsc::Sender<Entry>,
    /// Encrypts and sends gossip datagrams.
    pub gossip: GossipSender,
    /// Receives and verifies gossip datagrams.
    pub datagrams: GossipReceiver,
    /// Where the event loop publishes the latest cluster state, for the gRPC and HTTP handlers.
    pub state: Arc<ArcSwap<State>>,
    /// Where the event loop publishes its status snapshot, for the gRPC and HTTP handlers.
    pub view: Arc<ArcSwap<NodeView>>,
    /// Brings the rates of a reloaded configuration.
    pub lifecycle: Arc<Lifecycle>,
}

/// A client request that the node's state machine has not answered yet.
struct PendingRequest {
    waiter: Waiter,
    /// The operation kind under which metrics count this request. `None` if they ignore it.
    kind: Option<OperationKind>,
    /// The keyspace of a range or a scan.
    listed: Option<KeyspaceId>,
    since_us: MonoUs,
}

struct EventLoop {
    parts: EventLoopParts,
    /// A reused buffer for the effects that the state machine returns for one input.
    effects: Vec<Effect>,
    /// Disk jobs that the cache has answered or a full queue has refused. The state machine gets these results right
    /// after its current input.
    done_at_once: VecDeque<Done>,
    /// The number of tickets issued so far. A ticket is the id that matches a reply to its client request.
    tickets: u64,
    waiting: CounterMap<PendingRequest>,
    /// Brings the tickets of the open calls that have ended.
    closed: (mpsc::UnboundedSender<Ticket>, mpsc::UnboundedReceiver<Ticket>),
    /// The replies to single requests that wait for [`Self::flush`].
    replies: Vec<(Waiter, Reply, Option<Reservation>)>,
    /// Counts large replies on their way to their handlers.
    unread: Arc<Unread>,
    /// The size of the unwritten answers that the logic knows.
    unwritten_bytes: usize,
    links: BTreeMap<NodeId, Link>,
    /// The feature level that each peer supports, according to its latest frame.
    levels: BTreeMap<NodeId, u32>,
    addresses: AddressBook,
    /// The peers that have a different ring than this node for the same epoch, each with the last epoch for which that
    /// was logged.
    forked: BTreeMap<NodeId, Epoch>,
    /// The node's statistics as of the last metrics update. The next update increments each metric by the change since
    /// then.
    last_stats: Stats,
    last_sync_stats: SyncStats,
    last_scrub_stats: ScrubStats,
    change: Option<ChangeView>,
    speed: SpeedMonitor,
    pauses: Pauses,
    /// Why the event loop must exit after the current iteration. `None` while the loop should keep running.
    exit: Option<ExitReason>,
    traced: Option<Steps>,
    /// The iterations with output since [`Self::gather`] last found input.
    gathered_nothing: usize,
}

/// Runs the event loop until `stop` is set, the store fails, or a newer process takes over this node's id. Before
/// returning, waits for the disk threads to finish their queued jobs.
pub fn run(parts: EventLoopParts, stop: watch::Receiver<bool>) -> BoxFuture<'static, ExitReason> {
    Box::pin(run_until(parts, stop))
}

async fn run_until(parts: EventLoopParts, mut stop: watch::Receiver<bool>) -> ExitReason {
    let mut event_loop = EventLoop {
        effects: Vec::new(),
        done_at_once: VecDeque::new(),
        tickets: 0,
        waiting: CounterMap::default(),
        closed: mpsc::unbounded_channel(),
        replies: Vec::new(),
        unread: Unread::new(Arc::clone(&parts.buffer_budget)),
        unwritten_bytes: 0,
        links: BTreeMap::new(),
        levels: BTreeMap::new(),
        addresses: AddressBook::new(parts.gossip.is_ipv6(), LOOKUP_PERIOD),
        forked: BTreeMap::new(),
        last_stats: Stats::default(),
        last_sync_stats: SyncStats::default(),
        last_scrub_stats: ScrubStats::default(),
        change: None,
        speed: SpeedMonitor::default(),
        pauses: Pauses::default(),
        exit: None,
        gathered_nothing: 0,
        traced: parts.tracer.clone().map(Steps::new),
        parts,
    };
    let first = event_loop.parts.states.borrow_and_update().clone();
    event_loop.apply_state(first);
    let ended = event_loop.run_until(&mut stop).await;
    let EventLoop { parts: EventLoopParts { disk, mut events, .. }, .. } = event_loop;
    // Wait for the disk threads on a blocking thread, because they may still have to fsync. Keep draining the event
    // channel meanwhile, because the disk threads block while that channel is full.
    let drain = tokio::spawn(async move { while events.recv().await.is_some() {} });
    drop(tokio::task::spawn_blocking(move || disk.stop()).await);
    drain.abort();
    ended
}

impl EventLoop {
    async fn run_until(&mut self, stop: &mut watch::Receiver<bool>) -> ExitReason {
        let mut calls = Vec::with_capacity(CALL_BATCH_MAX);
        let mut view = interval(VIEW_PERIOD);
        view.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut wake = std::pin::pin!(sleep_until(Instant::now()));
        let mut stopped = when_woken(stop.wait_for(|stop| *stop));
        loop {
            self.report_unwritten();
            self.flush();
            self.parts.backlogs.update(&mut self.parts.node, || self.parts.links.clock.mono_us());
            if let Some(ended) = self.exit.take() {
                return ended;
            }
            self.arm_timer(wake.as_mut());
            let awaits_readers = self.unwritten_bytes > 0 && self.parts.node.waiting() > 0;
            tokio::select! {
                _ = &mut stopped => return ExitReason::Stopped,
                first = self.parts.events.recv() => {
                    let Some(first) = first else { return ExitReason::Stopped };
                    let further = self.parts.events.waiting();
                    self.event(first);
                    self.take_events(further);
                }
                n = self.parts.calls.recv_many(&mut calls, CALL_BATCH_MAX) => {
                    if n == 0 { return ExitReason::Stopped; }
                    let now = self.parts.links.clock.now();
                    calls.drain(..).for_each(|call| self.call(now, call));
                }
                Some(ticket) = self.closed.1.recv() => self.close_calls(ticket),
                Some(call) = self.parts.operators.recv() => match call {
                    OperatorCall::Repair(call) => self.repair(call),
                    OperatorCall::Scrub(call) => self.scrub(call),
                    OperatorCall::DropKept => self.step(Input::DropKept),
                },
                first = self.parts.datagrams.recv() => {
                    self.datagram(first);
                    self.take_datagrams();
                }
                Ok(()) = self.parts.states.changed() => {
                    let state = self.parts.states.borrow_and_update().clone();
                    self.apply_state(state);
                }
                () = self.addresses.update() => {}
                () = self.parts.buffer_budget.answer_written(), if awaits_readers => {}
                () = wake.as_mut() => {
                    // A probe must not time out while its answer waits in the socket.
                    self.take_datagrams();
                    self.step(Input::Tick);
                }
                held = self.pauses.release() => {
                    let now = self.parts.links.clock.now();
                    held.into_iter().for_each(|call| self.call(now, call));
                }
                due = view.tick() => {
                    self.pauses.observe(self.parts.links.clock.now().mono_us);
                    if let Some(rates) = self.parts.lifecycle.new_rates.swap(None) {
                        self.step(Input::Rates(*rates));
                    }
                    self.end_abandoned();
                    self.publish();
                    self.speed.observe(self.parts.me, &self.parts.state.load(), &self.parts.view.load(), due.elapsed());
                }
            }
            self.gather().await;
        }
    }

    /// Lets the other tasks read their sockets, and handles the input that they deliver.
    async fn gather(&mut self) {
        self.gathered_nothing += usize::from(self.held_back() > 0);
        if self.gathered_nothing > GATHER_FAILURES_MAX && !self.gathered_nothing.is_multiple_of(GATHER_PROBE_PERIOD) {
            return;
        }
        let mut misses = 0;
        for _ in 0..GATHER_ROUNDS_MAX {
            // Under overload, the other tasks could deliver input faster than this loop gets its turn.
            let has_backlog =
                self.parts.calls.len() >= CALL_BATCH_MAX || self.parts.events.waiting() >= EVENT_BATCH_MAX;
            if has_backlog || misses == GATHER_MISSES_MAX || !(1..GATHER_OUTPUT_MAX).contains(&self.held_back()) {
                return;
            }
            tokio::task::yield_now().await;
            let events = self.parts.events.waiting();
            let calls = self.parts.calls.len();
            if events + calls == 0 {
                misses += 1;
                continue;
            }
            self.gathered_nothing = 0;
            self.take_events(events);
            // The calls that were counted have all arrived before this reading.
            let now = self.parts.links.clock.now();
            for _ in 0..calls.min(CALL_BATCH_MAX) {
                let Ok(call) = self.parts.calls.try_recv() else { break };
                self.call(now, call);
            }
        }
    }

    /// Handles `count` events that have arrived, or one batch of them.
    fn take_events(&mut self, count: usize) {
        for _ in 0..count.min(EVENT_BATCH_MAX) {
            let Some(event) = self.parts.events.try_recv() else { return };
            self.event(event);
        }
    }

    /// Handles the gossip that has arrived. Under overload, one datagram for each iteration would be too few.
    fn take_datagrams(&mut self) {
        for _ in 0..DATAGRAM_BATCH_MAX {
            let Some(datagram) = self.parts.datagrams.recv().now_or_never() else { return };
            self.datagram(datagram);
        }
    }

    fn datagram(&mut self, (from, incarnation, data): (NodeId, Incarnation, Bytes)) {
        self.parts.metrics.gossip_received();
        self.step(Input::Datagram { from, incarnation, data });
    }

    /// The number of disk jobs, messages and replies that wait for [`Self::flush`].
    fn held_back(&self) -> usize {
        self.parts.disk.buffered() + self.replies.len() + self.links.values().map(Link::buffered).sum::<usize>()
    }

    fn flush(&mut self) {
        self.parts.disk.dispatch();
        self.links.values_mut().for_each(Link::flush);
        self.replies.drain(..).for_each(|(waiter, reply, memory)| waiter.answer_within(reply, memory));
    }

    /// Tells the logic how much memory the answers take that clients have not read, if that has changed.
    fn report_unwritten(&mut self) {
        let bytes = self.parts.buffer_budget.unwritten_bytes() / UNWRITTEN_STEP_BYTES * UNWRITTEN_STEP_BYTES;
        if std::mem::replace(&mut self.unwritten_bytes, bytes) != bytes {
            self.step(Input::Unwritten(bytes));
        }
    }

    /// Tells the logic of all open calls that have ended.
    fn close_calls(&mut self, first: Ticket) {
        self.step(Input::Closed(first));
        while let Ok(ticket) = self.closed.1.try_recv() {
            self.step(Input::Closed(ticket));
        }
    }

    /// Tells the logic which requests have lost their callers. Their replies then count in no metric.
    fn end_abandoned(&mut self) {
        let gone = self.waiting.keys_where(|request| request.waiter.has_gone());
        if !gone.is_empty() {
            gone.iter().for_each(|ticket| drop(self.waiting.remove(*ticket)));
            self.step(Input::Abandoned(gone.into_iter().map(Ticket).collect()));
        }
    }

    /// Sets the timer to the time at which the state machine next needs a tick. An early tick is harmless, so a pending
    /// timer is only moved to an earlier time.
    fn arm_timer(&self, mut wake: std::pin::Pin<&mut Sleep>) {
        let wake_at = self.parts.node.next_wake().map(|at_us| self.parts.links.clock.instant(at_us));
        let wake_at = wake_at.unwrap_or_else(|| Instant::now() + Duration::from_secs(1));
        if wake.is_elapsed() || wake_at < wake.deadline() {
            wake.as_mut().reset(wake_at);
        }
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Frame(frame) => self.frame(frame),
            Event::Link { peer, up } => {
                if up && let Some(link) = self.links.get(&peer) {
                    // Resolve the peer's name again, because the peer may have restarted with another IP address.
                    self.addresses.lookup(peer, link.address().to_owned());
                }
                self.step(Input::Link { peer, up });
            }
            Event::Arrived { peer } => self.step(Input::Arrived { peer }),
            Event::Done(jobs) => {
                let now = self.parts.links.clock.now();
                jobs.into_iter().for_each(|done| self.step_at(now, Input::Done(done), None));
                self.report_unwritten();
            }
            Event::StoreBroken(reason) => self.exit = Some(ExitReason::StoreBroken(reason)),
        }
    }

    fn frame(&mut self, PeerFrame { from, clock, timing, sent_us, level, messages, traces, .. }: PeerFrame) {
        if let (Some(sent_us), Some(link)) = (sent_us, self.links.get(&from)) {
            link.note_frame(sent_us);
        }
        let now = self.parts.links.clock.now();
        self.step_at(now, Input::Timing { from, timing }, None);
        if self.levels.insert(from, level) != Some(level) {
            self.step_at(now, Input::Supports { peer: from, level }, None);
        }
        if messages.is_empty() {
            self.step_at(now, Input::Clock { from, clock }, None);
        }
        for message in messages {
            let trace = traces.iter().find(|(tag, _)| *tag == message.tag()).map(|(_, parent)| parent.clone());
            self.step_at(now, Input::Peer { from, clock, message }, trace);
        }
        self.report_unwritten();
    }

    fn call(&mut self, now: Now, call: Call) {
        let Some(Call { request, waiter, trace }) = self.pauses.admit(now.mono_us, call) else { return };
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let kind = request.operation.is_measured().then(|| request.operation.kind());
        if kind.is_some() && !matches!(waiter, Waiter::Opening(_)) {
            self.parts.metrics.traffic.request(&request.operation);
        }
        let listed = if let Operation::List(listing) = &request.operation { Some(listing.span.keyspace) } else { None };
        self.waiting.insert(ticket.0, PendingRequest { waiter, kind, listed, since_us: now.mono_us });
        self.step_at(now, Input::Client { ticket, request }, trace);
    }

    /// Starts anti-entropy for an operator. Replies with the statistics from just before it, as a baseline for
    /// progress. Only `demanded`, the number of replica comparisons left to run, already includes this request.
    fn repair(&mut self, RepairCall { partition, started }: RepairCall) {
        let before = self.parts.node.sync_stats();
        self.step(Input::Repair { partition });
        let demanded = self.parts.node.sync_stats().demanded;
        self.publish();
        // Ignore a failure to reply: anti-entropy continues even if the operator who started it has disconnected.
        let _ = started.send(SyncStats { demanded, ..before });
    }

    /// Starts a scrub for an operator. Replies with the statistics from just before it, as a baseline for progress.
    /// Only `demanded`, the number of partitions left to scrub, already includes this request.
    fn scrub(&mut self, ScrubCall { partition, started }: ScrubCall) {
        let before = self.parts.node.scrub_stats();
        self.step(Input::Scrub { partition });
        let demanded = self.parts.node.scrub_stats().demanded;
        self.publish();
        let _ = started.send(ScrubStats { demanded, ..before });
    }

    fn step(&mut self, input: Input) {
        self.step_at(self.parts.links.clock.now(), input, None);
    }

    /// Passes one input to the node's state machine and executes the resulting effects. If the metadata cache answers a
    /// requested read at once, that answer becomes the next input.
    ///
    /// Inputs that have arrived together share `now`. It must have been read after they arrived.
    fn step_at(&mut self, now: Now, input: Input, trace: Option<Parent>) {
        self.step_once(now, input, trace);
        while let Some(done) = self.done_at_once.pop_front() {
            self.step_once(now, Input::Done(done), None);
        }
    }

    fn step_once(&mut self, now: Now, input: Input, trace: Option<Parent>) {
        if let Some(traced) = &mut self.traced {
            traced.input(&input, trace);
        }
        if let Input::Done(done) = &input {
            self.parts.disk.note_done(done.job);
        }
        let mut effects = std::mem::take(&mut self.effects);
        self.parts.node.step(now, input, &*self.parts.resolve, &mut effects);
        self.parts.links.clock.set_hlc(self.parts.node.clock());
        effects.drain(..).for_each(|effect| self.execute(effect));
        self.effects = effects;
    }

    fn execute(&mut self, effect: Effect) {
        let trace = self.traced.as_mut().and_then(|traced| traced.effect(&effect));
        match effect {
            Effect::Send { to, message } => {
                if self.links.get_mut(&to).is_some_and(|link| !link.send(message, trace)) {
                    self.parts.metrics.peer_dropped();
                }
            }
            Effect::Datagram { to, data } => {
                if let Some(address) = self.addresses.get(to) {
                    self.parts.metrics.gossip_sent();
                    self.parts.gossip.try_send(address, self.parts.node.incarnation(), &data);
                }
            }
            Effect::Disk(job) => {
                if let Job::Plugin(PluginJob { plugin, key, input: PluginInput::Inspect { .. }, .. }) = &job {
                    self.parts.plugin_logs.add_filtered(*plugin, key.keyspace);
                }
                self.done_at_once.extend(self.parts.disk.submit(job));
            }
            Effect::Cancel(job) => self.parts.disk.cancel(job),
            // If the queue to the epoch log is full, drop the proposal. The node's state machine will make the proposal
            // again later.
            Effect::Propose { entry } => drop(self.parts.proposals.try_send(entry)),
            Effect::Reply { ticket, reply } => self.reply(ticket, reply),
            Effect::Opened(ticket) => {
                // If the caller has gone, dropping the call closes it.
                let call = OpenCall { ticket, closed: self.closed.0.clone() };
                if let Some(PendingRequest { waiter: Waiter::Opening(turn), .. }) = self.waiting.remove(ticket.0) {
                    drop(turn.send(Ok(call)));
                }
            }
        }
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        if let Some(PendingRequest { waiter, kind, listed, since_us }) = self.waiting.remove(ticket.0) {
            if let Some(kind) = kind {
                self.parts.metrics.reply(kind, &reply, self.parts.links.clock.mono_us().saturating_sub(since_us));
                if let (Some(keyspace), Ok(Answer::Listed { count, .. })) = (listed, &reply) {
                    self.parts.metrics.traffic.listed(keyspace, *count);
                }
            }
            match waiter {
                Waiter::One(_) => {
                    let memory = self.unread.hold_in_transit(&reply);
                    self.replies.push((waiter, reply, memory));
                }
                // A session charges each reply to its memory limit, and must do so before more requests are admitted.
                Waiter::Session { .. } | Waiter::Opening(_) => waiter.answer(reply),
            }
        }
    }

    /// Applies a new cluster state: opens and closes peer connections to match the members, and passes the state to the
    /// API handlers and the node's state machine.
    fn apply_state(&mut self, state: Arc<State>) {
        let me = self.parts.me;
        let left = self.links.keys().copied().filter(|node| !state.members.contains_key(node)).collect::<Vec<NodeId>>();
        for node in left {
            self.links.remove(&node);
            self.step(Input::Link { peer: node, up: false });
        }
        self.addresses.retain(|node| state.members.contains_key(&node));
        for (node, member) in state.members.iter().filter(|(node, _)| **node != me) {
            let address = &member.addresses.peer;
            if self.links.get(node).is_none_or(|link| link.address() != address) {
                if self.links.remove(node).is_some() {
                    self.step(Input::Link { peer: *node, up: false });
                }
                if address.is_empty() {
                    continue;
                }
                self.addresses.lookup(*node, address.clone());
                let trust = self.parts.links.trust.to(*node);
                let parts = LinkParts { trust, ..self.parts.links.clone() };
                self.links.insert(*node, Link::start(*node, address.clone(), parts));
            }
        }
        self.parts.digests.learn(state.all_copies_max());
        self.parts.plugin_logs.update(&state);
        self.parts.shadows.update(&state);
        self.parts.metrics.traffic.conflicts.retain(|keyspace| state.keyspaces.contains_key(keyspace));
        self.change = state.change.as_ref().map(|change| match self.change {
            Some(known) if known.id == change.id => known,
            _ => ChangeView { id: change.id, since: Instant::now(), left_then: change.waits.len() as u32 },
        });
        self.parts.state.store(Arc::clone(&state));
        self.step(Input::Cluster(state));
        // Exit if a newer process has taken over this node's id. A node that was removed from the cluster is stopped by
        // the Raft module instead, which reports the exact reason.
        if self.parts.node.is_fenced() && self.parts.state.load().members.contains_key(&me) {
            self.exit = Some(ExitReason::Fenced(me));
        }
        self.publish();
    }
}
