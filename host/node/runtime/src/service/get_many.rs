//! Reads several keys in one call. Each key is an ordinary get, with its own quorum and read repair.
//!
//! The gets run in waves. The sizes of the results so far decide the size of the next wave, so a node reads few large
//! values that do not fit into the response.

use crate::net::Unread;
use crate::security::Caller;
use crate::service::convert::{self, check};
use crate::service::handle::Handle;
use futures_util::future::join_all;
use mks_format::fault::Fault;
use mks_format::token::session_at_home;
use mks_logic::admission::{FIRST_GETS_MAX, GETS_AT_ONCE_MAX};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::request::{CallPart, Request};
use mks_proto::v1::{GetManyRequest, GetManyResponse};
use prost::Message as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The size limit of all results together. It keeps a response below the 4 MiB that gRPC libraries accept by default.
const RESULTS_BYTES_MAX: usize = 3 << 20;

const fn is_busy(reply: &Reply) -> bool {
    matches!(reply, Err(OpError::Busy { .. }))
}

/// Reads the keys in order, until all are read or the response is full. `timeout` is the transport's limit for the
/// call.
///
/// # Errors
/// If the request is invalid or not permitted, the node is overloaded, or it has no memory for the first result.
pub async fn get_many(
    handle: &Handle,
    caller: &Caller,
    unread: Arc<Unread>,
    request: GetManyRequest,
    timeout: Option<Duration>,
) -> Result<GetManyResponse, Fault> {
    let begun = Instant::now();
    // A call that is refused must cost little, so its other keys are checked only in its turn.
    let first = check(handle, caller, |checker| checker.within(timeout).first_of_many(&request))?;
    let _keys = handle.count_keys(first.operation.kind(), first.operation.first_keyspace(), request.keys.len())?;
    let _turn = handle.open(&first, request.keys.len(), None).await?;
    let gets = check(handle, caller, |checker| checker.within(timeout).get_many(request))?;
    let mut session = session_at_home(&handle.state.load(), handle.node, &first);
    let read = async |mut get: Request| {
        get.part = CallPart::Continues;
        let allowed_ms = get.deadline_ms.unwrap_or(handle.limits.deadline_default_ms);
        get.deadline_ms = Some(allowed_ms.saturating_sub(begun.elapsed().as_millis() as u64).max(1));
        (get.operation.key().cloned(), handle.signer(&get), handle.call(get).await)
    };
    let mut first_again = gets.first().cloned();
    let mut is_overloaded = false;
    let mut gets = gets.into_iter();
    let mut wave = FIRST_GETS_MAX;
    let mut results = Vec::new();
    let mut reservations = Vec::new();
    let mut bytes = 0;
    'waves: while gets.len() > 0 {
        for (key, signer, mut reply) in join_all(gets.by_ref().take(wave).map(&read)).await {
            // A wave of large values may lack memory even on an idle node. The client asks for the rest again.
            if is_busy(&reply) && !is_overloaded {
                let Some(get) = first_again.take().filter(|_| results.is_empty()) else { break 'waves };
                (_, _, reply) = read(get).await;
                is_overloaded = is_busy(&reply);
            }
            caller.charge(&reply);
            match Arc::clone(&unread).hold(&mut reply) {
                Ok(reservation) => reservations.push(reservation),
                Err(fault) if results.is_empty() => return Err(fault),
                Err(_) => break 'waves,
            }
            if let (Some(session), Some(key), Ok(Answer::Found { latest, .. })) = (&mut session, key, &reply) {
                session.read(&key, *latest);
            }
            let result = convert::got(handle, reply, &signer);
            bytes += result.encoded_len();
            if bytes > RESULTS_BYTES_MAX && !results.is_empty() {
                break 'waves;
            }
            results.push(result);
        }
        let mean_bytes = bytes.div_ceil(results.len()).max(1);
        wave = (RESULTS_BYTES_MAX.saturating_sub(bytes) / mean_bytes).min(GETS_AT_ONCE_MAX);
        if wave == 0 {
            break;
        }
    }
    let session = session.map(|session| handle.tokens.sign_session(handle.state.load().cluster, &session));
    Ok(GetManyResponse { results, session: session.unwrap_or_default() })
}
