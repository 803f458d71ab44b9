//! The coordinator's state for one batch, which collects the replies of independent writes.

use super::retry::RequestId;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use alloc::collections::VecDeque;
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
}

impl BatchOp {
    #[must_use]
    pub fn new(items: usize, request_id: Option<RequestId>) -> Self {
        Self { request_id, replies: alloc::vec![None; items], pending: items, current_bytes: 0 }
    }

    /// Records the reply to one write of the batch. Once all writes have a reply, returns the reply for the whole
    /// batch.
    pub fn replied(&mut self, item: u32, mut reply: Reply) -> Option<Reply> {
        if let Err(OpError::ConditionFailed { current: Some(current) }) = &mut reply {
            current.value.take_if(|value| self.current_bytes + value.len() > CURRENT_BYTES_MAX);
            self.current_bytes += current.value_bytes();
        }
        let slot = self.replies.get_mut(item as usize)?;
        if slot.is_none() {
            *slot = Some(reply);
            self.pending -= 1;
        }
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
    use crate::testing::version;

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
    fn failed_conditions_keep_only_a_bounded_amount_of_values() {
        let (mut batch, large) = (BatchOp::new(2, None), version(1, 1, Hlc(1), Some(&"x".repeat(CURRENT_BYTES_MAX))));
        let failed =
            |value| Err(OpError::ConditionFailed { current: Some(Box::new(Version { value, ..large.clone() })) });
        batch.replied(0, failed(large.value.clone()));
        let replies = vec![failed(large.value.clone()), failed(None)];
        assert!(batch.replied(1, failed(large.value.clone())) == Some(Ok(Answer::Batch { replies })));
    }
}
