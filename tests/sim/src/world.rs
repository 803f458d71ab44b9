//! The discrete-event loop, which runs events in time order. The child modules simulate what happens around the nodes.

mod event;
mod network;
mod epoch_log;
mod processes;
mod recovery;
mod jobs;
mod tombstone_gc;
mod faults;
mod linearizable;
mod backups;
mod requests;
mod scripts;
mod setup;
mod dispatch;

use crate::clients::Clients;
use crate::history::Observed;
use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::plan::{DEADLINE_MS, MS};
use crate::report::{Report, Violation};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::sim_state::coverage::Coverage;
use crate::trace::Trace;
use backups::BackupClient;
use event::{Event, ProcessEvent, ScheduledEvent};
use linearizable::{PaxosBugState, RegisterClients};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::request::Request;
use network::Network;
use requests::filters::FilteredReads;
use requests::sessions::Sessions;
use requests::watchers::Watcher;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// How often anti-entropy may run until the owners are equal. A node with very small tables refuses many repairs.
const REPAIRS_MAX: usize = 4;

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
    pub(crate) filtered_reads: FilteredReads,
    pub(crate) registers: RegisterClients,
    pub(crate) backups: BackupClient,
    pub(crate) bugs: PaxosBugState,
    /// Set while a clock is about to jump in the next Paxos round: for how long it will stay ahead.
    pub(crate) next_round_jump_us: Option<u64>,
    pub(crate) net: Network,
    pub(crate) fault_rngs: Vec<Rng>,
    pub(crate) rng: Rng,
    pub(crate) node_rng: Rng,
    pub(crate) heap: BinaryHeap<ScheduledEvent>,
    scheduled: u64,
    invariants: Vec<(Box<dyn Invariant>, Coverage)>,
    effects: Vec<Effect>,
}

impl World {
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
                    let Some(ScheduledEvent { at, event }) = self.heap.pop() else { return };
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

    /// Runs anti-entropy until all owners are equal, and checks the invariants then.
    pub(crate) fn converge(&mut self, nodes: &[NodeId]) {
        for _ in 0..REPAIRS_MAX {
            if self.sim.check_owners_are_equal(&self.sim.keys).is_err() {
                self.repair_all(nodes);
            }
        }
        if self.violation.is_none() {
            self.check(|invariant, sim| invariant.repaired(sim));
        }
    }

    /// Sends a request to a node and waits for the reply. For each written key, `observed` has the values that the
    /// client had seen.
    pub fn send_and_wait(&mut self, node: NodeId, (request, observed): (Request, Vec<Observed>)) {
        let full_quorum = if request.operation.reads() { self.sim.plan.full_read_quorum() } else { None };
        let quorum = request.quorum.or(full_quorum);
        let request = Request { quorum, ..request };
        let ticket = self.clients.register(None, node, (request.clone(), observed), &mut self.sim);
        self.step(node, Input::Client { ticket, request });
        let end = self.sim.now_us + 2 * DEADLINE_MS * MS;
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
        if self.violation.is_none() {
            self.check(|invariant, sim| invariant.ended(sim));
        }
        for (invariant, coverage) in &mut self.invariants {
            self.report.coverage.entry(invariant.name()).or_default().add(&std::mem::take(coverage));
        }
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.line(self.sim.now_us, line);
    }

    pub(crate) fn check(&mut self, hook: impl Fn(&mut dyn Invariant, &SimState) -> Verdict) {
        for i in 0..self.invariants.len() {
            let (invariant, coverage) = &mut self.invariants[i];
            let verdict = hook(invariant.as_mut(), &self.sim);
            self.sim.tally.move_to(coverage);
            if let Err(text) = verdict {
                self.violate(self.invariants[i].0.name(), text);
            }
        }
    }

    /// Counts the checks and excuses so far for `invariant`, which has run outside of its hooks.
    pub(crate) fn count_for(&mut self, invariant: &'static str) {
        self.sim.tally.move_to(self.report.coverage.entry(invariant).or_default());
    }

    pub(crate) fn violate(&mut self, invariant: &'static str, text: String) {
        self.note(|| format!("VIOLATION {invariant}: {text}"));
        self.violation.get_or_insert(Violation { invariant, text, at_us: self.sim.now_us });
    }

    pub(crate) fn schedule(&mut self, after_us: u64, event: Event) {
        self.scheduled += 1;
        self.heap.push(ScheduledEvent { at: Reverse((self.sim.now_us + after_us, self.scheduled)), event });
    }

    pub(crate) fn machine(&mut self, id: NodeId) -> &mut Machine {
        &mut self.sim.machines[id.0 as usize - 1]
    }

    pub(crate) fn schedule_local(&mut self, node: NodeId, after_us: u64, what: ProcessEvent) {
        let boot_id = self.machine(node).boot_id;
        self.schedule(after_us, Event::Local { node, boot_id, what });
    }
}
