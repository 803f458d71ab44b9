//! Key-value reads and writes. Each is sent through the `Kv.Session` pipeline of an owner, or as a unary call.

mod overruled;
mod call;
mod many;
mod counter;
pub(crate) mod update;
mod transact;
pub(crate) mod transaction;

use crate::choice::Needs;
use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::{Change, Error, refusal};
use crate::message::request::Siblings;
use crate::message::request_id::request_id;
use crate::transport::connect::kv_client;
use crate::transport::operation::mismatch;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, ApplyResponse, BatchIfRequest,
    BatchRequest, BatchResponse, Condition, DeleteIfRequest, DeleteRangeRequest, DeleteRangeResponse, DeleteRequest,
    GetRequest, GetResponse, PutIfRequest, PutKeepingTtlRequest, PutRequest, PutStateRequest, RangeRequest,
    RangeResponse, TouchRequest, ViewRequest, ViewResponse, WriteResponse,
};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tonic::Code;

impl Client {
    /// Stores a value.
    ///
    /// # Errors
    /// When the write is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn put(&self, request: PutRequest) -> Result<WriteResponse, Error> {
        self.write(Operation::Put(request)).await
    }

    /// Removes a value.
    ///
    /// # Errors
    /// When the delete is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn delete(&self, request: DeleteRequest) -> Result<WriteResponse, Error> {
        self.write(Operation::Delete(request)).await
    }

    /// Stores a value if the condition holds. The keyspace must be linearizable.
    ///
    /// # Errors
    /// When the condition does not hold: [`Error::is_condition_failed`] is then true, and [`Error::current`] has the
    /// key's version. Also when the write is rejected or not acknowledged, as for [`Self::put`].
    pub async fn put_if(&self, request: PutIfRequest) -> Result<WriteResponse, Error> {
        self.write(Operation::PutIf(request)).await
    }

    /// Removes a value if the condition holds. The keyspace must be linearizable.
    ///
    /// # Errors
    /// As for [`Self::put_if`].
    pub async fn delete_if(&self, request: DeleteIfRequest) -> Result<WriteResponse, Error> {
        self.write(Operation::DeleteIf(request)).await
    }

    /// Stores a value that expires when the value that it replaces would have. The lifetime in the put's options, or
    /// else the keyspace's, applies only to an absent key. That is atomic only in a linearizable keyspace, which a
    /// `condition` needs too.
    ///
    /// # Errors
    /// As for [`Self::put_if`].
    pub async fn put_keeping_ttl(&self, put: PutRequest, condition: Option<Condition>) -> Result<WriteResponse, Error> {
        self.write(Operation::PutKeepingTtl(PutKeepingTtlRequest { put: Some(put), condition })).await
    }

    /// Changes the lifetime of a value. Returns `None` if the key is absent. It never brings back a value that was
    /// replaced or deleted.
    ///
    /// # Errors
    /// When the keyspace is neither linearizable nor last-write-wins. Otherwise as for [`Self::put_if`].
    pub async fn touch(&self, request: TouchRequest) -> Result<Option<WriteResponse>, Error> {
        match self.call(Retry::Write, Operation::Touch(request)).await? {
            Answer::Written(written) => Ok(Some(written)),
            Answer::Found(GetResponse { version: None, .. }) => Ok(None),
            _ => Err(mismatch().into()),
        }
    }

    /// Deletes one page of the keys that share a partition key. Repeat the call with the response's `next` until that
    /// is empty. The delete is not atomic. A response with an `error` counts the keys that were deleted in spite of it.
    ///
    /// # Errors
    /// When no delete of the page is acknowledged. [`Error::may_have_happened`] shows whether keys may still be
    /// deleted. The same request continues the work.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        let is_named = request.options.as_ref().is_some_and(|options| !options.region.is_empty());
        self.follow_region(is_named, request, |request| self.delete_range_in_region(request)).await
    }

    async fn delete_range_in_region(&self, mut request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        let session = self.session_turn().await;
        let options = request.options.get_or_insert_default();
        options.deadline_ms = options.deadline_ms.or(self.deadline_ms);
        self.name_region(&mut options.region);
        if let Some(session) = &session {
            options.session = session.token();
        }
        // The deadline applies once to the listing, and once to the deletes.
        let deadline = options.deadline_ms.map(|ms| Duration::from_millis(ms.saturating_mul(2)));
        let ask = |_: &str, channel| {
            let request = request.clone();
            async move { kv_client(channel).delete_range(request).await }
        };
        let routes = self.routes();
        let links = self.choose(routes.as_deref(), Needs::default()).await;
        let page = self.dispatch(Retry::Write, Change::Data, deadline, &links, ask).await?;
        if let Some(session) = &session {
            session.keep(&page.session);
        }
        overruled::check_page(page, request.next)
    }

    async fn write(&self, operation: Operation) -> Result<WriteResponse, Error> {
        match self.call(Retry::Write, operation).await? {
            Answer::Written(written) => overruled::check_write(written),
            _ => Err(mismatch().into()),
        }
    }

    /// Reads a key. The response for an absent key has no version. In a causal keyspace, the response has a context,
    /// and [`Self::get_siblings`] is easier to use.
    ///
    /// # Errors
    /// When too few replicas answered, or no node did.
    pub async fn get(&self, request: GetRequest) -> Result<GetResponse, Error> {
        match self.call(Retry::Read, Operation::Get(request)).await? {
            Answer::Found(found) => Ok(found),
            _ => Err(mismatch().into()),
        }
    }

    /// Reads all versions of a key in a causal keyspace, and the context with which a write replaces them.
    ///
    /// # Errors
    /// When too few replicas answered, or no node did.
    pub async fn get_siblings(&self, request: GetRequest) -> Result<Siblings, Error> {
        self.get(request).await.map(Siblings::from)
    }

    /// Puts and deletes several keys in one request. Each item has a result of its own: some can fail while others are
    /// written. [`Self::write_many`] takes any number of items.
    ///
    /// # Errors
    /// When the batch as a whole fails. [`Error::may_have_happened`] shows whether items may still be stored.
    pub async fn batch(&self, request: BatchRequest) -> Result<BatchResponse, Error> {
        self.write_items(Operation::Batch(request)).await
    }

    /// Puts and deletes several keys, each with an optional condition. The batch is not atomic: a condition that does
    /// not hold fails only its item.
    ///
    /// # Errors
    /// When the batch as a whole fails. [`Error::may_have_happened`] shows whether items may still be stored.
    pub async fn batch_if(&self, request: BatchIfRequest) -> Result<BatchResponse, Error> {
        self.write_items(Operation::BatchIf(request)).await
    }

    async fn write_items(&self, batch: Operation) -> Result<BatchResponse, Error> {
        match self.call(Retry::Write, batch).await? {
            Answer::Batch(results) => Ok(overruled::fail_items(results)),
            _ => Err(mismatch().into()),
        }
    }

    /// Applies an operation of the value's data type (CRDT). The operation takes effect once, even if it is retried on
    /// several nodes. For that, the client adds a request id if the request has none.
    ///
    /// # Errors
    /// When the operation is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn apply(&self, request: ApplyRequest) -> Result<ApplyResponse, Error> {
        self.call_typed(Operation::Apply(request)).await
    }

    /// Applies an operation like [`Self::apply`], and answers a question about the value right after it. The
    /// keyspace must be linearizable. The response's `answer` is exact, also after a retry.
    ///
    /// # Errors
    /// As for [`Self::apply`]. Nothing is written if the question is rejected.
    pub async fn apply_and_view(&self, request: ApplyAndViewRequest) -> Result<ApplyResponse, Error> {
        self.call_typed(Operation::ApplyAndView(request)).await
    }

    /// Applies an operation like [`Self::apply`] if its condition holds. The keyspace must be linearizable.
    ///
    /// # Errors
    /// As for [`Self::put_if`], and when the operation is rejected.
    pub async fn apply_if(&self, request: ApplyIfRequest) -> Result<ApplyResponse, Error> {
        self.call_typed(Operation::ApplyIf(request)).await
    }

    /// Applies an operation like [`Self::apply`], but its TTL counts only for a new value. With a counter, that is the
    /// fixed window of a rate limit, and the response's `expires_ms` is the end of the window.
    ///
    /// # Errors
    /// As for [`Self::apply_if`].
    pub async fn apply_keeping_ttl(&self, request: ApplyKeepingTtlRequest) -> Result<ApplyResponse, Error> {
        self.call_typed(Operation::ApplyKeepingTtl(request)).await
    }

    async fn call_typed(&self, operation: Operation) -> Result<ApplyResponse, Error> {
        let has_question = matches!(
            operation,
            Operation::ApplyAndView(_) | Operation::ApplyKeepingTtl(ApplyKeepingTtlRequest { question: Some(_), .. })
        );
        match self.call(Retry::Once, operation).await? {
            Answer::Applied(applied) if !has_question || applied.revision != 0 => Ok(applied),
            // Only a linearizable keyspace has revisions. Nodes up to 0.4.0 also answer in the others, from one owner's
            // state, which may be absent. With INVALID, `may_have_happened` would deny the operation.
            Answer::Applied(_) | Answer::Found(GetResponse { version: None, .. }) => {
                let message = "the keyspace is not linearizable, so concurrent callers could get the same answer. The \
                               operation was applied; use a keyspace from `mks keyspace create NAME --datatype TYPE \
                               --linearizable`";
                Err(refusal(Code::Aborted, "OUTCOME_UNKNOWN", message).into())
            }
            _ => Err(mismatch().into()),
        }
    }

    /// Replaces a value of a data type by a state that a range or a scan with `Show::States` returned. Like an
    /// operation, the write takes effect once, and gets a request id if it has none.
    ///
    /// # Errors
    /// When the state is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn put_state(&self, request: PutStateRequest) -> Result<WriteResponse, Error> {
        self.write_state(request, false).await
    }

    /// Stores a state like [`Self::put_state`], but only if the key is absent. So it undoes no operation.
    ///
    /// # Errors
    /// As for [`Self::put_state`], and when the key has a value: [`Error::is_condition_failed`] is then true.
    pub async fn put_state_if_absent(&self, request: PutStateRequest) -> Result<WriteResponse, Error> {
        self.write_state(request, true).await
    }

    async fn write_state(&self, request: PutStateRequest, if_absent: bool) -> Result<WriteResponse, Error> {
        let is_named = request.options.as_ref().is_some_and(|options| !options.region.is_empty());
        self.follow_region(is_named, request, |request| self.write_state_in_region(request, if_absent)).await
    }

    async fn write_state_in_region(
        &self,
        mut request: PutStateRequest,
        if_absent: bool,
    ) -> Result<WriteResponse, Error> {
        let options = request.options.get_or_insert_default();
        self.name_write_region(options);
        if options.request_id.is_empty() {
            options.request_id = request_id();
        }
        let id = options.request_id.clone();
        options.deadline_ms = options.deadline_ms.or(self.deadline_ms);
        let deadline = options.deadline_ms.map(Duration::from_millis);
        let was_sent = AtomicBool::new(false);
        let ask = |address: &str, channel| {
            self.sent_ids.record(Some(&id), address);
            let mut request = request.clone();
            request.options.get_or_insert_default().retried |= was_sent.swap(true, Ordering::Relaxed);
            let mut kv = kv_client(channel);
            async move { if if_absent { kv.put_state_if_absent(request).await } else { kv.put_state(request).await } }
        };
        let routes = self.routes();
        let links = self.choose(routes.as_deref(), Needs { caller_id: Some(&id), ..Needs::default() }).await;
        self.dispatch(Retry::Once, Change::Data, deadline, &links, ask)
            .await
            .map_err(|error| error.with_request_id(&id))
    }

    /// Runs a read-only query of the value's data type. Returns `None` if the key is absent.
    ///
    /// # Errors
    /// When the query is rejected, too few replicas answered, or no node did.
    pub async fn view(&self, request: ViewRequest) -> Result<Option<ViewResponse>, Error> {
        match self.call(Retry::Read, Operation::View(request)).await? {
            Answer::Viewed(viewed) => Ok(Some(viewed)),
            Answer::Found(GetResponse { version: None, .. }) => Ok(None),
            _ => Err(mismatch().into()),
        }
    }

    /// Reads one page of the keys that share a partition key. [`Self::pages`] reads all of them.
    ///
    /// # Errors
    /// When too few replicas answered, or no node did.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        match self.call(Retry::Read, Operation::Range(request)).await? {
            Answer::Ranged(page) => Ok(page),
            _ => Err(mismatch().into()),
        }
    }
}
