//! The HTTP handlers that read and write single keys. The routes under `/v1` carry the raw value as the body. The
//! routes `/get` and `/set` are for quick experiments with a browser or `curl`.

use crate::answer::{CONTEXT, Refusal, SESSION, put_token};
use crate::body::{expect_no_body, read_body};
use crate::conditions::{ConditionVerdict, Conditions, NEVER, put_etag};
use crate::params::{Params, keyspace_and_key, token_of};
use crate::{CallerExtension, content, origin};
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{ACCEPT_RANGES, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_logic::cluster::Keyspace;
use mks_logic::coordinator::retry::made_ms;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::request;
use mks_proto::context_text;
use mks_proto::v1::condition::When;
use mks_proto::v1::{
    Condition, DeleteIfRequest, DeleteRequest, GetRequest, GetResponse, Key, PutIfRequest, PutKeepingTtlRequest,
    PutRequest, ReadOptions, TouchRequest, Version, WriteOptions, WriteResponse,
};
use mks_runtime::net::Unread;
use mks_runtime::security::Caller;
use mks_runtime::service::convert::{self, Checker, check};
use mks_runtime::service::handle::Handle;
use serde_json::{Value, json};
use std::sync::Arc;

/// The HTTP header with a version's timestamp, from a hybrid logical clock: Unix milliseconds * 65536 + counter.
const WRITTEN: HeaderName = HeaderName::from_static("mks-written");
/// The header with a value's expiry time in Unix milliseconds. Absent if the value never expires.
const EXPIRES_MS: HeaderName = HeaderName::from_static("mks-expires-ms");
/// The header with the number of a key's concurrent versions, minus one. Absent if the key has a single version.
const SIBLINGS: HeaderName = HeaderName::from_static("mks-siblings");
/// Stops browsers from interpreting a stored value as a web page of this node.
pub(super) const NO_SNIFFING: (HeaderName, HeaderValue) = (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));

/// Only the writes of this route, of [`TOUCH_ROUTE`] and of [`APPLY_ROUTE`] take conditions.
pub(crate) const KEY_ROUTE: &str = "/v1/keyspaces/{keyspace}/keys/{key}";
pub(crate) const APPLY_ROUTE: &str = "/v1/keyspaces/{keyspace}/apply/{key}";
pub(crate) const TOUCH_ROUTE: &str = "/v1/keyspaces/{keyspace}/touch/{key}";
/// How often a write with several conditions is tried while other clients change the key.
const ATTEMPTS_MAX: usize = 8;

/// The query parameters that every write accepts.
pub(super) const WRITE_PARAMS: [&str; 8] =
    ["w", "durability", "sloppy", "node_confirms", "region", "deadline_ms", "request_id", "retried"];

/// `GET /v1/keyspaces/{keyspace}/keys/{key}?sort=&r=&node_confirms=&region=&deadline_ms=`
pub(super) async fn get(
    handle: Handle,
    caller: &Caller,
    uri: Uri,
    headers: HeaderMap,
    media_type: &'static str,
) -> Response {
    let found = async {
        let mut params = Params::parse(query(&uri), &["sort", "r", "node_confirms", "region", "deadline_ms"])?;
        let key = key_of(&uri, "keys", &mut params)?;
        let options = ReadOptions { session: session_of(&headers)?, ..params.read_options()? };
        read(&handle, caller, GetRequest { key: Some(key), options: Some(options) }).await
    };
    answer(&handle, found.await.and_then(|found| raw_if(found, &headers, media_type)))
}

/// Handles `PUT /v1/keyspaces/{keyspace}/keys/{key}?sort=&ttl_ms=&expires_ms=&keep_ttl=`. The body is the value. The
/// query may also have the parameters in [`WRITE_PARAMS`]. `If-Match` or `If-None-Match` sets a condition.
pub(super) async fn put(
    handle: Handle,
    caller: Arc<Caller>,
    uri: Uri,
    (headers, body): (&HeaderMap, Body),
    check_last: impl FnOnce(&[u8]) -> Result<(), Refusal>,
) -> Response {
    let written = async {
        origin::check(headers, &handle.http_origins)?;
        let known = [&["sort", "ttl_ms", "expires_ms", "keep_ttl"][..], &WRITE_PARAMS].concat();
        let mut params = Params::parse(query(&uri), &known)?;
        let key = key_of(&uri, "keys", &mut params)?;
        let options = write_options(&mut params, headers)?;
        let conditions = Conditions::of_write(headers)?;
        let keeps_ttl = params.flag("keep_ttl")?;
        let put = |checker: Checker<'_>, value, condition: Option<Condition>| {
            let put = PutRequest { key: Some(key.clone()), value, options: Some(options.clone()) };
            match condition {
                _ if keeps_ttl => checker.put_keeping_ttl(PutKeepingTtlRequest { put: Some(put), condition }),
                Some(_) => checker.put_if(PutIfRequest { put: Some(put), condition }),
                None => checker.put(put),
            }
        };
        // Validate the key and the write options before reading the value from the request body.
        let any_condition = conditions.as_ref().map(|_| Condition { when: Some(NEVER) });
        check(&handle, &caller, |checker| put(checker.preview(), Bytes::new(), any_condition))?;
        let value = read_body(&handle, headers, body, "the value", handle.limits.value_bytes_max).await?;
        check_last(&value)?;
        let put = |checker: Checker<'_>, condition| put(checker, value.clone(), condition);
        Ok(write_if(&handle, &caller, conditions, &options, put).await?)
    };
    answer(&handle, written.await.map(written_json))
}

/// `DELETE /v1/keyspaces/{keyspace}/keys/{key}?sort=` and [`WRITE_PARAMS`], with the same conditions as a put.
pub(crate) async fn delete(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let written = async {
        origin::check(&headers, &handle.http_origins)?;
        let mut params = Params::parse(query(&uri), &[&["sort"][..], &WRITE_PARAMS].concat())?;
        let key = key_of(&uri, "keys", &mut params)?;
        let options = write_options(&mut params, &headers)?;
        let conditions = Conditions::of_write(&headers)?;
        let delete = |checker: Checker<'_>, condition: Option<Condition>| {
            let delete = DeleteRequest { key: Some(key.clone()), options: Some(options.clone()) };
            match condition {
                Some(_) => checker.delete_if(DeleteIfRequest { delete: Some(delete), condition }),
                None => checker.delete(delete),
            }
        };
        Ok(write_if(&handle, &caller, conditions, &options, delete).await?)
    };
    answer(&handle, written.await.map(written_json))
}

/// `POST /v1/keyspaces/{keyspace}/touch/{key}?sort=&ttl_ms=&expires_ms=`, with the other options and the conditions of
/// a put.
pub(crate) async fn touch(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let written = async {
        origin::check(&headers, &handle.http_origins)?;
        let mut known = [&["sort", "ttl_ms", "expires_ms"][..], &WRITE_PARAMS].concat();
        known.retain(|name| *name != "sloppy");
        let mut params = Params::parse(query(&uri), &known)?;
        let key = key_of(&uri, "touch", &mut params)?;
        let options = write_options(&mut params, &headers)?;
        let conditions = Conditions::of_write(&headers)?;
        expect_no_body(&handle, body).await?;
        let touch = |checker: Checker<'_>, condition| {
            checker.touch(TouchRequest { key: Some(key.clone()), options: Some(options.clone()), condition })
        };
        Ok(write_if(&handle, &caller, conditions, &options, touch).await?)
    };
    answer(&handle, written.await.map(written_json))
}

/// `GET /get?key=`: the value as text.
pub(crate) async fn get_text(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let found = async {
        let key = text_key(Params::parse(query(&uri), &["key"])?.take("key"))?;
        let options = Some(ReadOptions { session: session_of(&headers)?, ..ReadOptions::default() });
        read(&handle, &caller, GetRequest { key: Some(key), options }).await
    };
    answer(&handle, found.await.and_then(|found| raw_if(found, &headers, "text/plain; charset=utf-8")))
}

/// Handles `GET|POST /set?key=&value=`. The body of a POST may carry the value, or a form with the key and the value.
pub(crate) async fn set_text(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    if let Err(refusal) = origin::check(&headers, &handle.http_origins) {
        return refusal.counted(&handle);
    }
    if method != Method::POST
        && let Some(question) = origin::confirm(&headers)
    {
        return question;
    }
    let written = async {
        if method != Method::POST {
            origin::check_is_curl(&headers)?;
        }
        let mut params = Params::parse(query(&uri), &["key", "value"])?;
        let (mut key, mut value) = (params.take("key"), params.take("value"));
        let options = Some(write_options(&mut params, &headers)?);
        if method == Method::POST && value.is_none() {
            // Allow a body of three times the size limits of a key and a value together. Percent-encoding can triple
            // the size of a form.
            let max = 3 * (handle.limits.value_bytes_max + handle.limits.key_bytes_max);
            let body = read_body(&handle, &headers, body, "the value", max).await?;
            (key, value) = posted_text(&headers, key, body)?;
        } else {
            expect_no_body(&handle, body).await?;
        }
        let key = text_key(key)?;
        let value = value.ok_or_else(|| Fault::invalid("the request has no value; use /set?key=KEY&value=VALUE"))?;
        Ok(write(&handle, &caller, |checker| checker.put(PutRequest { key: Some(key), value, options })).await?)
    };
    answer(&handle, written.await.map(|written| with_tokens(&written, "ok\n")))
}

/// Returns the key and the value of a `POST /set`, whose URL may have the `key`.
fn posted_text(
    headers: &HeaderMap,
    key: Option<Bytes>,
    body: Bytes,
) -> Result<(Option<Bytes>, Option<Bytes>), Refusal> {
    let is_form = content::has_type(headers, "application/x-www-form-urlencoded");
    if is_form && key.is_none() {
        let mut form = Params::parse(&body, &["key", "value"])?;
        let (key, value) = (form.take("key"), form.take("value"));
        key.iter().chain(&value).try_for_each(|text| content::check_charset(headers, text))?;
        return Ok((key, value));
    }
    // `curl --data` labels every body as a form, so only the content can tell a form from a raw value.
    if is_form && Params::parse(&body, &["key", "value"]).is_ok_and(|form| form.has_value("value")) {
        let message = "the key is in the URL, but the body seems to be a form. Nothing was written; put the key into \
                       the form, or add `Content-Type: text/plain` to store the whole body";
        return Err(Fault::invalid(message).into());
    }
    content::check_charset(headers, &body)?;
    Ok((key, Some(body)))
}

async fn read(handle: &Handle, caller: &Caller, request: GetRequest) -> Result<GetResponse, Refusal> {
    let request = check(handle, caller, |checker| checker.get(request))?;
    let signer = handle.signer(&request);
    Ok(convert::found(handle, call_read(handle, caller, request).await?, &signer)?)
}

/// Runs a validated read, and charges its reply to the caller.
pub(super) async fn call_read(handle: &Handle, caller: &Caller, request: request::Request) -> Result<Reply, Fault> {
    let mut reply = handle.call(request).await;
    caller.charge(&reply);
    // Fail if the reply does not fit the memory budget for unread responses. This is only a check: the HTTP body makes
    // the lasting reservation, before this task yields.
    drop(Unread::new(handle.buffer_budget.clone()).hold(&mut reply)?);
    Ok(reply)
}

pub(super) async fn write(
    handle: &Handle,
    caller: &Caller,
    make: impl FnOnce(Checker<'_>) -> Result<request::Request, Fault>,
) -> Result<WriteResponse, Fault> {
    let (reply, signer) = call_write(handle, caller, Unread::new(handle.buffer_budget.clone()), make).await?;
    convert::written(handle, reply, &signer)
}

async fn write_if(
    handle: &Handle,
    caller: &Caller,
    conditions: Option<Conditions>,
    options: &WriteOptions,
    make: impl Fn(Checker<'_>, Option<Condition>) -> Result<request::Request, Fault>,
) -> Result<WriteResponse, Fault> {
    let make = &make;
    attempt_if(conditions, options, |condition| write(handle, caller, move |checker| make(checker, condition))).await
}

/// Runs a write of one key if its `conditions` hold.
///
/// The store checks only one condition. For several, a failed write reports the key's revision. If the conditions hold
/// for that revision, the next attempt requires it. So the check and the write are still one atomic step.
pub(super) async fn attempt_if<T, F: Future<Output = Result<T, Fault>>>(
    conditions: Option<Conditions>,
    options: &WriteOptions,
    write: impl Fn(Option<Condition>) -> F,
) -> Result<T, Fault> {
    let attempt = |when: Option<When>| write(when.map(|when| Condition { when: Some(when) }));
    let Some(conditions) = conditions else { return attempt(None).await };
    if let Some(when) = conditions.as_one() {
        return attempt(Some(when)).await;
    }
    // A key may remember the failure of a request id, and would then refuse the next attempt.
    if !options.request_id.is_empty() {
        return Err(Fault::invalid(
            "a write with request_id takes one condition. Nothing was written; send If-Match with one ETag or *, or \
             `If-None-Match: *`",
        ));
    }
    let mut when = NEVER;
    for _ in 0..ATTEMPTS_MAX {
        let fault = match attempt(Some(when)).await {
            Err(fault) if fault.reason == Reason::ConditionFailed => fault,
            outcome => return outcome,
        };
        let revision = fault.current.as_ref().map(|current| current.revision);
        if conditions.verdict(revision) != ConditionVerdict::Holds {
            return Err(fault);
        }
        when = revision.map_or(When::Absent(true), When::Revision);
    }
    let message = "the key kept changing while the conditions were checked. Nothing was written; try again";
    Err(Fault::new(Reason::Busy, message))
}

/// Validates and runs a write or a batch. A failed condition keeps the key's current value only if the caller may read
/// it, and `unread` has memory for it.
pub(super) async fn call_write(
    handle: &Handle,
    caller: &Caller,
    unread: Arc<Unread>,
    make: impl FnOnce(Checker<'_>) -> Result<request::Request, Fault>,
) -> Result<(Reply, TokenSigner), Fault> {
    let checked = |checker: Checker<'_>| make(checker).map(|made| (checker.disclosure(&made, usize::MAX), made));
    let (disclosure, mut request) = check(handle, caller, checked)?;
    request.retried |= may_repeat_untimed_id(handle, &request);
    let signer = handle.signer(&request);
    let mut reply = handle.call(request).await;
    disclosure.apply(&mut reply);
    drop(unread.hold(&mut reply)?);
    caller.charge(&reply);
    Ok((reply, signer))
}

/// Whether a causal write has a request id without a time, and so counts as a retry. A linearizable key recognizes such
/// an id without that mark, and would refuse it with the mark once it has forgotten any write.
fn may_repeat_untimed_id(handle: &Handle, request: &request::Request) -> bool {
    let mut is_causal = false;
    if request.request_id.is_some_and(|id| made_ms(id).is_none()) {
        let keyspaces = &handle.state.load().keyspaces;
        request.operation.for_each_access(|access| {
            is_causal |= keyspaces.get(&access.keyspace).is_some_and(Keyspace::is_causal);
        });
    }
    is_causal
}

/// Parses the options of a write.
pub(super) fn write_options(params: &mut Params, headers: &HeaderMap) -> Result<WriteOptions, Fault> {
    let options = WriteOptions { session: session_of(headers)?, ..params.write_options(context_of(headers)?)? };
    if options.retried && options.request_id.is_empty() {
        return Err(Fault::invalid(
            "the parameter retried has no effect without request_id. Nothing was written; send each attempt with the \
             same request_id",
        ));
    }
    Ok(options)
}

/// The session token of a request. The word `new` begins a session.
pub(super) fn session_of(headers: &HeaderMap) -> Result<Bytes, Fault> {
    match headers.get(SESSION).map(HeaderValue::as_bytes) {
        None => Ok(Bytes::new()),
        Some(b"new") => Ok(Bytes::from_static(mks_proto::NEW_SESSION)),
        Some(text) => token_of("the header mks-session", text),
    }
}

/// The causal context token of a write. Empty if the header is absent.
fn context_of(headers: &HeaderMap) -> Result<Bytes, Fault> {
    let token = headers.get(CONTEXT).map(|value| context_text::from_text(value.as_bytes())).transpose();
    Ok(token
        .map_err(|error| Fault::new(Reason::BadContext, format!("the header {CONTEXT}: {error}")))?
        .unwrap_or_default())
}

pub(super) fn query(uri: &Uri) -> &[u8] {
    uri.query().unwrap_or_default().as_bytes()
}

/// The key of a request to the route `what`, such as `keys`.
pub(super) fn key_of(uri: &Uri, what: &str, params: &mut Params) -> Result<Key, Fault> {
    let (keyspace, partition_key) = keyspace_and_key(uri.path(), what)?;
    Ok(Key { keyspace, partition_key, sort_key: params.take("sort").unwrap_or_default() })
}

fn text_key(key: Option<Bytes>) -> Result<Key, Fault> {
    let partition_key = key.ok_or_else(|| Fault::invalid("the request has no key; add ?key=KEY"))?;
    Ok(Key { partition_key, ..Key::default() })
}

pub(super) fn answer(handle: &Handle, result: Result<Response, Refusal>) -> Response {
    result.unwrap_or_else(|refusal| refusal.counted(handle))
}

/// Responds like [`raw_value_response`], unless the conditional `headers` of the read call for status 304 or 412. For a
/// value without a revision, the route's screen decides that.
fn raw_if(found: GetResponse, headers: &HeaderMap, kind: &'static str) -> Result<Response, Refusal> {
    let revision = found.version.as_ref().map_or(0, |version| version.revision);
    let conditions = if revision == 0 { None } else { Conditions::of_read(headers) };
    match conditions.map_or(ConditionVerdict::Holds, |conditions| conditions.verdict(Some(revision))) {
        ConditionVerdict::Holds => Ok(raw_value_response(found, kind)),
        ConditionVerdict::NotModified => Ok(not_modified(raw_value_response(found, kind))),
        ConditionVerdict::Failed => {
            let message = format!("the condition does not hold: the key has revision {revision}");
            Err(Fault { current: found.version.map(Box::new), ..Fault::new(Reason::ConditionFailed, message) }.into())
        }
    }
}

/// Turns a successful response into one with status 304, and without a body.
pub(super) fn not_modified(response: Response) -> Response {
    let mut headers = response.into_parts().0.headers;
    headers.remove(CONTENT_TYPE);
    (StatusCode::NOT_MODIFIED, headers).into_response()
}

/// Responds with the raw value. If the key has siblings, responds with all of them as JSON and status 300 instead.
fn raw_value_response(found: GetResponse, kind: &'static str) -> Response {
    if !found.siblings.is_empty() {
        return siblings(found);
    }
    let version = found.version.unwrap_or_default();
    let mut response = ([(CONTENT_TYPE, HeaderValue::from_static(kind)), NO_SNIFFING], version.value).into_response();
    let headers = response.headers_mut();
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("none"));
    headers.insert(WRITTEN, version.written.into());
    put_etag(headers, version.revision);
    put_expiry(headers, version.expires_ms);
    put_token(headers, CONTEXT, &found.context);
    put_token(headers, SESSION, &found.session);
    response
}

pub(super) fn put_expiry(headers: &mut HeaderMap, expires_ms: u64) {
    if expires_ms > 0 {
        headers.insert(EXPIRES_MS, expires_ms.into());
    }
}

fn siblings(found: GetResponse) -> Response {
    let others = found.siblings.len();
    // Timestamps are strings, because many JSON parsers lose precision above 2^53.
    let sibling = |version: Version| {
        json!({
            "value": std::str::from_utf8(&version.value).ok(),
            "value_base64": STANDARD.encode(&version.value),
            "written": version.written.to_string(),
            "expires_ms": if version.expires_ms == 0 { None } else { Some(version.expires_ms) },
        })
    };
    let all: Vec<_> = found.version.into_iter().chain(found.siblings).map(sibling).collect();
    let mut response = (StatusCode::MULTIPLE_CHOICES, Json(json!({ "siblings": all }))).into_response();
    response.headers_mut().insert(SIBLINGS, others.into());
    put_token(response.headers_mut(), CONTEXT, &found.context);
    put_token(response.headers_mut(), SESSION, &found.session);
    response
}

/// The response to a write. Timestamp and revision are strings, because many JSON parsers lose precision above 2^53.
pub(super) fn written_json(written: WriteResponse) -> Response {
    with_tokens(&written, Json(written_fields(&written)))
}

pub(super) fn written_fields(written: &WriteResponse) -> Value {
    let timestamp = written.written.to_string();
    let mut json = json!({ "written": timestamp, "acks": written.acks, "hints": written.hints });
    if written.revision != 0 {
        json["revision"] = written.revision.to_string().into();
    }
    json
}

pub(super) fn with_tokens(written: &WriteResponse, body: impl IntoResponse) -> Response {
    let mut response = body.into_response();
    put_etag(response.headers_mut(), written.revision);
    put_token(response.headers_mut(), CONTEXT, &written.context);
    put_token(response.headers_mut(), SESSION, &written.session);
    response
}
