//! Checks that the background disk check (scrub) restores every corrupt record after the faults end, and reports no
//! corruption on a healthy disk.

use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::sim_state::{Phase, SimState};

#[derive(Debug, Default)]
pub(crate) struct Scrub;

impl Invariant for Scrub {
    fn name(&self) -> &'static str {
        "scrub"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        sim.count_checks(sim.present().count());
        let reports_corruption =
            |machine: &&Machine| machine.node.as_ref().is_some_and(|node| node.scrub_stats().altered > 0);
        if !sim.plan.faults.has(Fault::BitFlip)
            && let Some(machine) = sim.machines.iter().find(reports_corruption)
        {
            return Err(format!("{} reports corrupt records, but no corruption was injected", machine.id));
        }
        let is_corrupt = |machine: &&Machine| machine.disk.is_flipped();
        match sim.present().find(is_corrupt) {
            Some(machine) if sim.phase == Phase::Liveness => {
                Err(format!("{} still holds a damaged record", machine.id))
            }
            _ => Ok(()),
        }
    }
}
