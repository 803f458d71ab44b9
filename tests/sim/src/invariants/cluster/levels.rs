//! Checks that no member applies a feature level that its release does not support. Such a member would receive data
//! that it cannot decode.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;

#[derive(Debug, Default)]
pub(crate) struct Levels;

impl Invariant for Levels {
    fn name(&self) -> &'static str {
        "levels"
    }

    fn applied(&mut self, sim: &SimState, node: NodeId) -> Verdict {
        let machine = sim.machine(node);
        let level = machine.state.level;
        let supported = machine.level;
        sim.count_checks(1);
        // The cluster enables new features without waiting for dead members to upgrade.
        if level > supported && !sim.excuses(Excuse::DeadMember, !machine.state.has_living(node)) {
            return Err(format!("{node} runs a release for level {supported}, and the cluster is at level {level}"));
        }
        Ok(())
    }
}
