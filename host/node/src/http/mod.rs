//! The HTTP surface: keys and values for `curl`, and the pages that machines look at (`/health`, `/ready`, `/metrics`).
//!
//! It builds the same messages as a gRPC client and hands them to the same checks, so that both surfaces refuse alike.

mod answer;
mod keys;
mod lists;
mod origin;
pub mod params;
mod stray;

use crate::handle::Handle;
use crate::metrics::{Format, Surface};
use crate::net::{self, Outgoing, Stopping, Unread};
use crate::security::{Caller, Connection};
use crate::status;
use answer::Refusal;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{ACCEPT, ALLOW, CONTENT_TYPE, VARY};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get};
use axum::{Extension, Router};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mks_logic::cluster::access::Right;
use mks_tls::Port;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a connection may take to send the headers of a request, and be quiet between two.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the body of a request may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const HEADERS_MAX: usize = 64;
/// Request line and headers together; keys of 4 KiB fit, percent-encoded.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The description of this API, for tools that show it or generate clients.
const OPENAPI: &str = include_str!("../../../../proto/openapi.json");

/// Serves HTTP until `shutdown`, then lets what is under way finish for a bounded time.
///
/// # Errors
/// None yet: whatever goes wrong concerns one connection only.
pub async fn serve(listener: TcpListener, handle: Handle, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let (stop, receiver) = watch::channel(false);
    let stopping = Stopping::new(receiver);
    let (metrics, router) = (handle.metrics.clone(), router(handle.clone(), stopping.clone()));
    let door = stopping.clone();
    let serving = net::accept(listener, Surface::Http, metrics, stopping, move |stream| {
        connection(stream, router.clone(), handle.clone(), door.clone())
    });
    let life = async {
        shutdown.await;
        stop.send_replace(true);
    };
    tokio::join!(serving, life);
    Ok(())
}

async fn connection(socket: TcpStream, router: Router, handle: Handle, stopping: Stopping) {
    let Some((stream, client)) = net::secure(&handle.security, Port::Http, socket, stopping.clone()).await else {
        return;
    };
    let begins = tokio::select! {
        begins = timeout(HEADER_TIMEOUT, stray::speaks_http2(&stream)) => begins,
        () = stopping.clone().wait() => return,
    };
    match begins {
        Ok(false) => {}
        Ok(true) => {
            handle.metrics.malformed(Surface::Http);
            let state = handle.state.load_full();
            let clients = state.members.get(&handle.node).map(|member| member.addresses.client.clone());
            return stray::redirect(stream, clients).await;
        }
        // The client sent nothing.
        Err(_) => return,
    }
    let (router, unread) = (TowerToHyperService::new(router), Unread::new(handle.intake));
    let metrics = handle.metrics;
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&client));
        let (answer, unread) = (router.call(request), Arc::clone(&unread));
        Box::pin(async move { answer.await.map(|response| response.map(|body| Outgoing::new(body, unread))) })
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let stop = stopping.wait();
    tokio::pin!(stop);
    let ended = tokio::select! {
        ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => ended,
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

/// All routes. Each needs a line in [`crate::security::METHODS`].
pub fn routes() -> [(&'static str, MethodRouter<Handle>); 10] {
    [
        ("/health", get(health)),
        ("/ready", get(ready)),
        ("/metrics", get(metrics)),
        ("/get", get(keys::get_text)),
        ("/set", get(keys::set_text).post(keys::set_text)),
        ("/v1/keyspaces/{keyspace}/keys/{key}", get(keys::get).put(keys::put).delete(keys::delete)),
        ("/v1/keyspaces/{keyspace}/range/{key}", get(lists::range)),
        ("/v1/keyspaces/{keyspace}/scan", get(lists::scan)),
        ("/v1/keyspaces/{keyspace}/watch", get(lists::watch)),
        ("/openapi.json", get(([(CONTENT_TYPE, "application/json")], OPENAPI))),
    ]
}

fn router(handle: Handle, stopping: Stopping) -> Router {
    let served = routes().into_iter().filter(|(path, _)| handle.serves_metrics || *path != "/metrics");
    let guarded =
        |route: &'static str, methods: MethodRouter<Handle>| methods.layer(from_fn_with_state(route, authorize));
    served
        .fold(Router::new(), |router, (route, methods)| {
            router.route(route, guarded(route, methods.fallback(wrong_method)))
        })
        .fallback(guarded("", any(wrong_path)))
        .layer(Extension(stopping))
        .with_state(handle)
}

/// The caller of a request, for its handler.
type Called = Extension<Arc<Caller>>;

/// Every request passes here before its body is read.
async fn authorize(
    State(route): State<&'static str>,
    Extension(client): Extension<Arc<Connection>>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    match Caller::admit(&client, route, request.headers()).await {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(fault) => Refusal::from(fault).into_response(),
    }
}

/// The process lives; that is all.
async fn health() -> &'static str {
    "ok\n"
}

/// Whether clients are served, and if not why.
async fn ready(State(handle): State<Handle>, Extension(caller): Called) -> Response {
    let why = match status::not_ready(&handle) {
        None => return "ready\n".into_response(),
        Some(why) if caller.permit(&caller.state()).shows(Right::Observe, "") => why,
        Some(_) => "this node is not ready; its log and `mks status` say why".to_owned(),
    };
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_READY", why).passing().into_response()
}

async fn metrics(State(handle): State<Handle>, headers: HeaderMap) -> Response {
    let accept: Vec<_> = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
    let format = Format::accepted(&accept.join(","));
    ([(CONTENT_TYPE, format.content_type()), (VARY, "accept")], format.convert(handle.metrics.encode())).into_response()
}

async fn wrong_path(State(handle): State<Handle>, uri: Uri) -> Response {
    let message = format!("{} does not exist; keys are at /v1/keyspaces/KEYSPACE/keys/KEY", uri.path());
    Refusal::new(StatusCode::NOT_FOUND, "NO_SUCH_PATH", message).counted(&handle)
}

async fn wrong_method(State(handle): State<Handle>, method: Method, uri: Uri) -> Response {
    let allowed = match uri.path() {
        "/set" => "GET, HEAD, POST",
        path if path.starts_with("/v1/") && path.contains("/keys/") => "GET, HEAD, PUT, DELETE",
        _ => "GET, HEAD",
    };
    let message = format!("{} does not support {method}; use {allowed}", uri.path());
    let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "WRONG_METHOD", message);
    ([(ALLOW, allowed)], refusal.counted(&handle)).into_response()
}
