//! Checks that no loss is silent: until an operator has accepted one, requests fail, or their history is linearizable.

use crate::invariants::consistency::linearizable::Linearizable;
use crate::invariants::consistency::linearizable::serializable::Serializable;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Input;

#[derive(Debug, Default)]
pub(crate) struct Losses {
    has_checked: bool,
}

impl Invariant for Losses {
    fn name(&self) -> &'static str {
        "losses"
    }

    /// The operator acts when the faults end, so the first step after them is before any node has heard of that.
    fn before_step(&mut self, sim: &SimState, _node: NodeId, _input: &Input) -> Verdict {
        if sim.phase == Phase::Safety || std::mem::replace(&mut self.has_checked, true) {
            return Ok(());
        }
        Linearizable.ended(sim).and_then(|()| Serializable.ended(sim))
    }
}
