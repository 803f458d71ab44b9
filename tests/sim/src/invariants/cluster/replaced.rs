//! Checks that a dropped keyspace's name can be safely reused for a new keyspace.
//!
//! - A write to the dropped keyspace is never acknowledged if the write began after the name was reused.
//! - After recovery, every running member has confirmed each drop. A missing confirmation would block the name's reuse.

use crate::clients::operators::{TEMP_KEYSPACE, is_temp_write};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct ReusedNames {
    /// The writes that must fail, each with the id of the keyspace that it targets. That keyspace was dropped, and its
    /// name has been reused.
    misdirected: BTreeMap<Ticket, KeyspaceId>,
}

impl Invariant for ReusedNames {
    fn name(&self) -> &'static str {
        "replaced"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        let state = &sim.log.state;
        let latest = state.keyspace(TEMP_KEYSPACE).map(|(id, _)| id);
        if let Input::Client { ticket, request } = input
            && let Operation::Put { key, .. } = &request.operation
            && is_temp_write(*ticket)
            && state.has_living(node)
            && latest.is_some_and(|id| id > key.keyspace)
        {
            sim.count_checks(1);
            self.misdirected.insert(*ticket, key.keyspace);
        }
        Ok(())
    }

    fn after_step(&mut self, _sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects {
            if let Effect::Reply { ticket, reply } = effect
                && let Some(keyspace) = self.misdirected.remove(ticket)
                && reply.is_ok()
            {
                return Err(format!("{node} acknowledged a write to {keyspace}, which was already replaced"));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let awaited = sim.present().find(|machine| sim.log.state.unreported_drop(machine.id).is_some());
        match awaited {
            Some(machine) if sim.phase == Phase::Liveness => {
                Err(format!("the name of a dropped keyspace still waits for {}", machine.id))
            }
            _ => Ok(()),
        }
    }
}
