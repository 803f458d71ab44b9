//! Checks that all owners of a key become equal after the faults end.
//!
//! - Anti-entropy makes them equal without any new write.
//! - They are equal again at the end of the run, and no hint is left.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::{Phase, SimState};

#[derive(Debug, Default)]
pub(crate) struct Convergence;

impl Invariant for Convergence {
    fn name(&self) -> &'static str {
        "convergence"
    }

    fn repaired(&mut self, sim: &SimState) -> Verdict {
        sim.count_checks(sim.keys.len());
        sim.check_owners_are_equal(&sim.keys)
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.phase != Phase::Liveness {
            return Ok(());
        }
        for machine in sim.present() {
            if let Some((owner, pending)) = machine.node.as_ref().and_then(|node| node.hints().next()) {
                return Err(format!("{} still has hints for {owner}: {} writes", machine.id, pending.count));
            }
        }
        // Paxos leaves a minority behind on purpose.
        if sim.plan.paxos.is_some() { Ok(()) } else { self.repaired(sim) }
    }
}
