//! Deletes a range of sort keys. Each call handles one page of keys: a range read lists them, and a batch deletes them.
//!
//! Both steps are ordinary requests. So each key's deletion is subject to permission checks and rate limits, and is
//! visible to watchers and the audit log.

use crate::security::Caller;
use crate::service::convert::{self, check};
use crate::service::handle::Handle;
use crate::service::status::request_fault;
use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::{CallPart, Request};
use mks_proto::v1::{BatchItem, BatchRequest, DeleteRangeRequest, DeleteRangeResponse, Item, Key};
use std::time::Duration;

/// How long a rate-limited range delete pauses. Even the lowest rate limit admits one more operation after this time.
const RATE_PAUSE: Duration = Duration::from_secs(1);

/// Lists the next page of keys in a range, and deletes those keys. `timeout` is the transport's limit for the call.
///
/// # Errors
/// If the request is invalid or not permitted, the keys can't be listed, or no delete is acknowledged.
pub async fn delete_page(
    handle: &Handle,
    caller: &Caller,
    request: DeleteRangeRequest,
    timeout: Option<Duration>,
) -> Result<DeleteRangeResponse, Fault> {
    let keyspace = request.key.as_ref().map(|key| key.keyspace.clone()).unwrap_or_default();
    let options = request.options.clone();
    let (listing, needs_contexts) = check(handle, caller, |checker| checker.within(timeout).delete_range(request))?;
    let signer = handle.signer(&listing);
    let Operation::List(first) = &listing.operation else { return Err(Fault::wrong_answer()) };
    let this_page = signer.next_page_token(Some(&first.span.start));
    let _turn = handle.open(&listing, 1, None).await?;
    let page = convert::ranged(handle, handle.call(Request { part: CallPart::Continues, ..listing }).await, &signer)?;
    if page.items.is_empty() {
        let session = options.unwrap_or_default().session;
        return Ok(DeleteRangeResponse { next: page.next, session, ..DeleteRangeResponse::default() });
    }
    let delete = |Item { partition_key, sort_key, record, .. }| BatchItem {
        key: Some(Key { keyspace: keyspace.clone(), partition_key, sort_key }),
        context: match record {
            Some(record) if needs_contexts => record.context,
            _ => Bytes::new(),
        },
        ..BatchItem::default()
    };
    let batch = BatchRequest { items: page.items.into_iter().map(delete).collect(), options };
    let batch = admit(handle, caller, batch, timeout).await?;
    let signer = handle.signer(&batch);
    let reply = handle.call(Request { part: CallPart::Continues, ..batch }).await;
    let session = signer.sign_session(&reply);
    tally(reply, this_page, page.next, session, |error| request_fault(handle, error))
}

/// Validates and authorizes the batch that deletes one page of a range's keys.
async fn admit(
    handle: &Handle,
    caller: &Caller,
    batch: BatchRequest,
    timeout: Option<Duration>,
) -> Result<Request, Fault> {
    let checked = |batch| check(handle, caller, |checker| checker.within(timeout).batch(batch));
    match checked(batch.clone()) {
        // Listing the keys may have used up the user's rate limit, so wait and try once again. If the client had to
        // retry, it would list the keys again and could hit the same limit.
        Err(fault) if fault.reason == Reason::RateLimited => {
            tokio::time::sleep(RATE_PAUSE).await;
            checked(batch)
        }
        admitted => admitted,
    }
}

/// Counts the acknowledged deletes in one page of a range delete. If a delete failed, the response carries this page's
/// token, so that the client can retry the page.
fn tally(
    reply: Reply,
    this_page: Bytes,
    next_page: Bytes,
    session: Bytes,
    to_fault: impl Fn(OpError) -> Fault,
) -> Result<DeleteRangeResponse, Fault> {
    let Answer::Batch { replies } = reply.map_err(&to_fault)? else { return Err(Fault::wrong_answer()) };
    let failure = |reply: Reply| match reply {
        Ok(Answer::Written { is_overruled: true, .. }) => Some(convert::overruled()),
        reply => reply.err().map(&to_fault),
    };
    let keys = replies.len();
    let failures = Vec::from_iter(replies.into_iter().filter_map(failure));
    let page = DeleteRangeResponse { count: (keys - failures.len()) as u64, session, ..Default::default() };
    match failures.into_iter().next() {
        None => Ok(DeleteRangeResponse { next: next_page, ..page }),
        Some(fault) if page.count == 0 => Err(fault),
        Some(fault) => Ok(DeleteRangeResponse { next: this_page, error: Some(fault.into()), ..page }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::time::Hlc;

    #[test]
    fn a_page_that_fails_in_part_keeps_its_count_and_is_repeated() {
        let of = |replies| tally(Ok(Answer::Batch { replies }), "this".into(), Bytes::new(), Bytes::new(), Fault::from);
        let deleted = || {
            Ok(Answer::Written {
                written: Hlc::ZERO,
                revision: None,
                acks: 2,
                context: None,
                hints: 0,
                is_overruled: false,
            })
        };
        let whole = of(vec![deleted(), deleted()]).unwrap();
        assert_eq!((whole.count, whole.next, whole.error), (2, Bytes::new(), None));
        let part = of(vec![deleted(), Err(OpError::NoOwner), deleted()]).unwrap();
        assert_eq!((part.count, &part.next[..], &*part.error.unwrap().reason), (2, &b"this"[..], "NO_OWNER"));
        assert_eq!(of(vec![Err(OpError::NoOwner)]).unwrap_err().reason, Reason::NoOwner);
    }
}
