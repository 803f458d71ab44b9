//! Sends a write, or a read of a linearizable keyspace, and resends it to other nodes until its outcome is known.
//!
//! All attempts of a write have the same request id, so the write takes effect at most once. The client therefore need
//! not give up on a silent node before it asks the next one: attempts may overlap.
//!
//! A success is always final. A rejection is final only if no other attempt can still take effect. Nodes ensure that
//! in a linearizable keyspace when they reject an attempt that is marked as `retried`, because they record that
//! rejection with the key.

mod remainder;
mod outcomes;
mod attempt;

pub(crate) use attempt::Plan;

use crate::client::Client;
use crate::error::{CLIENT_CLOCK, Error, allows_failover, is_unfinished};
use crate::transport::budget::Strain;
use crate::transport::clock::Stamp;
use crate::transport::connect::NodeSearch;
use crate::transport::link::{Link, error_of, link_to};
use crate::transport::operation::{is_read, mismatch, write_options};
use crate::transport::routes::KeyspaceKind;
use crate::transport::speed::State;
use attempt::{Node, RETRY_HOLD_MS};
use futures_util::FutureExt as _;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use mks_proto::v1::ErrorDetail;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use outcomes::{AttemptOutcomes, OPERATION_REFUSED, unknown_outcome};
use remainder::Remainder;
use std::future::{Pending, pending};
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

/// If a node has not answered after this time, the client also asks the next one.
const OVERLAP_AFTER: Duration = Duration::from_secs(1);
/// A plain write gets this much more time for each byte, so that a slow link does not carry a large one several times.
const OVERLAP_PER_BYTE: Duration = Duration::from_micros(2);
/// An overlap that the retry budget has refused is considered again after this time.
const OVERLAP_RETRY_AFTER: Duration = Duration::from_millis(250);

fn strain_of(result: &Result<Answer, Status>) -> Option<Strain> {
    match result {
        Ok(Answer::Batch(batch)) => batch.results.iter().filter_map(error_of).filter_map(Strain::of).max(),
        Ok(_) => None,
        Err(status) => Strain::of_status(status),
    }
}

/// What the rounds of one operation have sent and learned.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The stamp of a write whose caller has given no request id.
    stamp: Stamp,
    outcomes: AttemptOutcomes,
}

impl History {
    /// Whether an attempt may have taken effect.
    pub(crate) const fn has_sent(&self) -> bool {
        self.outcomes.sent > 0
    }

    /// The error that a further round would have to overcome. `None` if the round's `result` is final.
    pub(crate) fn obstacle(&self, result: &Result<Answer, Error>) -> Option<Error> {
        self.outcomes.obstacle(result)
    }

    pub(crate) const fn request_id(&self) -> &[u8] {
        self.stamp.id()
    }
}

/// The attempts of one round.
#[derive(Debug)]
struct Attempts<'a> {
    client: &'a Client,
    plan: Plan<'a>,
    stamp: &'a mut Stamp,
    outcomes: &'a mut AttemptOutcomes,
    /// How the latest attempt has ended, until the next one is paid for.
    strain: Option<Strain>,
}

impl<'a> Attempts<'a> {
    /// Counts an attempt, and returns its request, and whether it is a retry.
    fn begin(&mut self) -> (Operation, bool) {
        let is_retry = self.outcomes.sent > 0;
        self.outcomes.attempt_began();
        let mut operation = self.plan.operation.clone();
        if let Some(options) = write_options(&mut operation).filter(|options| options.request_id.is_empty()) {
            // Nodes take an old id for that of a retry, so it is made after all waits for a node.
            if !is_retry {
                *self.stamp = self.client.clock.stamp();
            }
            self.stamp.put_into(options);
        }
        (operation, is_retry)
    }

    /// Returns the result of the operation if no further attempt is needed.
    fn end(
        &mut self,
        (address, channel): Node<'_>,
        is_retry: bool,
        result: Option<Result<Answer, Status>>,
    ) -> Option<Result<Answer, Error>> {
        match &result {
            Some(Ok(_)) => self.client.cached.set(address, channel),
            Some(Err(status)) if mks_proto::detail_of(status).is_some_and(|detail| is_final_refusal(&detail)) => {
                self.client.cached.set(address, channel);
            }
            _ => self.client.cached.clear(),
        }
        self.strain = result.as_ref().and_then(strain_of);
        self.client.budget.note(self.strain);
        self.outcomes.attempt_ended(address, is_retry, result, self.wait_for(is_retry))
    }

    /// How long the client waits for the answer to an attempt, if the call has that much time.
    fn wait_for(&self, is_retry: bool) -> Duration {
        self.client.wait_for(self.plan.deadline) + self.hold(is_retry)
    }

    /// Asks for the kind of the keyspace, if that decides whether the refusal of a retry is final.
    async fn learn_kind(&mut self, result: Option<&Result<Answer, Status>>) {
        let detail = result.and_then(|result| mks_proto::detail_of(result.as_ref().err()?));
        if self.plan.kind.is_none() && detail.is_some_and(|detail| detail.reason == OPERATION_REFUSED) {
            self.outcomes.is_plain = !self.client.is_linearizable(self.plan.operation).await;
        }
    }

    /// The time for which a node may hold an attempt before it begins.
    const fn hold(&self, is_retry: bool) -> Duration {
        Duration::from_millis(if is_retry && self.plan.may_be_plain { RETRY_HOLD_MS } else { 0 })
    }

    /// The time after which the silence of an attempt calls for the next one.
    fn overlap_after(&self, is_retry: bool) -> Duration {
        let bytes = if self.plan.may_be_plain { self.plan.operation.encoded_len() } else { 0 };
        OVERLAP_AFTER + self.hold(is_retry) + OVERLAP_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Asks the further nodes of `search`. `silent` is the round's first attempt, which has run for [`OVERLAP_AFTER`].
    async fn resend(
        mut self,
        mut search: NodeSearch<'a>,
        silent: Option<(Node<'a>, bool, Pin<&mut impl Future<Output = Result<Answer, Status>>>)>,
    ) -> Result<Answer, Error> {
        let Self { client, plan, .. } = self;
        let mut has_nodes = search.has_more();
        self.outcomes.tries.append(&mut search.tries);
        // As a stream, the search keeps its progress when an answer interrupts it.
        let mut nodes = pin!(stream::unfold(search, |mut search| async move {
            let node = search.next(&client.dialer, plan.retries.end).await;
            Some(((node, std::mem::take(&mut search.tries), search.has_more()), search))
        }));
        let mut running = FuturesUnordered::new();
        let mut send_at = None;
        // The link of the latest attempt, if it has one, until any attempt ends.
        let mut awaited = None;
        if let Some((node, is_retry, attempt)) = silent {
            awaited = Some(link_to(plan.links, node.0));
            let rest = timeout(plan.retries.limit(self.wait_for(is_retry).saturating_sub(OVERLAP_AFTER)), attempt);
            running.push(async move { (node, is_retry, rest.await.ok()) }.left_future());
            send_at = Some(Instant::now() + self.overlap_after(is_retry).saturating_sub(OVERLAP_AFTER));
        }
        loop {
            if has_nodes
                && self.outcomes.may_send()
                && let Some(strain) = self.strain.take()
            {
                let now = Instant::now();
                send_at = plan.retries.pause_after(strain, now).map(|pause| now + pause);
                has_nodes = send_at.is_some();
            }
            let may_send = has_nodes && self.outcomes.may_send() && plan.retries.has_time();
            if !may_send && running.is_empty() {
                return self.outcomes.end().map_err(|error| client.explain(error));
            }
            let next_node = async {
                client.wait_to_send(send_at, awaited, plan.keeps_slow_node).await;
                nodes.next().await.unwrap_or_default()
            };
            tokio::select! {
                biased;
                Some((node, is_retry, result)) = running.next() => {
                    if is_retry {
                        self.learn_kind(result.as_ref()).await;
                    }
                    if let Some(result) = self.end(node, is_retry, result) {
                        return result;
                    }
                    (send_at, awaited) = (None, None);
                }
                (node, tries, has_more) = next_node, if may_send => {
                    self.outcomes.tries.extend(tries);
                    has_nodes = has_more;
                    let Some(node) = node.filter(|_| plan.retries.has_time()) else { continue };
                    awaited = Some(link_to(plan.links, node.0));
                    let (operation, is_retry) = self.begin();
                    let limit = plan.retries.limit(self.wait_for(is_retry));
                    let attempt = async move {
                        let result = timeout(limit, client.attempt(plan, &node, operation, is_retry)).await.ok();
                        (node, is_retry, result)
                    };
                    running.push(attempt.right_future());
                    send_at = Some(Instant::now() + self.overlap_after(is_retry));
                }
            }
        }
    }
}

/// Whether the node has judged the request itself, so that its connection is as good as before.
fn is_final_refusal(detail: &ErrorDetail) -> bool {
    !allows_failover(detail) && !is_unfinished(detail)
}

impl Client {
    /// Waits until the next attempt is due. `awaited` is set while an earlier attempt is unanswered, and has its link.
    async fn wait_to_send(&self, at: Option<Instant>, awaited: Option<Option<&Link>>, keeps_slow_node: bool) {
        if let Some(at) = at {
            sleep_until(at).await;
        }
        let link = match awaited {
            Some(Some(link)) => link,
            Some(None) if keeps_slow_node => pending().await,
            _ => return,
        };
        loop {
            let now = Instant::now();
            let estimate = link.estimate(now);
            // Leaving a node that may have frozen, or that is not ready, is a failover, and needs no budget.
            let has_failed = estimate.state != State::Up || estimate.is_suspected && !keeps_slow_node;
            if has_failed || !keeps_slow_node && self.budget.allows_after_late(now) {
                return;
            }
            link.probe(now);
            sleep(OVERLAP_RETRY_AFTER).await;
        }
    }

    /// Runs `send` for a write. What a node refuses for the time of the client's request id is sent once more, by then
    /// with the node's time.
    pub(crate) async fn with_corrected_clock<F: Future<Output = Result<Answer, Error>>>(
        operation: &Operation,
        send: impl Fn(Operation) -> F,
    ) -> Result<Answer, Error> {
        match send(operation.clone()).await {
            Err(error) if error.reason() == CLIENT_CLOCK => Box::pin(send(operation.clone())).await,
            Ok(Answer::Batch(mut response)) => {
                if let Some(remainder) = Remainder::of(operation, &response, CLIENT_CLOCK) {
                    match Box::pin(send(remainder.batch(operation.clone(), &response))).await {
                        Ok(Answer::Batch(again)) => remainder.merge(&mut response, again),
                        Ok(_) => return Err(mismatch().into()),
                        Err(error) if remainder.is_whole() => return Err(error),
                        Err(error) => match error.detail() {
                            Some(detail) => remainder.fail(&mut response, detail),
                            None if error.may_have_happened() => {
                                remainder.fail(&mut response, &unknown_outcome(error.to_string()));
                            }
                            None => {}
                        },
                    }
                }
                Ok(Answer::Batch(response))
            }
            result => result,
        }
    }

    /// Sends an operation to the nodes of its plan, and then to other nodes, until its outcome is known. That is one
    /// round, which continues `history`.
    ///
    /// This can't use [`Self::dispatch`], which ends one attempt before it begins the next.
    pub(crate) async fn call_resending(&self, plan: Plan<'_>, history: &mut History) -> Result<Answer, Error> {
        let History { stamp, outcomes } = history;
        outcomes.begin_round();
        (outcomes.is_write, outcomes.is_plain) = (!is_read(plan.operation), plan.kind == Some(KeyspaceKind::Plain));
        let routes = self.routes();
        let mut attempts = Attempts { client: self, plan, stamp, outcomes, strain: None };
        let mut search = self.search(routes.as_deref(), plan.links);
        let Some(node) = search.next(&self.dialer, plan.retries.end).await else {
            return Box::pin(attempts.resend(search, None::<(_, _, Pin<&mut Pending<_>>)>)).await;
        };
        attempts.outcomes.tries = std::mem::take(&mut search.tries);
        // Nearly all operations end with their first attempt, which needs only one timer, and stays off the heap.
        let (operation, is_retry) = attempts.begin();
        let mut first = pin!(self.attempt(plan, &node, operation, is_retry));
        let limit = plan.retries.limit(OVERLAP_AFTER.min(attempts.wait_for(is_retry)));
        let silent = match timeout(limit, first.as_mut()).await {
            Ok(result) => {
                if is_retry {
                    Box::pin(attempts.learn_kind(Some(&result))).await;
                }
                match attempts.end(node.clone(), is_retry, Some(result)) {
                    Some(result) => return result,
                    None => None,
                }
            }
            Err(_) => Some((node.clone(), is_retry, first)),
        };
        Box::pin(attempts.resend(search, silent)).await
    }
}
