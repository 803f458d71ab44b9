//! Converts between protobuf messages and the requests and replies of the node's state machine. Every request is
//! validated here before it reaches the event loop.

mod check;
mod list;
mod timeout;

pub(crate) use check::allow_for_stall;
pub use check::{Checker, check, durability};
pub use list::{items, ranged, watched};
pub use timeout::timeout_of;

use crate::service::handle::Handle;
use crate::service::status::request_fault;
use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_format::version::{revision_number, version_message};
use mks_logic::model::time::Hlc;
use mks_logic::model::version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::operation::transaction::ItemResult;
use mks_proto::v1::{
    ApplyResponse, BatchResponse, BatchResult, GetResponse, GetResult, SessionResult, TransactResponse, TransactResult,
    ViewResponse, WriteResponse, batch_result, get_result, session_result,
};

fn answer_of(handle: &Handle, reply: Reply) -> Result<Answer, Fault> {
    reply.map_err(|error| request_fault(handle, error))
}

/// Builds the response to a put, a delete or a touch.
///
/// # Errors
/// If the reply is an error. The touch of an absent key gives [`Reason::NotFound`].
pub fn written(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<WriteResponse, Fault> {
    let session = signer.sign_session(&reply);
    if matches!(&reply, Ok(Answer::Found { versions, .. }) if versions.is_empty()) {
        return Err(Fault { session, ..Fault::new(Reason::NotFound, "the key is absent") });
    }
    Ok(WriteResponse { session, ..written_part(handle, reply, signer, 0)? })
}

fn written_part(handle: &Handle, reply: Reply, signer: &TokenSigner, part: usize) -> Result<WriteResponse, Fault> {
    match answer_of(handle, reply)? {
        Answer::Written { is_overruled: true, .. } => Err(overruled()),
        Answer::Written { written, revision, acks, hints, context, .. } => {
            let context = signer.sign(part, context.as_ref());
            let (revision, acks, hints) = (revision_number(revision), acks.into(), hints.into());
            Ok(WriteResponse { written: written.0, revision, acks, hints, context, ..Default::default() })
        }
        _ => Err(Fault::wrong_answer()),
    }
}

/// The error of a delete that has lost against the key's value.
pub(super) fn overruled() -> Fault {
    Fault::new(
        Reason::DeleteOverruled,
        "the keyspace's resolver has overruled the delete, so the value stays. To let deletes always remove values, \
         run `mks keyspace alter NAME --deletes erase`, and delete the key again",
    )
}

/// Converts the result of a get to its gRPC response.
///
/// # Errors
/// Passes on the error of the get. An absent key gives [`Reason::NotFound`].
pub fn found(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<GetResponse, Fault> {
    let session = signer.sign_session(&reply);
    match answer_of(handle, reply)? {
        Answer::Found { versions, context, .. } => match get_response(versions, signer.sign(0, context.as_ref())) {
            Ok(found) => Ok(GetResponse { session, ..found }),
            Err(context) => Err(Fault { context, session, ..Fault::new(Reason::NotFound, "the key is absent") }),
        },
        _ => Err(Fault::wrong_answer()),
    }
}

/// Converts the result of one key in a get of several keys.
pub(crate) fn got(handle: &Handle, reply: Reply, signer: &TokenSigner) -> GetResult {
    use get_result::Result;
    let result = match reply {
        Ok(Answer::Found { versions, context, .. }) => {
            let found = get_response(versions, signer.sign(0, context.as_ref()));
            Result::Found(found.unwrap_or_else(|context| GetResponse { context, ..GetResponse::default() }))
        }
        Ok(_) => Result::Error(Fault::wrong_answer().into()),
        Err(error) => Result::Error(request_fault(handle, error).into()),
    };
    GetResult { result: Some(result) }
}

/// Builds the response to a batch, with one result per item in request order.
///
/// # Errors
/// If the batch failed as a whole.
pub fn batch(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<BatchResponse, Fault> {
    let session = signer.sign_session(&reply);
    match answer_of(handle, reply)? {
        Answer::Batch { replies } => Ok(batch_response(handle, replies, signer, session)),
        _ => Err(Fault::wrong_answer()),
    }
}

/// Builds the response to a transaction that has committed.
///
/// # Errors
/// Passes on the error of the transaction.
pub fn transacted(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<TransactResponse, Fault> {
    let session = signer.sign_session(&reply);
    let Answer::Transacted(transacted) = answer_of(handle, reply)? else { return Err(Fault::wrong_answer()) };
    let result = |(ItemResult { revision, value, reply, answer, expires_ms }, Hlc(written))| TransactResult {
        revision: revision_number(revision),
        value,
        reply,
        answer,
        expires_ms,
        written,
    };
    Ok(TransactResponse {
        results: transacted.results.into_iter().zip(transacted.ballots).map(result).collect(),
        session,
    })
}

/// Converts the result of a CRDT operation to its gRPC response.
///
/// # Errors
/// Passes on the error of the operation.
pub fn applied(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<ApplyResponse, Fault> {
    let session = signer.sign_session(&reply);
    match answer_of(handle, reply)? {
        Answer::Applied { written, revision, acks, hints, reply, answer, expires_ms } => Ok(ApplyResponse {
            written: written.0,
            revision: revision_number(revision),
            acks: acks.into(),
            hints: hints.into(),
            reply,
            answer: answer.unwrap_or_default(),
            expires_ms,
            session,
        }),
        Answer::Viewed { answer: None, .. } => {
            let message = "the operation was applied, but the value has since been deleted or has expired";
            Err(Fault { session, ..Fault::new(Reason::NotFound, message) })
        }
        _ => Err(Fault::wrong_answer()),
    }
}

/// Converts the result of a CRDT read to its gRPC response.
///
/// # Errors
/// Passes on the error of the read. An absent key gives [`Reason::NotFound`].
pub fn viewed(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<ViewResponse, Fault> {
    let session = signer.sign_session(&reply);
    match answer_of(handle, reply)? {
        Answer::Viewed { answer: Some(answer), revision, expires_ms } => {
            Ok(ViewResponse { answer, session, revision: revision_number(revision), expires_ms })
        }
        Answer::Viewed { answer: None, .. } => {
            Err(Fault { session, ..Fault::new(Reason::NotFound, "the key is absent") })
        }
        _ => Err(Fault::wrong_answer()),
    }
}

/// Builds the result of a session operation. `id` is the client's id for the operation.
#[must_use]
pub fn session_result(handle: &Handle, id: u64, signer: &TokenSigner, reply: Reply) -> SessionResult {
    use session_result::Result;
    let session = signer.sign_session(&reply);
    let result = match reply {
        Ok(Answer::Written { revision, .. }) => {
            let clock_offset_max_ms = revision.map_or(0, |_| handle.limits.clock_offset_max_ms);
            match written_part(handle, reply, signer, 0) {
                Ok(written) => Result::Written(WriteResponse { session, clock_offset_max_ms, ..written }),
                Err(fault) => Result::Error(fault.into()),
            }
        }
        Ok(Answer::Found { versions, context, .. }) => match get_response(versions, signer.sign(0, context.as_ref())) {
            Ok(found) => Result::Found(GetResponse { session, ..found }),
            Err(context) => return SessionResult { id, context, session, result: Some(Result::NotFound(true)) },
        },
        Ok(Answer::Applied { .. }) => {
            applied(handle, reply, signer).map_or_else(|fault| Result::Error(fault.into()), Result::Applied)
        }
        Ok(Answer::Viewed { answer: Some(answer), revision, expires_ms }) => {
            Result::Viewed(ViewResponse { answer, session, revision: revision_number(revision), expires_ms })
        }
        Ok(Answer::Viewed { answer: None, .. }) => {
            return SessionResult { id, session, result: Some(Result::NotFound(true)), ..SessionResult::default() };
        }
        Ok(Answer::Listed { found, count, rest, .. }) => {
            Result::Ranged(list::response(found, count, rest.as_ref(), signer))
        }
        Ok(Answer::Batch { replies }) => Result::Batch(batch_response(handle, replies, signer, session)),
        Ok(Answer::Transacted(_)) => {
            transacted(handle, reply, signer).map_or_else(|fault| Result::Error(fault.into()), Result::Transacted)
        }
        Ok(Answer::Polled(_) | Answer::Packed(_) | Answer::Stepped(_) | Answer::Waiting) => {
            Result::Error(Fault::wrong_answer().into())
        }
        Err(error) => Result::Error(request_fault(handle, error).into()),
    };
    SessionResult { id, result: Some(result), ..SessionResult::default() }
}

/// Builds the result of a session operation that was rejected before it reached the event loop.
#[must_use]
pub fn session_fault(id: u64, fault: Fault) -> SessionResult {
    SessionResult { id, result: Some(session_result::Result::Error(fault.into())), ..SessionResult::default() }
}

/// Builds the response to a get from the key's versions. If the key is absent, returns `Err` with the key's causal
/// context token.
fn get_response(versions: Vec<version::Version>, context: Bytes) -> Result<GetResponse, Bytes> {
    let mut versions = versions.into_iter().map(version_message);
    match versions.next() {
        Some(version) => {
            // Collecting the iterator itself would reallocate its buffer, although there are seldom any siblings.
            let siblings = versions.by_ref().collect();
            Ok(GetResponse { version: Some(version), siblings, context, session: Bytes::new() })
        }
        None => Err(context),
    }
}

fn batch_response(handle: &Handle, replies: Vec<Reply>, signer: &TokenSigner, session: Bytes) -> BatchResponse {
    use batch_result::Result;
    let one = |(part, reply)| match written_part(handle, reply, signer, part) {
        Ok(response) => Result::Written(response),
        Err(fault) => Result::Error(fault.into()),
    };
    let results = replies.into_iter().enumerate().map(|reply| BatchResult { result: Some(one(reply)) });
    BatchResponse { results: results.collect(), session }
}
