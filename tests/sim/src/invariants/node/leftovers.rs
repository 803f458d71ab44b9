//! Checks for leaks: at the end of a run, no node has state or disk jobs left from any operation.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::node::Load;

#[derive(Debug, Default)]
pub(crate) struct Leftovers;

impl Invariant for Leftovers {
    fn name(&self) -> &'static str {
        "leftovers"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.phase != Phase::Liveness {
            return Ok(());
        }
        for machine in sim.present() {
            sim.count_checks(1);
            let load = machine.node.as_ref().map(mks_logic::node::Node::load);
            if load != Some(Load::default()) || !machine.waiting.is_empty() {
                return Err(format!("{}: {load:?}, {} jobs at the disk", machine.id, machine.waiting.len()));
            }
        }
        Ok(())
    }
}
