//! Checks that each request gets exactly one reply, by its deadline.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Replied, Verdict};
use crate::plan::{DEADLINE_MS, MS};
use crate::sim_state::{Phase, SimState};

/// How long a reply may arrive after the request's deadline. The margin exists only because clocks are rounded to whole
/// microseconds.
const LATE_US_MAX: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Replies;

impl Invariant for Replies {
    fn name(&self) -> &'static str {
        "replies"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(pending) = replied.pending else {
            return Err(format!("{} answers twice: {:?}", replied.node, replied.reply));
        };
        let machine = sim.machine(pending.node);
        let was_paused = machine.paused_until >= pending.sent_us && machine.paused_until > 0;
        sim.count_checks(1);
        let deadline_us = pending.request.deadline_ms.unwrap_or(DEADLINE_MS) * MS;
        let took_us = machine.now(sim.now_us).mono_us - pending.sent_mono_us;
        if took_us > deadline_us + LATE_US_MAX && !sim.excuses(Excuse::Paused, was_paused) {
            return Err(format!("{} took {took_us} of {deadline_us} us", replied.node));
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.phase == Phase::Liveness && sim.waiting > 0 {
            return Err(format!("{} requests without a reply", sim.waiting));
        }
        Ok(())
    }
}
