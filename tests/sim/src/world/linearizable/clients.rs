//! The clients of a linearizable keyspace. Each sends one request at a time to a random node, and retries most writes
//! with an unknown outcome on any node.

use super::TICKETS;
use super::copies::ABANDONED;
use crate::clients::{lists, number, numbers};
use crate::fault::Fault;
use crate::history::register::{Call, Expect, Value};
use crate::history::{self, ALL_REGIONS, Action, Observed, RegisterEvent, ShownState, TOUCHED_MS, TimeUs};
use crate::mocks::data_types::ID_QUERY;
use crate::mocks::inspectors::is_always_valid;
use crate::mutation::Mutation;
use crate::plan::{DEADLINE_MS, MS, PARTITION_BITS, Plan, START_MS, part};
use crate::rng::Rng;
use crate::sim_state::{Phase, SimState};
use crate::world::World;
use crate::world::event::Event;
use bytes::Bytes;
use mks_logic::cluster::TRANSACTION_LEVEL;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::{OpError, WriteEffect};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::{Condition, Operation};
use mks_logic::protocol::page::{Listed, Span};
use mks_logic::protocol::request::Request;
use std::collections::BTreeMap;
use std::ops::Range;

/// In a run with bursts, clients read this many of the latest keys again after each restart and each ring change.
const REREAD_KEYS: usize = 8;
const DEADLINES_MS: [Option<u64>; 4] = [Some(30), Some(100), Some(400), None];
/// The deadline of a script's requests. Each has ended before the script's next step.
const SCRIPTED_DEADLINE_MS: u64 = 100;

/// What a consistent read has found in a key: its index, and its value with the revision.
pub(super) type Found = (usize, Option<(u64, Hlc)>);

/// A request that waits for its reply, or for its retry.
#[derive(Debug)]
pub(super) struct PendingCall {
    /// `None` for a final check, which the simulator itself sends.
    pub(super) client: Option<usize>,
    pub(super) node: NodeId,
    pub(super) request: Request,
    /// The index of the request in the history. `None` for a transaction, and for a read that need not be linearizable.
    pub(super) event: Option<usize>,
    /// The indexes of a transaction's items in the history.
    pub(super) items: Range<usize>,
    pub(super) began_us: TimeUs,
}

#[derive(Debug)]
pub(crate) struct RegisterClients {
    pub(super) rng: Rng,
    open: BTreeMap<Ticket, PendingCall>,
    to_retry: BTreeMap<usize, PendingCall>,
    /// The value and the revision that each client last saw, by client and key.
    pub(super) known: BTreeMap<(usize, usize), (u64, Hlc)>,
    /// The latest consistent read of each client.
    pub(super) found: BTreeMap<usize, Vec<Found>>,
    /// The keys that clients read next, because their owners have just changed or restarted.
    to_read: Vec<usize>,
    /// The number of finished ring changes and of restarts when `to_read` was last filled.
    upheavals: u64,
    /// The number of requests so far, including retries. It also makes tickets and written values unique.
    pub(super) sent: u64,
}

impl RegisterClients {
    pub(crate) fn new(plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, part::PAXOS + (1 << 32));
        let known = BTreeMap::new();
        Self {
            rng,
            open: BTreeMap::new(),
            to_retry: BTreeMap::new(),
            known,
            found: BTreeMap::new(),
            to_read: Vec::new(),
            upheavals: 0,
            sent: 0,
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.open.len()
    }
}

/// The number of the write that has stored `value`, or of the touch that has set its expiry since.
pub(super) fn latest_number(value: Option<&[u8]>, expires_ms: u64) -> Value {
    value.map(number).max(expires_ms.checked_sub(TOUCHED_MS))
}

/// What a reply with `version` shows.
pub(super) fn shown_state(is_typed: bool, version: Option<&Version>, ballot: Hlc) -> ShownState {
    let value = version.and_then(|version| version.value.as_deref());
    if is_typed {
        return ShownState::List(numbers(value.unwrap_or_default()).collect());
    }
    let expires_ms = version.map_or(0, |version| version.expires_ms);
    let value = latest_number(value, expires_ms);
    ShownState::Value { value, revision: version.and_then(Version::revision), expires_ms, ballot }
}

impl World {
    /// Sends a client's next request, or the retry of its previous one.
    pub(crate) fn register_client(&mut self, client: usize) {
        let alive = self.sim.serving();
        let transactions_percent = self.sim.plan.paxos.map_or(0, |paxos| paxos.transactions_percent);
        // Each write of a transaction takes a number too.
        let sent_max = (150 + 2 * transactions_percent) * self.sim.plan.operations / 100;
        if self.sim.phase != Phase::Safety || self.registers.sent >= sent_max {
            return;
        }
        if alive.is_empty() {
            return self.schedule(10 * MS, Event::Client(client));
        }
        let node = self.registers.rng.pick(&alive);
        if let Some(mut pending) = self.registers.to_retry.remove(&client) {
            pending.request.retried = true;
            if self.sim.plan.mutation == Some(Mutation::NoTrail) {
                pending.request.request_id = pending.request.request_id.map(|id| id + 1);
            }
            return self.send_request(PendingCall { node, ..pending });
        }
        let is_refused = self.sim.log.state.level < TRANSACTION_LEVEL;
        if transactions_percent > 0 && self.registers.rng.chance(if is_refused { 10 } else { transactions_percent }) {
            let mut pending = self.next_transaction(client, node);
            let is_hasty = self.registers.rng.chance(25) && !self.sim.plan.has_only_contention();
            pending.request.deadline_ms = self.registers.rng.pick(&DEADLINES_MS[..3]).filter(|_| is_hasty);
            self.may_overlap(client, &alive, &mut pending.request);
            self.send_request(pending);
            let key = self.registers.rng.below(self.sim.plan.keys);
            return self.may_repair(key as usize);
        }
        let (key, may_write) = self.pick_key();
        let rng = &mut self.registers.rng;
        let writes = may_write && rng.chance(65);
        let is_weak = rng.chance(10);
        let (mut request, event) = self.generate(Some(client), key, writes);
        let is_hasty = writes && self.sim.plan.paxos.is_some_and(|paxos| paxos.bursts);
        request.deadline_ms = self.registers.rng.pick(&DEADLINES_MS[..if is_hasty { 2 } else { 4 }]);
        // Weak reads are not checked. They are sent because they cause read repairs.
        let event = if is_weak && !writes { None } else { Some(self.sim.history.begin_register(event)) };
        if event.is_none() {
            // Runs without range reads draw one too, or the regression seeds would replay differently.
            let drawn = lists::generate(&mut self.registers.rng, &self.sim.keys[key]);
            let listing = if self.sim.plan.lists { drawn } else { None };
            request.quorum = listing.is_none().then_some(1);
            request.operation = listing.map_or(request.operation, Operation::List);
        }
        self.may_overlap(client, &alive, &mut request);
        self.send_request(self.single_call(Some(client), node, request, event));
        self.may_repair(key);
        let other = self.registers.rng.below(key as u64 + 1);
        self.may_repair(other as usize);
    }

    /// Picks the key of the next request. Also returns whether the request may be a write.
    fn pick_key(&mut self) -> (usize, bool) {
        let plan = &self.sim.plan;
        let rng = &mut self.registers.rng;
        let Some(paxos) = plan.paxos.filter(|paxos| paxos.bursts) else { return (rng.below(plan.keys) as usize, true) };
        let current = (self.sim.now_us - self.sim.skipped_us) * plan.keys / plan.load_us;
        let state = &self.sim.log.state;
        let starts: u64 = state.members.values().map(|member| member.incarnation.0 - 1).sum();
        let upheavals = state.changes - u64::from(state.change.is_some()) + starts;
        if std::mem::replace(&mut self.registers.upheavals, upheavals) != upheavals {
            self.registers.to_read = (0..current.min(plan.keys) as usize).rev().take(REREAD_KEYS).collect();
        }
        if let Some(key) = self.registers.to_read.pop() {
            return (key, false);
        }
        let is_earlier = rng.chance(paxos.revisit_percent);
        ((if is_earlier { rng.below(current + 1) } else { current } % plan.keys) as usize, !is_earlier)
    }

    /// Generates a read or a write of a key, with its entry for the history.
    fn generate(&mut self, client: Option<usize>, at: usize, writes: bool) -> (Request, RegisterEvent) {
        let (mut request, mut event) = self.draw_request(client, at, writes);
        self.vary_lifetime(&mut request, &mut event);
        (request, event)
    }

    /// Draws a request that a transaction can take as an item: no touch, and none that relies on its condition.
    pub(super) fn draw_request(&mut self, client: Option<usize>, at: usize, writes: bool) -> (Request, RegisterEvent) {
        let RegisterClients { rng, known, sent, .. } = &mut self.registers;
        let sim = &self.sim;
        let key = sim.keys[at].clone();
        let typed = sim.plan.paxos.is_some_and(|paxos| paxos.typed);
        let documents = sim.plan.has_documents();
        let call = Call { began: sim.now_us, ended: None, expect: Expect::Any, writes: None };
        let mut event = RegisterEvent {
            key: at,
            call,
            revision: None,
            expires_ms: 0,
            answer: None,
            seen: None,
            viewed_expiry_ms: None,
            replaces: false,
            is_void: false,
            transaction: None,
        };
        if !writes {
            let views = typed && !(documents && rng.chance(50));
            let read = if views { Operation::View { key, query: Bytes::new() } } else { Operation::Get { key } };
            return (Request::new(read), event);
        }
        let number = *sent + 1;
        let now_ms = START_MS + sim.now_us / MS;
        let value = Bytes::copy_from_slice(&number.to_be_bytes());
        let deletes = rng.chance(if typed { 8 } else { 20 });
        // The final check puts a valid document, whatever the key has.
        let replaces = documents && (client.is_none() || rng.chance(15));
        event.replaces = replaces;
        let operation = match (deletes, typed && !replaces) {
            (true, _) => Operation::Delete { key },
            (false, true) => Operation::Apply { key, operation: value },
            (false, false) => Operation::Put { key, value },
        };
        let last = client.and_then(|client| known.get(&(client, at)));
        let (condition, expect) = match (rng.below(10), last) {
            _ if typed && !(documents && rng.chance(30)) || client.is_none() => (None, Expect::Any),
            (0..5, Some((value, revision))) => (Some(Condition::Revision(*revision)), Expect::Is(Some(*value))),
            (0..7, _) => (Some(Condition::Absent), Expect::Is(None)),
            (7, _) => (Some(Condition::Present), Expect::IsNot(None)),
            _ => (None, Expect::Any),
        };
        if !deletes && sim.plan.ttl_ms > 0 && rng.chance(60) {
            event.expires_ms = now_ms + rng.between(1, sim.plan.ttl_ms);
        }
        event.call = Call { expect, writes: Some((!deletes).then_some(number)), ..call };
        let request_id = sim.plan.paxos.map(|paxos| paxos.request_id(client, now_ms, rng.draw()));
        let question = matches!(operation, Operation::Apply { .. }).then_some(ID_QUERY);
        let expires_ms = Some(event.expires_ms);
        (Request { condition, request_id, question, expires_ms, ..Request::new(operation) }, event)
    }

    /// Turns some puts that expect a revision into touches, and lets others keep the lifetime. In the history, a touch
    /// writes its number. That number is above the one of the value that it touches.
    ///
    /// Each increment of a counter keeps the lifetime, and brings an expiry from which its number can be read.
    fn vary_lifetime(&mut self, request: &mut Request, event: &mut RegisterEvent) {
        if self.sim.plan.touches && matches!(request.operation, Operation::Apply { .. }) {
            request.expires_ms = event.call.writes.flatten().map(|number| TOUCHED_MS + number);
            request.keeps_ttl = self.sim.plan.mutation != Some(Mutation::LifetimeNotKept);
            return;
        }
        let (true, Expect::Is(before @ Some(_)), Some(Some(number))) =
            (self.sim.plan.touches, event.call.expect, event.call.writes)
        else {
            return;
        };
        if self.registers.rng.chance(40) {
            event.expires_ms = TOUCHED_MS + number;
            request.expires_ms = Some(event.expires_ms);
            request.operation = Operation::Touch { key: self.sim.keys[event.key].clone() };
        } else if self.registers.rng.chance(70) {
            let replaced = self.sim.history.registers.iter().find(|earlier| earlier.call.writes == Some(before));
            event.expires_ms = replaced.map_or(0, |replaced| replaced.expires_ms);
            request.keeps_ttl = self.sim.plan.mutation != Some(Mutation::LifetimeNotKept);
        }
    }

    const fn single_call(
        &self,
        client: Option<usize>,
        node: NodeId,
        request: Request,
        event: Option<usize>,
    ) -> PendingCall {
        PendingCall { client, node, request, event, items: 0..0, began_us: self.sim.now_us }
    }

    pub(super) fn send_request(&mut self, pending: PendingCall) {
        self.registers.sent += 1;
        let ticket = Ticket(TICKETS.start + self.registers.sent);
        let node = pending.node;
        let request = pending.request.clone();
        self.registers.open.insert(ticket, pending);
        self.submit(node, ticket, request);
    }

    /// Makes sure that no validator refuses the next value.
    pub(super) fn skip_invalid_values(&mut self) {
        let is_validated = self.sim.plan.faults.has(Fault::Validator) || self.sim.plan.has_documents();
        while is_validated && !is_always_valid(self.registers.sent + 1) {
            self.registers.sent += 1;
        }
    }

    /// Sends one request as a final check, and waits for its reply.
    pub(super) fn probe(&mut self, node: NodeId, key: usize, writes: bool) {
        self.skip_invalid_values();
        let (request, event) = self.generate(None, key, writes);
        let event = Some(self.sim.history.begin_register(event));
        self.send_and_settle(self.single_call(None, node, request, event));
    }

    /// Sends a request, and waits until all requests have their replies.
    pub(super) fn send_and_settle(&mut self, pending: PendingCall) {
        self.send_request(pending);
        let end = self.sim.now_us + 2 * DEADLINE_MS * MS;
        self.advance_while(end, |world| world.registers.waiting() > 0);
    }

    /// Sends a read or an unconditional put for a script. The request may fail.
    pub(super) fn send_scripted(&mut self, node: NodeId, key: usize, writes: bool) {
        let (request, event) = loop {
            let (request, event) = self.generate(None, key, writes);
            if !matches!(request.operation, Operation::Delete { .. }) {
                break (request, event);
            }
        };
        let event = Some(self.sim.history.begin_register(event));
        let request = Request { deadline_ms: Some(SCRIPTED_DEADLINE_MS), ..request };
        self.send_request(self.single_call(Some(0), node, request, event));
    }

    /// Records the reply to a request of these clients, and schedules the client's next request.
    pub(crate) fn register_replied(&mut self, node: NodeId, ticket: Ticket, reply: &Reply) {
        if ABANDONED.contains(&ticket.0) {
            return;
        }
        let Some(pending) = self.registers.open.remove(&ticket) else {
            return self.violate("replies", format!("{node} answers twice: {reply:?}"));
        };
        let is_refused_item = matches!(reply, Err(OpError::Item { error, .. }) if error.is_refusal());
        let is_final = is_refused_item || matches!(reply, Ok(_) | Err(OpError::ConditionFailed { .. }));
        *if is_final { &mut self.report.good } else { &mut self.report.bad } += 1;
        self.count_verdicts(node, &pending.request, reply);
        if let (None, Err(error)) = (pending.client, reply) {
            return self.violate("liveness", format!("{node} fails a request: {error}"));
        }
        if let Operation::Transaction { .. } = pending.request.operation {
            let is_open = self.record_transaction(&pending, reply);
            for at in pending.items.clone() {
                self.check(|invariant, sim| invariant.register_replied(sim, &sim.history.registers[at]));
            }
            return self.continue_client(pending, is_open && *reply != Err(OpError::Forgotten));
        }
        if let Some(at) = pending.event {
            self.record(&pending, at, reply);
            self.check(|invariant, sim| invariant.register_replied(sim, &sim.history.registers[at]));
        }
        if let (Operation::List(listing), Ok(Answer::Listed { found, rest, .. })) = (&pending.request.operation, reply)
        {
            self.record_range(
                &pending,
                &rest.as_ref().map_or(listing.span.clone(), |rest| listing.span.split(rest).0),
                found,
            );
        }
        let is_open = pending.event.is_some_and(|at| !is_final && !self.sim.history.registers[at].is_void);
        self.continue_client(pending, is_open && *reply != Err(OpError::Forgotten));
    }

    /// Records a page as one quorum read of each key in the part `span` that it covers.
    fn record_range(&mut self, pending: &PendingCall, span: &Span, found: &[Listed]) {
        let is_typed = self.sim.plan.is_typed();
        let SimState { keys, history, now_us, .. } = &mut self.sim;
        for (at, key) in keys.iter().enumerate().filter(|(_, key)| span.contains(&key.engine_key(PARTITION_BITS))) {
            let version = found.iter().find(|listed| listed.key == *key).and_then(|listed| listed.versions.first());
            let touch =
                if is_typed { None } else { version.and_then(|version| version.expires_ms.checked_sub(TOUCHED_MS)) };
            let shown = match version.and_then(|version| version.value.as_deref()) {
                Some(value) => numbers(value).map(|number| touch.max(Some(number))).collect(),
                None => vec![None],
            };
            let (action, began, ended) = (Action::Read(shown), pending.began_us, Some(*now_us));
            let observed = Observed::new();
            history.range_reads.push(history::Event { key: at, action, began, ended, observed, home: ALL_REGIONS });
        }
    }

    fn record(&mut self, pending: &PendingCall, at: usize, reply: &Reply) {
        let forged = self.forged_answer(pending.node, &pending.request);
        let event = &mut self.sim.history.registers[at];
        let now_us = self.sim.now_us;
        let is_typed = self.sim.plan.is_typed();
        let shown = |version: Option<&Version>, ballot: Hlc| shown_state(is_typed, version, ballot);
        match reply {
            Ok(Answer::Written { revision, .. }) => event.revision = *revision,
            Ok(Answer::Applied { revision, answer, .. }) => {
                event.revision = *revision;
                event.answer = Some(numbers(forged.as_deref().or(answer.as_deref()).unwrap_or_default()).collect());
            }
            Ok(Answer::Found { versions, latest, .. }) => event.seen = Some(shown(versions.first(), *latest)),
            Ok(Answer::Viewed { answer, expires_ms, .. }) => {
                event.viewed_expiry_ms = Some(*expires_ms);
                event.seen = Some(ShownState::List(numbers(answer.as_deref().unwrap_or_default()).collect()))
            }
            Err(OpError::ConditionFailed { current: Some(found) }) if found.value.is_none() => {
                event.seen = Some(ShownState::Omitted)
            }
            Err(OpError::ConditionFailed { current }) => {
                event.seen =
                    Some(shown(current.as_deref(), current.as_ref().map_or(Hlc::ZERO, |version| version.written)));
            }
            Ok(_) | Err(_) => {
                let is_first_refusal = !pending.request.retried
                    && reply.as_ref().is_err_and(|error| error.effect() != WriteEffect::Unknown);
                event.is_void = event.call.writes.is_none() || is_first_refusal;
                return;
            }
        }
        event.call.ended = Some(now_us);
        let latest: (Value, _) = match &event.seen {
            Some(ShownState::Value { value, revision, .. }) => (*value, *revision),
            _ => (event.call.writes.flatten(), event.revision),
        };
        if let (Some(client), (Some(value), Some(revision))) = (pending.client, latest) {
            self.registers.known.insert((client, event.key), (value, revision));
        }
    }

    fn continue_client(&mut self, pending: PendingCall, may_retry: bool) {
        let Some(client) = pending.client else { return };
        let is_write = !pending.request.operation.reads();
        let retry_percent = if self.sim.plan.paxos.is_some_and(|paxos| paxos.bursts) { 20 } else { 75 };
        if may_retry && is_write && self.registers.rng.chance(retry_percent) {
            self.registers.to_retry.insert(client, pending);
        }
        let pause = self.clients.pause(&self.sim);
        self.schedule(pause, Event::Client(client));
    }

    /// Tells the clients that were waiting for a crashed node that their connections have broken.
    pub(crate) fn registers_crashed(&mut self, node: NodeId) {
        let lost: Vec<PendingCall> =
            self.registers.open.extract_if(.., |_, pending| pending.node == node).map(|(_, p)| p).collect();
        lost.into_iter().for_each(|pending| self.continue_client(pending, true));
    }
}
