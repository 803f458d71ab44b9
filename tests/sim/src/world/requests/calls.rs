//! Calls of several gets, as the server makes them for a get of many: wait for the turn, send all gets, and close.

use crate::mocks::machine::Call;
use crate::plan::MS;
use crate::world::World;
use crate::world::event::ProcessEvent;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::{CallPart, Request};
use std::ops::Range;

/// A call has a ticket that is a multiple of [`TICKETS_PER_CALL`], and its gets have the following ones.
pub(super) const TICKETS: Range<u64> = 1 << 52..1 << 53;
const TICKETS_PER_CALL: u64 = 8;

impl World {
    /// Sometimes opens a call for the key of a client's request.
    pub(super) fn may_call(&mut self, node: NodeId, beside: &Request) {
        let Some(key) = beside.operation.key().filter(|_| self.sim.plan.calls && self.rng.chance(20)) else { return };
        let ticket = Ticket(TICKETS.start + self.clients.sent * TICKETS_PER_CALL);
        let gets = self.rng.between(1, TICKETS_PER_CALL - 1);
        let get = Request { deadline_ms: beside.deadline_ms, ..Request::new(Operation::Get { key: key.clone() }) };
        self.submit_soon(node, ticket, Request { part: CallPart::Opens { requests: gets as u32 }, ..get.clone() });
        self.machine(node).calls.insert(ticket, Call { get, unanswered: gets, is_open: false });
        self.may_abandon(node, ticket);
    }

    pub(crate) fn call_opened(&mut self, node: NodeId, ticket: Ticket) {
        let call = self.machine(node).calls.get_mut(&ticket).filter(|call| !call.is_open);
        let Some(call) = call else { return self.violate("bounds", format!("{node} opens {ticket:?} unasked")) };
        call.is_open = true;
        let get = Request { part: CallPart::Continues, ..call.get.clone() };
        for number in 1..=call.unanswered {
            self.submit_soon(node, Ticket(ticket.0 + number), get.clone());
        }
    }

    /// Handles the refusal of a call, or the reply to one of its gets.
    pub(super) fn call_replied(&mut self, node: NodeId, ticket: Ticket) {
        let opening = Ticket(ticket.0 - ticket.0 % TICKETS_PER_CALL);
        let calls = &mut self.machine(node).calls;
        if ticket == opening {
            calls.remove(&opening);
        } else if let Some(call) = calls.get_mut(&opening) {
            call.unanswered -= 1;
            if call.unanswered == 0 {
                let after_us = self.rng.between(0, 2 * MS);
                self.schedule_local(node, after_us, ProcessEvent::Input(Box::new(Input::Closed(opening))));
            }
        }
    }
}
