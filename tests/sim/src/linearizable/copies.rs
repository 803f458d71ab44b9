//! Makes a second copy of a write arrive in every way that it can, at a key that forgets after a few writes.
//!
//! The first owner pauses until the next one has taken over, clients overlap their attempts, retries come after the
//! key has forgotten, and the clocks of the clients are wrong.

use super::PaxosPlan;
use crate::fault::{Fault, FaultSet};
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::world::{Event, Local, World};
use mks_logic::coordinator::retry::uuid_v7;
use mks_logic::model::id::NodeId;
use mks_logic::model::trail::RETRY_WINDOW_MS;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::request::Request;

/// Share of the linearizable runs without bursts that have a hot key.
const HOT_PERCENT: u64 = 50;
/// The ticket of a first attempt for which its client no longer waits.
pub(super) const ABANDONED: Ticket = Ticket(super::TICKETS.start);
/// How far the clock of each client is ahead, in a run with wrong clocks. `None`: the client's ids are random.
const CLOCK_ERRORS_MS: [Option<i64>; 5] = [Some(0), Some(-5_000), Some(1_400), None, Some(3_600_000)];
/// The clients up to this one have ids with which their attempts may overlap.
const LAST_OVERLAPPING: usize = 2;

impl Plan {
    /// Gives some linearizable runs a single key with a short trail, and the faults that repeat writes.
    pub(super) fn hot_key(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::HOT_KEY);
        let Some(paxos) = self.paxos.filter(|paxos| !paxos.bursts && rng.chance(HOT_PERCENT)) else { return self };
        // The promise holds for first attempts only while the clocks of most nodes are about right.
        let wrong_time =
            [Fault::SetBack, Fault::Jump, Fault::Away].into_iter().fold(FaultSet::default(), FaultSet::with);
        self.faults = self.faults.without(wrong_time).with(Fault::OwnerPause);
        if rng.chance(30) {
            self.faults = self.faults.with(Fault::LateRetry);
        }
        self.paxos = Some(PaxosPlan { overlap_percent: rng.pick(&[0, 10, 30]), wrong_clocks: rng.chance(50), ..paxos });
        (self.keys, self.lists, self.limits.trail_writes_max) = (1, false, rng.between(1, 6) as usize);
        self
    }
}

impl PaxosPlan {
    /// The request id that a client makes at the true time `now_ms`.
    pub(super) fn request_id(&self, client: Option<usize>, now_ms: u64, random: u64) -> u128 {
        let error_ms =
            client.filter(|_| self.wrong_clocks).map(|client| CLOCK_ERRORS_MS[client % CLOCK_ERRORS_MS.len()]);
        match error_ms.unwrap_or(Some(0)) {
            Some(error_ms) => uuid_v7(now_ms.saturating_add_signed(error_ms), random.into()),
            None => random.into(),
        }
    }
}

impl World {
    /// Pauses the node that coordinates the first key, for about as long as a take-over takes.
    pub(crate) fn pause_first_owner(&mut self, number: u64) {
        let (owner, now_us) = (self.sim.owners(&self.sim.keys[0])[0], self.sim.now_us);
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
            let (node, after_us) = (rng.pick(nodes), rng.below(400 * MS));
            let first = Input::Client { ticket: ABANDONED, request: request.clone() };
            self.local(node, after_us, Local::Input(Box::new(first)));
            request.retried = true;
        }
    }
}
