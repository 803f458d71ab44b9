//! Checks that a node does not answer "nothing was done" to an operation of a data type that an owner may have applied.
//! The client would send the operation to another node as a first attempt, and it would count twice.
//!
//! A client that marks its retry knows of the earlier attempt. The invariant `linearizable` judges its own keyspaces.

use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The request id of each forwarded operation that has no reply, by the forwarding node and its tag.
    unanswered: BTreeMap<(NodeId, Tag), u128>,
}

const fn sends_client_elsewhere(error: &OpError) -> bool {
    matches!(
        error,
        OpError::NoOwner
            | OpError::NoAdmittedOwner
            | OpError::NotAdmitted
            | OpError::NoDot { .. }
            | OpError::Busy { .. }
            | OpError::ClockOff { .. }
    )
}

impl Invariant for Refusals {
    fn name(&self) -> &'static str {
        "refusals"
    }

    fn before_step(&mut self, _sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        if let Input::Peer { message: Message::Forwarded { tag, .. }, .. } = input {
            self.unanswered.remove(&(node, *tag));
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects.iter().filter(|_| sim.plan.paxos.is_none()) {
            if let Effect::Send { message: Message::Forward { tag, request, .. }, .. } = effect
                && matches!(request.operation, Operation::Apply { .. })
            {
                self.unanswered.extend(request.request_id.map(|id| ((node, *tag), id)));
            }
        }
        Ok(())
    }

    fn replied(&mut self, _sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let (Some(pending), Err(error)) = (replied.pending, replied.reply) else { return Ok(()) };
        let request = &pending.request;
        let may_have_run = || self.unanswered.values().any(|id| Some(*id) == request.request_id);
        if !request.retried && sends_client_elsewhere(error) && may_have_run() {
            return Err(format!("{} answers {error:?}, but an owner may have applied {request:?}", replied.node));
        }
        Ok(())
    }
}
