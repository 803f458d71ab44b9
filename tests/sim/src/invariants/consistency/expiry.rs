//! Checks that no read returns a value after it has expired by the clocks of all nodes.
//!
//! The invariants `visibility`, `siblings` and `data-types` check that no value disappears before it expires.

use crate::history::Action;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::sim_state::expiry::by_value;

#[derive(Debug, Default)]
pub(crate) struct Expiry;

impl Invariant for Expiry {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // The check that reads return no expired values does not apply to CRDT keyspaces. There, a later operation can
        // postpone the expiry of the data that earlier operations wrote.
        if sim.plan.workload.is_typed() {
            return Ok(());
        }
        let expiries = by_value(&sim.history.events, &sim.expiries());
        for read in &sim.history.events {
            let Action::Read(shown) = &read.action else { continue };
            let has_expired = |value: &&u64| expiries.get(value).is_some_and(|expiry| expiry.latest < read.began);
            if let Some(value) = shown.iter().flatten().find(has_expired) {
                return Err(format!("of {:?}, {read:?} returns {value}, which has expired", sim.keys[read.key]));
            }
        }
        Ok(())
    }
}
