//! Checks the errors that say "nothing was done". A client would send such a write again as a first attempt.
//!
//! - No node answers so while an owner may have applied the write for it.
//! - No read ever shows a write whose only attempt has ended so.
//!
//! A client that marks its retry knows of the earlier attempt. The invariant `linearizable` judges its own keyspaces.

use crate::history::{Action, Event};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::WriteEffect;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The request id of each forwarded operation that has no reply, by the forwarding node and its tag.
    unanswered: BTreeMap<(NodeId, Tag), u128>,
    /// How many attempts of each request clients have sent.
    attempts: BTreeMap<u128, u32>,
    /// The writes whose first attempt was refused: the request id, and the position in the history.
    refused: Vec<(u128, usize)>,
}

impl Invariant for Refusals {
    fn name(&self) -> &'static str {
        "refusals"
    }

    fn before_step(&mut self, _sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        if let Input::Peer { message: Message::Forwarded { tag, .. }, .. } = input {
            self.unanswered.remove(&(node, *tag));
        } else if let Input::Client { request, .. } = input
            && let Some(id) = request.request_id
        {
            *self.attempts.entry(id).or_default() += 1;
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        if sim.plan.paxos.is_some() {
            return Ok(());
        }
        for effect in effects {
            if let Effect::Send { message: Message::Forward { tag, request, .. }, .. } = effect
                && matches!(request.operation, Operation::Apply { .. })
            {
                self.unanswered.extend(request.request_id.map(|id| ((node, *tag), id)));
            }
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(request) = replied.pending.map(|pending| &pending.request) else { return Ok(()) };
        let Some(id) = request.request_id else { return Ok(()) };
        if request.retried {
            return Ok(());
        }
        for (at, _, reply) in &replied.parts {
            let Some(error) = reply.as_ref().err().filter(|error| error.effect() != WriteEffect::Unknown) else {
                continue;
            };
            sim.count_checks(1);
            self.refused.push((id, *at));
            if self.unanswered.values().any(|forwarded| *forwarded == id) {
                return Err(format!("{} answers {error:?}, but an owner may have applied {request:?}", replied.node));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let events = &sim.history.events;
        for (_, at) in self.refused.iter().filter(|(id, _)| self.attempts.get(id) == Some(&1)) {
            let Action::Write(value @ Some(_)) = events[*at].action else { continue };
            let shows = |read: &&Event| matches!(&read.action, Action::Read(shown) if shown.contains(&value));
            if let Some(read) = events.iter().find(shows) {
                return Err(format!("{read:?} shows {:?}, whose error has said that nothing was done", events[*at]));
            }
        }
        Ok(())
    }
}
