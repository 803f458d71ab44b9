//! Checks that no request waits for an ill node, once that node is known and while a fast quorum exists.
//!
//! It applies to runs in which the illness is the only fault. A node with a bad disk must answer quickly too.

use crate::fault::{IllNode, Illness};
use crate::invariants::{Invariant, Verdict};
use crate::plan::MS;
use crate::sim_state::SimState;
use mks_logic::coordinator::retry::RequestId;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use std::collections::{BTreeMap, BTreeSet};

/// The time that nodes have to notice an illness.
const NOTICED_AFTER_US: u64 = 2_500 * MS;
/// Healthy nodes answer sooner, and each illness delays an answer by more.
const ANSWER_US_MAX: u64 = 300 * MS;

#[derive(Debug, Default)]
pub(crate) struct Steady {
    /// When a node first had an ill disk to notice: at its first write after the illness began.
    shown_us: Option<u64>,
    /// When each request began that must not wait.
    began_us: BTreeMap<Ticket, u64>,
    /// A retry may have to wait for the node that got its first attempt.
    seen: BTreeSet<RequestId>,
}

fn only_fault(sim: &SimState) -> Option<IllNode> {
    if sim.plan.is_only_ill { sim.ill } else { None }
}

impl Invariant for Steady {
    fn name(&self) -> &'static str {
        "steady"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        let Input::Client { ticket, request } = input else { return Ok(()) };
        let is_first = request.request_id.is_none_or(|id| self.seen.insert(id)) && !request.retried;
        let Some(ill) = only_fault(sim) else { return Ok(()) };
        let is_disk = matches!(ill.illness, Illness::SlowDisk | Illness::HungDisk);
        let machine = sim.machine(ill.node);
        if !is_disk || machine.committing && machine.commit_began_us >= ill.since_us {
            self.shown_us.get_or_insert(sim.now_us);
        }
        let is_noticed =
            self.shown_us.is_some_and(|at_us| (at_us + NOTICED_AFTER_US..ill.until_us).contains(&sim.now_us));
        let has_fast_quorum = request.quorum.max(request.node_confirms) < Some(sim.plan.quorums.0);
        if is_first && is_noticed && has_fast_quorum && (node != ill.node || is_disk) {
            self.began_us.insert(*ticket, sim.now_us);
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let Some(ill) = only_fault(sim) else { return Ok(()) };
        for effect in effects {
            let Effect::Reply { ticket, reply } = effect else { continue };
            let took_us = self.began_us.remove(ticket).map(|began_us| sim.now_us - began_us);
            sim.count_checks(usize::from(took_us.is_some()));
            let is_refused =
                matches!(reply, Err(OpError::NoOwner | OpError::NoDot { .. } | OpError::QuorumLost { .. }));
            if let Some(took_us) = took_us.filter(|took_us| *took_us > ANSWER_US_MAX || is_refused) {
                return Err(format!("beside {ill:?}, {node} answers {ticket:?} after {took_us} us with {reply:?}"));
            }
            if matches!(reply, Err(OpError::ClockOff { .. })) {
                return Err(format!("{node} takes {ill:?} for a wrong clock"));
            }
        }
        Ok(())
    }
}
