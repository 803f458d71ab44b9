//! Routes client requests to nodes, and each reply to the client that has its ticket.

use crate::drops::is_trial;
use crate::invariants::Replied;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sessions;
use crate::watchers;
use crate::world::{Event, Local, World};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::request::Request;

impl World {
    /// Passes a request to a node immediately, or when the node's pause ends.
    pub(crate) fn submit(&mut self, node: NodeId, ticket: Ticket, request: Request) {
        if self.site.machine(node).paused_until > self.site.now_us {
            self.submit_soon(node, ticket, request);
        } else {
            self.step(node, Input::Client { ticket, request });
        }
    }

    /// Passes a request to a node after the current step, or when the node's pause ends.
    pub(crate) fn submit_soon(&mut self, node: NodeId, ticket: Ticket, request: Request) {
        let after_us = self.site.machine(node).paused_until.saturating_sub(self.site.now_us);
        self.local(node, after_us, Local::Input(Box::new(Input::Client { ticket, request })));
    }

    pub(crate) fn client(&mut self, client: usize) {
        match self.clients.next(client, &mut self.site) {
            Some((node, ticket, mut request)) => {
                let writes = !request.operation.reads();
                request.sloppy |= writes && self.site.plan.mutation == Some(Mutation::HintsCount);
                request.session = self.sessions.token(client).filter(|_| self.site.machine(node).level > 0);
                self.submit(node, ticket, request);
            }
            None => self.schedule(10 * MS, Event::Client(client)),
        }
    }

    pub(crate) fn replied(&mut self, id: NodeId, ticket: Ticket, reply: &Reply) {
        if is_trial(ticket) {
            return;
        }
        if watchers::TICKETS.contains(&ticket.0) {
            return self.polled(ticket, reply);
        }
        if sessions::TICKETS.contains(&ticket.0) {
            return self.session_read(ticket, reply);
        }
        let asked = self.clients.replied(ticket, reply, &mut self.site);
        let replied = Replied::new(id, asked.as_ref(), reply, &self.site);
        self.check(|invariant, site| invariant.replied(site, &replied));
        let Some(asked) = &asked else { return };
        let answers = asked.answers(reply, &self.site);
        self.continue_session(asked, &answers);
        let good = answers.iter().filter(|(_, reply)| reply.is_ok()).count() as u64;
        self.report.good += good;
        self.report.bad += answers.len() as u64 - good;
        if let Some(client) = asked.client {
            let pause = self.clients.pause(&self.site.plan);
            self.schedule(pause, Event::Client(client));
        }
    }
}
