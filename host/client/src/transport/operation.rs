//! Reads and sets what all key-value operations have in common, and sends an operation to one node.

use super::connect::kv_client;
use super::credentials::Channel;
use super::pipeline::Pipeline;
use crate::error::{detail_of, is_absence};
use crate::message::item::is_write;
use bytes::Bytes;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{
    ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, BatchIfRequest, BatchRequest,
    DeleteRequest, ErrorCause, GetRequest, GetResponse, Key, PutRequest, RangeRequest, ReadOptions, SessionResult,
    TouchRequest, ViewRequest, WriteOptions,
};
use std::time::Duration;
use tonic::{Response, Status};

/// Sends an operation to one node. An absent key is a [`GetResponse`] without a version.
pub(crate) async fn send(
    operation: Operation,
    pipeline: Option<&Pipeline>,
    channel: Channel,
) -> Result<Response<Answer>, Status> {
    let absent =
        |context, session| Response::new(Answer::Found(GetResponse { context, session, ..GetResponse::default() }));
    if let Some(pipeline) = pipeline
        && let Some(result) = pipeline.call(&operation).await
    {
        let SessionResult { result, context, session, .. } = result?;
        match result.ok_or_else(mismatch)? {
            Answer::NotFound(_) => return Ok(absent(context, session)),
            // As a call of its own, the operation goes on to an upgraded node, or gets an error that names the cause.
            Answer::Error(detail) if detail.cause() == ErrorCause::UnknownCall => {}
            Answer::Error(detail) => return Err(mks_proto::status_of(&detail)),
            answer => return Ok(Response::new(answer)),
        }
    }
    let reads_key = matches!(
        operation,
        Operation::Get(_)
            | Operation::View(_)
            | Operation::Touch(_)
            | Operation::ApplyAndView(_)
            | Operation::ApplyKeepingTtl(_)
    );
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
        Operation::ApplyAndView(request) => kv.apply_and_view(request).await?.map(Answer::Applied),
        Operation::ApplyIf(request) => kv.apply_if(request).await?.map(Answer::Applied),
        Operation::ApplyKeepingTtl(request) => kv.apply_keeping_ttl(request).await?.map(Answer::Applied),
        Operation::Touch(request) => kv.touch(request).await?.map(Answer::Written),
        Operation::PutKeepingTtl(request) => kv.put_keeping_ttl(request).await?.map(Answer::Written),
        Operation::Transact(request) => kv.transact(request).await?.map(Answer::Transacted),
    })
}

pub(crate) fn mismatch() -> Status {
    Status::internal("the answer of the node does not match the request")
}

/// The keys of an operation. The operation is routed by the first one, which in a transaction is the first written key.
pub(crate) fn keys_of(operation: &Operation) -> impl Iterator<Item = &Key> {
    let (key, items, conditional): (_, &[_], &[_]) = match operation {
        Operation::Put(PutRequest { key, .. })
        | Operation::Get(GetRequest { key, .. })
        | Operation::Delete(DeleteRequest { key, .. })
        | Operation::Apply(ApplyRequest { key, .. })
        | Operation::Touch(TouchRequest { key, .. })
        | Operation::View(ViewRequest { key, .. })
        | Operation::Range(RangeRequest { key, .. }) => (key.as_ref(), &[], &[]),
        Operation::PutIf(request) => (request.put.as_ref().and_then(|put| put.key.as_ref()), &[], &[]),
        Operation::DeleteIf(request) => (request.delete.as_ref().and_then(|delete| delete.key.as_ref()), &[], &[]),
        Operation::PutKeepingTtl(request) => (request.put.as_ref().and_then(|put| put.key.as_ref()), &[], &[]),
        Operation::ApplyAndView(ApplyAndViewRequest { apply, .. })
        | Operation::ApplyKeepingTtl(ApplyKeepingTtlRequest { apply, .. })
        | Operation::ApplyIf(ApplyIfRequest { apply, .. }) => {
            (apply.as_ref().and_then(|apply| apply.key.as_ref()), &[], &[])
        }
        Operation::Batch(batch) => (None, &batch.items, &[]),
        Operation::BatchIf(batch) => (None, &[], &batch.items),
        Operation::Transact(_) => (None, &[], &[]),
    };
    let transacted = if let Operation::Transact(request) = operation { &request.items[..] } else { &[] };
    let (before, from_pivot) = transacted.split_at(transacted.iter().position(is_write).unwrap_or(0));
    let transacted = from_pivot.iter().chain(before).filter_map(|item| item.key.as_ref());
    let items = items.iter().chain(conditional.iter().filter_map(|item| item.item.as_ref()));
    key.into_iter().chain(items.filter_map(|item| item.key.as_ref())).chain(transacted)
}

/// Whether an operation, or one of its items, has a condition. Every transaction counts as conditional.
pub(crate) fn has_condition(operation: &Operation) -> bool {
    match operation {
        Operation::PutIf(_) | Operation::DeleteIf(_) | Operation::ApplyIf(_) | Operation::Transact(_) => true,
        Operation::ApplyKeepingTtl(request) => request.condition.is_some(),
        Operation::Touch(request) => request.condition.is_some(),
        Operation::PutKeepingTtl(request) => request.condition.is_some(),
        Operation::BatchIf(batch) => batch.items.iter().any(|item| item.condition.is_some()),
        _ => false,
    }
}

/// The options of a write, which are added if they are missing. `None` for a read.
pub(crate) fn write_options(operation: &mut Operation) -> Option<&mut WriteOptions> {
    let options = match operation {
        Operation::Put(PutRequest { options, .. })
        | Operation::Delete(DeleteRequest { options, .. })
        | Operation::Batch(BatchRequest { options, .. })
        | Operation::BatchIf(BatchIfRequest { options, .. })
        | Operation::Touch(TouchRequest { options, .. })
        | Operation::Apply(ApplyRequest { options, .. }) => options,
        Operation::ApplyAndView(ApplyAndViewRequest { apply, .. })
        | Operation::ApplyKeepingTtl(ApplyKeepingTtlRequest { apply, .. })
        | Operation::ApplyIf(ApplyIfRequest { apply, .. }) => &mut apply.get_or_insert_default().options,
        Operation::PutKeepingTtl(request) => &mut request.put.get_or_insert_default().options,
        Operation::PutIf(request) => &mut request.put.get_or_insert_default().options,
        Operation::DeleteIf(request) => &mut request.delete.get_or_insert_default().options,
        Operation::Transact(request) if request.items.iter().any(is_write) => &mut request.options,
        Operation::Get(_) | Operation::View(_) | Operation::Range(_) | Operation::Transact(_) => return None,
    };
    Some(options.get_or_insert_default())
}

/// The options of a read, which are added if they are missing. `None` for a write, and for any transaction.
pub(crate) fn read_options(operation: &mut Operation) -> Option<&mut ReadOptions> {
    match operation {
        Operation::Get(GetRequest { options, .. })
        | Operation::View(ViewRequest { options, .. })
        | Operation::Range(RangeRequest { options, .. }) => Some(options.get_or_insert_default()),
        _ => None,
    }
}

/// Whether the caller has named a region in the options of `operation`.
pub(crate) fn names_region(operation: &mut Operation) -> bool {
    match read_options(operation) {
        Some(options) => !options.region.is_empty(),
        None => write_options(operation).is_some_and(|options| !options.region.is_empty()),
    }
}

pub(crate) fn is_read(operation: &Operation) -> bool {
    match operation {
        Operation::Get(_) | Operation::View(_) | Operation::Range(_) => true,
        Operation::Transact(request) => !request.items.iter().any(is_write),
        _ => false,
    }
}

/// Sets the session token of `operation`, and the client's default deadline if the operation has none. Returns the
/// deadline.
pub(crate) fn fill_options(
    operation: &mut Operation,
    default_ms: Option<u64>,
    token: Option<Bytes>,
) -> Option<Duration> {
    let (deadline_ms, session) = if let Operation::Transact(request) = operation {
        let options = request.options.get_or_insert_default();
        (&mut options.deadline_ms, &mut options.session)
    } else if let Some(options) = read_options(operation) {
        (&mut options.deadline_ms, &mut options.session)
    } else {
        write_options(operation).map(|options| (&mut options.deadline_ms, &mut options.session))?
    };
    if let Some(token) = token {
        *session = token;
    }
    *deadline_ms = deadline_ms.or(default_ms);
    deadline_ms.map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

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
