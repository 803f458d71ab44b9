//! Simulates the clock readings that nodes attach to their messages, and wall clocks that are hours or days ahead until
//! they are corrected.
//!
//! One, most or all nodes can be ahead. In production this happens if hardware clocks show local time and NTP starts
//! after the database.

use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::Phase;
use crate::world::World;
use crate::world::event::{Event, FaultEnd};
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Clocks;
use mks_logic::protocol::message::{Message, PaxosAsk};

const HOUR_MS: u64 = 3_600_000;
/// How far ahead a faulty wall clock can be. The values lie on both sides of one day, because nodes ignore a peer's
/// clock that is more than a day ahead.
const AHEAD_MS: [u64; 4] = [HOUR_MS, 2 * HOUR_MS, 14 * HOUR_MS, 400 * 24 * HOUR_MS];

impl World {
    /// Returns a message's clock readings as its receiver `by` sees them. They are unchanged, except that the injected
    /// bug [`Mutation::AnyClock`] hides clock skew by substituting the receiver's own wall clock.
    pub(crate) fn received_clocks(&self, by: NodeId, clocks: Clocks) -> Clocks {
        let own = self.sim.machine(by).now(self.sim.now_us).wall_ms;
        let blind = self.sim.plan.mutation == Some(Mutation::AnyClock);
        Clocks { wall_ms: if blind { own } else { clocks.wall_ms }, ..clocks }
    }

    /// Sets the wall clocks of one or more machines ahead. The machines have consecutive ids, beginning at `first`.
    /// After about `lasts` microseconds, the simulator corrects the clocks. With a chance of 50 %, it also restarts all
    /// nodes at that time.
    pub(crate) fn set_ahead(&mut self, first: NodeId, lasts: u64, number: u64) {
        let machines = self.sim.plan.machines();
        let count = [1, 1, machines / 2 + 1, machines][number as usize % 4];
        let by_ms = AHEAD_MS[(number >> 8) as usize % AHEAD_MS.len()];
        for i in 0..count {
            let machine = self.machine(NodeId(1 + (first.0 - 1 + i) % machines));
            machine.ahead_ms = by_ms;
            machine.was_ahead = true;
        }
        self.sim.many_ahead |= self.sim.machines.iter().filter(|machine| machine.was_ahead).count() > 1;
        if number >> 16 & 1 == 1 {
            self.schedule(lasts, Event::FaultEnd(FaultEnd::RestartAll));
        }
        for id in (1..=machines).map(NodeId) {
            let after = lasts + (number >> 24).rotate_left(id.0 as u32 * 7) % (50 * MS);
            self.schedule(after, Event::FaultEnd(FaultEnd::ClockAhead(id)));
        }
    }

    /// Sets the clock of node 1 ahead, if that is due and the node has just begun a Paxos round with `message`.
    pub(crate) fn may_jump_in_round(&mut self, id: NodeId, message: &Message) {
        let is_prepare = matches!(message, Message::Paxos { ask: PaxosAsk::Prepare { .. }, .. });
        let is_due = is_prepare && id == NodeId(1) && self.sim.phase == Phase::Safety;
        if is_due && let Some(lasts) = self.next_round_jump_us.take() {
            self.note(|| format!("FAULT the clock of {id} jumps"));
            self.machine(id).ahead_ms = HOUR_MS;
            self.schedule(lasts, Event::FaultEnd(FaultEnd::ClockAhead(id)));
        }
    }

    /// Crashes all processes, which restart in random order.
    pub(crate) fn restart_all(&mut self, lasts: u64) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        for id in (1..=self.sim.plan.machines()).map(NodeId) {
            let lasts = self.rng.between(lasts / 4, lasts + MS);
            self.crash(id, self.sim.plan.loses_power(), lasts);
        }
    }
}
