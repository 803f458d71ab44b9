//! Key-value reads and writes. Each is sent through the `Kv.Session` pipeline of an owner, or as a unary call.

use crate::client::{Client, Retry};
use crate::connect::kv_client;
use crate::credentials::Channel;
use crate::error::{Change, Error, detail_of, is_absence};
use crate::pipeline::{OPERATION_BYTES_MAX, Pipeline};
use crate::request::Siblings;
use crate::request_id::request_id;
use bytes::Bytes;
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{
    ApplyRequest, ApplyResponse, BatchIfRequest, BatchRequest, BatchResponse, DeleteIfRequest, DeleteRangeRequest,
    DeleteRangeResponse, DeleteRequest, GetRequest, GetResponse, Key, PutIfRequest, PutRequest, PutStateRequest,
    RangeRequest, RangeResponse, SessionResult, ViewRequest, ViewResponse, WriteResponse,
};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tonic::{Response, Status};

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
    /// To repeat the delete of a data type's value safely, give it a request id, and set `retried` on each repetition.
    /// The repetition then leaves later operations alone.
    ///
    /// # Errors
    /// When the delete is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn delete(&self, request: DeleteRequest) -> Result<WriteResponse, Error> {
        self.write(Operation::Delete(request)).await
    }

    /// Deletes one page of the keys that share a partition key. Repeat the call with the response's `next` until that
    /// is empty. The delete is not atomic. A response with an `error` counts the keys that were deleted in spite of it.
    ///
    /// # Errors
    /// When no delete of the page is acknowledged. [`Error::may_have_happened`] shows whether keys may still be
    /// deleted. The same request continues the work.
    pub async fn delete_range(&self, mut request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        let mut session = match &self.session {
            Some(session) => Some(session.lock().await),
            None => None,
        };
        let options = request.options.get_or_insert_default();
        options.deadline_ms = options.deadline_ms.or(self.deadline_ms);
        if let Some(token) = &session {
            options.session = Bytes::clone(token);
        }
        // The deadline applies once to the listing, and once to the deletes.
        let deadline = options.deadline_ms.map(|ms| Duration::from_millis(ms.saturating_mul(2)));
        let ask = |mut kv: KvClient<Channel>| {
            let request = request.clone();
            async move { kv.delete_range(request).await }
        };
        let page = self.kv(Retry::Write, deadline, ask).await?;
        if let Some(token) = session.as_mut().filter(|_| !page.session.is_empty()) {
            **token = Bytes::copy_from_slice(&page.session);
        }
        Ok(page)
    }

    async fn write(&self, operation: Operation) -> Result<WriteResponse, Error> {
        match self.call(Retry::Write, operation).await? {
            Answer::Written(written) => Ok(written),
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

    /// Puts and deletes several keys. Each item has a result of its own: some can fail while others are written.
    ///
    /// # Errors
    /// When the batch as a whole fails. [`Error::may_have_happened`] shows whether items may still be stored.
    pub async fn batch(&self, request: BatchRequest) -> Result<BatchResponse, Error> {
        match self.call(Retry::Write, Operation::Batch(request)).await? {
            Answer::Batch(results) => Ok(results),
            _ => Err(mismatch().into()),
        }
    }

    /// Applies an operation of the value's data type (CRDT). The operation takes effect once, even if it is retried on
    /// several nodes. For that, the client adds a request id if the request has none.
    ///
    /// # Errors
    /// When the operation is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn apply(&self, mut request: ApplyRequest) -> Result<ApplyResponse, Error> {
        let options = request.options.get_or_insert_default();
        if options.request_id.is_empty() {
            options.request_id = request_id();
        }
        match self.call(Retry::Once, Operation::Apply(request)).await? {
            Answer::Applied(applied) => Ok(applied),
            _ => Err(mismatch().into()),
        }
    }

    /// Replaces a value of a data type by a state that a range or a scan with `Show::States` returned. Like an
    /// operation, the write takes effect once, and gets a request id if it has none.
    ///
    /// # Errors
    /// When the state is rejected or not acknowledged. [`Error::may_have_happened`] shows whether it may still be
    /// stored.
    pub async fn put_state(&self, mut request: PutStateRequest) -> Result<WriteResponse, Error> {
        let options = request.options.get_or_insert_default();
        if options.request_id.is_empty() {
            options.request_id = request_id();
        }
        options.deadline_ms = options.deadline_ms.or(self.deadline_ms);
        let (deadline, was_sent) = (options.deadline_ms.map(Duration::from_millis), AtomicBool::new(false));
        let ask = |mut kv: KvClient<Channel>| {
            let mut request = request.clone();
            request.options.get_or_insert_default().retried |= was_sent.swap(true, Ordering::Relaxed);
            async move { kv.put_state(request).await }
        };
        self.kv(Retry::Once, deadline, ask).await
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

    async fn call(&self, retry: Retry, mut operation: Operation) -> Result<Answer, Error> {
        let mut session = match &self.session {
            Some(session) => Some(session.lock().await),
            None => None,
        };
        let deadline = fill_options(&mut operation, self.deadline_ms, session.as_deref());
        let routes = self.routes();
        let owners =
            routes.as_ref().zip(key_of(&operation)).map(|(routes, key)| routes.owners(key)).unwrap_or_default();
        let was_sent = AtomicBool::new(false);
        let attempt = |address: &str, channel| {
            let mut operation = operation.clone();
            if let Operation::Apply(ApplyRequest { options: Some(options), .. })
            | Operation::Delete(DeleteRequest { options: Some(options), .. })
            | Operation::Batch(BatchRequest { options: Some(options), .. }) = &mut operation
            {
                options.retried |= was_sent.swap(true, Ordering::Relaxed);
            }
            let pipeline = owners.iter().find(|owner| owner.address == address).map(|owner| &owner.pipeline);
            send(operation, pipeline, channel)
        };
        let answer = self.dispatch(retry, (Change::Data, deadline), &owners, attempt).await?;
        if let Some(token) = &mut session
            && let Answer::Written(WriteResponse { session, .. })
            | Answer::Found(GetResponse { session, .. })
            | Answer::Batch(BatchResponse { session, .. }) = &answer
            && !session.is_empty()
        {
            **token = Bytes::copy_from_slice(session);
        }
        Ok(answer)
    }
}

/// Sends an operation to one node. An absent key is a [`GetResponse`] without a version.
async fn send(operation: Operation, pipeline: Option<&Pipeline>, channel: Channel) -> Result<Response<Answer>, Status> {
    let absent =
        |context, session| Response::new(Answer::Found(GetResponse { context, session, ..GetResponse::default() }));
    if let Some(pipeline) = pipeline.filter(|_| operation.encoded_len() <= OPERATION_BYTES_MAX)
        && let Some(result) = pipeline.call(operation.clone()).await
    {
        let SessionResult { result, context, session, .. } = result?;
        return match result.ok_or_else(mismatch)? {
            Answer::NotFound(_) => Ok(absent(context, session)),
            Answer::Error(detail) => Err(mks_proto::status_of(&detail)),
            answer => Ok(Response::new(answer)),
        };
    }
    let reads_key = matches!(operation, Operation::Get(_) | Operation::View(_));
    Box::pin(unary(operation, channel)).await.or_else(|status| {
        let detail = detail_of(&status);
        if reads_key && is_absence(&detail) { Ok(absent(detail.context, detail.session)) } else { Err(status) }
    })
}

async fn unary(operation: Operation, channel: Channel) -> Result<Response<Answer>, Status> {
    let mut kv = kv_client(channel);
    Ok(match operation {
        Operation::Put(request) => kv.put(request).await?.map(Answer::Written),
        Operation::Get(request) => kv.get(request).await?.map(Answer::Found),
        Operation::Delete(request) => kv.delete(request).await?.map(Answer::Written),
        Operation::Batch(request) => kv.batch(request).await?.map(Answer::Batch),
        Operation::Apply(request) => kv.apply(request).await?.map(Answer::Applied),
        Operation::View(request) => kv.view(request).await?.map(Answer::Viewed),
        Operation::Range(request) => kv.range(request).await?.map(Answer::Ranged),
        Operation::PutIf(request) => kv.put_if(request).await?.map(Answer::Written),
        Operation::DeleteIf(request) => kv.delete_if(request).await?.map(Answer::Written),
        Operation::BatchIf(request) => kv.batch_if(request).await?.map(Answer::Batch),
    })
}

fn mismatch() -> Status {
    Status::internal("the answer of the node does not match the request")
}

/// The key by which the operation is routed. A batch is routed by its first key.
fn key_of(operation: &Operation) -> Option<&Key> {
    match operation {
        Operation::Put(PutRequest { key, .. })
        | Operation::Get(GetRequest { key, .. })
        | Operation::Delete(DeleteRequest { key, .. })
        | Operation::Apply(ApplyRequest { key, .. })
        | Operation::View(ViewRequest { key, .. })
        | Operation::Range(RangeRequest { key, .. }) => key.as_ref(),
        Operation::Batch(batch) => batch.items.first()?.key.as_ref(),
        Operation::PutIf(request) => request.put.as_ref()?.key.as_ref(),
        Operation::DeleteIf(request) => request.delete.as_ref()?.key.as_ref(),
        Operation::BatchIf(batch) => batch.items.first()?.item.as_ref()?.key.as_ref(),
    }
}

/// Sets the session token of `operation`, and the client's default deadline if the operation has none. Returns the
/// deadline.
fn fill_options(operation: &mut Operation, default_ms: Option<u64>, token: Option<&Bytes>) -> Option<Duration> {
    let (deadline_ms, session) = match operation {
        Operation::PutIf(PutIfRequest { put: None, .. })
        | Operation::DeleteIf(DeleteIfRequest { delete: None, .. }) => return None,
        Operation::Put(PutRequest { options, .. })
        | Operation::PutIf(PutIfRequest { put: Some(PutRequest { options, .. }), .. })
        | Operation::DeleteIf(DeleteIfRequest { delete: Some(DeleteRequest { options, .. }), .. })
        | Operation::BatchIf(BatchIfRequest { options, .. })
        | Operation::Delete(DeleteRequest { options, .. })
        | Operation::Batch(BatchRequest { options, .. })
        | Operation::Apply(ApplyRequest { options, .. }) => {
            let options = options.get_or_insert_default();
            (&mut options.deadline_ms, &mut options.session)
        }
        Operation::Get(GetRequest { options, .. })
        | Operation::View(ViewRequest { options, .. })
        | Operation::Range(RangeRequest { options, .. }) => {
            let options = options.get_or_insert_default();
            (&mut options.deadline_ms, &mut options.session)
        }
    };
    if let Some(token) = token {
        session.clone_from(token);
    }
    *deadline_ms = deadline_ms.or(default_ms);
    deadline_ms.map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::{ReadOptions, WriteOptions};

    #[test]
    fn the_default_deadline_applies_to_requests_without_a_deadline() {
        let put = |deadline_ms| {
            let options = Some(WriteOptions { w: Some(3), deadline_ms, ..WriteOptions::default() });
            Operation::Put(PutRequest { options, ..PutRequest::default() })
        };
        let range = |deadline_ms| {
            let options = Some(ReadOptions { deadline_ms, ..ReadOptions::default() });
            Operation::Range(RangeRequest { options, ..RangeRequest::default() })
        };
        for make in [put, range] {
            for (own, default, sent) in [(None, None, None), (None, Some(9), Some(9)), (Some(5), Some(9), Some(5))] {
                let mut operation = make(own);
                assert_eq!(fill_options(&mut operation, default, None), sent.map(Duration::from_millis));
                assert_eq!(operation, make(sent));
            }
        }
    }
}
