//! Aborts or resumes anti-entropy comparisons when a connection to or from a peer breaks.
//!
//! Each node sends on its own outgoing stream. So a request and its response use different streams, and one stream may
//! break while the other works.

use super::{Running, WaitingFor};
use crate::model::id::NodeId;
use crate::node::{Node, Step};
use crate::protocol::message::Tag;
use alloc::vec::Vec;

impl Node {
    /// Handles a broken stream to `peer`: fails the comparisons with it, and drops its pending requests.
    pub(crate) fn sync_link_lost(&mut self, step: &Step<'_>, peer: NodeId) {
        self.anti_entropy.served.retain(|_, served| served.peer() != peer);
        let with = |(tag, running): (&Tag, &Running)| (running.pair.1 == peer).then_some(*tag);
        for tag in self.anti_entropy.running.iter().filter_map(with).collect::<Vec<_>>() {
            self.sync_failed(step, tag);
        }
    }

    /// Resends unanswered requests after `peer` opened a new stream, as responses may have been lost with the old one.
    /// If the peer responds twice, the first response counts.
    pub(crate) fn sync_resend(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let waits = |(tag, running): (&Tag, &Running)| match &running.waits {
            WaitingFor::Answer(ask) if running.pair.1 == peer => Some((*tag, ask.clone())),
            _ => None,
        };
        for (tag, ask) in self.anti_entropy.running.iter().filter_map(waits).collect::<Vec<_>>() {
            self.sync_send_request(step, tag, ask);
        }
    }
}
