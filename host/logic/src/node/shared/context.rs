//! The part of a node that a subsystem borrows for one call.

use super::clocks::ClockReading;
use super::jobs::{JobFor, Jobs};
use super::serial::Serial;
use super::stats::Stats;
use super::view::NodeView;
use crate::model::id::NodeId;
use crate::model::time::Clock;
use crate::port::Resolve;
use crate::protocol::event::Effect;
use crate::protocol::job::JobId;
use crate::protocol::message::Message;
use alloc::vec::Vec;

/// All that a subsystem may use of its node, apart from its neighbors. It reads the view, and issues timestamps, ids,
/// disk jobs and other effects.
pub(crate) struct NodeContext<'a> {
    pub(crate) now: ClockReading,
    pub(crate) resolve: &'a dyn Resolve,
    pub(crate) view: &'a NodeView,
    pub(crate) clock: &'a mut Clock,
    pub(crate) serial: &'a mut Serial,
    pub(crate) jobs: &'a mut Jobs,
    pub(crate) stats: &'a mut Stats,
    pub(crate) out: &'a mut Vec<Effect>,
}

/// Borrows the [`NodeContext`] of a node in a step. A method would borrow the whole node, including its subsystems.
macro_rules! context {
    ($node:ident, $step:ident) => {
        $crate::node::shared::context::NodeContext {
            now: $step.now,
            resolve: $step.resolve,
            view: &$node.view,
            clock: &mut $node.clock,
            serial: &mut $node.serial,
            jobs: &mut $node.jobs,
            stats: &mut $node.stats,
            out: $step.out,
        }
    };
}
pub(crate) use context;

impl NodeContext<'_> {
    /// Registers a new disk job, and returns its id.
    pub(crate) fn new_job(&mut self, origin: JobFor) -> JobId {
        let job = self.serial.job();
        self.jobs.insert(job, origin);
        job
    }

    /// Sends a message to a peer. A request to a disconnected peer is dropped.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        if self.view.can_send(to, &message) {
            self.out.push(Effect::Send { to, message });
        }
    }
}
