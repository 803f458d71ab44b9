//! Sends a watch as server-sent events. A browser's `EventSource` reconnects after a response with status 200, and
//! gives up after any other status.

use super::answer::{UNBUFFERED, error_json};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::middleware::Next;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{Stream, StreamExt as _, iter};
use mks_format::fault::Fault;
use mks_format::items::{Detail, token_text, watch_json};
use mks_runtime::service::convert;
use mks_runtime::service::stream::watch::Notice;
use std::convert::Infallible;
use std::time::Duration;

pub(super) const WATCH_ROUTE: &str = "/v1/keyspaces/{keyspace}/watch";
/// How long a browser waits before it reconnects to a watch's event stream after an error.
const RETRY: Duration = Duration::from_secs(1);
const REFUSAL_BYTES_MAX: usize = 64 << 10;

pub(super) fn respond(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    ([UNBUFFERED], Sse::new(events.map(Ok::<_, Infallible>))).into_response()
}

pub(super) fn event(notice: Result<Notice, Fault>, detail: Detail) -> Event {
    match notice.map(convert::watched) {
        Ok(response) => {
            let event = token_text(&response.token).map_or_else(Event::default, |token| Event::default().id(token));
            event.data(watch_json(&response, detail).to_string())
        }
        Err(fault) => error(&error_json(&fault).to_string()),
    }
}

fn error(json: &str) -> Event {
    Event::default().event("error").data(json).retry(RETRY)
}

/// Turns a transient HTTP error into a server-sent error event with status 200. A browser's `EventSource` reconnects
/// after status 200, but gives up after any other status.
pub(super) async fn keep_trying(request: Request<Body>, next: Next) -> Response {
    let response = next.run(request).await;
    if !matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        return response;
    }
    let json = to_bytes(response.into_body(), REFUSAL_BYTES_MAX).await.unwrap_or_default();
    respond(iter([error(&String::from_utf8_lossy(&json))]))
}
