//! Routes the requests of simulated clients to nodes, and each reply back to the client that waits for it.

mod calls;
mod lists;
mod touches;
pub(super) mod filters;
pub(super) mod sessions;
pub(super) mod watchers;

use super::event::{Event, ProcessEvent};
use super::{World, backups, linearizable};
use crate::clients::operators::is_temp_write;
use crate::invariants::Replied;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::Phase;
use mks_logic::coordinator::retry::plausible_made_ms;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use std::ops::Range;

/// The tickets of the first attempts that were held up. Nobody waits for their replies.
const HELD_TICKETS: Range<u64> = 1 << 49..1 << 50;

impl World {
    /// Passes a request to a node immediately. If the node is suspended, the request waits until the node resumes.
    pub(crate) fn submit(&mut self, node: NodeId, ticket: Ticket, request: Request) {
        if self.sim.machine(node).paused_until > self.sim.now_us {
            self.submit_soon(node, ticket, request);
        } else {
            self.step(node, Input::Client { ticket, request });
        }
    }

    /// Queues a request for a node as a separate simulator event. If the node is suspended, the request waits until the
    /// node resumes.
    pub(crate) fn submit_soon(&mut self, node: NodeId, ticket: Ticket, request: Request) {
        let after_us = self.sim.machine(node).paused_until.saturating_sub(self.sim.now_us);
        self.schedule_local(node, after_us, ProcessEvent::Input(Box::new(Input::Client { ticket, request })));
    }

    pub(crate) fn client(&mut self, client: usize) {
        match self.clients.next(client, &mut self.sim) {
            Some((node, ticket, mut request)) => {
                let writes = !request.operation.reads();
                request.sloppy |= writes && self.sim.plan.mutation == Some(Mutation::HintsCount);
                request.session = self.sessions.token(client);
                request.reach = self.mutated_reach(node, request.reach, !writes);
                self.may_touch(&request);
                self.may_filter(&request);
                self.may_call(node, &request);
                let request = self.mutated_write(request);
                if let Some(held_us) = self.clients.holds_up(ticket, &self.sim) {
                    self.schedule(held_us, Event::Held(node, Ticket(HELD_TICKETS.start + ticket.0), Box::new(request)));
                    self.schedule(10 * MS, Event::Client(client));
                } else {
                    self.submit(node, ticket, request);
                    self.may_abandon(node, ticket);
                }
            }
            None => self.schedule(10 * MS, Event::Client(client)),
        }
    }

    /// Lets some callers leave soon after they have sent their request. The reply then is what they assume.
    fn may_abandon(&mut self, node: NodeId, ticket: Ticket) {
        let percent = self.sim.plan.abandoned_percent;
        if percent > 0 && self.sim.phase == Phase::Safety && self.rng.chance(percent) {
            let after_us = self.rng.between(0, 2 * MS);
            self.schedule_local(node, after_us, ProcessEvent::Input(Box::new(Input::Abandoned(vec![ticket]))));
        }
    }

    /// Passes a first attempt that was held up to its node.
    pub(crate) fn release_held(&mut self, node: NodeId, ticket: Ticket, mut request: Request) {
        // No connection lasts through the days that the simulator skips.
        let now_ms = self.sim.plan.start_ms + self.sim.now_us / MS;
        if request.request_id.is_some_and(|id| plausible_made_ms(id, now_ms).is_none()) {
            return;
        }
        if self.sim.plan.mutation == Some(Mutation::LateAttemptPrompt) {
            request.request_id = None;
        }
        self.submit(node, ticket, request);
    }

    /// Injects the bugs that a node could have in handling a client's write.
    fn mutated_write(&self, mut request: Request) -> Request {
        match (self.sim.plan.mutation, &mut request.operation) {
            (Some(Mutation::RetryAsNewWrite), _) if request.retried => request.request_id = None,
            (Some(Mutation::BatchReversed), Operation::Batch { items }) => items.reverse(),
            _ => {}
        }
        request
    }

    pub(crate) fn replied(&mut self, id: NodeId, ticket: Ticket, reply: &Reply) {
        if is_temp_write(ticket) || HELD_TICKETS.contains(&ticket.0) {
            return;
        }
        if linearizable::TICKETS.contains(&ticket.0) {
            return self.register_replied(id, ticket, reply);
        }
        if calls::TICKETS.contains(&ticket.0) {
            return self.call_replied(id, ticket);
        }
        if touches::TICKETS.contains(&ticket.0) {
            return self.touch_replied(ticket, reply);
        }
        if filters::TICKETS.contains(&ticket.0) {
            return self.filter_replied(ticket, reply);
        }
        if backups::TICKETS.contains(&ticket.0) {
            return self.backup_replied(ticket, reply);
        }
        if watchers::TICKETS.contains(&ticket.0) {
            return self.polled(ticket, reply);
        }
        if sessions::TICKETS.contains(&ticket.0) {
            return self.session_read(ticket, reply);
        }
        let pending = self.clients.replied(ticket, reply, &mut self.sim);
        let replied = Replied::new(id, pending.as_ref(), reply, &self.sim);
        self.check(|invariant, sim| invariant.replied(sim, &replied));
        let Some(pending) = &pending else { return };
        self.count_verdicts(id, &pending.request, reply);
        let answers = pending.answers(reply, &self.sim);
        self.continue_session(pending, &answers);
        let good = answers.iter().filter(|(_, reply)| reply.is_ok()).count() as u64;
        self.report.good += good;
        self.report.bad += answers.len() as u64 - good;
        if let Some(client) = pending.client {
            let pause = self.clients.pause(&self.sim);
            self.schedule(pause, Event::Client(client));
        }
    }
}
