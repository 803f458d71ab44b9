//! Lets clients give values a time to live (TTL) and delete CRDT values, in the runs that enable this.

use crate::history::Observed;
use crate::plan::{MS, Plan, START_MS};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::workloads::Generated;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

/// Replaces a generated CRDT update with a delete of its key, with a chance of 25 %, if the run enables such deletes.
pub(crate) fn delete_instead(generated: Generated, plan: &Plan, rng: &mut Rng) -> Generated {
    match generated.operation {
        Operation::Apply { key, .. } if plan.deletes_types && rng.chance(25) => {
            Generated { operation: Operation::Delete { key }, context: None, observed: vec![Observed::new()] }
        }
        _ => generated,
    }
}

/// Returns `request` with a random expiry time, for 80 % of puts and CRDT updates. Marks the other 20 % as never
/// expiring. Changes nothing if the simulation run does not use TTLs.
pub(crate) fn with_lifetime(request: Request, sim: &SimState, rng: &mut Rng) -> Request {
    let has_value = matches!(request.operation, Operation::Put { .. } | Operation::Apply { .. });
    if sim.plan.ttl_ms == 0 || !has_value {
        return request;
    }
    let at_ms = START_MS + sim.now_us / MS + rng.between(1, sim.plan.ttl_ms);
    Request { expires_ms: Some(if rng.chance(80) { at_ms } else { 0 }), ..request }
}
