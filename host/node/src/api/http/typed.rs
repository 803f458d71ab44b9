//! The HTTP handlers for values of data types (CRDTs): operations, queries and raw states.

use super::answer::Refusal;
use super::body::read_body;
use super::keys::{
    NO_SNIFFING, WRITE_PARAMS, answer, call_read, key_of, query, session_of, with_tokens, write, write_options,
    written_fields, written_json,
};
use super::params::Params;
use super::{Called, content, origin};
use crate::format::fault::Fault;
use crate::format::items;
use crate::service::convert::{self, Checker, check};
use crate::service::handle::Handle;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use mks_proto::v1::{
    ApplyRequest, ApplyResponse, Key, PutStateRequest, ReadOptions, ViewRequest, WriteOptions, WriteResponse,
};

/// `POST /v1/keyspaces/{keyspace}/apply/{key}?sort=&ttl_ms=&expires_ms=` and [`WRITE_PARAMS`]. The body is the
/// operation.
pub(super) async fn apply(
    State(handle): State<Handle>,
    Extension(caller): Called,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let applied = async {
        let (key, options) = write_target(&handle, (&uri, "apply"), &headers)?;
        let apply = |checker: Checker<'_>, operation| {
            checker.apply(ApplyRequest { key: Some(key.clone()), operation, options: Some(options.clone()) })
        };
        check(&handle, &caller, |checker| apply(checker.preview(), Bytes::new()))?;
        let mut operation = read_body(&handle, &headers, body, "the operation", handle.limits.value_bytes_max).await?;
        if has_builtin_type(&handle, &key.keyspace) && !content::has_type(&headers, "application/octet-stream") {
            content::check_charset(&headers, &operation)?;
            operation = text_operation(&operation)?;
        }
        let request = check(&handle, &caller, |checker| apply(checker, operation))?;
        Ok(applied_json(convert::applied(handle.call(request).await)?))
    };
    answer(&handle, applied.await)
}

/// The operations of built-in data types are text. Those of an uploaded type may be any bytes.
fn has_builtin_type(handle: &Handle, keyspace: &str) -> bool {
    let state = handle.state.load();
    let Some((_, keyspace)) = state.keyspace(keyspace) else { return false };
    keyspace.typed() && handle.builtin.iter().any(|(name, ..)| *name == keyspace.resolver)
}

/// Removes the final line break that `echo` and editors add. A set would store it as a part of the item.
///
/// # Errors
/// If the body seems to have one operation on each line.
fn text_operation(body: &Bytes) -> Result<Bytes, Fault> {
    const VERBS: [&[u8]; 3] = [b"add ", b"remove ", b"set "];
    let text = body.strip_suffix(b"\r\n").or_else(|| body.strip_suffix(b"\n")).unwrap_or(body);
    let mut further_lines = text.split(|byte| *byte == b'\n').skip(1);
    if further_lines.any(|line| VERBS.iter().any(|verb| line.starts_with(verb))) {
        return Err(Fault::invalid(
            "the body seems to have several operations. Nothing was written; send one in each request. If the lines \
             are one operation, add `Content-Type: application/octet-stream`",
        ));
    }
    Ok(body.slice_ref(text))
}

/// `GET /v1/keyspaces/{keyspace}/view/{key}?sort=&question=&r=&node_confirms=&deadline_ms=`
pub(super) async fn view(
    State(handle): State<Handle>,
    Extension(caller): Called,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let viewed = async {
        let mut params = Params::parse(query(&uri), &["sort", "question", "r", "node_confirms", "deadline_ms"])?;
        let (key, question) = (key_of(&uri, "view", &mut params)?, params.take("question").unwrap_or_default());
        let options = Some(ReadOptions { session: session_of(&headers)?, ..params.read_options()? });
        let request =
            check(&handle, &caller, |checker| checker.view(ViewRequest { key: Some(key), question, options }))?;
        let viewed = convert::viewed(call_read(&handle, &caller, request).await?)?;
        let kind = (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        Ok(([kind, NO_SNIFFING], viewed.answer).into_response())
    };
    answer(&handle, viewed.await)
}

/// `PUT /v1/keyspaces/{keyspace}/state/{key}`, with the parameters of an operation. The body is a state that a range or
/// a scan returned with `show=states`.
pub(super) async fn put_state(
    State(handle): State<Handle>,
    Extension(caller): Called,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let written = async {
        let (key, options) = write_target(&handle, (&uri, "state"), &headers)?;
        let put = |checker: Checker<'_>, state| {
            checker.put_state(PutStateRequest { key: Some(key.clone()), state, options: Some(options.clone()) })
        };
        check(&handle, &caller, |checker| put(checker.preview(), Bytes::new()))?;
        let state = read_body(&handle, &headers, body, "the state", handle.limits.value_bytes_max).await?;
        Ok(write(&handle, &caller, |checker| put(checker, state)).await?)
    };
    answer(&handle, written.await.map(written_json))
}

/// Parses the key and the options of a write to the route `what`.
fn write_target(
    handle: &Handle,
    (uri, what): (&Uri, &str),
    headers: &HeaderMap,
) -> Result<(Key, WriteOptions), Refusal> {
    origin::check(headers, &handle.http_origins)?;
    let mut params = Params::parse(query(uri), &[&["sort", "ttl_ms", "expires_ms"][..], &WRITE_PARAMS].concat())?;
    Ok((key_of(uri, what, &mut params)?, write_options(&mut params, headers)?))
}

fn applied_json(ApplyResponse { written, acks, hints, reply, revision }: ApplyResponse) -> Response {
    let written = WriteResponse { written, acks, hints, revision, ..WriteResponse::default() };
    let mut json = written_fields(&written);
    if let (Some(fields), Some(reply)) = (json.as_object_mut(), reply) {
        items::put(fields, "reply", &reply);
    }
    with_tokens(&written, Json(json))
}
