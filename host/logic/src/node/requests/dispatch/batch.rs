//! Splits a batch into one request for each item. The items of one key apply in their order.
//!
//! Under last-write-wins only the last of them is written, and the others share its reply. In all other keyspaces, an
//! item starts when the one before it has ended.

use super::Verdicts;
use crate::coordinator::batch::BatchOp;
use crate::coordinator::retry::item_id;
use crate::model::id::Key;
use crate::model::kind::KeyspaceKind;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::protocol::answer::Reply;
use crate::protocol::message::Tag;
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The request for the item with the index `at`.
fn request_of_item(batch: &Request, Item { key, value, context, expires_ms, condition }: Item, at: u32) -> Request {
    let operation = match value {
        Some(value) => Operation::Put { key, value },
        None => Operation::Delete { key },
    };
    Request {
        operation,
        // Each item gets its own request id, so that the items of a retried batch are deduplicated separately.
        request_id: batch.request_id.map(|id| item_id(id, u64::from(at))),
        context,
        expires_ms: expires_ms.or(batch.expires_ms),
        session: batch.session.clone(),
        condition,
        question: None,
        validated_by: None,
        filter: None,
        ..*batch
    }
}

impl Node {
    /// Starts the items of a batch, and collects their replies. An item that its validator has not accepted fails
    /// alone.
    pub(super) fn start_batch(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        batch: &Request,
        items: &[Item],
        mut verdicts: Verdicts,
    ) {
        let deadline_ms = Some((deadline.saturating_sub(step.now.mono_us) / 1_000).max(1));
        let mut op = BatchOp::new(items.len(), batch.request_id);
        let mut refused = Vec::new();
        let mut latest_items: BTreeMap<&Key, u32> = BTreeMap::new();
        for (item, at) in items.iter().zip(0..) {
            let mut request = Request { deadline_ms, ..request_of_item(batch, item.clone(), at) };
            match verdicts.remove(&at).transpose() {
                Ok(validator) => request.validated_by = validator.map(Box::new),
                Err(error) => {
                    refused.push((at, request, error));
                    continue;
                }
            }
            let Some(previous) = latest_items.insert(&item.key, at) else {
                op.add(at, request);
                continue;
            };
            if self.view.keyspace(item.key.keyspace).is_ok_and(|k| k.kind() == KeyspaceKind::LastWriteWins) {
                op.add_instead_of(previous, at, request);
            } else {
                // As a retry, the item would take the one before it for another client's write. So all its attempts
                // claim it, and the first one to get here has a new timestamp.
                if self.has_fence(step, &request) {
                    (request.retried, request.may_be_first) = (true, true);
                }
                op.add_after(previous, at, request);
            }
        }
        let tag = self.next_tag();
        self.ops.insert(tag, Op { waiter, deadline, bytes: op.waiting_bytes(), kind: OpKind::Batch(op) });
        for (item, mut request, error) in refused {
            let waiter = Waiter::Item { batch: tag, item };
            self.relate_to_attempts(waiter, &mut request);
            if let Err(error) = self.refuse_value(step, waiter, &request, error) {
                self.reply(step, waiter, Err(error));
            }
        }
        self.start_ready_items(step, tag);
    }

    /// Handles the reply to an item.
    pub(crate) fn item_replied(&mut self, step: &mut Step<'_>, batch: Tag, item: u32, reply: Reply) {
        let Some(Op { kind: OpKind::Batch(op), .. }) = self.ops.get_mut(&batch) else { return };
        if let Some(reply) = op.replied(item, reply) {
            self.timed_out_batches.note(op, &reply);
            self.finish(step, batch, reply);
        } else if !op.is_starting {
            self.start_ready_items(step, batch);
        }
    }

    /// Starts the items that wait for no other one. An item that ends at once adds its successor to this loop.
    fn start_ready_items(&mut self, step: &mut Step<'_>, batch: Tag) {
        while let Some(Op { deadline, kind: OpKind::Batch(op), .. }) = self.ops.get_mut(&batch) {
            let next = op.take_ready();
            op.is_starting = next.is_some();
            let Some((item, mut request)) = next else { return };
            let (waiter, deadline) = (Waiter::Item { batch, item }, *deadline);
            self.relate_to_attempts(waiter, &mut request);
            // The keyspace may have been closed while the item waited.
            let started =
                self.check_restore(&request).and_then(|()| self.start_request(step, (waiter, deadline), request));
            if let Err(error) = started {
                self.reply(step, waiter, Err(error));
            }
        }
    }
}
