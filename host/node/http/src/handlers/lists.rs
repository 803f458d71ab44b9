//! The handlers for ranges (a page as JSON), scans (JSON lines) and watches (server-sent events).

use super::keys::{NO_SNIFFING, call_read, query, session_of, write_options};
use crate::answer::{Refusal, UNBUFFERED, error_json, with_session};
use crate::params::{Params, keyspace_and_key, keyspace_of, token_of};
use crate::{CallerExtension, events, origin};
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures_util::StreamExt as _;
use mks_format::fault::Fault;
use mks_format::items::{Detail, json as item_json, token_text};
use mks_format::token::TokenSigner;
use mks_proto::v1::Show;
use mks_runtime::net::{Pool, Stopping, Unread};
use mks_runtime::service::convert::{self, check};
use mks_runtime::service::delete_range::delete_page;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::stream::delivery::StreamClient;
use mks_runtime::service::stream::scan::ScanChunk;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;

/// `GET /v1/keyspaces/{keyspace}/range/{key}?prefix=&start=&end=&reverse=&limit=&show=&next=`
pub(crate) async fn range(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let page = async {
        let (keyspace, partition_key) = keyspace_and_key(uri.path(), "range")?;
        let mut request = Params::range(query(&uri), keyspace, partition_key)?;
        request.options.get_or_insert_default().session = session_of(&headers)?;
        let detail = detail(request.show);
        let request = check(&handle, &caller, |checker| checker.range(request))?;
        let signer = handle.signer(&request);
        let page = convert::ranged(&handle, call_read(&handle, &caller, request).await?, &signer)?;
        let items: Vec<Value> = page.items.iter().map(|item| item_json(item, detail)).collect();
        Ok(Json(json!({ "items": items, "count": page.count, "next": token_text(&page.next) })).into_response())
    };
    page.await.unwrap_or_else(|refusal: Refusal| refusal.counted(&handle))
}

/// `DELETE /v1/keyspaces/{keyspace}/range/{key}?all=&prefix=&start=&end=&limit=&next=`
pub(crate) async fn delete_range(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    const KNOWN: [&str; 13] = [
        "all",
        "prefix",
        "start",
        "end",
        "limit",
        "next",
        "r",
        "w",
        "durability",
        "sloppy",
        "node_confirms",
        "region",
        "deadline_ms",
    ];
    let deleted = async {
        origin::check(&headers, &handle.http_origins)?;
        let (keyspace, partition_key) = keyspace_and_key(uri.path(), "range")?;
        let mut params = Params::parse(query(&uri), &KNOWN)?;
        let mut request = params.delete_range(keyspace, partition_key)?;
        request.options = Some(write_options(&mut params, &headers)?);
        let page = delete_page(&handle, &caller, request, None).await?;
        let mut body = json!({ "count": page.count, "next": token_text(&page.next) });
        if let Some(error) = page.error {
            body["error"] = json!({ "reason": error.reason, "message": error.message });
        }
        Ok(with_session(body, &page.session))
    };
    deleted.await.unwrap_or_else(|refusal: Refusal| refusal.counted(&handle))
}

/// `GET /v1/keyspaces/{keyspace}/scan?prefix=&show=&segment=&segments=&next=&limit=&bytes_per_second=`
///
/// Sends one line per key, and after each chunk a line with the token that resumes the scan. The last line has the
/// token `null`, or the error that ended the scan.
pub(crate) async fn scan(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    Extension(stopping): Extension<Stopping>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let begin = async {
        let mut request = Params::scan(query(&uri), keyspace_of(uri.path(), "scan")?)?;
        request.options.get_or_insert_default().session = session_of(&headers)?;
        let detail = detail(request.show);
        let plan = check(&handle, &caller, |checker| checker.scan(request))?;
        let reader = StreamClient { caller, unread, stopping, timeout: None };
        Ok((mks_runtime::service::stream::scan::start(&handle, reader, plan).await?, detail))
    };
    match begin.await {
        Err(refusal) => Refusal::counted(refusal, &handle),
        Ok((chunks, detail)) => {
            let lines = chunks.map(move |chunk| Ok::<_, Infallible>(lines(chunk, detail)));
            let headers = [(CONTENT_TYPE, lines_type(&headers)), NO_SNIFFING, UNBUFFERED];
            (Extension(Pool::Streams), headers, Body::from_stream(lines)).into_response()
        }
    }
}

/// `GET /v1/keyspaces/{keyspace}/watch?key=&sort=&prefix=&existing=&show=&segment=&segments=&token=`
///
/// Sends one event per message of the watch. The event id is the token, so a browser's `EventSource` resumes
/// automatically.
pub(crate) async fn watch(
    State(handle): State<Handle>,
    Extension(caller): CallerExtension,
    Extension(unread): Extension<Arc<Unread>>,
    Extension(stopping): Extension<Stopping>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let begun = async {
        let mut request = Params::watch(query(&uri), keyspace_of(uri.path(), "watch")?)?;
        if let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) {
            request.token = token_of("the header Last-Event-ID", id.as_bytes())?;
        }
        let detail = detail(request.show);
        let plan = check(&handle, &caller, |checker| checker.watch(request))?;
        let notices = mks_runtime::service::stream::watch::start(
            &handle,
            StreamClient { caller, unread, stopping, timeout: None },
            plan,
        )
        .await?;
        let events = events::respond(notices.map(move |notice| events::event(notice, detail)));
        Ok((Extension(Pool::Streams), events).into_response())
    };
    begun.await.unwrap_or_else(|refusal: Refusal| refusal.counted(&handle))
}

/// The media type of a scan. Generators of clients don't know JSON lines, so `openapi.json` also offers plain text.
fn lines_type(headers: &HeaderMap) -> HeaderValue {
    let wants_text = headers.get(ACCEPT).is_some_and(|accept| accept == "text/plain");
    HeaderValue::from_static(if wants_text { "text/plain; charset=utf-8" } else { "application/x-ndjson" })
}

fn detail(show: i32) -> Detail {
    match Show::try_from(show) {
        Ok(Show::Unspecified | Show::Values | Show::States) => Detail::Answer,
        _ => Detail::Keys,
    }
}

fn lines(chunk: Result<(ScanChunk, TokenSigner), Fault>, detail: Detail) -> String {
    let mut lines = String::new();
    let mut add = |line: &Value| lines.extend([&line.to_string(), "\n"]);
    match chunk {
        Ok((ScanChunk { found, count, next, .. }, signer)) => {
            convert::items(found, &signer).iter().for_each(|item| add(&item_json(item, detail)));
            add(&json!({ "next": token_text(&next), "count": count }));
        }
        Err(fault) => add(&error_json(&fault)),
    }
    lines
}
