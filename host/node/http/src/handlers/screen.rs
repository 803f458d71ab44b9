//! Refuses the parts of a request that its handler would ignore, although they change what the client means.
//!
//! Other unknown headers pass, because proxies and libraries add their own.

use super::keys::{APPLY_ROUTE, KEY_ROUTE, TOUCH_ROUTE, not_modified, query};
use crate::answer::{CONTEXT, Refusal, SESSION};
use crate::body::expect_no_body;
use crate::conditions::{ConditionVerdict, Conditions};
use crate::params::Params;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::header::{AUTHORIZATION, ETAG};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use mks_format::fault::Fault;
use mks_runtime::service::handle::Handle;
use std::sync::Arc;

/// The headers of which a handler reads only the first line.
const SINGLE: [HeaderName; 4] = [CONTEXT, SESSION, AUTHORIZATION, HeaderName::from_static("last-event-id")];

/// Whether requests to `route` are screened. Probes, metrics and static files answer the same to every request.
pub(crate) fn covers(route: &str) -> bool {
    route.starts_with("/v1/") || ["/get", "/set"].contains(&route)
}

/// Runs the handler of `route`, unless the request has a header or a body that can't be honoured.
pub(crate) async fn screen(
    State((route, handle)): State<(&'static str, Arc<Handle>)>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    let screened = async {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD) && route != "/set";
        check_repeats(request.headers())?;
        check_headers(&request, route, is_read)?;
        if !matches!(*request.method(), Method::PUT | Method::POST | Method::PATCH) {
            expect_no_body(&handle, std::mem::take(request.body_mut())).await?;
        }
        let conditions = if is_read { Conditions::of_read(request.headers()) } else { None };
        let response = next.run(request).await;
        match conditions {
            Some(conditions) => judge_untagged(&conditions, response),
            None => Ok(response),
        }
    };
    screened.await.unwrap_or_else(|refusal| refusal.counted(&handle))
}

fn check_repeats(headers: &HeaderMap) -> Result<(), Fault> {
    let differs = |name: &HeaderName| headers.get_all(name).iter().any(|line| Some(line) != headers.get(name));
    match SINGLE.into_iter().find(differs) {
        Some(name) => Err(Fault::invalid(format!("the header {name} has several values. Nothing was done; send one"))),
        None => Ok(()),
    }
}

fn check_headers(request: &Request<Body>, route: &str, is_read: bool) -> Result<(), Fault> {
    let method = request.method().as_str().as_bytes();
    let takes_conditions = is_read || [KEY_ROUTE, TOUCH_ROUTE, APPLY_ROUTE].contains(&route);
    for (name, value) in request.headers() {
        let remedy = match name.as_str() {
            "if-match" | "if-none-match" | "if-unmodified-since" if !takes_conditions => {
                "send a conditional PUT, PATCH or DELETE to /v1/keyspaces/KEYSPACE/keys/KEY, in a linearizable keyspace"
            }
            "content-range" if !is_read => "send the whole value in one request",
            "x-http-method-override" | "x-http-method" | "x-method-override"
                if !value.as_bytes().eq_ignore_ascii_case(method) =>
            {
                "send the request with that method"
            }
            "mks-expires-ms" if !is_read => "use the parameter expires_ms",
            // A client may send back the headers of a response.
            "mks-context" | "mks-session" | "mks-written" | "mks-siblings" | "mks-expires-ms" => continue,
            other if other.starts_with("mks-") => {
                "a request may have mks-context and mks-session, and its other options are query parameters"
            }
            _ => continue,
        };
        return Err(Fault::invalid(format!("this request can't have the header {name}. Nothing was done; {remedy}")));
    }
    Ok(())
}

/// Applies the conditions of a read to a successful response without an entity tag. Only `*` matches it.
fn judge_untagged(conditions: &Conditions, response: Response) -> Result<Response, Refusal> {
    if !response.status().is_success() || response.headers().contains_key(ETAG) {
        return Ok(response);
    }
    match conditions.verdict(Some(0)) {
        ConditionVerdict::Holds => Ok(response),
        ConditionVerdict::NotModified => Ok(not_modified(response)),
        ConditionVerdict::Failed => {
            let message = "If-Match does not hold, because only single values of linearizable keyspaces have an ETag; \
                           leave the header out";
            Err(Refusal::new(StatusCode::PRECONDITION_FAILED, "NO_ETAG", message))
        }
    }
}

/// An argument of handlers that change something, and read no query parameters.
/// It refuses a request that has some.
pub(crate) struct NoParams;

impl FromRequestParts<Handle> for NoParams {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, handle: &Handle) -> Result<Self, Response> {
        match Params::parse(query(&parts.uri), &[]) {
            Ok(_) => Ok(Self),
            Err(fault) => Err(Refusal::from(fault).counted(handle)),
        }
    }
}
