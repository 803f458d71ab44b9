//! Simulated clients. Each client sends one request at a time, retries some failures, and records the results in the
//! history.

mod endings;
pub(crate) mod operators;
pub(crate) mod lists;
mod retries;

use crate::excuse::Excuse;
use crate::fault::Fault;
use crate::history::{Action, History, Observed};
use crate::mocks::data_types::exported_value;
use crate::mocks::inspectors::is_always_valid;
use crate::mocks::machine::Machine;
use crate::mutation::Mutation;
use crate::plan::{Plan, part};
use crate::rng::Rng;
use crate::sim_state::{Phase, SimState};
use crate::workloads::{Generated, Generator, Known, Workload};
use mks_logic::model::context::{Context, Span};
use mks_logic::model::id::{Epoch, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::reach::Reach;
use mks_logic::protocol::request::Request;
use std::collections::BTreeMap;

/// The deadlines that clients choose from. `None` selects the node's default.
const DEADLINES_MS: [Option<u64>; 4] = [Some(40), Some(150), Some(400), None];
/// The request deadlines in runs that test tombstone GC. The deadlines are short, because GC runs often there and must
/// wait for unfinished writes.
const DEADLINES_SHORT_MS: [Option<u64>; 4] = [Some(20), Some(40), Some(40), Some(100)];

/// A request that waits for its reply.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    /// The index of the client that sent the request, or `None` if the simulator itself sent it as a check.
    pub client: Option<usize>,
    pub request: Request,
    /// The node that received the request.
    pub node: NodeId,
    /// Identifies the process that received the request: the id changes each time the node restarts.
    pub boot_id: u128,
    /// When the client last sent the request, on the simulator's global clock.
    pub sent_us: u64,
    /// When the client last sent the request, on the receiving node's monotonic clock.
    pub sent_mono_us: u64,
    /// The positions of this request in the recorded operation history, one for each key of the request.
    pub events: Vec<usize>,
    /// Whether the node that the client contacted can recognize a retry of this request as a duplicate.
    pub coordinates: bool,
    /// The cluster's epoch (configuration number) when the client first sent the request.
    pub epoch: Epoch,
    /// Whether the request writes a plain keyspace, and all nodes had the level at which any of them can take a retry.
    pub has_fence: bool,
}

impl PendingRequest {
    /// Splits a reply into one reply per key. Pairs each reply with the index of the key's operation in the recorded
    /// history. For a range read, omits the keys that later pages will cover.
    #[must_use]
    pub fn answers(&self, reply: &Reply, sim: &SimState) -> Vec<(usize, Reply)> {
        match &self.request.operation {
            Operation::List(listing) => lists::answers(self, listing, reply, sim),
            _ => self.events.iter().copied().zip(replies(&self.request, reply)).collect(),
        }
    }
}

/// All clients of a run.
#[derive(Debug)]
pub struct Clients {
    rng: Rng,
    /// Randomly decides which writes request a sloppy quorum.
    sloppy: Rng,
    /// Decides which reads become range reads or scans.
    pages: Rng,
    /// Decides which writes are retried, and through which node.
    retries: Rng,
    /// Whether the keyspaces may have validators.
    is_validated: bool,
    /// Randomly decides which values get an expiry time, and which CRDT operations become deletes.
    endings: Rng,
    reaches: Rng,
    /// For each client, the request to retry because its outcome is unknown, if there is one.
    to_retry: Vec<Option<PendingRequest>>,
    /// The retries of plain writes that are sent later, each with that time. Their clients go on meanwhile.
    postponed: Vec<(u64, PendingRequest)>,
    /// For each client: the highest timestamp of its acknowledged writes.
    last_seen: Vec<Hlc>,
    /// For each client and key: the values and the causal context that the client last saw. The last map is for the
    /// simulator's own requests.
    known: Vec<BTreeMap<usize, Known>>,
    open: BTreeMap<Ticket, PendingRequest>,
    tickets: u64,
    serial: u64,
    /// The number of requests that clients have sent, including retries.
    pub sent: u64,
}

impl Clients {
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, part::CLIENTS);
        let to_retry = vec![None; plan.clients];
        let known = vec![BTreeMap::new(); plan.clients + 1];
        let sloppy = Rng::new(plan.seed, part::SLOPPY + 1);
        let pages = Rng::new(plan.seed, part::LISTS + (1 << 32));
        let retries = Rng::new(plan.seed, part::RETRIES);
        Self {
            rng,
            sloppy,
            pages,
            retries,
            is_validated: plan.faults.has(Fault::Validator),
            endings: Rng::new(plan.seed, part::ENDINGS + (1 << 32)),
            reaches: Rng::new(plan.seed, part::REGIONS + (1 << 32)),
            to_retry,
            postponed: Vec::new(),
            last_seen: vec![Hlc::ZERO; plan.clients],
            known,
            open: BTreeMap::new(),
            tickets: 0,
            serial: 0,
            sent: 0,
        }
    }

    /// Draws a client's pause before its next request, in microseconds.
    pub fn pause(&mut self, sim: &SimState) -> u64 {
        let plan = &sim.plan;
        if plan.rests {
            // Clients alternate between work and a pause. The pause ends at about the time when tombstone GC purges the
            // clients' deletes.
            let cycle_us = 13 * plan.epoch_us;
            let work_us = 3 * plan.epoch_us;
            let rest_us = Some(sim.now_us % cycle_us).filter(|at| *at > work_us).map_or(0, |at| cycle_us - at);
            return rest_us + self.rng.between(100, 8 * plan.think_us);
        }
        // In the workload for tombstone GC, a client sometimes pauses long enough for tombstones to be purged.
        let rests = plan.workload == Workload::Tombstones && self.rng.chance(10);
        self.rng.between(100, if rests { 12 * plan.epoch_us } else { plan.think_us })
    }

    /// Called when the simulator jumps ahead in time, so that the jump does not count as latency of pending requests.
    pub(crate) fn skip_time(&mut self, by_us: u64) {
        self.open.values_mut().for_each(|pending| pending.sent_mono_us += by_us);
    }

    /// Returns a client's next request and the node to send it to. Returns `None` if no node is running or the load has
    /// ended.
    pub fn next(&mut self, client: usize, sim: &mut SimState) -> Option<(NodeId, Ticket, Request)> {
        let alive = sim.serving();
        if sim.phase != Phase::Safety || alive.is_empty() || self.sent >= sim.plan.operations {
            return None;
        }
        self.sent += 1;
        if let Some(again) = self.take_retry(client, sim) {
            let (node, request) = (again.node, again.request.clone());
            return Some((node, self.put(again), request));
        }
        let node = self.rng.pick(&alive);
        let known = &self.known[client];
        let delete_once = sim.plan.delete_once;
        let mut generator =
            Generator { rng: &mut self.rng, keys: &sim.keys, serial: &mut self.serial, known, delete_once };
        let Generated { operation, context, observed } =
            endings::delete_instead(sim.plan.workload.generate(&mut generator), &sim.plan, &mut self.endings);
        let writes = !operation.reads();
        let hasty = sim.plan.workload == Workload::Tombstones;
        // The test of delayed hints needs deletes whose coordinator has outdated cluster metadata. So send them to node
        // 1, which receives metadata late.
        let is_late = delete_once && matches!(operation, Operation::Delete { .. }) && alive.contains(&NodeId(1));
        let node = if is_late { NodeId(1) } else { node };
        let request = Request {
            quorum: self.quorum(&sim.plan, writes),
            durability: (writes && self.rng.chance(sim.plan.weak_percent)).then_some(Durability::Os),
            deadline_ms: self.rng.pick(if hasty { &DEADLINES_SHORT_MS } else { &DEADLINES_MS }),
            request_id: writes.then(|| retries::request_id(client, self.rng.draw(), sim)),
            context: context.map(|context| context_to_send(context, &sim.plan)),
            sloppy: writes && self.sloppy.chance(sim.plan.sloppy_percent),
            connection: 1 + client as u64,
            ..Request::new(operation)
        };
        let request = Request { reach: self.reach(&sim.plan, node, request.sloppy), ..request };
        let request = self.page_of(request, sim);
        let request = endings::with_lifetime(request, sim, &mut self.endings);
        let request = self.with_fence(client, request, sim);
        let ticket = self.register(Some(client), node, (request.clone(), observed), sim);
        Some((node, ticket, request))
    }

    /// Chooses the regions of a request to `node`.
    fn reach(&mut self, plan: &Plan, node: NodeId, is_sloppy: bool) -> Reach {
        let Some(regions) = &plan.regions else { return Reach::Own };
        if self.reaches.chance(regions.all_percent) && !is_sloppy {
            Reach::All
        } else if !self.reaches.chance(regions.named_percent) {
            Reach::Own
        } else if self.reaches.chance(90) {
            Reach::Named(plan.region_of(node))
        } else {
            Reach::Named(self.reaches.pick(&regions.of_machines))
        }
    }

    /// Randomly replaces a get with a range read or scan near its key. Returns other requests unchanged.
    fn page_of(&mut self, request: Request, sim: &SimState) -> Request {
        if !sim.plan.lists || !request.operation.reads() {
            return request;
        }
        let listing = request.operation.key().and_then(|key| lists::generate(&mut self.pages, key));
        listing.map_or(request.clone(), |listing| Request { operation: Operation::List(listing), ..request })
    }

    /// Picks a request's read or write quorum. 90 % of requests use the keyspace's default and get `None`. The other
    /// requests get a quorum between the default and N.
    fn quorum(&mut self, plan: &Plan, writes: bool) -> Option<u8> {
        let (n, r, w) = plan.quorums;
        let least = if writes { w } else { r };
        let chosen = self.rng.chance(10).then(|| self.rng.between(u64::from(least), u64::from(n) + 1) as u8);
        match plan.mutation {
            Some(Mutation::ReadQuorumShort) if !writes => Some(chosen.unwrap_or(least).max(2) - 1),
            Some(Mutation::WriteQuorumShort) if writes => Some(chosen.unwrap_or(least).max(2) - 1),
            // Set no explicit quorum in runs that change the replication factor N. The quorum could become too small,
            // or larger than N.
            _ if plan.faults.has(Fault::Copies) || plan.follows_cluster() => None,
            _ if writes => chosen,
            _ => plan.full_read_quorum().or(chosen),
        }
    }

    /// Registers a request that is about to be sent, and adds it to the operation history. For each written key,
    /// `observed` has the values that the client had seen.
    pub fn register(
        &mut self,
        client: Option<usize>,
        node: NodeId,
        (request, observed): (Request, Vec<Observed>),
        sim: &mut SimState,
    ) -> Ticket {
        let at = |key: &Key| sim.keys.iter().position(|known| known == key).unwrap_or_default();
        let parts: Vec<_> = match &request.operation {
            Operation::List(listing) => lists::parts(listing, &sim.keys),
            _ => parts(&request).into_iter().map(|(key, action)| (at(key), action)).collect(),
        };
        let observed = observed.into_iter().chain(std::iter::repeat_with(Observed::new));
        let home = sim.home_of(node, request.reach);
        let begin = |((key, action), observed)| sim.history.begin(key, action, sim.now_us, observed, home);
        let events: Vec<usize> = parts.into_iter().zip(observed).map(begin).collect();
        let expiry = request.expires_ms.filter(|at| *at > 0);
        sim.history.expiries.extend(events.iter().filter_map(|event| Some((*event, expiry?))));
        let machine = &sim.machines[node.0 as usize - 1];
        let boot_id = machine.boot_id;
        let (sent_us, sent_mono_us) = sent(machine, sim.now_us);
        let coordinates = retries::coordinates(&request, machine);
        let epoch = sim.log.state.epoch;
        let has_fence = retries::has_fence(&request, sim);
        self.put(PendingRequest {
            client,
            request,
            node,
            boot_id,
            sent_us,
            sent_mono_us,
            events,
            coordinates,
            epoch,
            has_fence,
        })
    }

    /// Returns the values and the causal context that the simulator's own requests last saw for the key with index
    /// `at`.
    #[must_use]
    pub fn known(&self, at: usize) -> Known {
        self.known.last().and_then(|known| known.get(&at)).cloned().unwrap_or_default()
    }

    /// Updates what a client has seen of a key, after a read or write.
    fn observe(&mut self, client: usize, event: &crate::history::Event, reply: &Reply, kind: Workload) {
        let known = match (&event.action, reply) {
            (Action::Read(shown), Ok(Answer::Found { context: Some(context), .. })) => {
                Known { context: Some(context.clone()), observed: shown.iter().filter_map(|value| *value).collect() }
            }
            // Remember the elements that a read of a set CRDT returned, so that the client can remove them later.
            (Action::Read(shown), Ok(Answer::Viewed { .. })) => {
                Known { context: None, observed: shown.iter().filter_map(|value| *value).collect() }
            }
            (Action::Write(Some(value)), Ok(Answer::Applied { .. })) => {
                let mut known = self.known[client].get(&event.key).cloned().unwrap_or_default();
                known.observed.insert(*value);
                known
            }
            (Action::Write(value), Ok(Answer::Written { context: Some(context), .. })) if kind == Workload::Sets => {
                let observed = event.observed.iter().copied().chain(*value).collect();
                Known { context: Some(context.clone()), observed }
            }
            _ => return,
        };
        self.known[client].insert(event.key, known);
    }

    fn put(&mut self, pending: PendingRequest) -> Ticket {
        self.tickets += 1;
        self.open.insert(Ticket(self.tickets), pending);
        Ticket(self.tickets)
    }

    /// Returns a valid value that no client has written yet, for a write that the simulator itself sends as a check.
    pub fn value(&mut self) -> u64 {
        self.serial += 1;
        while self.is_validated && !is_always_valid(self.serial) {
            self.serial += 1;
        }
        self.serial
    }

    /// Records a reply in the operation history, and returns the request that it answers. Returns `None` if that
    /// request is not pending.
    pub fn replied(&mut self, ticket: Ticket, reply: &Reply, sim: &mut SimState) -> Option<PendingRequest> {
        let pending = self.open.remove(&ticket)?;
        if let Some(client) = pending.client
            && reply.is_ok()
            && self.loses_ack(&pending, sim)
        {
            self.to_retry[client] = Some(pending.clone());
            return Some(pending);
        }
        for (at, reply) in pending.answers(reply, sim) {
            record_reply(&mut sim.history, at, &reply, sim.now_us, is_durable(&pending.request, &sim.plan));
            if let (Some(client), Ok(Answer::Written { written, .. })) = (pending.client, &reply) {
                self.last_seen[client] = self.last_seen[client].max(*written);
            }
            let client = pending.client.unwrap_or(self.known.len() - 1);
            self.observe(client, &sim.history.events[at], &reply, sim.plan.workload);
        }
        self.may_retry(&pending, reply, &sim.plan);
        Some(pending)
    }

    /// Drops the pending requests of a crashed node, and returns the clients that sent them. Clients retry 80 % of the
    /// dropped writes.
    pub fn on_crash(&mut self, node: NodeId) -> Vec<usize> {
        let lost: Vec<Ticket> = self.open.iter().filter(|(_, a)| a.node == node).map(|(t, _)| *t).collect();
        let lost: Vec<PendingRequest> = lost.iter().filter_map(|ticket| self.open.remove(ticket)).collect();
        for pending in lost.iter().filter(|pending| !pending.request.operation.reads()) {
            if let Some(client) = pending.client
                && self.retries.chance(80)
            {
                self.to_retry[client] = Some(pending.clone());
            }
        }
        lost.into_iter().filter_map(|pending| pending.client).collect()
    }

    /// Whether a request still waits for its reply.
    #[must_use]
    pub fn waits(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }

    /// The number of requests that wait for a reply.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.open.len()
    }
}

/// Returns the causal context that the simulated client sends. An injected bug may corrupt it.
fn context_to_send(context: Context, plan: &Plan) -> Context {
    if plan.mutation != Some(Mutation::PlainMaximum) {
        return context;
    }
    context.spans().iter().map(|span| Span { first: 1, ..*span }).collect()
}

fn sent(machine: &Machine, now_us: u64) -> (u64, u64) {
    (now_us, machine.now(now_us).mono_us)
}

/// Whether an acknowledged write is safe from power cuts: either the write is fsynced, or the run has no power cuts.
fn is_durable(request: &Request, plan: &Plan) -> bool {
    !plan.loses_power() || request.durability != Some(Durability::Os)
}

fn record_reply(history: &mut History, at: usize, reply: &Reply, now_us: u64, durable: bool) {
    let event = &mut history.events[at];
    match reply {
        Ok(Answer::Found { versions, .. }) => {
            let seen = versions.iter().filter_map(|v| v.value.as_ref()).flat_map(|value| numbers(value));
            event.action = Action::Read(if versions.is_empty() { vec![None] } else { seen.map(Some).collect() });
            event.ended = Some(now_us);
        }
        Ok(Answer::Viewed { answer, .. }) => {
            event.action = Action::Read(numbers(answer.as_deref().unwrap_or_default()).map(Some).collect());
            event.ended = Some(now_us);
        }
        Ok(_) if !durable => _ = history.excuses.insert(at, Excuse::Unsynced),
        Ok(Answer::Written { hints: 1.., .. } | Answer::Applied { hints: 1.., .. }) => {
            history.excuses.insert(at, Excuse::Sloppy);
        }
        Ok(_) => event.ended = Some(now_us),
        Err(_) => {}
    }
}

/// Decodes a test value, which is a 64-bit number. Returns 0, which no client writes, if the value is malformed.
#[must_use]
pub fn number(value: &[u8]) -> u64 {
    value.try_into().map(u64::from_be_bytes).unwrap_or_default()
}

/// Splits a concatenation of 8-byte test values into 64-bit numbers.
pub fn numbers(value: &[u8]) -> impl Iterator<Item = u64> + '_ {
    value.chunks(8).map(number)
}

/// Decodes the operand of a CRDT operation: a counter's increment, or the element to add to a set. Returns `None` if
/// the operation removes an element.
fn added(operation: &[u8]) -> Option<u64> {
    match operation.split_first() {
        Some((b'-', rest)) if rest.len() == 8 => None,
        Some((b'+', rest)) if rest.len() == 8 => Some(number(rest)),
        _ => Some(number(operation)),
    }
}

/// Lists the keys of a request, each with the read or write that the request performs on that key.
#[must_use]
pub fn parts(request: &Request) -> Vec<(&Key, Action)> {
    match &request.operation {
        Operation::Get { key } | Operation::View { key, .. } => vec![(key, Action::Read(Vec::new()))],
        Operation::Apply { key, operation } => vec![(key, Action::Write(added(operation)))],
        Operation::Put { key, value } => vec![(key, Action::Write(Some(number(value))))],
        Operation::Delete { key } => vec![(key, Action::Write(None))],
        Operation::Batch { items } => {
            items.iter().map(|i| (&i.key, Action::Write(i.value.as_ref().map(|v| number(v))))).collect()
        }
        // These operations name no individual keys. For range reads and scans, `lists::parts` finds the keys.
        Operation::List(_) | Operation::Watch(_) | Operation::Pack(_) => Vec::new(),
        // Transactions have a history of their own.
        Operation::Transaction { .. } | Operation::Step(_) => Vec::new(),
        Operation::PutState { key, state } => vec![(key, Action::Write(Some(exported_value(state))))],
        Operation::Touch { .. } => unreachable!("touches have their own history"),
    }
}

/// Splits a reply into one reply for each key of the request.
fn replies(request: &Request, reply: &Reply) -> Vec<Reply> {
    match reply {
        Ok(Answer::Batch { replies }) => replies.clone(),
        Ok(_) => vec![reply.clone()],
        Err(error) => parts(request).iter().map(|_| Err(error.clone())).collect(),
    }
}
