//! Finishes the retry of a write in a plain keyspace, once a quorum has shown what has happened since its fence.

use super::PluginOp;
use crate::coordinator::fence::{FencedRead, Intent, Lifetime, RetryStep};
use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::model::kind::KeyspaceKind;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::requests::write::{Update, expiry_ms};
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::vec::Vec;

impl Node {
    /// Handles the `stored` versions that the read of a retry has found.
    pub(super) fn retry_after_read(&mut self, step: &mut Step<'_>, tag: Tag, fence: Hlc, stored: Vec<Version>) {
        let Some(Op { waiter, deadline, kind: OpKind::Plugin(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let PluginOp { request, key, .. } = *op;
        if let Err(error) = self.write_retry(step, (waiter, deadline), request, &key, fence, stored) {
            self.reply(step, waiter, Err(error));
        }
    }

    fn write_retry(
        &mut self,
        step: &mut Step<'_>,
        client @ (waiter, _): Client,
        request: Request,
        key: &Key,
        fence: Hlc,
        stored: Vec<Version>,
    ) -> Result<(), OpError> {
        let now = self.check_coordinates(step.now)?;
        let keyspace = self.view.keyspace(key.keyspace)?;
        let (intent, value) = match &request.operation {
            Operation::Put { value, .. } => {
                let compared = (!request.is_write_only).then_some(value);
                (Intent::Put { value: compared, keeps_ttl: request.keeps_ttl }, Some(value.clone()))
            }
            Operation::Touch { .. } => (Intent::Touch, None),
            _ => (Intent::Delete, None),
        };
        let expires_ms = expiry_ms(&request, keyspace, now);
        let lifetime = if expires_ms == 0 || request.expires_ms.is_some() {
            Lifetime::Until(expires_ms)
        } else {
            Lifetime::Counted { ttl_ms: expires_ms - now.unix_ms(), skew_ms: self.view.limits.clock_offset_max_ms }
        };
        let latest = stored.iter().map(|version| version.written).max().unwrap_or_default();
        let read = FencedRead::new(stored, keyspace.kind() == KeyspaceKind::ErasingResolver, fence, now.unix_ms());
        let (update, after, expires_ms) = match read.decide(intent, lifetime) {
            RetryStep::Write { after, expires_ms } => (value.map_or(Update::Delete, Update::Put), after, expires_ms),
            RetryStep::Touch { original, after } => {
                self.check_touch(&request, key)?;
                (Update::Touch(original), after, None)
            }
            RetryStep::Absent => {
                self.reply(step, waiter, Ok(Answer::Found { versions: Vec::new(), context: None, latest }));
                return Ok(());
            }
            RetryStep::GiveUp => return Err(OpError::Overtaken),
        };
        // Tombstone GC may have purged a delete that has followed an earlier attempt.
        if after < self.gc.timestamp_lower_bound(&self.view, self.view.place_of(key).1) {
            return Err(OpError::Overtaken);
        }
        let request =
            Request { backdated_after: Some(after), expires_ms: expires_ms.or(request.expires_ms), ..request };
        self.start_write(step, client, &request, key, update, None)
    }
}
