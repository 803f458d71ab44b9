//! Sends a write to the owners in other regions, once the client has its reply.
//!
//! They get it as a repair. As a client's write, a later timestamp from afar could make the coordinator raise that of a
//! version that local clients have already read and replaced.

use crate::cluster::Nodes;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::node::shared::ranking::Work;
use crate::node::{Node, Op, OpKind, Step};
use crate::protocol::message::{Message, Tag};
use alloc::boxed::Box;

const REMOTE_DELAY_US_MAX: u64 = 600_000;

impl Node {
    /// Sends one copy of a write to each other region. The owner that gets it passes it to the others.
    pub(crate) fn send_to_other_regions(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        if op.remote_owners().is_empty() || op.lacks_dot() {
            return;
        }
        let (me, regions) = (self.view.me, &self.view.state.regions);
        for region in regions.homes() {
            let is_there = |owner: &NodeId| *owner != me && regions.of(*owner) == region;
            let mut owners: Nodes = op.remote_owners().iter().copied().filter(is_there).collect();
            // Equally fast owners take turns.
            let rotation = tag.0 as usize % owners.len().max(1);
            owners.rotate_left(rotation);
            let mut ranked = self.view.rank(step.now.mono_us, owners, Work::Read).best_first();
            if let Some(first) = ranked.next() {
                let write = Box::new(Message::Write { tag, ring_digest: op.ring_digest, write: op.as_repair() });
                self.send(step, first, Message::Relay { coordinator: me, next: ranked.collect(), write });
            }
        }
        if op.remote_owners().contains(&me) {
            self.send_write(step, tag, Some(me));
        }
    }

    /// How long the owners in other regions need for their answers, beyond the time of a near owner. A round trip that
    /// was measured across a cut is as long as that cut, and must not delay hints.
    pub(crate) fn remote_delay_us(&self, now_us: MonoUs, owners: &[NodeId]) -> u64 {
        let round_trips = owners.iter().filter_map(|owner| self.view.delay_of(now_us, *owner).round_trip_us);
        round_trips.max().unwrap_or(0).min(REMOTE_DELAY_US_MAX)
    }

    /// Passes a write on to the owners in `next`, and serves it for its coordinator. If one of them misses it, the
    /// coordinator stores a hint.
    pub(crate) fn serve_relay(&mut self, step: &mut Step<'_>, coordinator: NodeId, next: &[NodeId], write: Message) {
        if !matches!(&write, Message::Write { write, .. } if !write.origin.is_new())
            || !self.view.state.has_living(coordinator)
        {
            self.stats.invalid_messages += 1;
            return;
        }
        for owner in next {
            self.send(step, *owner, Message::Relay { coordinator, next: Nodes::new(), write: Box::new(write.clone()) });
        }
        self.serve_peer(step, coordinator, write);
    }
}
