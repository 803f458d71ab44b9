//! Admission control: decides when a node starts a request, and refuses those that it can't serve in time.
//!
//! A request starts only with a *grant*, which reserves its memory and its place in the window of its flow. Until then
//! it waits here, where it has done nothing and can be refused. `docs/design/overload.md` explains the rules.

mod turns;
mod demand;
mod window;

pub(crate) use demand::Demand;
pub use demand::{BYTES_PER_COST, FIRST_GETS_MAX, GETS_AT_ONCE_MAX};
pub use turns::{Turn, Turns};
pub use window::{Started, WRITE_SLACK_US, Window};

use crate::model::counter_map;
use crate::model::id::{Key, KeyspaceId};
use crate::model::limits::Limits;
use crate::model::time::MonoUs;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::{OpError, WriteEffect};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use demand::{FlowId, named_key, turn_key};
use hashbrown::HashTable;
use window::{SLACK_US, Wait};

/// Work that needs at most this much memory is small. It is admitted while large work has used up the budget.
pub const SMALL_BYTES: usize = 64 << 10;
/// The memory of a waiting request apart from its keys and values. Most of it is that of its call in the server.
const WAITING_OVERHEAD_BYTES: usize = 4 << 10;
/// The size that the reads of a new flow are expected to find.
const VALUE_BYTES_FIRST: usize = 8 << 10;
/// Each read lowers the expected size by this fraction, unless it has found more.
const VALUE_DECAY_DIVISOR: usize = 128;
/// The latencies of a flow with a full window spread up to this many times its target.
const USUAL_TARGETS_MAX: u64 = 3;
/// Even beside a very slow flow, a read that takes longer than this may be waiting for a frozen owner.
const USUAL_LATENCY_MAX_US: u64 = 250_000;

/// The most memory that all work of a node may hold, if it is to take further work of the size `bytes`.
///
/// Work that `is_admitted` on some node gets more, because a refusal would waste what was done for it.
pub(crate) const fn bytes_max(limits: &Limits, bytes: usize, is_admitted: bool) -> usize {
    limits.operations_bytes_max.saturating_mul(1 + (bytes <= SMALL_BYTES) as usize + is_admitted as usize)
}

/// Whether `bytes` more fit beside the memory that is `held`.
///
/// Work that is larger than half of the budget counts as half. It would otherwise wait for an idle node, and small
/// requests may keep a node busy for ever.
pub(crate) fn fits(limits: &Limits, held: usize, bytes: usize, is_admitted: bool) -> bool {
    held + bytes.min(limits.operations_bytes_max / 2) <= bytes_max(limits, bytes, is_admitted)
}

/// Whether a request has timed out, or an item of it.
fn has_timeout(reply: &Reply) -> bool {
    match reply {
        Ok(Answer::Batch { replies }) => replies.iter().any(has_timeout),
        reply => matches!(reply, Err(OpError::Timeout { .. })),
    }
}

/// What the running operations of a node have in fact. It can be more than their requests have reserved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) operations: usize,
    pub(crate) bytes: usize,
}

/// The keyspace in which a node has refused the most requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Overload {
    pub keyspace: KeyspaceId,
    /// The key for which most of its requests wait, if one stands out.
    pub busiest: Option<Key>,
}

/// A flow whose requests wait. With a copy, the server refuses requests without passing them to the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    flow: FlowId,
    /// The shortest wait: that of a key for which nothing waits yet.
    wait: Wait,
}

impl Backlog {
    /// Whether the node would refuse `request` at once. The node itself must judge a retry, whose earlier attempt may
    /// have written.
    #[must_use]
    pub fn refuses(&self, request: &Request, limits: &Limits) -> bool {
        !request.retried && self.wait.is_too_long(request.allowed_us(limits)) && FlowId::of(request) == self.flow
    }
}

/// A request that has not started.
#[derive(Debug)]
pub(crate) struct Pending<W> {
    pub(crate) waiter: W,
    pub(crate) deadline: MonoUs,
    pub(crate) request: Request,
}

/// What becomes of a waiting request.
#[derive(Debug)]
pub(crate) enum Verdict<W> {
    Start(Pending<W>),
    Refuse(Pending<W>),
}

/// Who waits for the reply to a request.
pub(crate) trait Recipient: Copy + Ord {
    /// A number that few others have.
    fn number(self) -> u64;
}

fn hash_of(waiter: impl Recipient) -> u64 {
    counter_map::hash(waiter.number())
}

/// Who waits for a request, with a number that rises with each request. A peer may send one request twice.
type RequestKey<W> = (W, u64);

#[derive(Debug)]
struct Grant<W> {
    waiter: W,
    flow: FlowId,
    finds_value: bool,
    bytes: usize,
    later_operations: usize,
    /// `None` for a request that counts in a window through its call, or on the node that has forwarded it.
    started: Option<Started>,
}

#[derive(Debug)]
struct Waiting<W> {
    pending: Pending<W>,
    demand: Demand,
    cost: u64,
    key: u64,
    turn: Turn,
    start_by: MonoUs,
}

/// The first waiting request of a flow whose window is open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<W> {
    /// The cost that its keyspace has started, and its key.
    rank: (u64, u64, W),
    is_small: bool,
    writes: bool,
    has_room: bool,
    may_start: bool,
}

#[derive(Debug)]
struct Flow<W> {
    window: Window,
    /// The size of the largest stored value that recent requests for one key have found.
    value_bytes: usize,
    turns: Turns<u64>,
    queue: BTreeSet<(Turn, u64, W)>,
    waiting_bytes: usize,
    waiting_operations: usize,
    refused: u64,
}

impl<W> Flow<W> {
    /// Whether the window lets a request start. The flow may run the cost `share` unless it is in a slow start.
    fn is_open(&self, demand: &Demand, share: u64) -> bool {
        let value_cost = 1 + (self.value_bytes / BYTES_PER_COST) as u64;
        self.window.is_open(share) && (!demand.finds_value || self.window.allows_estimate(value_cost))
    }
}

/// The grants and the waiting requests of one node.
#[derive(Debug)]
pub(crate) struct Admission<W> {
    flows: BTreeMap<FlowId, Flow<W>>,
    requests: u64,
    grants: HashTable<Grant<W>>,
    reserved_bytes: usize,
    /// The operations that open calls may take.
    later_operations: usize,
    /// The size of the answers that the server has not written to its clients yet.
    pub(crate) unwritten_bytes: usize,
    waiting: BTreeMap<RequestKey<W>, Box<Waiting<W>>>,
    waiting_bytes: usize,
    waiting_operations: usize,
    expiries: BTreeSet<(MonoUs, RequestKey<W>)>,
    /// The flows that have waiting requests.
    backlogged: BTreeSet<FlowId>,
    /// The cost that each keyspace with waiting requests has started, on the scale of `virtual_cost`.
    served: BTreeMap<KeyspaceId, u64>,
    /// The highest served cost with which a request has started. Idle time earns a keyspace no credit.
    virtual_cost: u64,
}

impl<W> Default for Admission<W> {
    fn default() -> Self {
        Self {
            flows: BTreeMap::new(),
            requests: 0,
            grants: HashTable::new(),
            reserved_bytes: 0,
            later_operations: 0,
            unwritten_bytes: 0,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            waiting_operations: 0,
            expiries: BTreeSet::new(),
            backlogged: BTreeSet::new(),
            served: BTreeMap::new(),
            virtual_cost: 0,
        }
    }
}

impl<W: Recipient> Admission<W> {
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) const fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    pub(crate) fn has_grant(&self, waiter: W) -> bool {
        self.grant_of(waiter).is_some()
    }

    fn grant_of(&self, waiter: W) -> Option<&Grant<W>> {
        self.grants.find(hash_of(waiter), |grant| grant.waiter == waiter)
    }

    /// Gives a client's request its grant at once, unless it or an earlier one must wait.
    pub(crate) fn try_start(&mut self, now: MonoUs, client: (W, MonoUs), demand: &Demand, usage: Usage<'_>) -> bool {
        let flow = self.flow(demand.flow, usage.limits);
        flow.window.advance(now);
        let (is_open, bytes) = (flow.is_open(demand, 0), demand.bytes(flow.value_bytes));
        let starts = is_open
            && self.waiting.is_empty()
            && self.has_room(demand, bytes, usage, false)
            && !self.awaits_readers(demand, bytes, usage);
        if starts {
            self.grant(client.0, demand, Some((now, client.1)));
        }
        starts
    }

    /// Gives a grant, if there is room, to a request that was forwarded, or belongs to an open call. It never waits: it
    /// has waited before, and two nodes could each hold the memory that the other's requests wait for.
    pub(crate) fn try_continue(&mut self, waiter: W, demand: &Demand, usage: Usage<'_>) -> bool {
        let bytes = demand.bytes(self.flow(demand.flow, usage.limits).value_bytes);
        let starts = self.has_room(demand, bytes, usage, true);
        if starts {
            self.grant(waiter, demand, None);
        }
        starts
    }

    /// Lets a request wait, for half its time at most. Returns it if its turn would probably come too late.
    pub(crate) fn enqueue(&mut self, now: MonoUs, pending: Pending<W>, demand: Demand) -> Option<Pending<W>> {
        let Some(flow) = self.flows.get_mut(&demand.flow) else { return Some(pending) };
        let (key, left_us) = (turn_key(&pending.request.operation), pending.deadline.saturating_sub(now));
        if flow.window.wait_behind(now, flow.turns.cost_before(&key)).is_some_and(|wait| wait.is_too_long(left_us)) {
            flow.refused += 1;
            return Some(pending);
        }
        self.requests += 1;
        let (id, cost) = ((pending.waiter, self.requests), demand.cost(flow.value_bytes));
        let start_by = now + flow.window.spare_us(left_us) / 2;
        let turn = flow.turns.enter(key, cost);
        flow.queue.insert((turn, id.1, id.0));
        flow.waiting_bytes += demand.own_bytes + WAITING_OVERHEAD_BYTES;
        self.waiting_bytes += demand.own_bytes + WAITING_OVERHEAD_BYTES;
        flow.waiting_operations += demand.operations;
        self.waiting_operations += demand.operations;
        self.backlogged.insert(demand.flow);
        self.served.entry(demand.flow.keyspace).or_insert(self.virtual_cost);
        self.expiries.insert((start_by, id));
        self.waiting.insert(id, Box::new(Waiting { pending, demand, cost, key, turn, start_by }));
        None
    }

    /// The next waiting request that starts, or is refused. Call this after each step until it returns `None`.
    pub(crate) fn next(&mut self, now: MonoUs, usage: Usage<'_>) -> Option<Verdict<W>> {
        let (start_by, oldest) = *self.expiries.first()?;
        // A request that arrives without time to wait still gets its one chance below.
        if start_by < now {
            return self.refuse(oldest);
        }
        if let Some(id) = self.next_to_start(now, usage) {
            let Waiting { pending, demand, cost, .. } = *self.remove(id, true)?;
            if let Some(served) = self.served.get_mut(&demand.flow.keyspace) {
                self.virtual_cost = self.virtual_cost.max(*served);
                *served += cost;
            }
            self.grant(pending.waiter, &demand, Some((now, pending.deadline)));
            return Some(Verdict::Start(pending));
        }
        if start_by == now {
            return self.refuse(oldest);
        }
        let lacks_operations = self.waiting_operations > usage.limits.operations_max;
        if !lacks_operations && self.waiting_bytes <= usage.limits.operations_bytes_max || self.waiting.len() == 1 {
            return None;
        }
        // The flow that takes the most of what the queue lacks loses the request that would start last.
        let taken = |flow: &&Flow<W>| if lacks_operations { flow.waiting_operations } else { flow.waiting_bytes };
        let flows = self.backlogged.iter().filter_map(|id| self.flows.get(id));
        let (_, number, waiter) = *flows.max_by_key(taken)?.queue.last()?;
        self.refuse((waiter, number))
    }

    /// While requests wait, the latency that their windows alone can explain. Zero otherwise.
    pub(crate) fn usual_latency_max_us(&self) -> u64 {
        let targets = self.backlogged.iter().filter_map(|id| self.flows.get(id)).map(|flow| flow.window.target_us());
        USUAL_LATENCY_MAX_US.min(USUAL_TARGETS_MAX * targets.max().unwrap_or(0))
    }

    pub(crate) fn backlogs(&self, now: MonoUs) -> impl Iterator<Item = Backlog> {
        self.backlogged.iter().filter_map(move |id| {
            let flow = self.flows.get(id)?;
            Some(Backlog { flow: *id, wait: flow.window.wait_behind(now, flow.turns.cost_before_key_with(0))? })
        })
    }

    /// Counts the requests that the server has refused because of `backlog`.
    pub(crate) fn note_refused(&mut self, backlog: &Backlog, requests: u64) {
        self.flows.entry(backlog.flow).and_modify(|flow| flow.refused += requests);
    }

    /// When [`Self::next`] may have a verdict although nothing else has happened.
    pub(crate) fn next_wake(&self) -> Option<MonoUs> {
        let (start_by, _) = self.expiries.first()?;
        let windows = self.backlogged.iter().filter_map(|id| self.flows.get(id)).map(|flow| flow.window.next_wake());
        windows.chain([*start_by]).min()
    }

    /// Removes the waiting request of `waiter`, if there is one.
    pub(crate) fn withdraw(&mut self, waiter: W) -> Option<Pending<W>> {
        let (id, _) = self.waiting.range((waiter, 0)..=(waiter, u64::MAX)).next()?;
        self.remove(*id, false).map(|waiting| waiting.pending)
    }

    /// Notes that the request of `waiter` has found a value of this size. The next ones of its flow reserve as much.
    pub(crate) fn note_found(&mut self, waiter: W, bytes: usize) {
        if let Some(id) = self.grant_of(waiter).filter(|grant| grant.finds_value).map(|grant| grant.flow) {
            self.flows.entry(id).and_modify(|flow| flow.value_bytes = flow.value_bytes.max(bytes));
        }
    }

    /// Ends the grant of the request that gets `reply`, if it has one. Returns whether it is refused despite its grant.
    pub(crate) fn release(&mut self, now: MonoUs, waiter: W, reply: &Reply) -> bool {
        let Some((Grant { flow: FlowId { class, .. }, finds_value, started, .. }, flow)) = self.end_grant(waiter)
        else {
            return false;
        };
        match started {
            Some(started) if now >= started.deadline() && has_timeout(reply) => {
                flow.window.miss(now, started, class.writes());
            }
            Some(started) => {
                let was_served = reply.as_ref().err().is_none_or(|error| error.effect() == WriteEffect::Rejected);
                flow.window.end(now, started, was_served);
            }
            None => {}
        }
        if let (true, Ok(answer)) = (finds_value, reply) {
            flow.value_bytes = answer.read_bytes().max(flow.value_bytes - flow.value_bytes / VALUE_DECAY_DIVISOR);
        }
        let is_refused = matches!(reply, Err(OpError::Busy { .. }));
        flow.refused += u64::from(is_refused);
        is_refused
    }

    /// Ends the grant of an open call.
    pub(crate) fn close(&mut self, now: MonoUs, waiter: W) {
        if let Some((Grant { started: Some(started), .. }, flow)) = self.end_grant(waiter) {
            flow.window.end(now, started, true);
        }
    }

    /// Frees what a grant has reserved, apart from its place in the window.
    fn end_grant(&mut self, waiter: W) -> Option<(Grant<W>, &mut Flow<W>)> {
        let (grant, _) = self.grants.find_entry(hash_of(waiter), |grant| grant.waiter == waiter).ok()?.remove();
        self.reserved_bytes -= grant.bytes;
        self.later_operations -= grant.later_operations;
        self.flows.get_mut(&grant.flow).map(|flow| (grant, flow))
    }

    /// Forgets the flows of keyspaces that no longer exist, unless requests are running or waiting.
    pub(crate) fn forget_dropped(&mut self, exists: impl Fn(&KeyspaceId) -> bool) {
        let is_used = |id: &FlowId| self.backlogged.contains(id) || self.grants.iter().any(|grant| grant.flow == *id);
        self.flows.retain(|id, _| exists(&id.keyspace) || is_used(id));
    }

    /// Where the most requests were refused since the last call.
    pub(crate) fn take_overload(&mut self) -> Option<Overload> {
        let refusals = self.flows.iter_mut().map(|(id, flow)| (core::mem::take(&mut flow.refused), *id));
        let (_, id) = refusals.max().filter(|(refused, _)| *refused > 0)?;
        let busiest = self.flows.get(&id)?.turns.busiest().and_then(|key| {
            let waiting = self.waiting.values().find(|waiting| waiting.demand.flow == id && waiting.key == *key)?;
            named_key(&waiting.pending.request.operation)
        });
        Some(Overload { keyspace: id.keyspace, busiest })
    }

    fn flow(&mut self, id: FlowId, limits: &Limits) -> &mut Flow<W> {
        self.flows.entry(id).or_insert_with(|| Flow {
            window: Window::new(limits.window_min, if id.class.writes() { WRITE_SLACK_US } else { SLACK_US }),
            value_bytes: if id.class.finds_value() { VALUE_BYTES_FIRST } else { 0 },
            turns: Turns::default(),
            queue: BTreeSet::new(),
            waiting_bytes: 0,
            waiting_operations: 0,
            refused: 0,
        })
    }

    /// Whether the node has the memory and the operations for a request, if its unwritten answers don't count.
    fn has_room(&self, demand: &Demand, bytes: usize, usage: Usage<'_>, is_admitted: bool) -> bool {
        let has_operations =
            usage.operations == 0 || usage.operations + demand.operations <= usage.limits.operations_max;
        // The requests of open calls don't wait, so they must find their operations free.
        let may_open = demand.later_operations == 0 || self.later_operations <= usage.limits.operations_max / 2;
        has_operations && may_open && fits(usage.limits, self.reserved_bytes.max(usage.bytes), bytes, is_admitted)
    }

    /// Whether a new request must wait until clients have read their answers. A write never does.
    ///
    /// A read needs its memory twice, so that slow downloads of large values leave room for smaller reads.
    fn awaits_readers(&self, demand: &Demand, bytes: usize, usage: Usage<'_>) -> bool {
        let held = self.reserved_bytes.max(usage.bytes) + self.unwritten_bytes + self.unwritten_bytes.min(bytes);
        self.unwritten_bytes > 0 && !demand.flow.class.writes() && !fits(usage.limits, held, bytes, false)
    }

    /// `timing` is the current time and the deadline of a request that counts in its window.
    fn grant(&mut self, waiter: W, demand: &Demand, timing: Option<(MonoUs, MonoUs)>) {
        let Some(flow) = self.flows.get_mut(&demand.flow) else { return };
        let (bytes, cost) = (demand.bytes(flow.value_bytes), demand.cost(flow.value_bytes));
        let started = timing.map(|(now, deadline)| flow.window.start(now, cost, deadline));
        self.reserved_bytes += bytes;
        self.later_operations += demand.later_operations;
        let Demand { flow, finds_value, later_operations, .. } = *demand;
        let grant = Grant { waiter, flow, finds_value, bytes, later_operations, started };
        self.grants.insert_unique(hash_of(waiter), grant, |grant| hash_of(grant.waiter));
    }

    /// Among the requests whose windows are open, the one whose keyspace has been served least. If there is no room for
    /// it, only small ones may pass it, so that it gets the memory that becomes free. Writes may also pass a read that
    /// waits only for slow clients.
    fn next_to_start(&mut self, now: MonoUs, usage: Usage<'_>) -> Option<RequestKey<W>> {
        let mut largest_limit = 0;
        for id in &self.backlogged {
            let window = &mut self.flows.get_mut(id)?.window;
            window.advance(now);
            largest_limit = largest_limit.max(window.limit().unwrap_or(0));
        }
        // The queues of a busy flow delay the others too. Their windows must not shrink to nothing beside it.
        let share = largest_limit / 2;
        let candidates = self.backlogged.iter().filter_map(|id| {
            let flow = self.flows.get(id)?;
            let (_, number, waiter) = *flow.queue.first()?;
            let demand = Some(&self.waiting.get(&(waiter, number))?.demand).filter(|one| flow.is_open(one, share))?;
            let rank = (*self.served.get(&id.keyspace)?, number, waiter);
            let bytes = demand.bytes(flow.value_bytes);
            let has_room = self.has_room(demand, bytes, usage, false);
            let may_start = has_room && !self.awaits_readers(demand, bytes, usage);
            let is_small = bytes <= SMALL_BYTES && demand.operations <= 2;
            Some(Candidate { rank, is_small, writes: id.class.writes(), has_room, may_start })
        });
        let next = candidates.clone().min().and_then(|first| match first.may_start {
            true => Some(first),
            false => candidates.filter(|one| one.may_start && (one.is_small || one.writes && first.has_room)).min(),
        });
        if next.is_none() {
            for id in &self.backlogged {
                self.flows.get_mut(id)?.window.note_waiting();
            }
        }
        next.map(|Candidate { rank: (_, number, waiter), .. }| (waiter, number))
    }

    fn refuse(&mut self, id: RequestKey<W>) -> Option<Verdict<W>> {
        let Waiting { pending, demand, .. } = *self.remove(id, false)?;
        self.flows.get_mut(&demand.flow)?.refused += 1;
        Some(Verdict::Refuse(pending))
    }

    fn remove(&mut self, id: RequestKey<W>, starts: bool) -> Option<Box<Waiting<W>>> {
        let waiting = self.waiting.remove(&id)?;
        let Waiting { demand, cost, key, turn, start_by, .. } = &*waiting;
        let flow = self.flows.get_mut(&demand.flow)?;
        if starts {
            flow.turns.serve(key, *cost, *turn);
        } else {
            flow.turns.withdraw(key, *cost);
        }
        flow.queue.remove(&(*turn, id.1, id.0));
        flow.waiting_bytes -= demand.own_bytes + WAITING_OVERHEAD_BYTES;
        self.waiting_bytes -= demand.own_bytes + WAITING_OVERHEAD_BYTES;
        flow.waiting_operations -= demand.operations;
        self.waiting_operations -= demand.operations;
        self.expiries.remove(&(*start_by, id));
        if flow.queue.is_empty() {
            self.backlogged.remove(&demand.flow);
            if !self.backlogged.iter().any(|flow| flow.keyspace == demand.flow.keyspace) {
                self.served.remove(&demand.flow.keyspace);
            }
        }
        Some(waiting)
    }
}
