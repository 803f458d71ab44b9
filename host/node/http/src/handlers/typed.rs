//! The HTTP handlers for values of data types (CRDTs): operations, queries and raw states.

use super::keys::{
    NO_SNIFFING, WRITE_PARAMS, answer, attempt_if, call_read, call_write, key_of, put_expiry, query, session_of,
    with_tokens, write, write_options, written_fields, written_json,
};
use crate::answer::{Refusal, SESSION, put_token};
use crate::body::read_body;
use crate::conditions::{Conditions, NEVER};
use crate::params::Params;
use crate::{CallerExtension, content, origin};
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use mks_format::fault::Fault;
use mks_format::items;
use mks_logic::protocol::request::Request;
use mks_proto::v1::{
    ApplyRequest, ApplyResponse, Condition, PutStateRequest, ReadOptions, ViewRequest, WriteOptions, WriteResponse,
};
use mks_runtime::net::Unread;
use mks_runtime::security::Caller;
use mks_runtime::service::convert::{self, Checker, check};
use mks_runtime::service::handle::Handle;

/// The data types whose operations end in a number, and so may end in the line break that `echo` adds. In a set or a
/// map, a line break is data.
const NUMERIC_TYPES: [&str; 4] = ["g-counter", "pn-counter", "max", "stock"];

/// Applies the body as an operation to the key that follows `route` in the path, unless `check_last` refuses it.
pub(super) async fn apply_body(
    handle: &Handle,
    caller: &Caller,
    unread: &Unread,
    (uri, route): (&Uri, &str),
    (headers, body): (&HeaderMap, Body),
    check_last: impl FnOnce(&[u8]) -> Result<(), Refusal>,
) -> Result<Response, Refusal> {
    let mut params = write_params(handle, uri, headers, &["view", "question", "keep_ttl"])?;
    let key = key_of(uri, route, &mut params)?;
    let options = write_options(&mut params, headers)?;
    let question = question_of(&mut params)?;
    let keeps_ttl = params.flag("keep_ttl")?;
    check_idempotency_key(headers, &options)?;
    let conditions = Conditions::of_write(headers)?;
    let apply = |checker: Checker<'_>, operation, condition| {
        let apply = ApplyRequest { key: Some(key.clone()), operation, options: Some(options.clone()) };
        let request = checker.apply_when(Some(apply), condition, question.clone())?;
        Ok(Request { keeps_ttl, connection: unread.connection(handle.node), ..request })
    };
    let any_condition = conditions.as_ref().map(|_| Condition { when: Some(NEVER) });
    check(handle, caller, |checker| apply(checker.preview(), Bytes::new(), any_condition))?;
    let mut operation = read_body(handle, headers, body, "the operation", handle.limits.value_bytes_max).await?;
    if let Some(data_type) = builtin_type(handle, &key.keyspace) {
        content::check_charset(headers, &operation)?;
        if NUMERIC_TYPES.contains(&data_type) {
            operation = operation.slice_ref(operation.trim_ascii_end());
        } else if data_type != "json" {
            check_one_line(headers, &operation)?;
        }
    }
    check_last(&operation)?;
    let (apply, operation) = (&apply, &operation);
    let attempt = |condition| async move {
        let make = |checker: Checker<'_>| apply(checker, operation.clone(), condition);
        let (reply, signer) = call_write(handle, caller, Unread::new(handle.buffer_budget.clone()), make).await?;
        convert::applied(handle, reply, &signer)
    };
    Ok(applied_json(attempt_if(conditions, &options, attempt).await?, question.is_some()))
}

/// Refuses a line break that may end an operation, and would become part of an item.
fn check_one_line(headers: &HeaderMap, operation: &[u8]) -> Result<(), Fault> {
    if content::has_type(headers, "application/octet-stream") || !operation.iter().any(|byte| b"\r\n".contains(byte)) {
        return Ok(());
    }
    Err(Fault::invalid(
        "the body is one operation, so its line break would become part of an item. Nothing was written; send each \
         operation by itself, without a line break. If the item has one, send it as application/octet-stream",
    ))
}

/// The question to answer after an operation. An empty one asks for the whole value.
fn question_of(params: &mut Params) -> Result<Option<Bytes>, Fault> {
    match (params.flag("view")?, params.take("question")) {
        (true, question) => Ok(Some(question.unwrap_or_default())),
        (false, None) => Ok(None),
        (false, Some(_)) => Err(Fault::invalid("question has no effect alone. Nothing was written; add view=true")),
    }
}

/// The data type of a keyspace, if it is built in. Its operations are then text; others may be any bytes.
pub(super) fn builtin_type<'a>(handle: &'a Handle, keyspace: &str) -> Option<&'a str> {
    let state = handle.state.load();
    let (_, keyspace) = state.keyspace(keyspace).filter(|(_, keyspace)| keyspace.typed())?;
    handle.builtin.iter().map(|(name, ..)| name.as_str()).find(|name| *name == keyspace.resolver)
}

/// Refuses an operation that relies on a header to count only once.
pub(super) fn check_idempotency_key(headers: &HeaderMap, options: &WriteOptions) -> Result<(), Fault> {
    let has_key = ["idempotency-key", "x-idempotency-key"].iter().any(|name| headers.contains_key(*name));
    if has_key && options.request_id.is_empty() {
        return Err(Fault::invalid(
            "the header Idempotency-Key does not prevent an operation from being applied twice. Nothing was written; \
             send each attempt with the same parameter request_id, and each retry with retried=true",
        ));
    }
    Ok(())
}

/// `GET /v1/keyspaces/{keyspace}/view/{key}?sort=&question=&r=&node_confirms=&region=&deadline_ms=`
pub(crate) async fn view(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let viewed = view_of(&handle, &caller, (&uri, "view"), &headers, &["question"], "application/octet-stream");
    answer(&handle, viewed.await)
}

/// Queries the key that follows `route` in the path. `own` are the parameters that only this route takes.
pub(super) async fn view_of(
    handle: &Handle,
    caller: &Caller,
    (uri, route): (&Uri, &str),
    headers: &HeaderMap,
    own: &[&str],
    media_type: &'static str,
) -> Result<Response, Refusal> {
    let mut params =
        Params::parse(query(uri), &[&["sort"][..], own, &["r", "node_confirms", "region", "deadline_ms"]].concat())?;
    let key = key_of(uri, route, &mut params)?;
    let question = params.take("question").unwrap_or_default();
    let options = Some(ReadOptions { session: session_of(headers)?, ..params.read_options()? });
    let request = check(handle, caller, |checker| checker.view(ViewRequest { key: Some(key), question, options }))?;
    let signer = handle.signer(&request);
    let viewed = convert::viewed(handle, call_read(handle, caller, request).await?, &signer)?;
    let mut response =
        ([(CONTENT_TYPE, HeaderValue::from_static(media_type)), NO_SNIFFING], viewed.answer).into_response();
    put_expiry(response.headers_mut(), viewed.expires_ms);
    put_token(response.headers_mut(), SESSION, &viewed.session);
    Ok(response)
}

/// `PUT /v1/keyspaces/{keyspace}/state/{key}`, with the parameters of an operation. The body is a state that a range or
/// a scan returned with `show=states`.
pub(crate) async fn put_state(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let written = async {
        let mut params = write_params(&handle, &uri, &headers, &[])?;
        let key = key_of(&uri, "state", &mut params)?;
        let options = write_options(&mut params, &headers)?;
        let put = |checker: Checker<'_>, state| {
            checker.put_state(PutStateRequest { key: Some(key.clone()), state, options: Some(options.clone()) })
        };
        check(&handle, &caller, |checker| put(checker.preview(), Bytes::new()))?;
        let state = read_body(&handle, &headers, body, "the state", handle.limits.value_bytes_max).await?;
        Ok(write(&handle, &caller, |checker| put(checker, state)).await?)
    };
    answer(&handle, written.await.map(written_json))
}

/// Checks the origin of a write, and parses its parameters. `own` are those that only its route takes.
fn write_params(handle: &Handle, uri: &Uri, headers: &HeaderMap, own: &[&str]) -> Result<Params, Refusal> {
    origin::check(headers, &handle.http_origins)?;
    Ok(Params::parse(query(uri), &[&["sort", "ttl_ms", "expires_ms"][..], own, &WRITE_PARAMS].concat())?)
}

fn applied_json(applied: ApplyResponse, has_answer: bool) -> Response {
    let ApplyResponse { written, acks, hints, reply, revision, answer, session, expires_ms } = applied;
    let written = WriteResponse { written, acks, hints, revision, session, ..WriteResponse::default() };
    let mut json = written_fields(&written);
    if let (Some(fields), Some(reply)) = (json.as_object_mut(), reply) {
        items::put(fields, "reply", &reply);
    }
    if has_answer && let Some(fields) = json.as_object_mut() {
        items::put(fields, "answer", &answer);
    }
    if expires_ms > 0 {
        json["expires_ms"] = expires_ms.into();
    }
    with_tokens(&written, Json(json))
}
