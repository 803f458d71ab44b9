//! The routes whose media types matter for the documents of the data type `json`: `GET` reads one, `PUT` replaces it,
//! and `PATCH` or an operation changes it.

use super::keys::{self, answer};
use super::typed::{apply_body, builtin_type, view_of};
use crate::answer::Refusal;
use crate::params::keyspace_and_key;
use crate::{CallerExtension, content};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use mks_format::fault::Fault;
use mks_format::json::is_json_patch;
use mks_runtime::net::Unread;
use mks_runtime::service::handle::Handle;
use std::sync::Arc;

const DATA_TYPE: &str = "json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";

/// Whether the key that follows `route` in the path is in a keyspace of the data type `json`.
fn is_json(handle: &Handle, uri: &Uri, route: &str) -> bool {
    keyspace_and_key(uri.path(), route).is_ok_and(|(keyspace, _)| builtin_type(handle, &keyspace) == Some(DATA_TYPE))
}

fn unsupported(problem: &str, remedy: &str) -> Refusal {
    let message = format!("{problem}. Nothing was written; {remedy}");
    Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_BODY", message)
}

/// A JSON Patch (RFC 6902) is an array. As a value, it would replace the whole document.
fn refuse_json_patch(headers: &HeaderMap) -> Result<(), Refusal> {
    if content::has_type(headers, JSON_PATCH) { Err(json_patch_refusal()) } else { Ok(()) }
}

/// The data type refuses a JSON Patch too. But HTTP has a status for it, whatever media type the client has named.
fn refuse_json_patch_operation(headers: &HeaderMap, operation: &[u8]) -> Result<(), Refusal> {
    if is_json_patch(operation) { Err(json_patch_refusal()) } else { refuse_json_patch(headers) }
}

fn json_patch_refusal() -> Refusal {
    let remedy =
        format!(r#"rewrite the body as a merge patch, such as {{"state":"paid"}}, and send it as {MERGE_PATCH}"#);
    unsupported("the body is a JSON Patch, which documents do not take", &remedy)
}

/// `GET /v1/keyspaces/{keyspace}/keys/{key}`, for a document or a plain value.
pub(crate) async fn get(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if !is_json(&handle, &uri, "keys") {
        return keys::get(handle, &caller, uri, headers, "application/octet-stream").await;
    }
    let takes_gets =
        |(name, _): (String, _)| handle.state.load().keyspace(&name).is_some_and(|(_, known)| known.has_documents());
    if keyspace_and_key(uri.path(), "keys").is_ok_and(takes_gets) {
        return keys::get(handle, &caller, uri, headers, "application/json").await;
    }
    answer(&handle, view_of(&handle, &caller, (&uri, "keys"), &headers, &[], "application/json").await)
}

/// `PUT /v1/keyspaces/{keyspace}/keys/{key}`, for a document or a plain value.
pub(crate) async fn put(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let is_json = is_json(&handle, &uri, "keys");
    let check_document = |document: &[u8]| {
        if !is_json {
            return Ok(());
        }
        if content::has_type(&headers, MERGE_PATCH) {
            return Err(unsupported(
                "a PUT replaces the whole document, but the body is a patch",
                "send it with PATCH",
            ));
        }
        refuse_json_patch(&headers).and_then(|()| content::check_charset(&headers, document))
    };
    keys::put(handle, caller, uri, (&headers, body), check_document).await
}

/// `POST /v1/keyspaces/{keyspace}/apply/{key}`, for any data type. The body is the operation.
pub(crate) async fn apply(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let check_type = |operation: &[u8]| {
        if is_json(&handle, &uri, "apply") { refuse_json_patch_operation(&headers, operation) } else { Ok(()) }
    };
    answer(&handle, apply_body(&handle, &caller, &unread, (&uri, "apply"), (&headers, body), check_type).await)
}

/// `PATCH /v1/keyspaces/{keyspace}/keys/{key}`, with the parameters of an operation. The body is a merge patch.
pub(crate) async fn patch(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let check_patch = |patch: &[u8]| {
        if !is_json(&handle, &uri, "keys") {
            return Err(Refusal::from(Fault::invalid(
                "PATCH needs a keyspace with the data type json. Nothing was written; create one with `mks keyspace \
                 create NAME --datatype json`",
            )));
        }
        refuse_json_patch_operation(&headers, patch)?;
        if !content::has_type(&headers, MERGE_PATCH) {
            return Err(unsupported("the body must be a merge patch", &format!("send it as {MERGE_PATCH}")));
        }
        if patch.starts_with(b"replace") {
            let message = "a merge patch must be JSON. Nothing was written; to replace the document, PUT it";
            return Err(Refusal::from(Fault::invalid(message)));
        }
        Ok(())
    };
    let applied = apply_body(&handle, &caller, &unread, (&uri, "keys"), (&headers, body), check_patch).await;
    let mut response = answer(&handle, applied);
    if response.status() == StatusCode::UNSUPPORTED_MEDIA_TYPE {
        response.headers_mut().insert("accept-patch", HeaderValue::from_static(MERGE_PATCH));
    }
    response
}
