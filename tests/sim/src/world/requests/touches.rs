//! Touches keys under last-write-wins, while the clients of the workload put and delete them.

use crate::history::{TOUCHED_MS, Touch};
use crate::plan::part;
use crate::rng::Rng;
use crate::world::World;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use std::ops::Range;

/// The tickets that touches use.
pub(super) const TICKETS: Range<u64> = 1 << 50..1 << 51;

impl World {
    /// Sometimes sends a touch together with a client's request. Half of them compete for the key of that request.
    pub(super) fn may_touch(&mut self, beside: &Request) {
        let sim = &mut self.sim;
        let mut rng = Rng::new(sim.plan.seed, part::TOUCHES + (self.clients.sent << 32));
        if !sim.plan.touches || rng.chance(50) {
            return;
        }
        let key = match sim.keys.iter().position(|key| Some(key) == beside.operation.key()) {
            Some(contested) if rng.chance(50) => contested,
            _ => rng.below(sim.keys.len() as u64) as usize,
        };
        let number = sim.history.touches.len() as u64;
        let touch = Request::new(Operation::Touch { key: sim.keys[key].clone() });
        let request = Request { expires_ms: Some(TOUCHED_MS + number), deadline_ms: beside.deadline_ms, ..touch };
        let node = rng.pick(&sim.serving());
        let home = sim.home_of(node, request.reach);
        sim.history.touches.push(Touch { key, began: sim.now_us, home, acked: None });
        self.submit_soon(node, Ticket(TICKETS.start + number), request);
    }

    pub(super) fn touch_replied(&mut self, ticket: Ticket, reply: &Reply) {
        if let Ok(Answer::Written { written, .. }) = reply {
            self.sim.history.touches[(ticket.0 - TICKETS.start) as usize].acked = Some((self.sim.now_us, *written));
        }
    }
}
