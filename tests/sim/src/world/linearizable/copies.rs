//! Makes a second copy of a write arrive in every way that it can, at a key that forgets after a few writes.
//!
//! The first owner pauses until the next one has taken over, clients overlap their attempts, retries come after the
//! key has forgotten, and the clocks of the clients are wrong.

use super::TICKETS;
use crate::plan::{MS, PaxosPlan};
use crate::world::World;
use crate::world::event::{Event, ProcessEvent};
use mks_logic::coordinator::retry::uuid_v7;
use mks_logic::model::id::NodeId;
use mks_logic::model::trail::RETRY_WINDOW_MS;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use std::ops::Range;

/// The tickets of the first attempts for which their clients no longer wait.
pub(super) const ABANDONED: Range<u64> = TICKETS.start.midpoint(TICKETS.end)..TICKETS.end;
/// How far the clock of each client is ahead, in a run with wrong clocks. `None`: the client's ids are random.
const CLOCK_ERRORS_MS: [Option<i64>; 5] = [Some(0), Some(-5_000), Some(1_400), None, Some(3_600_000)];
/// The clients up to this one have ids with which their attempts may overlap.
const LAST_OVERLAPPING: usize = 2;

impl PaxosPlan {
    /// The request id that a client makes at the true time `now_ms`.
    pub(super) fn request_id(&self, client: Option<usize>, now_ms: u64, random: u64) -> u128 {
        let error_ms = match client {
            Some(client) if self.wrong_clocks => CLOCK_ERRORS_MS[client % CLOCK_ERRORS_MS.len()],
            _ => Some(0),
        };
        match error_ms {
            Some(error_ms) => uuid_v7(now_ms.saturating_add_signed(error_ms), random.into()),
            None => random.into(),
        }
    }
}

impl World {
    /// Pauses the node that coordinates the first key, for about as long as a take-over takes.
    pub(crate) fn pause_first_owner(&mut self, number: u64) {
        let owner = self.sim.owners(&self.sim.keys[0])[0];
        let now_us = self.sim.now_us;
        self.machine(owner).paused_until = now_us + 20 * MS + number % (700 * MS);
    }

    /// Lets the time pass for which a key remembers its writes. Retries that are due then come too late.
    pub(crate) fn outlast_trail(&mut self) {
        self.schedule(0, Event::SkipTime((RETRY_WINDOW_MS + 60_000) * MS));
    }

    /// Sometimes delays the first attempt of a write on its way to one of `nodes`. The client does not wait for it, so
    /// `request` becomes its retry.
    pub(super) fn may_overlap(&mut self, client: usize, nodes: &[NodeId], request: &mut Request) {
        let Some(paxos) = self.sim.plan.paxos.filter(|paxos| paxos.overlap_percent > 0) else { return };
        let rng = &mut self.registers.rng;
        let has_fit_id = !paxos.wrong_clocks || client % CLOCK_ERRORS_MS.len() <= LAST_OVERLAPPING;
        if has_fit_id && !request.operation.reads() && rng.chance(paxos.overlap_percent) {
            let node = rng.pick(nodes);
            // The copies of a transaction must also meet within its rounds.
            let is_close = matches!(request.operation, Operation::Transaction { .. }) && rng.chance(60);
            let after_us = rng.below(if is_close { 15 * self.sim.plan.delay_us } else { 400 * MS });
            let ticket = Ticket(ABANDONED.start + self.registers.sent);
            let first = Input::Client { ticket, request: request.clone() };
            self.schedule_local(node, after_us, ProcessEvent::Input(Box::new(first)));
            request.retried = true;
        }
    }
}
