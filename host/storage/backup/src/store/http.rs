//! The HTTP client below the S3 client. It uses no proxy and follows no redirect, so requests go only to the endpoint.

use super::FILE_BYTES_MAX;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use mks_tls::WebTls;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use std::error::Error;
use std::io;
use std::time::Duration;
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

/// A request that failed. The S3 client passes it through, as the source of its own error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{origin}: {failure}")]
pub(super) struct FailedRequest {
    /// The scheme and the host. They are those of the S3 server, or of the cloud's service for credentials.
    pub(super) origin: String,
    pub(super) failure: Failure,
}

/// Why a request failed.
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

/// An HTTP/1.1 client that keeps its connections open. It tries all addresses of a host.
#[derive(Clone, Debug)]
pub(super) struct Http(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Http {
    pub(super) fn new(tls: WebTls) -> Self {
        let mut sockets = connect::HttpConnector::new();
        sockets.enforce_http(false);
        sockets.set_nodelay(true);
        sockets.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        Self(builder.build(HttpsConnector::from((sockets, tls))))
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let upload = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(SILENCE_TIMEOUT + upload, self.0.request(request)).await.map_err(timeout_failure)?;
        let (head, body) = response.map_err(|error| send_failure(&error))?.into_parts();
        let is_success = head.status.is_success();
        let body = match read_body(body, if is_success { FILE_BYTES_MAX } else { ERROR_BYTES_MAX }).await {
            Ok(body) if is_success => return Ok(HttpResponse::from_parts(head, body.into())),
            Err(Failure::TooLarge) if !is_success => Bytes::new(),
            body => body?,
        };
        let text = String::from_utf8_lossy(&body);
        let region = head.headers.get("x-amz-bucket-region").and_then(|region| word(region.to_str().ok()?));
        let code = element(&text, "Code").unwrap_or_default();
        let region = region.or_else(|| element(&text, "Region"));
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
        let uri = request.uri();
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let origin = format!("{}://{host}", uri.scheme_str().unwrap_or_default());
        let failed = |failure| HttpError::new(HttpErrorKind::Unknown, FailedRequest { origin, failure });
        self.send(request).await.map_err(failed)
    }
}

/// An error and its causes. [`Error::source`] alone would skip an error that an [`io::Error`] wraps.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as _),
        None => error.source(),
    })
}

fn send_failure(error: &hyper_util::client::legacy::Error) -> Failure {
    let mut io_errors = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    let handshake = io_errors.find(|cause| error.is_connect() && cause.kind() == io::ErrorKind::InvalidData);
    handshake.map_or_else(|| connection_failure(error), |cause| Failure::Tls(cause.to_string()))
}

fn connection_failure(error: &(dyn Error + 'static)) -> Failure {
    Failure::Connection(causes(error).last().unwrap_or(error).to_string())
}

fn timeout_failure(_: tokio::time::error::Elapsed) -> Failure {
    Failure::Connection("no answer in time".into())
}

async fn read_body(mut body: Incoming, bytes_max: u64) -> Result<Bytes, Failure> {
    let mut content = Vec::new();
    while let Some(frame) = timeout(SILENCE_TIMEOUT, body.frame()).await.map_err(timeout_failure)? {
        let data = frame.map_err(|error| connection_failure(&error))?.into_data().unwrap_or_default();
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
