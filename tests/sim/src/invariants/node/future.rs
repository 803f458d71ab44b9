//! Checks that one faulty wall clock cannot push any node's hybrid logical clock far into the future.
//!
//! The check stops once a second clock has been far ahead, because nodes trust two clocks that agree. This applies even
//! if the first clock was corrected, which an isolated node may not know.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Effect;

/// An upper bound on how far injected skew, drift and jumps together can move a wall clock.
const USUAL_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct ClockBound;

impl Invariant for ClockBound {
    fn name(&self) -> &'static str {
        "future"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, _effects: &[Effect]) -> Verdict {
        let machine = sim.machine(node);
        let Some(logic) = machine.node.as_ref() else { return Ok(()) };
        sim.count_checks(1);
        let right_ms = machine.now(sim.now_us).wall_ms - machine.ahead_ms;
        let ahead_ms = logic.clock().ms().saturating_sub(right_ms);
        if ahead_ms > USUAL_MS && !sim.excuses(Excuse::TwoClocksAhead, sim.many_ahead) {
            Err(format!("{node} gives timestamps {ahead_ms} ms ahead"))
        } else {
            Ok(())
        }
    }
}
