//! Checks the reuse of keyspace names.
//!
//! - No member acknowledges a write to a dropped keyspace whose name was reused before the write began.
//! - After recovery, no name is still reserved because of a running member.

use super::{Invariant, Verdict};
use crate::drops::{NAME, is_trial};
use crate::site::{Phase, Site};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Replaced {
    /// Writes that must fail, with the id of the replaced keyspace.
    misdirected: BTreeMap<Ticket, KeyspaceId>,
}

impl Invariant for Replaced {
    fn name(&self) -> &'static str {
        "replaced"
    }

    fn takes(&mut self, site: &Site, node: NodeId, input: &Input) -> Verdict {
        if let Input::Client { ticket, request } = input
            && let Operation::Put { key, .. } = &request.operation
            && is_trial(*ticket)
            && site.log.state.has_living(node)
            && site.log.state.keyspace(NAME).is_some_and(|(id, _)| id > key.keyspace)
        {
            self.misdirected.insert(*ticket, key.keyspace);
        }
        Ok(())
    }

    fn stepped(&mut self, _site: &Site, node: NodeId, effects: &[Effect]) -> Verdict {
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

    fn ended(&mut self, site: &Site) -> Verdict {
        let awaited = site.present().find(|machine| site.log.state.unreported_drop(machine.id).is_some());
        match awaited.filter(|_| site.phase == Phase::Liveness) {
            Some(machine) => Err(format!("the name of a dropped keyspace still waits for {}", machine.id)),
            None => Ok(()),
        }
    }
}
