//! Protects against cross-site request forgery (CSRF): other sites may write through a user's browser only if
//! `listen.http_origins` lists them.
//!
//! The headers `Sec-Fetch-Site` and `Origin` tell where a request comes from. A browser may omit both, as in a GET over
//! plain HTTP. So a browser never writes with a GET: the node asks the user to confirm the write. Nor does any
//! program but curl, because chats, mail filters and crawlers fetch the links that they see.

use super::answer::Refusal;
use axum::Router;
use axum::http::header::{ACCEPT, HOST, ORIGIN, USER_AGENT};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{Html, IntoResponse, Response};
use mks_format::fault::Fault;
use std::sync::Arc;
use std::time::Duration;
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};

const SEC_FETCH_SITE: &str = "sec-fetch-site";
/// Headers that show a browser, also one with an unusual `User-Agent`. Node.js sends `Sec-Fetch-Mode` too.
const BROWSER_HEADERS: [&str; 5] = [SEC_FETCH_SITE, "sec-purpose", "origin", "referer", "upgrade-insecure-requests"];

/// The HTML page that asks the user to confirm a write requested with `GET /set`. The page's form repeats the request
/// as a POST, so that the browser adds an `Origin` header.
const CONFIRM: &str = "<!doctype html>\n<meta charset=\"utf-8\">\n<title>Write?</title>\n\
    <p>This address writes a value. Nothing was written yet. A program must use POST.</p>\n\
    <form method=\"post\"><button>Write it</button></form>\n";
/// Prevents clickjacking: other pages may not embed the page on which a user confirms a write.
const NO_FRAMES: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-frame-options"), HeaderValue::from_static("DENY"));

/// The response headers that a page of another origin may read.
const EXPOSED: [&str; 7] =
    ["mks-written", "mks-expires-ms", "mks-context", "mks-siblings", "mks-session", "retry-after", "etag"];
const PREFLIGHT_KEPT: Duration = Duration::from_secs(600);

/// Enables CORS: web pages from the `allowed` origins may read responses, and use all methods and headers.
pub(super) fn with_cors(router: Router, allowed: &Arc<Vec<String>>) -> Router {
    if allowed.is_empty() {
        return router;
    }
    let allowed = Arc::clone(allowed);
    let is_listed = move |origin: &str| allowed.iter().any(|allowed| is_same(allowed, origin));
    let cors = CorsLayer::new()
        .allow_origin(AllowOrigin::predicate(move |origin, _| origin.to_str().is_ok_and(&is_listed)))
        .allow_methods([Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::PATCH, Method::DELETE])
        .allow_headers(AllowHeaders::mirror_request())
        .allow_credentials(true)
        .expose_headers(EXPOSED.map(HeaderName::from_static))
        .max_age(PREFLIGHT_KEPT);
    router.layer(cors)
}

/// Rejects a write that a web page of another site sends through a browser. The node's own web pages, pages from the
/// `allowed` origins, and non-browser clients may write.
pub(super) fn check(headers: &HeaderMap, allowed: &[String]) -> Result<(), Refusal> {
    let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let (site, origin) = (text(SEC_FETCH_SITE), text(ORIGIN.as_str()));
    if let Some(origin) = &origin
        && allowed.iter().any(|allowed| is_same(allowed, origin))
    {
        return Ok(());
    }
    let foreign = match (site.as_deref(), &origin) {
        (Some("same-origin" | "none"), _) => false,
        (Some(_), _) => true,
        (None, Some(origin)) => !text(HOST.as_str()).is_some_and(|host| is_same(&host, origin)),
        (None, None) => false,
    };
    if !foreign {
        return Ok(());
    }
    let page = origin.map(|origin| format!(" ({origin})")).unwrap_or_default();
    let message = format!(
        "a web page of another site{page} sent this write, so nothing was written. To let the page write, add its \
         origin to listen.http_origins"
    );
    Err(Refusal::new(StatusCode::FORBIDDEN, "CROSS_SITE", message))
}

/// Returns a page that asks the user to confirm a write, if a browser has sent it as a GET. The headers of a link in a
/// mail are those of an address that the user has typed, and the browser may fetch either in advance.
pub(super) fn confirm(headers: &HeaderMap) -> Option<Response> {
    let is_browser = headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        || headers.get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"image/"))
        || BROWSER_HEADERS.iter().any(|name| headers.contains_key(*name));
    is_browser.then(|| (StatusCode::FORBIDDEN, [NO_FRAMES], Html(CONFIRM)).into_response())
}

/// Rejects a write with a GET, unless curl has sent it. No list could name all programs that follow links.
pub(super) fn check_is_curl(headers: &HeaderMap) -> Result<(), Fault> {
    if headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"curl/")) {
        return Ok(());
    }
    Err(Fault::invalid(
        "only curl may write with GET, because other programs fetch links to preview them. Nothing was written; send \
         the same request with POST",
    ))
}

/// Compares two origins, such as `http://10.0.0.1:7402`. If either has no scheme, like a `Host` header, only host and
/// port are compared.
fn is_same(one: &str, other: &str) -> bool {
    let parts = |text: &str| {
        let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
        match text.split_once("://") {
            Some((scheme, address)) => (Some(scheme.to_owned()), address.to_owned()),
            None => (None, text),
        }
    };
    let ((scheme, address), (other_scheme, other_address)) = (parts(one), parts(other));
    if let (Some(scheme), Some(other)) = (&scheme, &other_scheme)
        && scheme != other
    {
        return false;
    }
    let port = match scheme.or(other_scheme).as_deref() {
        Some("https") => ":443",
        _ => ":80",
    };
    let short = |address: &str| address.strip_suffix(port).unwrap_or(address).to_owned();
    short(&address) == short(&other_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_compared_by_scheme_host_and_port() {
        for (one, other) in [
            ("10.0.0.1:7402", "http://10.0.0.1:7402"),
            ("kv.example.org", "https://kv.example.org"),
            ("kv.example.org:443", "https://KV.example.org"),
            ("http://kv.example.org:80/", "http://kv.example.org"),
            ("[::1]:7402", "http://[::1]:7402"),
        ] {
            assert!(is_same(one, other) && is_same(other, one), "{one} {other}");
        }
        for (one, other) in [
            ("10.0.0.1:7402", "http://10.0.0.1:7403"),
            ("10.0.0.1:7402", "http://10.0.0.1"),
            ("kv.example.org", "https://evil.example"),
            ("kv.example.org", "http://kv.example.org.evil.example"),
            ("http://kv.example.org", "https://kv.example.org"),
            ("kv.example.org:80", "https://kv.example.org"),
            ("kv.example.org", "null"),
            ("", "null"),
        ] {
            assert!(!is_same(one, other) && !is_same(other, one), "{one} {other}");
        }
    }
}
