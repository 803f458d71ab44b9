//! Sends one attempt of an operation to one node.
//!
//! Below [`PLAIN_RETRY_LEVEL`], a node would take the retry of a plain write for a new write. So such a retry requires
//! that level, and the client asks for the kind of the keyspace only if the node answers `NOT_UPGRADED`.

use super::remainder::Remainder;
use crate::client::Client;
use crate::error::{NOT_UPGRADED, OUTCOME_UNKNOWN, detail_of, may_have_happened};
use crate::keyspaces::kind::has_receipts;
use crate::message::request_id::made_ms;
use crate::transport::budget::Retries;
use crate::transport::credentials::Channel;
use crate::transport::link::{Link, link_to, send_over};
use crate::transport::operation::write_options;
use crate::transport::routes::KeyspaceKind;
use mks_proto::v1::WriteOptions;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use std::time::Duration;
use tonic::{Response, Status};

/// From this level on, a plain write takes effect at most once.
const PLAIN_RETRY_LEVEL: u32 = 9;
/// A node holds the retry of a plain write until this time after that of its request id.
pub(crate) const RETRY_HOLD_MS: u64 = 2_000;
/// A deadline from this length on leaves time for a retry after its hold. It is the default of nodes.
const AMPLE_DEADLINE_MS: u64 = 5_000;

/// The address of a node, and the connection to it.
pub(crate) type Node<'a> = (&'a str, Channel);

/// An operation with the nodes that were chosen for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'a> {
    pub(crate) operation: &'a Operation,
    pub(crate) deadline: Option<Duration>,
    pub(crate) links: &'a [&'a Link],
    pub(crate) retries: &'a Retries<'a>,
    /// The request id, if the caller has chosen it.
    pub(crate) caller_id: Option<&'a [u8]>,
    /// `None` if the client does not know it.
    pub(crate) kind: Option<KeyspaceKind>,
    /// Whether this is a write whose keyspace may be neither linearizable nor causal.
    pub(crate) may_be_plain: bool,
    /// Whether only the failure of a silent node calls for another attempt. A plugin may just need its time.
    pub(crate) keeps_slow_node: bool,
    /// Whether this is a write that may be sent again as a new one.
    pub(crate) is_idempotent: bool,
}

impl Client {
    /// `is_retry`: an earlier attempt of this call may have taken effect.
    pub(crate) async fn attempt(
        &self,
        plan: Plan<'_>,
        node: &Node<'_>,
        mut operation: Operation,
        is_retry: bool,
    ) -> Result<Answer, Status> {
        self.sent_ids.record(plan.caller_id.filter(|_| !is_retry), node.0);
        let mut needs_level = false;
        if let Some(options) = write_options(&mut operation) {
            options.retried |= is_retry;
            if options.retried && plan.may_be_plain {
                self.allow_for_hold(options);
                // A caller who repeats an id of their own gets what the cluster can do at its level.
                needs_level = is_retry || options.last_seen.is_some();
            }
        }
        if needs_level || plan.is_idempotent {
            return Box::pin(self.attempt_in_steps(plan, node, operation, needs_level)).await;
        }
        self.send_to(plan, node, operation).await
    }

    /// Extends a short deadline by the time for which the node will hold the retry.
    fn allow_for_hold(&self, options: &mut WriteOptions) {
        let held_until_ms = made_ms(&options.request_id) + RETRY_HOLD_MS;
        let hold_ms = held_until_ms.saturating_sub(self.clock.now_ms()).min(RETRY_HOLD_MS);
        if let Some(deadline_ms @ 1..AMPLE_DEADLINE_MS) = options.deadline_ms {
            options.deadline_ms = Some(AMPLE_DEADLINE_MS.min(deadline_ms + hold_ms));
        }
    }

    /// Sends a write whose refusal may call for another request to the same node.
    async fn attempt_in_steps(
        &self,
        plan: Plan<'_>,
        node: &Node<'_>,
        operation: Operation,
        needs_level: bool,
    ) -> Result<Answer, Status> {
        let mut request = operation.clone();
        if let Some(options) = write_options(&mut request).filter(|_| needs_level) {
            options.required_level = options.required_level.max(PLAIN_RETRY_LEVEL);
        }
        let mut result = self.send_to(plan, node, request).await;
        if needs_level && has_reason(&result, NOT_UPGRADED) {
            if has_receipts(node.1.clone(), &operation).await {
                result = self.send_to(plan, node, operation.clone()).await;
            } else if plan.is_idempotent {
                return self.send_as_new(plan, node, operation).await;
            }
        }
        if !plan.is_idempotent {
            return result;
        }
        if let Ok(Answer::Batch(response)) = &mut result
            && let Some(remainder) = Remainder::of(&operation, response, OUTCOME_UNKNOWN)
        {
            if let Ok(Answer::Batch(again)) = self.send_as_new(plan, node, remainder.batch(operation, response)).await {
                remainder.merge(response, again);
            }
        } else if has_reason(&result, OUTCOME_UNKNOWN) {
            let again = self.send_as_new(plan, node, operation).await;
            if again.as_ref().err().is_none_or(|status| may_have_happened(&detail_of(status))) {
                return again;
            }
        }
        result
    }

    async fn send_as_new(&self, plan: Plan<'_>, node: &Node<'_>, mut operation: Operation) -> Result<Answer, Status> {
        if let Some(options) = write_options(&mut operation) {
            self.begin_write(options);
        }
        self.send_to(plan, node, operation).await
    }

    async fn send_to(&self, plan: Plan<'_>, node: &Node<'_>, mut operation: Operation) -> Result<Answer, Status> {
        let has_stamp = write_options(&mut operation).is_some_and(|options| options.last_seen.is_some());
        let result = send_over(link_to(plan.links, node.0), operation, node.1.clone()).await.map(Response::into_inner);
        if has_stamp {
            self.clock.correct(&result);
        }
        result
    }
}

fn has_reason(result: &Result<Answer, Status>, reason: &str) -> bool {
    result.as_ref().is_err_and(|status| detail_of(status).reason == reason)
}
