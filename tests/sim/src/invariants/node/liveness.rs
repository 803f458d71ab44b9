//! Checks that every request succeeds after recovery.

use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::{Phase, SimState};

#[derive(Debug, Default)]
pub(crate) struct Liveness;

impl Invariant for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        if sim.phase != Phase::Liveness || replied.pending.is_none_or(|pending| pending.client.is_some()) {
            return Ok(());
        }
        sim.count_checks(1);
        replied.reply.as_ref().map(drop).map_err(|error| format!("{} fails a request: {error}", replied.node))
    }
}
