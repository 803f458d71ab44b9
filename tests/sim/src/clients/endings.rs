//! Lets clients give values a time to live (TTL) and delete CRDT values, in the runs that enable this.

use crate::history::Observed;
use crate::mocks::data_types::{COUNTER_PLUGIN, SET_PLUGIN, exported, exported_value};
use crate::plan::{MS, Plan, START_MS};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::workloads::{Generated, Workload, imports};
use mks_logic::protocol::operation::{Condition, Operation};
use mks_logic::protocol::request::Request;

/// Replaces a generated CRDT update with a delete of its key, with a chance of 25 %, if the run enables such deletes.
/// In a run with imports, some of the other updates become imports.
pub(crate) fn delete_instead(generated: Generated, plan: &Plan, rng: &mut Rng) -> Generated {
    match generated.operation {
        Operation::Apply { key, .. } if plan.deletes_types && rng.chance(25) => {
            Generated { operation: Operation::Delete { key }, context: None, observed: vec![Observed::new()] }
        }
        operation if plan.imports => {
            Generated { operation: import_instead(operation, plan.workload, rng), ..generated }
        }
        _ => generated,
    }
}

/// Replaces an addition with an import of its value, with a chance of 40 %.
fn import_instead(operation: Operation, workload: Workload, rng: &mut Rng) -> Operation {
    let Operation::Apply { key, operation: text } = &operation else { return operation };
    let (plugin, value) = match workload {
        Workload::Additions => (SET_PLUGIN, text.strip_prefix(b"+")),
        _ => (COUNTER_PLUGIN, Some(&text[..])),
    };
    match value.and_then(|value| value.try_into().ok()).map(u64::from_be_bytes) {
        Some(value) if rng.chance(40) => {
            let state = exported(plugin, value | rng.pick(&[imports::REPLACES_BIT, imports::FILLS_BIT]));
            Operation::PutState { key: key.clone(), state }
        }
        _ => operation,
    }
}

/// Returns `request` with a random expiry time, for 80 % of puts and CRDT updates. Marks the other 20 % as never
/// expiring. Changes nothing if the simulation run does not use TTLs. An import gets its condition.
pub(crate) fn with_lifetime(request: Request, sim: &SimState, rng: &mut Rng) -> Request {
    if matches!(&request.operation, Operation::PutState { state, .. } if imports::fills(exported_value(state))) {
        return Request { condition: Some(Condition::Absent), ..request };
    }
    let has_value = matches!(request.operation, Operation::Put { .. } | Operation::Apply { .. });
    if sim.plan.ttl_ms == 0 || !has_value {
        return request;
    }
    let at_ms = START_MS + sim.now_us / MS + rng.between(1, sim.plan.ttl_ms);
    Request { expires_ms: Some(if rng.chance(80) { at_ms } else { 0 }), ..request }
}
