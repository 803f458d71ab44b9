//! The coordinator's state for one batch, which collects the replies of independent writes.

use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use alloc::vec::Vec;

/// The most bytes of stored values that a batch returns with its failed conditions. Further failures have no value.
const CURRENT_BYTES_MAX: usize = 1 << 20;

/// The replies that a batch in progress has collected.
#[derive(Clone, Debug)]
pub struct BatchOp {
    replies: Vec<Option<Reply>>,
    pending: usize,
    /// The size of the values in the failed conditions among `replies`.
    current_bytes: usize,
}

impl BatchOp {
    #[must_use]
    pub fn new(items: usize) -> Self {
        Self { replies: alloc::vec![None; items], pending: items, current_bytes: 0 }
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
        let mut batch = BatchOp::new(3);
        let good = |n| Ok(Answer::Written { written: Hlc(n), revision: None, acks: 2, hints: 0, context: None });
        assert_eq!(batch.replied(2, good(2)), None);
        assert_eq!(batch.replied(0, Err(OpError::NoOwner)), None);
        assert_eq!(batch.replied(0, good(9)), None, "an item is answered once");
        let replies = vec![Err(OpError::NoOwner), good(1), good(2)];
        assert_eq!(batch.replied(1, good(1)), Some(Ok(Answer::Batch { replies })));
    }

    #[test]
    fn failed_conditions_keep_only_a_bounded_amount_of_values() {
        let (mut batch, large) = (BatchOp::new(2), version(1, 1, Hlc(1), Some(&"x".repeat(CURRENT_BYTES_MAX))));
        let failed =
            |value| Err(OpError::ConditionFailed { current: Some(Box::new(Version { value, ..large.clone() })) });
        batch.replied(0, failed(large.value.clone()));
        let replies = vec![failed(large.value.clone()), failed(None)];
        assert!(batch.replied(1, failed(large.value.clone())) == Some(Ok(Answer::Batch { replies })));
    }
}
