//! The coordinator's state for one batch, which collects the replies of independent writes.

use crate::protocol::answer::{Answer, Reply};
use alloc::vec::Vec;

/// The replies that a batch in progress has collected.
#[derive(Clone, Debug)]
pub struct BatchOp {
    replies: Vec<Option<Reply>>,
    pending: usize,
}

impl BatchOp {
    #[must_use]
    pub fn new(items: usize) -> Self {
        Self { replies: alloc::vec![None; items], pending: items }
    }

    /// Records the reply to one write of the batch. Once all writes have a reply, returns the reply for the whole
    /// batch.
    pub fn replied(&mut self, item: u32, reply: Reply) -> Option<Reply> {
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
    use crate::protocol::error::OpError;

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
}
