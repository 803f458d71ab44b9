//! Relates a request to its earlier attempts: those of its client, and those that this node has made for it.
//!
//! Once an attempt may have written, the request is noted, and [`Node::reply`] lets no error say that nothing was done.

use crate::coordinator::retry::LastAttempt;
use crate::model::id::Key;
use crate::node::{Node, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::request::Request;

impl Node {
    /// Whether the request writes one key of a causal keyspace. Applied twice, it would count twice or leave a sibling.
    pub(crate) fn is_causal_write(&self, request: &Request) -> bool {
        let is_causal = |key: &Key| self.view.keyspace(key.keyspace).is_ok_and(|keyspace| keyspace.is_causal());
        !request.operation.reads() && request.operation.key().is_some_and(is_causal)
    }

    /// Whether the request writes one key of a causal keyspace with a data type.
    pub(crate) fn is_typed_write(&self, request: &Request) -> bool {
        !request.operation.reads() && request.operation.key().is_some_and(|key| self.is_crdt(key))
    }

    /// Whether `key` is in a causal keyspace with a data type.
    pub(crate) fn is_crdt(&self, key: &Key) -> bool {
        self.view.keyspace(key.keyspace).is_ok_and(|keyspace| keyspace.typed() && keyspace.is_causal())
    }

    /// Whether any owner can find out if another one has applied the write.
    pub(crate) fn has_receipts(&self, request: &Request) -> bool {
        request.request_id.is_some() && self.is_causal_write(request)
    }

    /// Marks a causal write as a retry if this node knows an attempt of it that may have written.
    pub(super) fn relate_to_attempts(&mut self, waiter: Waiter, request: &mut Request) {
        if !self.is_causal_write(request) {
            return;
        }
        let last = self.attempts.last(request.request_id);
        let (is_running, has_receipts) = (matches!(last, LastAttempt::Running { .. }), self.has_receipts(request));
        // A client that marks its retry marks the next one too. So it may learn why this one was refused.
        if last.may_have_written() && !(request.retried && has_receipts) {
            self.note_unknown_outcome(waiter, request);
            request.retried |= has_receipts && !is_running;
        }
    }

    /// Notes that an attempt of `request` may have written.
    pub(super) fn note_unknown_outcome(&mut self, waiter: Waiter, request: &Request) {
        if !request.operation.reads() {
            self.ops.unknown_outcomes.insert(waiter, self.unknown_outcome(request));
        }
    }

    /// The error for a request of which this node does not know the outcome.
    pub(crate) fn unknown_outcome(&self, request: &Request) -> OpError {
        request.unknown_outcome(&self.view.state, self.view.me)
    }
}
