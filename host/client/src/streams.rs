//! Paged ranges, scans and watches. Each response has a continuation token, so another node can resume after a failure.

use crate::choice::Needs;
use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::{Attempt, Change, Error, is_unfinished};
use crate::transport::budget::with_jitter;
use crate::transport::connect::{kv_client, root_cause};
use crate::transport::credentials::Channel;
use bytes::Bytes;
use mks_pacing::Backoff;
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::{RangeRequest, RangeResponse, ScanRequest, ScanResponse, WatchRequest, WatchResponse};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tonic::{Response, Status, Streaming};

/// How long the client tries to reopen a broken stream, and the pause between two attempts.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After `BUSY`, these pauses replace `RETRY_PAUSE`.
const BUSY_BACKOFF: Backoff = Backoff::new(RETRY_PAUSE, Duration::from_millis(500));

impl Client {
    /// Reads all pages of a range. The `limit` of the request is that of one page.
    #[must_use]
    pub fn pages(&self, request: RangeRequest) -> Pages {
        Pages { client: self.clone(), request, ended: false }
    }

    /// Reads a keyspace, or a segment of it. A deadline in the request's options applies to each part.
    #[must_use]
    pub fn scan(&self, request: ScanRequest) -> Scan {
        let deadline_ms = request.options.as_ref().and_then(|options| options.deadline_ms);
        Scan { stream: ResumingStream::new(self, deadline_ms.map(Duration::from_millis)), request, ended: false }
    }

    /// Watches keys for changes. The watch starts with the first call of [`Watch::next`]. It reports every write that
    /// starts after a message with `live` set.
    #[must_use]
    pub fn watch(&self, request: WatchRequest) -> Watch {
        Watch { stream: ResumingStream::new(self, None), request }
    }
}

/// The pages of a range.
#[derive(Debug)]
pub struct Pages {
    client: Client,
    request: RangeRequest,
    ended: bool,
}

impl Pages {
    /// The next page; `None` after the last one.
    ///
    /// # Errors
    /// When too few replicas answered, or no node did. The next call requests the same page again.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Error> {
        if self.ended {
            return Ok(None);
        }
        let page = self.client.range(self.request.clone()).await?;
        self.ended = page.next.is_empty();
        self.request.next = page.next.clone();
        Ok(Some(page))
    }
}

/// A running scan, which resumes on another node after a failure.
#[derive(Debug)]
pub struct Scan {
    stream: ResumingStream<ScanResponse>,
    request: ScanRequest,
    ended: bool,
}

impl Scan {
    /// Returns the next part, or `None` after the end of the scan or its limit.
    ///
    /// # Errors
    /// When a node rejects the scan, or no node can resume it within its deadline (one minute without a deadline).
    /// [`Self::token`] returns the position.
    pub async fn next(&mut self) -> Result<Option<ScanResponse>, Error> {
        if self.ended {
            return Ok(None);
        }
        if let Some(token) = self.stream.client.session_token().await {
            self.request.options.get_or_insert_default().session = token;
        }
        self.stream.client.await_routes().await?;
        let mut request = self.request.clone();
        if self.stream.client.region().is_some() {
            self.stream.client.name_region(&mut request.options.get_or_insert_default().region);
        }
        let part = self.stream.next(&request, |mut kv, request| async move { kv.scan(request).await }).await?;
        self.request.next = part.next.clone();
        self.request.limit = self.request.limit.map(|limit| limit.saturating_sub(part.count));
        self.ended = part.next.is_empty() || self.request.limit == Some(0);
        Ok(Some(part))
    }

    /// The continuation token, for [`ScanRequest::next`] of a later scan. Empty at the start and at the end.
    #[must_use]
    pub const fn token(&self) -> &Bytes {
        &self.request.next
    }
}

/// A running watch, which resumes on another node after a failure.
#[derive(Debug)]
pub struct Watch {
    stream: ResumingStream<WatchResponse>,
    request: WatchRequest,
}

impl Watch {
    /// Waits for the next message. No message is lost if the future is dropped.
    ///
    /// # Errors
    /// When a node refuses the watch, or no node can continue it for a minute. Another call tries again.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        let message = self.stream.next(&self.request, |mut kv, request| async move { kv.watch(request).await }).await?;
        if !message.token.is_empty() {
            self.request.token = message.token.clone();
        }
        Ok(message)
    }
}

/// A server stream that is reopened when it breaks. An end of the stream counts as a break, because only a message can
/// mark completion.
#[derive(Debug)]
struct ResumingStream<T> {
    client: Client,
    open: Option<OpenStream<T>>,
    has_begun: bool,
    /// The time that the request gives a node for each message.
    deadline: Option<Duration>,
}

#[derive(Debug)]
struct OpenStream<T> {
    stream: Streaming<T>,
    address: String,
    /// hyper takes a connection with one stream and no channel for idle, and stops the pings that detect a frozen node.
    _channel: Channel,
}

impl<T> ResumingStream<T> {
    fn new(client: &Client, deadline: Option<Duration>) -> Self {
        Self { client: client.clone(), open: None, has_begun: false, deadline }
    }

    /// Receives the next message. [`Client::dispatch`] fails over only until a stream is open, so this loop reopens it.
    async fn next<R: Clone, F>(&mut self, request: &R, call: impl Fn(KvClient<Channel>, R) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<Streaming<T>>, Status>>,
    {
        let mut failing_since = None;
        let mut backoff = BUSY_BACKOFF;
        loop {
            let received = match &mut self.open {
                Some(open) => receive(&mut open.stream).await.map_err(|status| stream_error(&open.address, status)),
                None => self.begin(|kv| call(kv, request.clone())).await,
            };
            let Err(error) = &received else { return received };
            self.open = None;
            let failing = failing_since.get_or_insert_with(Instant::now).elapsed();
            let has_time = failing < self.deadline.unwrap_or(RESUME_TIMEOUT) && !self.has_missed_deadline(error);
            let waits = error.is_rate_limited() && self.client.timeout.is_none()
                || self.has_begun && has_time && error.is_transient();
            if !waits {
                return received;
            }
            let is_busy = error.reason() == "BUSY";
            sleep(if is_busy { with_jitter(backoff.next_pause()) } else { RETRY_PAUSE }).await;
        }
    }

    fn has_missed_deadline(&self, error: &Error) -> bool {
        self.deadline.is_some() && is_quorum_missed(error)
    }

    /// Opens the stream at the first node that sends a message. A partitioned node accepts the stream and fails only
    /// afterwards.
    async fn begin<F>(&mut self, call: impl Fn(KvClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<Streaming<T>>, Status>>,
    {
        let missed_quorum = OnceLock::new();
        let fails_over = self.deadline.is_none();
        let missed = &missed_quorum;
        let attempt = |address: &str, channel: Channel| {
            let response = call(kv_client(channel.clone()));
            let address = address.to_owned();
            async move {
                let mut stream = response.await?.into_inner();
                match receive(&mut stream).await {
                    Ok(first) => Ok(Response::new((first, OpenStream { stream, address, _channel: channel }))),
                    Err(status) if fails_over && is_quorum_missed(&status.clone().into()) => {
                        Err(Status::unavailable(missed.get_or_init(|| status).message()))
                    }
                    Err(status) if mks_proto::detail_of(&status).is_none() => {
                        Err(Status::unavailable(root_cause(&status)))
                    }
                    Err(status) => Err(status),
                }
            }
        };
        self.client.await_routes().await?;
        let routes = self.client.routes();
        let links = self.client.choose(routes.as_deref(), Needs::default()).await;
        let asked = self.client.dispatch(Retry::Read, Change::Data, None, &links, attempt).await;
        let (first, open) = match (asked, missed_quorum.into_inner()) {
            (Err(Error::Unreachable(_)), Some(status)) => return Err(status.into()),
            (asked, _) => asked?,
        };
        self.open = Some(open);
        self.has_begun = true;
        // Other calls must not use up the retries with which the stream resumes.
        self.client.budget = Arc::default();
        Ok(first)
    }
}

fn is_quorum_missed(error: &Error) -> bool {
    matches!(error, Error::Refused(detail) if is_unfinished(detail))
}

async fn receive<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    stream.message().await?.ok_or_else(|| Status::unavailable("the stream ended before its last message"))
}

fn stream_error(address: &str, status: Status) -> Error {
    // Every error from a node has details. An error without them comes from the transport, such as a truncated message.
    if mks_proto::detail_of(&status).is_some() {
        return status.into();
    }
    Error::Unreachable(vec![Attempt { address: address.to_owned(), reason: root_cause(&status), detail: None }])
}
