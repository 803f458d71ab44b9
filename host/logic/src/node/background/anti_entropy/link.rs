//! What becomes of comparisons when the stream to another owner, or the one from it, breaks.
//!
//! A question travels on this node's stream and the answer on the other owner's, so either may break alone.

use super::{Running, Waits};
use crate::model::id::NodeId;
use crate::node::{Node, Step};
use crate::protocol::message::Tag;
use alloc::vec::Vec;

impl Node {
    /// The stream to this peer broke. Comparisons with it end, and its own questions are not answered.
    pub(crate) fn sync_lost(&mut self, step: &Step<'_>, peer: NodeId) {
        self.anti_entropy.served.retain(|_, served| served.peer() != peer);
        let with = |(tag, running): (&Tag, &Running)| (running.pair.1 == peer).then_some(*tag);
        for tag in self.anti_entropy.running.iter().filter_map(with).collect::<Vec<_>>() {
            self.sync_failed(step, tag);
        }
    }

    /// The peer opened a new stream to this node. Its answers may have been lost with the old stream, so comparisons
    /// that wait for one repeat their question. The peer can answer a question twice, and the first answer counts.
    pub(crate) fn sync_ask_again(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let waits = |(tag, running): (&Tag, &Running)| match &running.waits {
            Waits::Answer(ask) if running.pair.1 == peer => Some((*tag, ask.clone())),
            _ => None,
        };
        for (tag, ask) in self.anti_entropy.running.iter().filter_map(waits).collect::<Vec<_>>() {
            self.sync_ask(step, tag, ask);
        }
    }
}
