//! Reads the body of a request, within limits on its size and on the time that it takes.

use super::answer::Refusal;
use super::{content, digests};
use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Request, StatusCode};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use mks_format::fault::{Fault, Reason};
use mks_logic::admission::SMALL_BYTES;
use mks_logic::protocol::error::OpError;
use mks_runtime::net::{BudgetShare, BufferBudget, KeptUpload, Lane, MeteredBody};
use mks_runtime::service::handle::Handle;
use std::sync::Arc;
use std::time::Duration;

/// How long the body of a request may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit of a body that stands for no body.
const PLACEHOLDER_BYTES_MAX: usize = 16;

/// Makes a large body of known length wait for its memory before it is read. That memory stays reserved until the
/// returned value is dropped.
pub(super) fn meter(request: &mut Request<Body>, budget: &Arc<BufferBudget>) -> Option<KeptUpload> {
    let length = large_length(request.body())?;
    let keyspace = request.uri().path().strip_prefix("/v1/keyspaces/").and_then(|rest| rest.split('/').next());
    let (lane, body) = (Lane::of_name(keyspace.unwrap_or_default().as_bytes()), request.body_mut());
    let mut metered = MeteredBody::of_length(std::mem::take(body), Arc::clone(budget), length, lane);
    let kept = metered.keep();
    *body = Body::new(metered);
    Some(kept)
}

fn large_length(body: &Body) -> Option<usize> {
    usize::try_from(body.size_hint().exact()?).ok().filter(|length| *length > SMALL_BYTES)
}

fn unreadable(error: axum::Error) -> Refusal {
    match error.into_inner().downcast::<tonic::Status>() {
        Ok(refused) => (*refused).into(),
        Err(error) => Fault::invalid(format!("the body can't be read: {error}")).into(),
    }
}

/// Reads a body of up to `max` bytes, and checks it against the headers that describe it. `what` names the content in
/// errors.
pub(super) async fn read_body(
    handle: &Handle,
    headers: &HeaderMap,
    body: Body,
    what: &'static str,
    max: usize,
) -> Result<Bytes, Refusal> {
    content::check_plain(headers)?;
    let bytes = receive(handle, body, what, max).await?;
    digests::verify(headers, &bytes)?;
    Ok(bytes)
}

/// Reads a body that the node parses as JSON, which must be UTF-8.
pub(super) async fn read_text(handle: &Handle, headers: &HeaderMap, body: Body, max: usize) -> Result<Bytes, Refusal> {
    let text = read_body(handle, headers, body, "the body", max).await?;
    content::check_charset(headers, &text)?;
    Ok(text)
}

/// Refuses a body that the handler would not read. `curl -X DELETE -d sort=a` would otherwise delete another key.
pub(super) async fn expect_no_body(handle: &Handle, body: Body) -> Result<(), Refusal> {
    if body.is_end_stream() {
        return Ok(());
    }
    match receive(handle, body, "the body", PLACEHOLDER_BYTES_MAX).await {
        // Some JSON libraries send one of these instead of no body.
        Ok(bytes) if matches!(bytes.trim_ascii(), b"" | b"{}" | b"{ }" | b"[]" | b"null" | b"\"\"") => Ok(()),
        Err(refusal) if refusal.reason != Reason::TooLarge.word() => Err(refusal),
        _ => {
            Err(Fault::invalid("this request takes no body. Nothing was done; put all parameters into the URL").into())
        }
    }
}

/// Reads a whole body, and rejects it as soon as it exceeds `max`. If the announced length is too large, nothing is
/// read. `what` names the content in that error.
async fn receive(handle: &Handle, body: Body, what: &'static str, max: usize) -> Result<Bytes, Refusal> {
    let too_large = |bytes: u64| Fault::from(OpError::TooLarge { what, bytes, max: max as u64 });
    let announced = body.size_hint().lower();
    if announced > max as u64 {
        return Err(too_large(announced).into());
    }
    let collect = async {
        // `meter` has charged a large body of known length already.
        let mut share = large_length(&body).is_none().then(|| BudgetShare::new(handle.buffer_budget.clone()));
        let mut chunks = body.into_data_stream();
        let mut all = BytesMut::new();
        let mut first = Bytes::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(unreadable)?;
            share.iter_mut().try_for_each(|share| share.grow(chunk.len()))?;
            if first.is_empty() && all.is_empty() {
                // Keep the first chunk without copying it. The chunks are copied into one buffer only if a second chunk
                // arrives.
                first = chunk;
            } else {
                if all.is_empty() {
                    all.reserve(usize::try_from(announced).unwrap_or(max).max(first.len()));
                    all.extend_from_slice(&first);
                }
                all.extend_from_slice(&chunk);
            }
            let read = all.len().max(first.len());
            if read > max {
                return Err(Refusal::from(too_large(read as u64)));
            }
        }
        Ok(if all.is_empty() { first } else { all.freeze() })
    };
    tokio::time::timeout(BODY_TIMEOUT, collect).await.unwrap_or_else(|_| {
        let message = format!("the body did not arrive within {} s; send it faster", BODY_TIMEOUT.as_secs());
        Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "SLOW_BODY", message))
    })
}
