//! The dashboard: the files of `host/node/http/ui`, embedded in the binary.

use crate::answer::Refusal;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};
use mks_runtime::service::handle::Handle;

/// The content security policy: only this node's own files run. Trusted Types stop the browser from parsing any string
/// as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("../../ui/", $name)))),*] };
}

static FILES: &[(&str, &str)] = files![
    "index.html",
    "style.css",
    "pictures.css",
    "icon.svg",
    "main.js",
    "api.js",
    "dom.js",
    "format.js",
    "login.js",
    "header.js",
    "chart.js",
    "timeline.js",
    "verdict.js",
    "health.js",
    "keyspaces.js",
    "backups.js",
    "ring.js",
    "nodes.js",
    "data.js",
    "key.js",
    "value.js",
    "conflicts.js",
    "plugins.js",
    "history.js"
];

pub(crate) fn routes() -> [(&'static str, MethodRouter<Handle>); 3] {
    // All links of the dashboard are relative, so a reverse proxy may serve the dashboard under a path prefix.
    [("/ui", get(async || Redirect::temporary("ui/"))), ("/ui/", get(file)), ("/ui/{file}", get(file))]
}

async fn file(uri: Uri) -> Response {
    let name = uri.path().strip_prefix("/ui/").filter(|name| !name.is_empty()).unwrap_or("index.html");
    let Some((_, content)) = FILES.iter().find(|(known, _)| *known == name) else {
        let message = "the dashboard has no such file; it starts at /ui";
        return Refusal::new(StatusCode::NOT_FOUND, "NO_SUCH_PATH", message).into_response();
    };
    let kind = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "same-origin"),
        // Make the browser revalidate its cached dashboard files, so that it does not mix two releases after an
        // upgrade.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, *content).into_response()
}
