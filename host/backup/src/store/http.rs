//! The HTTP client below the S3 client. It uses no proxy and follows no redirect, so requests go only to the endpoint.

use super::FILE_BYTES_MAX;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use mks_tls::{Stream, WebTls};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the server may be silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// An upload may take as long as it would at this speed.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// Servers and firewalls drop idle connections, often without notice.
const IDLE_MAX: Duration = Duration::from_secs(10);
const IDLE_CONNECTIONS_MAX: usize = 16;
const ERROR_BYTES_MAX: u64 = 64 << 10;

/// Why a request failed. The S3 client passes it through, as the source of its own error.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The server answered with an error.
    #[error("status {status}")]
    Refused {
        status: StatusCode,
        /// The error code of S3, such as `NoSuchKey`. Empty if the answer has none.
        code: String,
        /// The region of the bucket, if the answer names it.
        region: Option<String>,
    },
    /// The connection failed or broke.
    #[error("{0}")]
    Connection(String),
    /// The server's certificate was rejected, or the server does not speak TLS.
    #[error("{0}")]
    Tls(String),
    #[error("the answer is too large")]
    TooLarge,
}

#[derive(Debug)]
struct Idle {
    origin: String,
    since: Instant,
    sender: SendRequest<HttpRequestBody>,
}

/// An HTTP/1.1 client that keeps its connections open.
#[derive(Clone, Debug)]
pub(super) struct Http {
    /// `None` if the endpoint has no TLS.
    tls: Option<WebTls>,
    idle: Arc<Mutex<Vec<Idle>>>,
}

impl Http {
    pub(super) fn new(tls: Option<WebTls>) -> Self {
        Self { tls, idle: Arc::default() }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_idle(&self, origin: &str) -> Option<SendRequest<HttpRequestBody>> {
        let mut idle = self.idle();
        idle.retain(|idle| idle.since.elapsed() < IDLE_MAX && !idle.sender.is_closed());
        let at = idle.iter().rposition(|idle| idle.origin == origin && idle.sender.is_ready())?;
        Some(idle.remove(at).sender)
    }

    async fn open(&self, uri: &Uri) -> Result<SendRequest<HttpRequestBody>, Failure> {
        let is_tls = uri.scheme_str() != Some("http");
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let address = format!("{}:{port}", uri.host().unwrap_or_default());
        let stream = match &self.tls {
            _ if !is_tls => Stream::socket(&address).await.map(Stream::from),
            Some(tls) => tls.connect(&address).await,
            None => return Err(Failure::Tls("the backup target has no CAs".into())),
        };
        let stream = stream.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => Failure::Tls(error.to_string()),
            _ => broken(error),
        })?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        let uri = request.uri().clone();
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let origin = format!("{}://{authority}", uri.scheme_str().unwrap_or_default());
        let mut sender = match self.take_idle(&origin) {
            Some(sender) => sender,
            None => timeout(CONNECT_TIMEOUT, self.open(&uri)).await.map_err(silent)??,
        };
        request.headers_mut().insert(HOST, HeaderValue::from_str(authority).map_err(broken)?);
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let upload = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(SILENCE_TIMEOUT + upload, sender.send_request(request)).await.map_err(silent)?;
        let (head, body) = response.map_err(broken)?.into_parts();
        let is_success = head.status.is_success();
        let body = read_body(body, if is_success { FILE_BYTES_MAX } else { ERROR_BYTES_MAX }).await;
        if body.is_ok() && self.idle().len() < IDLE_CONNECTIONS_MAX {
            self.idle().push(Idle { origin, since: Instant::now(), sender });
        }
        let body = match body {
            Ok(body) if is_success => return Ok(HttpResponse::from_parts(head, body.into())),
            Err(Failure::TooLarge) if !is_success => Bytes::new(),
            body => body?,
        };
        let text = String::from_utf8_lossy(&body);
        let region = head.headers.get("x-amz-bucket-region").and_then(|region| word(region.to_str().ok()?));
        let (code, region) = (element(&text, "Code").unwrap_or_default(), region.or_else(|| element(&text, "Region")));
        Err(Failure::Refused { status: head.status, code, region })
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

fn broken(error: impl std::error::Error) -> Failure {
    Failure::Connection(error.source().map_or_else(|| error.to_string(), ToString::to_string))
}

fn silent(_: tokio::time::error::Elapsed) -> Failure {
    Failure::Connection("no answer in time".into())
}

async fn read_body(mut body: Incoming, bytes_max: u64) -> Result<Bytes, Failure> {
    let mut content = Vec::new();
    while let Some(frame) = timeout(SILENCE_TIMEOUT, body.frame()).await.map_err(silent)? {
        let data = frame.map_err(broken)?.into_data().unwrap_or_default();
        if (content.len() + data.len()) as u64 > bytes_max {
            return Err(Failure::TooLarge);
        }
        content.extend_from_slice(&data);
    }
    Ok(content.into())
}

/// The content of an XML element, if it is one short word. The rest of an error may repeat the request and its token.
fn element(xml: &str, name: &str) -> Option<String> {
    word(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn word(text: &str) -> Option<String> {
    let is_word = (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    is_word.then(|| text.to_owned())
}
