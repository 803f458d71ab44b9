//! Changes or keeps the lifetime of a value outside linearizable keyspaces, by a write that follows a quorum read.

use super::{PluginCall, PluginOp};
use crate::coordinator::quorum::QuorumOptions;
use crate::coordinator::retry::{fingerprint, touch_fingerprint};
use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::model::lineage;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::requests::write::Update;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::message::Tag;
use crate::protocol::request::Request;
use alloc::vec::Vec;
use bytes::Bytes;

impl Node {
    /// Starts a put of `value` that keeps the lifetime, or a touch if there is no value.
    pub(crate) fn start_lifetime_write(
        &mut self,
        step: &mut Step<'_>,
        client @ (waiter, _): Client,
        request: &Request,
        key: &Key,
        value: Option<&Bytes>,
    ) -> Result<(), OpError> {
        let write_hash = || if value.is_some() { fingerprint(key, value) } else { touch_fingerprint(key) };
        // The retry of an acknowledged write must not depend on a new read, which may fail or find nothing.
        if let Some(reply) = request.request_id.and_then(|id| self.attempts.reply_of(id, write_hash())) {
            self.reply(step, waiter, reply);
            return Ok(());
        }
        let call = value.cloned().map_or(PluginCall::Touch, PluginCall::KeepTtl);
        self.start_plugin_op(step, client, request.clone(), key.clone(), call)
    }

    /// The quorum and the lowest timestamp with which the read before a write finds what its session has seen.
    pub(super) fn read_in_session(&self, request: &Request, key: &Key) -> (QuorumOptions, Hlc) {
        let options = self.options_in_session(request, self.view.place_of(key), None);
        (options, self.above_watermark(key, self.session_timestamp(request, key)))
    }

    /// Writes the value that a read has found again, with the lifetime of the request.
    pub(super) fn touch(&mut self, step: &mut Step<'_>, tag: Tag, found: Vec<Version>, latest: Hlc) {
        // The keyspace may have got a resolver that prefers an older value during the read.
        match found.into_iter().filter(|version| version.written == latest).max_by_key(Version::timestamp) {
            Some(version) => self.write_after_read(step, tag, Update::Touch(version), None),
            None => self.finish(step, tag, Ok(Answer::Found { versions: Vec::new(), context: None, latest })),
        }
    }

    /// Puts `value` with the latest expiry among the siblings that a read has found.
    pub(super) fn put_keeping_ttl(&mut self, step: &mut Step<'_>, tag: Tag, found: &[Version], value: Bytes) {
        let kept_ms = (!found.is_empty()).then(|| lineage::expires_ms(found.iter()));
        self.write_after_read(step, tag, Update::Put(value), kept_ms);
    }

    fn write_after_read(&mut self, step: &mut Step<'_>, tag: Tag, update: Update, kept_ms: Option<u64>) {
        let Some(Op { waiter, deadline, kind: OpKind::Plugin(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let PluginOp { mut request, key, .. } = *op;
        request.expires_ms = kept_ms.or(request.expires_ms);
        let started = match update {
            Update::Put(value) => self.start_put(step, (waiter, deadline), &request, &key, Some(value)),
            // The keyspace may have got another resolver during the read.
            touch => self
                .check_touch(&request, &key)
                .and_then(|()| self.start_write(step, (waiter, deadline), &request, &key, touch, None)),
        };
        if let Err(error) = started {
            self.reply(step, waiter, Err(error));
        }
    }
}
