//! Checks that nodes with the same cluster configuration compute the same ring. No request may be refused because two
//! nodes disagree about the ring.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Effect;

#[derive(Debug, Default)]
pub(crate) struct SameRing;

impl Invariant for SameRing {
    fn name(&self) -> &'static str {
        "forks"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, _effects: &[Effect]) -> Verdict {
        sim.count_checks(1);
        let forks = sim.machine(node).node.as_ref().map_or(0, |node| node.stats().forks);
        if forks > 0 {
            Err(format!("{node} got a request from a node with a different ring in the same epoch"))
        } else {
            Ok(())
        }
    }
}
