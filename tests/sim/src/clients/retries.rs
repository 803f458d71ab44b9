//! Decides which failed writes clients send again, and to which node.

use super::{Clients, PendingRequest, sent};
use crate::mocks::machine::Machine;
use crate::plan::{MS, Plan, START_MS};
use crate::sim_state::SimState;
use mks_logic::cluster::{FENCE_LEVEL, Keyspace};
use mks_logic::coordinator::retry::{made_ms, uuid_v7};
use mks_logic::model::id::RegionId;
use mks_logic::model::limits::Limits;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

/// In runs with validators: the share of acknowledged puts whose reply is lost. Their retry may meet a new validator.
const LOST_VALIDATED_PERCENT: u64 = 20;
/// The share of the acknowledged writes with a receipt whose reply is lost.
const LOST_PERCENT: u64 = 8;
/// How far the clock of each client is ahead. `None`: the client's ids have no time.
const CLOCK_ERRORS_MS: [Option<i64>; 5] = [Some(0), Some(8_000), Some(-8_000), None, Some(1_400)];

/// The share of the plain writes whose client's clock is wrong by up to some minutes.
const WRONG_CLOCK_PERCENT: u64 = 4;
const WRONG_CLOCK_MS_MAX: u64 = 300_000;
/// The share of the retries of plain writes that are sent so late that they need not wait.
const POSTPONED_PERCENT: u64 = 70;

/// Makes a request id for `client`. Its clock is wrong only beside nodes whose clocks don't jump, so that the two
/// differ by less than the manual allows.
pub(super) fn request_id(client: usize, random: u64, sim: &SimState) -> u128 {
    let Some(error_ms) = CLOCK_ERRORS_MS[client % CLOCK_ERRORS_MS.len()] else { return random.into() };
    let error_ms = if sim.plan.has_jumping_clocks() { 0 } else { error_ms };
    uuid_v7((START_MS + sim.now_us / MS).saturating_add_signed(error_ms), random.into())
}

/// Whether `machine` coordinates `request` itself, and so recognizes an unmarked retry.
pub(super) fn coordinates(request: &Request, machine: &Machine) -> bool {
    let state = &machine.state;
    match &request.operation {
        Operation::Delete { key } if state.keyspaces.get(&key.keyspace).is_some_and(Keyspace::typed) => true,
        Operation::Put { key, .. } | Operation::Delete { key } => {
            let home = request.reach.home(state, machine.id);
            // An owner forwards writes until the cluster has admitted its process.
            let is_admitted = state.members.get(&machine.id).is_some_and(|member| member.boot_id == machine.boot_id);
            is_admitted
                && state.owners_in(key.place(state.partition_bits).partition, key.keyspace, home).has(machine.id)
        }
        // A non-owner forwards the retry to the owner that knows the request id.
        Operation::Apply { .. } | Operation::PutState { .. } => true,
        _ => false,
    }
}

/// See [`PendingRequest::has_fence`].
pub(super) fn has_fence(request: &Request, sim: &SimState) -> bool {
    let is_plain = !sim.plan.workload.is_causal() && !sim.plan.workload.is_typed() && sim.plan.paxos.is_none();
    let has_level = |machine: &Machine| machine.state.level >= FENCE_LEVEL || machine.state.ring.is_none();
    is_plain && request.request_id.is_some() && sim.machines.iter().all(has_level)
}

impl PendingRequest {
    /// Whether any node recognizes a marked retry by its receipt, or refuses it as too late.
    fn has_receipt(&self, sim: &SimState) -> bool {
        let is_recent = self.events.iter().all(|at| sim.now_us < sim.history.events[*at].began + 60_000 * MS);
        let may_be_late = self.request.request_id.and_then(made_ms).is_some();
        let workload = sim.plan.workload;
        (workload.is_typed() || workload.is_causal()) && (is_recent || may_be_late)
    }

    /// Whether the first node can take a retry without a receipt. It must still remember the attempt.
    fn is_remembered(&self, sim: &SimState) -> bool {
        let machine = sim.machine(self.node);
        // A retry after two epochs acts like a new write, and could resurrect a deleted value.
        let is_prompt = sim.log.state.epoch.0 <= self.epoch.0 + 1;
        let remembers = machine.boot_id == self.boot_id && is_prompt && remembers_all_ids(&sim.plan);
        self.coordinates && coordinates(&self.request, machine) && remembers && self.request.is_remembered()
    }
}

fn remembers_all_ids(plan: &Plan) -> bool {
    plan.limits.request_ids_max == Limits::default().request_ids_max
}

impl Clients {
    /// Gives a plain write the options of a library or of an HTTP client, or leaves it with its bare request id.
    pub(super) fn with_fence(&mut self, client: usize, mut request: Request, sim: &SimState) -> Request {
        let Some(id) = request.request_id.filter(|id| made_ms(*id).is_some() && has_fence(&request, sim)) else {
            return request;
        };
        let now_ms = START_MS + sim.now_us / MS;
        match self.retries.below(10) {
            0..5 => (request.request_id, request.last_seen) = (Some(uuid_v7(now_ms, id)), Some(self.last_seen[client])),
            5..7 => (request.retried, request.may_be_first) = (true, true),
            _ => {}
        }
        let expects_service = sim.plan.is_only_ill || sim.plan.regions.as_ref().is_some_and(|plan| plan.is_only_cut);
        if !expects_service && self.retries.chance(WRONG_CLOCK_PERCENT) {
            let error_max_ms = self.retries.pick(&[3_000, 14_000, WRONG_CLOCK_MS_MAX]);
            let made_ms = now_ms - error_max_ms + self.retries.below(2 * error_max_ms);
            request.request_id = Some(uuid_v7(made_ms, id));
        }
        request
    }

    /// Randomly decides that the first attempt with this ticket is held up, as in a frozen proxy. Returns for how long.
    /// Its client gives up on it, and retries.
    pub fn holds_up(&mut self, ticket: Ticket, sim: &SimState) -> Option<u64> {
        let pending = self.open.get(&ticket).filter(|pending| pending.has_fence)?;
        let is_first = pending.events.iter().all(|at| sim.history.events[*at].began == sim.now_us);
        let is_timed = pending.request.request_id.and_then(made_ms).is_some();
        if !is_first || !is_timed || !self.retries.chance(sim.plan.held_percent) {
            return None;
        }
        let pending = self.open.remove(&ticket)?;
        let client = pending.client?;
        self.to_retry[client] = Some(pending);
        Some(self.retries.between(MS, 6_000 * MS))
    }

    /// Takes the retry that `client` must send now, if any.
    fn due_retry(&mut self, client: usize, now_us: u64) -> Option<PendingRequest> {
        match self.to_retry[client].take() {
            Some(again) if again.has_fence && self.retries.chance(POSTPONED_PERCENT) => {
                self.postponed.push((now_us + self.retries.between(500 * MS, 3_000 * MS), again));
            }
            Some(again) => return Some(again),
            None => {}
        }
        let due = self.postponed.iter().position(|(at, again)| *at <= now_us && again.client == Some(client))?;
        Some(self.postponed.swap_remove(due).1)
    }

    /// Returns the retry that `client` sends next, if any.
    pub(super) fn take_retry(&mut self, client: usize, sim: &mut SimState) -> Option<PendingRequest> {
        let mut again = self.due_retry(client, sim.now_us)?;
        let (alive, workload) = (sim.serving(), sim.plan.workload);
        let may_stay = alive.contains(&again.node);
        let is_remembered = may_stay && !workload.is_typed() && again.is_remembered(sim);
        if again.has_receipt(sim) && (!is_remembered || again.request.retried || self.retries.chance(75)) {
            if !may_stay || self.retries.chance(60) {
                again.node = self.retries.pick(&alive);
            }
            again.request.retried = true;
        } else if again.has_fence {
            if !may_stay || self.retries.chance(60) {
                again.node = self.retries.pick(&alive);
            }
            again.request.retried = true;
            again.request.deadline_ms = None;
        } else if !is_remembered {
            return None;
        }
        let machine = sim.machine(again.node);
        again.boot_id = machine.boot_id;
        (again.sent_us, again.sent_mono_us) = sent(machine, sim.now_us);
        // A request whose attempts have different home regions binds no region alone.
        let home = sim.home_of(again.node, again.request.reach);
        for at in &again.events {
            let event = &mut sim.history.events[*at];
            event.home = if event.home == home { home } else { RegionId::NONE };
        }
        Some(again)
    }

    /// Randomly decides that a client misses the acknowledgement of a write, if its retry will be recognized.
    pub(super) fn loses_ack(&mut self, pending: &PendingRequest, sim: &SimState) -> bool {
        let is_put = matches!(pending.request.operation, Operation::Put { .. });
        let is_validated = self.is_validated && is_put && pending.coordinates && remembers_all_ids(&sim.plan);
        is_validated && self.retries.chance(LOST_VALIDATED_PERCENT)
            || !pending.request.operation.reads() && pending.has_receipt(sim) && self.retries.chance(LOST_PERCENT)
            || pending.has_fence && self.retries.chance(sim.plan.held_percent)
    }

    /// Randomly decides to retry a write after its reply. A batch is sent again only if it has failed as a whole.
    pub(super) fn may_retry(&mut self, pending: &PendingRequest, reply: &Reply, plan: &Plan) {
        let Some(client) = pending.client else { return };
        if pending.request.operation.reads() {
            return;
        }
        if pending.has_fence && matches!(reply, Err(OpError::Overtaken)) {
            return;
        }
        let is_lost = plan.full_read_quorum().is_some() && !matches!(reply, Ok(Answer::Batch { .. }));
        if (reply.is_err() || is_lost && self.retries.chance(50)) && self.retries.chance(60) {
            self.to_retry[client] = Some(pending.clone());
        }
    }
}
