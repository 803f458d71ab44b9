//! The HTTP API: keys and values for `curl`, the dashboard, health probes and Prometheus metrics.
//!
//! The handlers build the same protobuf messages as a gRPC client and run the same checks, so both APIs reject the same
//! requests.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

mod conditions;
mod answer;
pub mod params;
mod hosts;
mod origin;
mod events;
mod content;
mod digests;
mod body;
mod handlers;

use answer::Refusal;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, VARY, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get, post, put};
use axum::{Extension, Router};
use events::WATCH_ROUTE;
use handlers::{account, admin, batches, documents, keys, keyspaces, lists, screen, transaction, typed, ui};
use hosts::{KnownHosts, UnknownHost};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mks_format::fault::Fault;
use mks_logic::cluster::access::Right;
use mks_runtime::net::{self, Admission, Outgoing, Stopping, Unread};
use mks_runtime::observe::metrics::{Format, Surface};
use mks_runtime::observe::trace::Tracer;
use mks_runtime::security::{Caller, Connection, NO_ROUTE};
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status;
use mks_tls::Port;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How long a client may take to send a request's headers, and how long a connection may be idle between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const HEADERS_MAX: usize = 64;
/// The limit for the request line and headers together. A percent-encoded key of 4 KiB fits.
const HEAD_BYTES_MAX: usize = 64 << 10;
const PROBES: [&str; 2] = ["/health", "/ready"];

/// The OpenAPI description of the HTTP API, for documentation viewers and client generators.
const OPENAPI: &str = include_str!("../../../../proto/openapi.json");

/// Serves HTTP until `shutdown`, then gives open requests a limited time to finish.
///
/// # Errors
/// Never: an error affects only its own connection.
pub async fn serve(listener: TcpListener, handle: Handle, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let (stop, receiver) = watch::channel(false);
    let stopping = Stopping::new(receiver);
    let shared = |router| origin::with_cors(router, &handle.http_origins);
    let metrics = handle.metrics.clone();
    let router = shared(router(handle.clone(), stopping.clone()));
    let stop_signal = stopping.clone();
    let probes = shared(probes(handle.clone()));
    let resolv_conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let hosts = Arc::new(KnownHosts::new(handle.site.advertised.iter().chain(&*handle.http_origins), &resolv_conf));
    let serving = net::accept(listener, Surface::Http, metrics, stopping, move |stream, admission| {
        let router = if admission == Admission::Regular { &router } else { &probes };
        connection(stream, admission, router.clone(), Arc::clone(&hosts), handle.clone(), stop_signal.clone())
    });
    let life = async {
        shutdown.await;
        stop.send_replace(true);
    };
    tokio::join!(serving, life);
    Ok(())
}

async fn connection(
    socket: TcpStream,
    admission: Admission,
    router: Router,
    hosts: Arc<KnownHosts>,
    handle: Handle,
    stopping: Stopping,
) {
    let Some((stream, client)) = net::secure(&handle.security, Port::Http, socket, stopping.clone()).await else {
        return;
    };
    let router = TowerToHyperService::new(router);
    let budget = handle.buffer_budget;
    let unread = Unread::new(Arc::clone(&budget));
    let metrics = handle.metrics;
    // With TLS, a browser has compared the name with the node's certificate.
    let is_plain = stream.plain().is_some();
    let service = service_fn(|request: Request<Incoming>| {
        let mut request = request.map(Body::new);
        let upload = body::meter(&mut request, &budget);
        if is_plain && let Some(host) = hosts.unknown(&request) {
            request.extensions_mut().insert(host);
        }
        request.extensions_mut().insert(Arc::clone(&client));
        request.extensions_mut().insert(Arc::clone(&unread));
        let answer = router.call(request);
        let unread = Arc::clone(&unread);
        Box::pin(async move {
            let Ok(mut response) = answer.await;
            if let Some(upload) = upload.filter(|_| !response.status().is_success()) {
                // An unread body ends the connection. A client that reused it would get no answer.
                if !upload.was_read() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                upload.end_refused();
            }
            Ok::<_, Infallible>(Outgoing::wrap(uncached(response), unread))
        })
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .keep_alive(admission == Admission::Regular)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let stop = stopping.wait();
    tokio::pin!(stop);
    let ended = tokio::select! {
        ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => ended,
        () = unread.stalled() => return net::closed_stalled(Surface::Http, &client),
        () = &mut stop => {
            std::pin::Pin::new(&mut connection).graceful_shutdown();
            return drop(connection.await);
        }
    };
    if ended.is_err_and(|error| error.is_parse()) {
        metrics.malformed(Surface::Http);
    }
    let stream = connection.into_parts().io.into_inner();
    tokio::select! {
        () = net::linger(stream) => {}
        () = stop => {}
    }
}

/// Forbids caches to keep a response that has no rule of its own. They may otherwise guess a lifetime (RFC 9111,
/// section 4.2.2), and Chromium keeps a response with status 300 permanently.
fn uncached(mut response: Response) -> Response {
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// All HTTP routes. Each route also needs an entry in the access control table [`mks_runtime::security::ROUTES`].
pub fn routes() -> Vec<(&'static str, MethodRouter<Handle>)> {
    let own = [
        ("/health", get(health)),
        ("/ready", get(ready)),
        ("/metrics", get(metrics)),
        ("/get", get(keys::get_text)),
        // Without a handler of its own, HEAD would run that of GET, and write.
        (
            "/set",
            get(keys::set_text)
                .post(keys::set_text)
                .head(|handle, method, uri| wrong_method("/set", handle, method, uri)),
        ),
        (keys::KEY_ROUTE, get(documents::get).put(documents::put).patch(documents::patch).delete(keys::delete)),
        (keys::TOUCH_ROUTE, post(keys::touch)),
        ("/v1/keyspaces/{keyspace}/range/{key}", get(lists::range).delete(lists::delete_range)),
        ("/v1/keyspaces/{keyspace}/scan", get(lists::scan)),
        ("/v1/keyspaces/{keyspace}/get", post(batches::get)),
        ("/v1/keyspaces/{keyspace}/batch", post(batches::write)),
        (transaction::ROUTE, post(transaction::transact)),
        (keys::APPLY_ROUTE, post(documents::apply)),
        ("/v1/keyspaces/{keyspace}/view/{key}", get(typed::view)),
        ("/v1/keyspaces/{keyspace}/state/{key}", put(typed::put_state)),
        (WATCH_ROUTE, get(lists::watch)),
        (keyspaces::ROUTE, put(keyspaces::create).delete(keyspaces::drop_keyspace)),
        ("/openapi.json", get(([(CONTENT_TYPE, "application/json")], OPENAPI))),
    ];
    own.into_iter().chain(admin::routes()).chain(account::routes()).chain(ui::routes()).collect()
}

fn guarded(route: &'static str, methods: MethodRouter<Handle>) -> MethodRouter<Handle> {
    let methods = methods.layer(from_fn_with_state(route, authorize));
    if route == WATCH_ROUTE { methods.layer(from_fn(events::keep_trying)) } else { methods }
}

fn router(handle: Handle, stopping: Stopping) -> Router {
    let served = routes().into_iter().filter(|(path, _)| handle.serves_metrics || *path != "/metrics");
    let shared = Arc::new(handle.clone());
    served
        .fold(Router::new(), |router, (route, mut methods)| {
            if screen::covers(route) {
                methods = methods.route_layer(from_fn_with_state((route, Arc::clone(&shared)), screen::screen));
            }
            let methods =
                guarded(route, methods.fallback(move |handle, method, uri| wrong_method(route, handle, method, uri)));
            match &handle.tracer {
                Some(tracer) => router.route(route, methods.layer(from_fn_with_state((route, tracer.clone()), trace))),
                None => router.route(route, methods),
            }
        })
        .fallback(guarded(NO_ROUTE, any(wrong_path)))
        .layer(Extension(stopping))
        .with_state(handle)
}

/// The routes for connections beyond the connection limit: health probes work, and all other requests fail as busy.
fn probes(handle: Handle) -> Router {
    let busy = async || Refusal::from(Fault::too_many_connections());
    Router::new()
        .route(WATCH_ROUTE, any(busy).layer(from_fn(events::keep_trying)))
        .route("/health", guarded("/health", get(health)))
        .route("/ready", guarded("/ready", get(ready)))
        .fallback(busy)
        .with_state(handle)
}

async fn trace(State((route, tracer)): State<(&'static str, Tracer)>, request: Request<Body>, next: Next) -> Response {
    match tracer.request(|| format!("{} {route}", request.method()), request.headers()) {
        Some(span) => span.as_parent().scope(next.run(request)).await,
        None => next.run(request).await,
    }
}

/// The authenticated user of a request, as passed to the request's handler.
type CallerExtension = Extension<Arc<Caller>>;

/// Authenticates and authorizes every request before its body is read.
async fn authorize(
    State(route): State<&'static str>,
    Extension(client): Extension<Arc<Connection>>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    // Detect requests from scripts, such as the dashboard, which has its own login form. Such a request must not get an
    // HTTP Basic challenge, which would open the browser's login dialog.
    let is_script = request.headers().contains_key("x-requested-with");
    let unknown_host = request.extensions_mut().remove::<UnknownHost>();
    let admitted = Caller::admit(&client, route, request.headers()).await.map_err(Refusal::from).and_then(|caller| {
        // Load balancers send probes under any name.
        if let Some(host) = unknown_host
            && !PROBES.contains(&route)
        {
            host.check(&caller)?;
        }
        Ok(caller)
    });
    let mut response = match admitted {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(refusal) => refusal.into_response(),
    };
    if is_script && response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// The liveness probe, which shows only that the process is running.
async fn health() -> &'static str {
    "ok\n"
}

/// The readiness probe. If the node is not ready, the response has the reason.
async fn ready(State(handle): State<Handle>, Extension(caller): CallerExtension) -> Response {
    let why = match status::not_ready(&handle) {
        None => return "ready\n".into_response(),
        Some(why) if caller.permit(&caller.state()).shows(Right::Observe, "") => why.text,
        Some(why) => format!("this node is not ready ({}); its log and `mks status` say more", why.code),
    };
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_READY", why).transient().into_response()
}

async fn metrics(State(handle): State<Handle>, headers: HeaderMap) -> Response {
    let accept: Vec<_> = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
    let format = Format::accepted(&accept.join(","));
    let page = format.convert(handle.metrics.encode_with(status::gauges(&handle).await));
    ([(CONTENT_TYPE, format.content_type()), (VARY, "accept")], page).into_response()
}

async fn wrong_path(State(handle): State<Handle>, uri: Uri) -> Response {
    let message = format!(
        "{} does not exist; keys are at /v1/keyspaces/KEYSPACE/keys/KEY, and the dashboard is at /ui",
        uri.path()
    );
    Refusal::new(StatusCode::NOT_FOUND, "NO_SUCH_PATH", message).counted(&handle)
}

async fn wrong_method(route: &str, State(handle): State<Handle>, method: Method, uri: Uri) -> Response {
    let allowed = match route.trim_start_matches("/v1/keyspaces/{keyspace}/") {
        "/set" => "GET, POST",
        "keys/{key}" => "GET, HEAD, PUT, PATCH, DELETE",
        "range/{key}" => "GET, HEAD, DELETE",
        "get" | "batch" | "apply/{key}" | "touch/{key}" | transaction::ROUTE => "POST",
        "/v1/login" | "/v1/logout" | "/v1/account/password" | "/v1/account/tokens" => "POST",
        "state/{key}" => "PUT",
        keyspaces::ROUTE => "PUT, DELETE",
        "/v1/account/tokens/{id}" => "DELETE",
        _ => "GET, HEAD",
    };
    let message = format!("{} does not support {method}; use {allowed}", uri.path());
    let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "WRONG_METHOD", message);
    ([(ALLOW, allowed)], refusal.counted(&handle)).into_response()
}
