//! Checks that the cluster reports no loss of data while a write quorum has always had a complete owner.
//!
//! `moves` checks that each rebuild ends. The invariants of the history check that a rebuilt node misleads no client.

use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict};
use crate::mocks::log::KEYSPACE;
use crate::sim_state::SimState;

#[derive(Debug, Default)]
pub(crate) struct Rebuilds;

impl Invariant for Rebuilds {
    fn name(&self) -> &'static str {
        "rebuilds"
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        sim.count_checks(usize::from(sim.plan.faults.has(Fault::Damage)));
        let loss =
            sim.losses.get(&KEYSPACE).filter(|loss| !loss.nodes.is_empty() && !sim.has_damaged_two && sim.w_min > 1);
        loss.map_or(Ok(()), |loss| {
            Err(format!("only one store was damaged at a time, but the cluster records {loss:?}"))
        })
    }
}
