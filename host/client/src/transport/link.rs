//! A connection to one node, which measures the node with probes. A probe is a gRPC health check.

use super::connect::{ANSWER_TIMEOUT, is_connection_lost, lazy_channel};
use super::credentials::Channel;
use super::dial::Dialer;
use super::operation::send;
use super::pipeline::Pipeline;
use super::speed::{Estimate, ProbeAnswer, Speed};
use mks_proto::PEER_DELAY_HEADER;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{BatchResult, ErrorDetail, batch_result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// A message above this size delays the probes on its connection.
const BULK_BYTES: usize = 64 << 10;

/// A connection to a node. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) address: String,
    pub(crate) channel: Channel,
    pub(crate) pipeline: Option<Arc<Pipeline>>,
    has_ended: Arc<AtomicBool>,
    speed: Arc<Mutex<Speed>>,
    probe_ended: Arc<Notify>,
}

impl Link {
    /// A link that connects on its first use. `None` if the address is invalid.
    pub(crate) fn new(address: &str, dialer: &Arc<Dialer>, is_pipelined: bool) -> Option<Self> {
        let (has_ended, speed) = (Arc::default(), Arc::default());
        let channel = lazy_channel(address, dialer, Arc::clone(&has_ended)).ok()?;
        let pipeline = is_pipelined.then(|| Arc::new(Pipeline::new(channel.clone(), Arc::clone(&speed))));
        Some(Self { address: address.to_owned(), channel, pipeline, has_ended, speed, probe_ended: Arc::default() })
    }

    /// False once a connection has ended. The next one may lead to another node.
    pub(crate) fn is_open(&self) -> bool {
        !self.has_ended.load(Ordering::Relaxed)
    }

    pub(crate) fn estimate(&self, now: Instant) -> Estimate {
        self.speed.lock().estimate(now)
    }

    /// Starts a probe in the background, unless one is running.
    pub(crate) fn probe(&self, now: Instant) {
        if !self.speed.lock().begin_probe(now) {
            return;
        }
        let link = self.clone();
        tokio::spawn(async move {
            let answer = timeout(ANSWER_TIMEOUT, check_health(link.channel)).await.ok().flatten();
            link.speed.lock().end_probe(Instant::now(), answer);
            link.probe_ended.notify_waiters();
        });
    }

    /// Waits until no probe is running.
    pub(crate) async fn probed(&self) {
        let ended = self.probe_ended.notified();
        if self.estimate(Instant::now()).unprobed_for.is_none() {
            ended.await;
        }
    }

    fn note_request(&self, operation: &Operation) {
        let now = Instant::now();
        let mut speed = self.speed.lock();
        speed.sent(now);
        if operation.encoded_len() > BULK_BYTES {
            speed.carries_bulk(now);
        }
    }

    fn note_result(&self, result: Result<&Answer, &Status>) {
        let is_lost = result.is_err_and(is_connection_lost);
        let has_failed = match result {
            Ok(Answer::Batch(batch)) => batch.results.iter().filter_map(error_of).any(is_fault_of_node),
            Ok(_) => false,
            Err(status) => is_lost || mks_proto::detail_of(status).as_ref().is_some_and(is_fault_of_node),
        };
        let is_bulk = result.is_ok_and(|answer| answer.encoded_len() > BULK_BYTES);
        let mut speed = self.speed.lock();
        if !is_lost {
            speed.answered();
        }
        if has_failed {
            speed.failed(Instant::now());
        }
        if is_bulk {
            speed.carries_bulk(Instant::now());
        }
    }
}

/// The link to `address`.
pub(crate) fn link_to<'a>(links: &[&'a Link], address: &str) -> Option<&'a Link> {
    links.iter().copied().find(|link| link.address == address)
}

/// Sends an operation to the node at `channel`. If that node has a `link`, the call counts towards its rank.
pub(crate) async fn send_over(
    link: Option<&Link>,
    operation: Operation,
    channel: Channel,
) -> Result<Response<Answer>, Status> {
    if let Some(link) = link {
        link.note_request(&operation);
    }
    let result = send(operation, link.and_then(|link| link.pipeline.as_deref()), channel).await;
    if let Some(link) = link {
        link.note_result(result.as_ref().map(Response::get_ref));
    }
    result
}

/// The error of an item of a batch.
pub(crate) const fn error_of(item: &BatchResult) -> Option<&ErrorDetail> {
    match &item.result {
        Some(batch_result::Result::Error(detail)) => Some(detail),
        _ => None,
    }
}

/// Whether the node will probably refuse the next request too, while another node would serve it.
fn is_fault_of_node(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), "NO_OWNER" | "NOT_ADMITTED" | "CLOCK_OFF")
}

/// `None` if the connection has failed.
async fn check_health(channel: Channel) -> Option<ProbeAnswer> {
    match HealthClient::new(channel).check(HealthCheckRequest::default()).await {
        Ok(response) => {
            let delay_us = response.metadata().get(PEER_DELAY_HEADER).and_then(|text| text.to_str().ok()?.parse().ok());
            let is_ready = response.get_ref().status() == ServingStatus::Serving;
            Some(ProbeAnswer { is_ready, peer_delay: Duration::from_micros(delay_us.unwrap_or(0)) })
        }
        Err(status) => (!is_connection_lost(&status)).then(ProbeAnswer::default),
    }
}
