//! Aborts or resumes anti-entropy comparisons when a connection to or from a peer breaks.
//!
//! Each node sends on its own outgoing stream. So a request and its response use different streams, and one stream may
//! break while the other works.

use super::{AntiEntropy, Comparison, SyncNeighbors, WaitingFor};
use crate::model::id::NodeId;
use crate::node::shared::context::NodeContext;
use crate::protocol::message::Tag;
use alloc::vec::Vec;

impl AntiEntropy {
    /// Handles a broken stream to `peer`: fails the comparisons with it, and drops its pending requests.
    pub(crate) fn on_link_lost(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, peer: NodeId) {
        self.served.retain(|_, served| served.peer() != peer);
        let with = |(tag, running): (&Tag, &Comparison)| (running.pair.1 == peer).then_some(*tag);
        for tag in self.running.iter().filter_map(with).collect::<Vec<_>>() {
            self.fail(cx, neighbors, tag);
        }
    }

    /// Resends unanswered requests after `peer` opened a new stream, as responses may have been lost with the old one.
    /// If the peer responds twice, the first response counts.
    pub(crate) fn resend(&mut self, cx: &mut NodeContext<'_>, peer: NodeId) {
        let waits = |(tag, running): (&Tag, &Comparison)| match &running.waits {
            WaitingFor::Answer(ask) if running.pair.1 == peer => Some((*tag, ask.clone())),
            _ => None,
        };
        for (tag, ask) in self.running.iter().filter_map(waits).collect::<Vec<_>>() {
            self.send_request(cx, tag, ask);
        }
    }
}
