//! Runs in which one owner is a quorum (R = W = 1), so that a node which is cut off keeps applying operations.
//!
//! Clients also retry operations that have succeeded, as if the reply had been lost. Their reads ask all owners.

use crate::mutation::Mutation;
use crate::world::World;
use crate::world::event::ProcessEvent;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::message::{Message, WriteOutcome};

impl World {
    /// For [`Mutation::CutOffOwnerSkipped`]: answers a question about a retry in the name of each node that is away.
    pub(crate) fn answer_for_absent_owners(&mut self, id: NodeId, message: &Message) {
        let (Message::Dedup { tag, .. }, Some(Mutation::CutOffOwnerSkipped)) = (message, self.sim.plan.mutation) else {
            return;
        };
        let machine = self.sim.machine(id);
        let Some(node) = &machine.node else { return };
        let clock = self.sim.clocks(node, machine.now(self.sim.now_us).wall_ms);
        let away: Vec<NodeId> =
            node.peers().filter(|(_, alive, linked, _)| !alive && !linked).map(|peer| peer.0).collect();
        for from in away {
            let message = Message::Written { tag: *tag, outcome: WriteOutcome::DedupAnswer(None) };
            self.schedule_local(id, 0, ProcessEvent::Input(Box::new(Input::Peer { from, clock, message })));
        }
    }
}
