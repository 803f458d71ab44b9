//! Handles one event: passes inputs to nodes, and executes their effects.

use super::World;
use super::event::{Event, Frame, ProcessEvent};
use crate::fault::Fault;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::Phase;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::{MissedQuorum, OpError};
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::Job;
use mks_logic::protocol::message::Message;
use mks_logic::protocol::write::{Write, WriteOrigin};
use std::panic::{AssertUnwindSafe, catch_unwind};

impl World {
    pub(super) fn handle(&mut self, event: Event) {
        if let Some(until) =
            event.target().map(|id| self.machine(id).paused_until).filter(|until| *until > self.sim.now_us)
        {
            self.schedule(until - self.sim.now_us, event);
            return;
        }
        match event {
            Event::Arrive { from, to, connection, boot_id, header, frame } => {
                self.arrive(from, to, connection, boot_id, header, frame);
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
                        ProcessEvent::Commit => self.commit(node),
                        ProcessEvent::Sync(written) => self.sync(node, written),
                        ProcessEvent::Read(job) => self.read(node, *job, 0),
                        ProcessEvent::List(job) => self.list(node, *job, 0),
                        ProcessEvent::Move(job) => self.moves(node, job),
                        ProcessEvent::Die => {
                            let lasts = self.rng.between(5 * MS, 100 * MS);
                            self.crash(node, self.sim.plan.loses_power(), lasts);
                        }
                        ProcessEvent::Input(input) => self.step(node, *input),
                    }
                }
            }
            Event::Deliver { node, upto } => self.deliver(node, upto),
            Event::Propose(entry) => self.append(*entry),
            Event::Lead => self.propose_due(),
            Event::Idle => self.send_heartbeats(),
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
            Event::Held(node, ticket, request) if self.sim.phase == Phase::Safety => {
                self.release_held(node, ticket, *request)
            }
            Event::Cut(..) | Event::Backup | Event::Held(..) => {}
            Event::FaultEnd(end) => self.end_fault(end),
        }
    }

    /// Passes one input to a node, checks the invariants, and carries out the node's outputs, such as sends and disk
    /// writes.
    pub(crate) fn step(&mut self, id: NodeId, mut input: Input) {
        let now_us = self.sim.now_us;
        self.skip_validator(id, &mut input);
        if self.sim.machine(id).node.is_some() {
            self.check(|invariant, sim| invariant.before_step(sim, id, &input));
        }
        let machine = &mut self.sim.machines[id.0 as usize - 1];
        if let Input::Done(done) = &input {
            machine.cancelled.remove(&done.job);
        } else if let Input::Closed(ticket) = &input {
            machine.calls.remove(ticket);
            if self.sim.plan.mutation == Some(Mutation::CallLeftOpen) {
                return;
            }
        }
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
                if let Message::Write { write: Write { origin, .. }, .. } = &mut message {
                    match (mutation, *origin) {
                        (Some(Mutation::WriteAsRepair), WriteOrigin::Client | WriteOrigin::Ordered) => {
                            *origin = WriteOrigin::Repair
                        }
                        (Some(Mutation::OrderForgotten), WriteOrigin::Ordered) => *origin = WriteOrigin::Client,
                        _ => {}
                    }
                }
                self.may_lose_proposal(id, to, &message);
                self.answer_for_absent_owners(id, &message);
                self.may_jump_in_round(id, &message);
                self.send(id, to, Frame::Message(Box::new(message)));
            }
            Effect::Datagram { to, data } => self.datagram(id, to, &data),
            Effect::Disk(job) => {
                if let Job::Write(write) = &job {
                    self.sim.history.note_if_ahead(&write.write.key, &write.write.version);
                }
                self.submit_job(id, job);
            }
            Effect::Opened(ticket) => self.call_opened(id, ticket),
            Effect::Cancel(_) if mutation == Some(Mutation::CancelIgnored) => {}
            Effect::Cancel(job) => drop(self.machine(id).cancelled.insert(job)),
            Effect::Propose { .. } if self.sim.log.is_of_old_log(self.sim.machine(id).applied) => {}
            Effect::Propose { entry } => self.propose_lossy(entry),
            Effect::Reply { ticket, mut reply } => {
                let is_unknown = matches!(reply, Err(OpError::Timeout { missed: MissedQuorum::Unknown, .. }));
                if is_unknown && mutation == Some(Mutation::LostForwardDenied) {
                    reply = Err(OpError::NoOwner);
                }
                self.replied(id, ticket, &reply);
                if mutation == Some(Mutation::ReplyTwice) {
                    self.replied(id, ticket, &reply);
                }
            }
        }
    }
}
