//! Checks that every request succeeds after recovery.
//!
//! There is one exception. Some runs have very short disk queues, which background repair can fill. In these runs, a
//! request may fail because a replica is overloaded.

use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::model::limits::Limits;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::message::Refused;

#[derive(Debug, Default)]
pub(crate) struct Liveness;

fn may_be_busy(sim: &SimState, error: &OpError) -> bool {
    let short = sim.plan.limits.disk_jobs_max < Limits::default().disk_jobs_max;
    match error {
        OpError::QuorumLost { refused, .. } | OpError::NoDot { refused } => {
            short && *refused == Refused::Busy.to_string()
        }
        _ => sim.is_validator_busy(error),
    }
}

impl Invariant for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let probe = replied.pending.is_some_and(|pending| pending.client.is_none());
        match replied.reply {
            Err(error) if probe && sim.phase == Phase::Liveness && !may_be_busy(sim, error) => {
                Err(format!("{} fails a request: {error}", replied.node))
            }
            _ => Ok(()),
        }
    }
}
