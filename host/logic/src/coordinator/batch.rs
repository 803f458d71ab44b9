//! The coordinator's state for one batch, which orders the items of each key, and collects their replies.

use super::retry::RequestId;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::{OpError, WriteEffect};
use crate::protocol::request::Request;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The most bytes of stored values that a batch returns with its failed conditions. Further failures have no value.
const CURRENT_BYTES_MAX: usize = 1 << 20;

const TIMED_OUT_MAX: usize = 256;

/// The request ids of the latest batches in which an item has timed out.
///
/// The retry of such a batch waits for owners that are away. Bulk loaders count their attempts, as `mks import` does,
/// and would use them up within seconds.
#[derive(Debug, Default)]
pub struct TimedOutBatches(VecDeque<RequestId>);

impl TimedOutBatches {
    /// Remembers `batch` if its `reply` has a timeout.
    pub fn note(&mut self, batch: &BatchOp, reply: &Reply) {
        let (Some(id), Ok(Answer::Batch { replies })) = (batch.request_id, reply) else { return };
        if replies.iter().any(|reply| matches!(reply, Err(OpError::Timeout { .. }))) && !self.contains(batch) {
            self.0.truncate(TIMED_OUT_MAX - 1);
            self.0.push_front(id);
        }
    }

    #[must_use]
    pub fn contains(&self, batch: &BatchOp) -> bool {
        batch.request_id.is_some_and(|id| self.0.contains(&id))
    }
}

/// The replies that a batch in progress has collected.
#[derive(Clone, Debug)]
pub struct BatchOp {
    request_id: Option<RequestId>,
    replies: Vec<Option<Reply>>,
    pending: usize,
    /// The size of the values in the failed conditions among `replies`.
    current_bytes: usize,
    /// The items that can start, in their order. `None` if a later item has taken its place.
    ready: VecDeque<(u32, Option<Request>)>,
    /// For an item, the next one of its key, which starts when it has ended.
    successors: BTreeMap<u32, (u32, Request)>,
    /// For an item, the earlier one of its key whose place it has taken.
    replaced: BTreeMap<u32, (u32, Request)>,
    /// Whether the node is starting the ready items right now.
    pub is_starting: bool,
}

/// Whether no attempt of an item that has ended with `reply` can take effect after the next item of its key.
fn is_settled(reply: &Reply) -> bool {
    reply.as_ref().err().is_none_or(|error| {
        error.effect() == WriteEffect::Rejected || matches!(error, OpError::ValueRefused { retried: false, .. })
    })
}

impl BatchOp {
    #[must_use]
    pub fn new(items: usize, request_id: Option<RequestId>) -> Self {
        Self {
            request_id,
            replies: alloc::vec![None; items],
            pending: items,
            current_bytes: 0,
            ready: VecDeque::with_capacity(items),
            successors: BTreeMap::new(),
            replaced: BTreeMap::new(),
            is_starting: false,
        }
    }

    /// Adds the first item of a key. Items must be added in their order.
    pub fn add(&mut self, item: u32, request: Request) {
        self.ready.push_back((item, Some(request)));
    }

    /// Adds an item that starts when `previous` has ended. If that may still take effect, the item gets its error.
    pub fn add_after(&mut self, previous: u32, item: u32, request: Request) {
        self.successors.insert(previous, (item, request));
    }

    /// Adds an item that overwrites `previous`. That one gets the same reply, and is not written, unless an owner's
    /// validator refuses this one.
    pub fn add_instead_of(&mut self, previous: u32, item: u32, request: Request) {
        let at = self.ready.binary_search_by_key(&previous, |(item, _)| *item).ok();
        self.replaced.extend(at.and_then(|at| self.ready[at].1.take()).map(|earlier| (item, (previous, earlier))));
        self.add(item, request);
    }

    /// The size of the items that wait for another one.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.successors.values().chain(self.replaced.values()).map(|(_, request)| request.bytes()).sum()
    }

    /// Takes the next item that can start.
    pub fn take_ready(&mut self) -> Option<(u32, Request)> {
        core::iter::from_fn(|| self.ready.pop_front()).find_map(|(item, request)| Some((item, request?)))
    }

    fn record(&mut self, item: u32, reply: Reply) {
        if let Some(slot @ None) = self.replies.get_mut(item as usize) {
            *slot = Some(reply);
            self.pending -= 1;
        }
    }

    /// Whether a later item of the same key waits for `item`.
    #[must_use]
    pub fn has_successor(&self, item: u32) -> bool {
        self.successors.contains_key(&item)
    }

    /// Records the reply to one write of the batch. Once all writes have a reply, returns the reply for the whole
    /// batch.
    pub fn replied(&mut self, mut item: u32, mut reply: Reply) -> Option<Reply> {
        if let Err(OpError::ConditionFailed { current: Some(current) }) = &mut reply {
            current.value.take_if(|value| self.current_bytes + value.len() > CURRENT_BYTES_MAX);
            self.current_bytes += current.value_bytes();
        }
        loop {
            let is_refused = matches!(reply, Err(OpError::ValueRefused { .. }));
            let successor = self.successors.remove(&item).map(|next| (next, is_settled(&reply)));
            let waiting = successor.or_else(|| self.replaced.remove(&item).map(|earlier| (earlier, is_refused)));
            let Some(((next, request), may_start)) = waiting else { break };
            if may_start {
                self.ready.push_back((next, Some(request)));
                break;
            }
            // A refusal is about one value, so no other item shares it.
            let shared = if is_refused { Err(OpError::Overtaken) } else { reply.clone() };
            self.record(core::mem::replace(&mut item, next), core::mem::replace(&mut reply, shared));
        }
        self.record(item, reply);
        if self.pending > 0 {
            return None;
        }
        let replies = core::mem::take(&mut self.replies).into_iter().flatten().collect();
        Some(Ok(Answer::Batch { replies }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Hlc;
    use crate::model::version::Version;
    use crate::protocol::operation::Operation;
    use crate::testing::{key, version};

    #[test]
    fn replies_are_in_the_order_of_the_items() {
        let mut batch = BatchOp::new(3, None);
        let good = |n| {
            Ok(Answer::Written {
                written: Hlc(n),
                revision: None,
                acks: 2,
                hints: 0,
                context: None,
                is_overruled: false,
            })
        };
        assert_eq!(batch.replied(2, good(2)), None);
        assert_eq!(batch.replied(0, Err(OpError::NoOwner)), None);
        assert_eq!(batch.replied(0, good(9)), None, "an item is answered once");
        let replies = vec![Err(OpError::NoOwner), good(1), good(2)];
        assert_eq!(batch.replied(1, good(1)), Some(Ok(Answer::Batch { replies })));
    }

    #[test]
    fn no_item_gets_the_refusal_of_another_value() {
        let put = || Request::new(Operation::Put { key: key("k"), value: "v".into() });
        let refused = |retried| Err(OpError::ValueRefused { reason: "invalid".into(), retried });
        let started = |batch: &mut BatchOp| batch.take_ready().map(|(item, _)| item);

        let mut batch = BatchOp::new(3, None);
        batch.add(0, put());
        batch.add_instead_of(0, 1, put());
        batch.add_instead_of(1, 2, put());
        assert_eq!([started(&mut batch), started(&mut batch)], [Some(2), None]);
        assert_eq!((batch.replied(2, refused(false)), started(&mut batch)), (None, Some(1)));
        let replies = vec![Err(OpError::NoOwner), Err(OpError::NoOwner), refused(false)];
        assert_eq!(batch.replied(1, Err(OpError::NoOwner)), Some(Ok(Answer::Batch { replies })));

        let mut batch = BatchOp::new(2, None);
        batch.add(0, put());
        batch.add_after(0, 1, put());
        let replies = vec![refused(true), Err(OpError::Overtaken)];
        assert_eq!(batch.replied(0, refused(true)), Some(Ok(Answer::Batch { replies })));
    }

    #[test]
    fn failed_conditions_keep_only_a_bounded_amount_of_values() {
        let (mut batch, large) = (BatchOp::new(2, None), version(1, 1, Hlc(1), Some(&"x".repeat(CURRENT_BYTES_MAX))));
        let failed =
            |value| Err(OpError::ConditionFailed { current: Some(Box::new(Version { value, ..large.clone() })) });
        batch.replied(0, failed(large.value.clone()));
        let replies = vec![failed(large.value.clone()), failed(None)];
        assert!(batch.replied(1, failed(large.value.clone())) == Some(Ok(Answer::Batch { replies })));
    }
}
