//! Keeps the values that Paxos has not chosen out of a range or a scan.
//!
//! A version that all owners of the quorum store is chosen. For any other key, a linearizable read decides.

use crate::model::id::Key;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::vec::Vec;

/// The most reads that one page has in flight.
const READS_MAX: usize = 128;

impl Node {
    pub(in crate::node::requests) fn confirming_reads_max(&self) -> usize {
        self.view.limits.operations_max.saturating_sub(self.operations_taken()).clamp(1, READS_MAX)
    }

    /// Starts a linearizable read of each key, for the page `tag`.
    pub(super) fn confirm_keys(&mut self, step: &mut Step<'_>, tag: Tag, keys: Vec<Key>) {
        for (read, key) in keys.into_iter().enumerate() {
            // An earlier read may have failed at once, and the page with it.
            let Some(&Op { deadline, .. }) = self.ops.get(&tag) else { return };
            let (waiter, get) = (Waiter::List { page: tag, read }, Request::new(Operation::Get { key: key.clone() }));
            if let Err(error) = self.start_linearizable(step, (waiter, deadline), get, key) {
                return self.reply(step, waiter, Err(error));
            }
        }
    }

    /// Handles the answer to one such read. After the last one, the page goes on.
    pub(crate) fn on_key_confirmed(&mut self, step: &mut Step<'_>, tag: Tag, read: usize, reply: Reply) {
        let Ok(Answer::Found { mut versions, .. }) = reply else { return self.finish(step, tag, reply) };
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return };
        op.confirm(read, versions.pop());
        let (is_paused, held) = (op.is_paused(), op.held_bytes());
        if !self.reserve_bytes(tag, held) {
            self.reject_busy(step, tag);
        } else if !is_paused {
            self.merge_pages(step, tag);
        }
    }
}
