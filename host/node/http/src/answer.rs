//! Errors as JSON: `{"error": {"code": 504, "reason": "TIMEOUT", "message": "...", ...}}`.

use super::conditions::put_etag;
use axum::Json;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_format::items::{current_json, token_text};
use mks_proto::CONTEXT_BYTES_MAX;
use mks_proto::context_text;
use mks_proto::v1::{ErrorDetail, Version};
use mks_runtime::observe::metrics::Surface;
use mks_runtime::service::handle::Handle;
use serde_json::{Value, json};

/// The seconds that a client should wait before it retries after a transient error.
const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");

/// The header with the causal context token, in base64url. A read returns it, and a write sends it back.
pub(super) const CONTEXT: HeaderName = HeaderName::from_static("mks-context");
/// The header with the session token, in base64url.
pub(super) const SESSION: HeaderName = HeaderName::from_static("mks-session");

/// Disables buffering in nginx, so that it forwards each part of a stream immediately.
pub(super) const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

/// The error that ends a stream.
pub(super) fn error_json(fault: &Fault) -> Value {
    json!({ "error": { "reason": fault.reason.word(), "message": fault.message } })
}

/// An HTTP error response.
#[derive(Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    pub(super) reason: &'static str,
    message: Box<str>,
    /// For a quorum error: the numbers of acknowledgements, required acknowledgements, owners and hints.
    tally: Option<[u8; 4]>,
    is_transient: bool,
    blames_input: bool,
    /// For a key that was not found: the causal context token that a later write sends back.
    context: Bytes,
    session: Bytes,
    /// For a failed condition: the key's current version. `None` if the key is absent.
    current: Option<Box<Version>>,
    value_omitted: bool,
    /// The position of the item of a transaction that has caused the error.
    item: Option<u8>,
}

impl Refusal {
    /// Creates an error for an invalid request.
    pub(super) fn new(status: StatusCode, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            reason,
            message: message.into().into_boxed_str(),
            tally: None,
            is_transient: false,
            blames_input: true,
            context: Bytes::new(),
            session: Bytes::new(),
            current: None,
            value_omitted: false,
            item: None,
        }
    }

    /// Marks the error as transient and not caused by the client, so a retry may succeed.
    pub(super) fn transient(self) -> Self {
        Self { is_transient: true, blames_input: false, ..self }
    }

    /// The body of the response. The result of a failed item in a batch has the same form.
    pub(super) fn json(&self) -> Value {
        let mut error = json!({ "code": self.status.as_u16(), "reason": self.reason, "message": self.message });
        if let Some([acks, needed, owners, hints]) = self.tally {
            error["acks"] = acks.into();
            error["needed"] = needed.into();
            error["owners"] = owners.into();
            error["hints"] = hints.into();
        }
        if !self.context.is_empty() {
            error["context"] = context_text::to_text(&self.context).into();
        }
        if self.reason == Reason::ConditionFailed.word() {
            error["current"] = self.current.as_ref().map(|current| current_json(current, self.value_omitted)).into();
            error["value_omitted"] = self.value_omitted.into();
        }
        if let Some(item) = self.item {
            error["item"] = item.into();
        }
        json!({ "error": error })
    }

    /// Builds the HTTP error response. If the client's input caused the error, increments the metric of malformed
    /// inputs.
    pub(super) fn counted(self, handle: &Handle) -> Response {
        if self.blames_input {
            handle.metrics.malformed(Surface::Http);
        }
        self.into_response()
    }
}

/// Sets the header `name` to a token. Does nothing if the token is empty.
pub(super) fn put_token(headers: &mut HeaderMap, name: HeaderName, token: &Bytes) {
    if let Some(value) = token_text(token).and_then(|text| HeaderValue::try_from(text).ok()) {
        headers.insert(name, value);
    }
}

/// Responds with `json`, and with the next session token if there is one.
pub(super) fn with_session(json: Value, session: &Bytes) -> Response {
    let mut response = Json(json).into_response();
    put_token(response.headers_mut(), SESSION, session);
    response
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Self {
            status: fault.reason.status(),
            reason: fault.reason.word(),
            message: fault.message.into_boxed_str(),
            tally: (fault.needed > 0).then_some([fault.acks, fault.needed, fault.owners, fault.hints]),
            is_transient: fault.reason.is_transient(),
            blames_input: fault.reason.blames_input(),
            context: fault.context,
            session: fault.session,
            current: fault.current,
            value_omitted: fault.value_omitted,
            item: fault.item,
        }
    }
}

impl From<ErrorDetail> for Refusal {
    fn from(detail: ErrorDetail) -> Self {
        let reason = Reason::ALL.iter().find(|reason| reason.word() == detail.reason).copied();
        let [acks, needed, owners, hints] =
            [detail.acks, detail.needed, detail.owners, detail.hints].map(|count| count.try_into().unwrap_or(u8::MAX));
        let current = detail.current.map(Box::new);
        let value_omitted = detail.value_omitted;
        let fault = Fault::new(reason.unwrap_or(Reason::Internal), detail.message);
        Fault { acks, needed, owners, hints, current, value_omitted, ..fault }.into()
    }
}

impl From<tonic::Status> for Refusal {
    fn from(status: tonic::Status) -> Self {
        ErrorDetail { message: status.message().to_owned(), ..mks_proto::detail_of(&status).unwrap_or_default() }.into()
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.json())).into_response();
        put_etag(response.headers_mut(), self.current.map_or(0, |current| current.revision));
        if self.is_transient {
            response.headers_mut().insert(RETRY_AFTER, RETRY_AFTER_S);
        }
        if self.status == StatusCode::UNAUTHORIZED {
            for scheme in ["Basic realm=\"my-key-store\", charset=\"UTF-8\"", "Bearer"] {
                response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
            }
        }
        // Omit the header with the causal context if the context is large, because some clients and proxies reject long
        // headers. The JSON body also has the context.
        if self.context.len() <= CONTEXT_BYTES_MAX {
            put_token(response.headers_mut(), CONTEXT, &self.context);
        }
        put_token(response.headers_mut(), SESSION, &self.session);
        response
    }
}
