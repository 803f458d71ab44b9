//! Sends a write, or a read of a linearizable keyspace, and resends it to other nodes until its outcome is known.
//!
//! All attempts of a write have the same request id, so the write takes effect at most once. The client therefore need
//! not give up on a silent node before it asks the next one: attempts may overlap.
//!
//! A success is always final. A rejection is final only if no other attempt can still take effect. Nodes ensure that
//! in a linearizable keyspace when they reject an attempt that is marked as `retried`, because they record that
//! rejection with the key.

mod remainder;
mod attempt;

use crate::choice::Plan;
use crate::client::{Client, failover_attempt, no_node, timeout_of, unanswered};
use crate::error::{
    Attempt, CLIENT_CLOCK, CONDITION_FAILED, Change, Error, NOT_UPGRADED, OUTCOME_UNKNOWN, allows_failover,
    is_unfinished, may_have_happened,
};
use crate::transport::budget::Strain;
use crate::transport::clock::Stamp;
use crate::transport::connect::{NodeSearch, is_connection_lost};
use crate::transport::link::{Link, error_of, link_to};
use crate::transport::operation::{mismatch, write_options};
use crate::transport::speed::State;
use attempt::{Node, RETRY_HOLD_MS};
use futures_util::FutureExt as _;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{BatchResponse, BatchResult, ErrorDetail};
use remainder::Remainder;
use std::future::Pending;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, Status};

/// If a node has not answered after this time, the client also asks the next one.
const OVERLAP_AFTER: Duration = Duration::from_secs(1);
/// A plain write gets this much more time for each byte, so that a slow link does not carry a large one several times.
const OVERLAP_PER_BYTE: Duration = Duration::from_micros(2);
/// An overlap that the retry budget has refused is considered again after this time.
const OVERLAP_RETRY_AFTER: Duration = Duration::from_millis(250);
/// The maximum number of attempts, not counting those that a node declined without doing anything.
const ATTEMPTS_MAX: usize = 3;

/// What the attempts of one operation have shown so far.
#[derive(Debug, Default)]
struct AttemptOutcomes {
    is_write: bool,
    /// The number of attempts that were sent, except those that a node declined without doing anything.
    sent: usize,
    /// The number of attempts that wait for an answer.
    running: usize,
    /// Whether a node has answered a retry in a way that all further ones would get too.
    is_retry_futile: bool,
    /// The error of the latest attempt whose outcome is unknown.
    unknown: Option<Error>,
    /// A rejection that came while another attempt could still take effect.
    rejected: Option<Error>,
    /// The results of a batch so far, and for each of them whether it is final.
    batch: Option<(BatchResponse, Vec<bool>)>,
    tries: Vec<Attempt>,
}

impl AttemptOutcomes {
    const fn may_send(&self) -> bool {
        self.sent == 0 || self.sent < ATTEMPTS_MAX && !self.is_retry_futile
    }

    const fn attempt_began(&mut self) {
        self.sent += 1;
        self.running += 1;
    }

    /// Handles the end of an attempt. `result` is `None` if the node was silent for the time `waited`. Returns the
    /// result of the operation if no further attempt is needed.
    fn attempt_ended(
        &mut self,
        address: &str,
        is_retry: bool,
        result: Option<Result<Answer, Status>>,
        waited: Duration,
    ) -> Option<Result<Answer, Error>> {
        self.running -= 1;
        let status = match result {
            Some(Ok(answer)) => return self.answered(Ok(answer), is_retry),
            Some(Err(status)) => Some(status),
            None => None,
        };
        if let Some(attempt) = status.as_ref().and_then(|status| failover_attempt(address, status)) {
            self.sent -= 1;
            self.tries.push(attempt);
            return self.rejected.is_some().then(|| self.end_if_idle()).flatten();
        }
        if let Some(status) = status.as_ref().filter(|status| !is_connection_lost(status)) {
            return self.answered(Err(status.clone().into()), is_retry);
        }
        let (attempt, error) = unanswered(address, status.as_ref(), waited, Change::Data);
        self.tries.push(attempt);
        if self.is_write && self.unknown.as_ref().is_none_or(|earlier| earlier.reason() != OUTCOME_UNKNOWN) {
            self.unknown = Some(error);
        }
        None
    }

    /// Handles a node's answer. Returns the result of the operation if no further attempt is needed.
    fn answered(&mut self, answer: Result<Answer, Error>, is_retry: bool) -> Option<Result<Answer, Error>> {
        match answer {
            Ok(Answer::Batch(batch)) => {
                let is_unfinished = batch.results.iter().any(|item| is_unfinished_item(item, is_retry));
                match (self.merge(batch, is_retry), is_unfinished) {
                    (true, _) => Some(self.end()),
                    (false, true) => None,
                    (false, false) => self.end_if_idle(),
                }
            }
            Ok(answer) => Some(Ok(answer)),
            Err(error) if error.may_have_happened() => {
                let may_help = error.is_transient();
                self.is_retry_futile |= error.reason() == OUTCOME_UNKNOWN;
                self.unknown = Some(error);
                if may_help { None } else { self.end_if_idle() }
            }
            Err(error) if self.is_write && is_retry && error.reason() == NOT_UPGRADED => {
                self.sent -= 1;
                self.is_retry_futile = true;
                None
            }
            Err(error) if !self.is_write || is_retry && error.detail().is_some_and(is_recorded) => Some(Err(error)),
            Err(error) => {
                self.rejected = Some(error);
                self.end_if_idle()
            }
        }
    }

    /// Adds an attempt's results to those of a batch. Returns true if all items now have a final result.
    fn merge(&mut self, mut batch: BatchResponse, is_retry: bool) -> bool {
        let is_final = |item: &BatchResult| error_of(item).is_none_or(|detail| is_retry && is_recorded(detail));
        let mut finals: Vec<bool> = batch.results.iter().map(is_final).collect();
        if let Some((earlier, earlier_finals)) = self.batch.take() {
            let earlier = earlier.results.into_iter().zip(earlier_finals);
            for ((item, is_final), (earlier, was_final)) in batch.results.iter_mut().zip(&mut finals).zip(earlier) {
                if was_final {
                    *item = earlier;
                    *is_final = true;
                }
            }
        }
        let is_complete = !finals.contains(&false);
        self.batch = Some((batch, finals));
        is_complete
    }

    fn end_if_idle(&mut self) -> Option<Result<Answer, Error>> {
        (self.running == 0).then(|| self.end())
    }

    /// The result of the operation if no further answer arrives.
    fn end(&mut self) -> Result<Answer, Error> {
        let Some((mut batch, finals)) = self.batch.take() else {
            let error = self.unknown.take().or(self.rejected.take());
            return Err(error.unwrap_or_else(|| no_node(std::mem::take(&mut self.tries))));
        };
        let open = batch.results.iter_mut().zip(finals).filter(|(_, is_final)| !is_final && self.sent > 1);
        for (item, _) in open {
            if let Some(ItemResult::Error(detail)) = &mut item.result
                && !may_have_happened(detail)
            {
                let ErrorDetail { reason, .. } = detail;
                let message = format!(
                    "one attempt to write this item failed with {reason}, but another attempt may have written it. \
                     Read the key, or send the batch again with the same request id"
                );
                *detail = unknown_outcome(message);
            }
        }
        Ok(Answer::Batch(batch))
    }
}

/// The error of an item that may have been written, although no node has said so.
fn unknown_outcome(message: String) -> ErrorDetail {
    ErrorDetail { code: Code::DeadlineExceeded as u32, reason: "TIMEOUT".to_owned(), message, ..ErrorDetail::default() }
}

/// Whether a node records this rejection of a retry, so that no other attempt of the write can succeed afterwards.
fn is_recorded(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), CONDITION_FAILED | "OPERATION_REFUSED")
}

/// After a retry, even a refusal leaves open what the earlier attempt has done.
fn is_unfinished_item(item: &BatchResult, is_retry: bool) -> bool {
    error_of(item).is_some_and(|detail| is_unfinished(detail) || is_retry && allows_failover(detail))
}

fn strain_of(result: &Result<Answer, Status>) -> Option<Strain> {
    match result {
        Ok(Answer::Batch(batch)) => batch.results.iter().filter_map(error_of).filter_map(Strain::of).max(),
        Ok(_) => None,
        Err(status) => Strain::of_status(status),
    }
}

/// The attempts of one operation.
#[derive(Debug)]
struct Attempts<'a> {
    client: &'a Client,
    plan: Plan<'a>,
    /// The stamp of a write whose caller has given no request id.
    stamp: Stamp,
    outcomes: AttemptOutcomes,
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
                self.stamp = self.client.clock.stamp();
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
        self.outcomes.attempt_ended(address, is_retry, result, timeout_of(self.plan.deadline) + self.hold(is_retry))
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

    /// Asks the further nodes of `search`. `silent` is a first attempt that has run for [`OVERLAP_AFTER`].
    async fn resend(
        mut self,
        mut search: NodeSearch<'a>,
        silent: Option<(Node<'a>, Pin<&mut impl Future<Output = Result<Answer, Status>>>)>,
    ) -> Result<Answer, Error> {
        let Self { client, plan, .. } = self;
        let waited = timeout_of(plan.deadline);
        let mut has_nodes = search.has_more();
        self.outcomes.tries.append(&mut search.tries);
        // As a stream, the search keeps its progress when an answer interrupts it.
        let mut nodes = pin!(stream::unfold(search, |mut search| async move {
            let node = search.next(client.credentials()).await;
            Some(((node, std::mem::take(&mut search.tries), search.has_more()), search))
        }));
        let mut running = FuturesUnordered::new();
        let mut send_at = None;
        // The node of the latest attempt, until any attempt ends.
        let mut awaited = None;
        if let Some((node, attempt)) = silent {
            awaited = link_to(plan.links, node.0);
            let rest = timeout(waited.saturating_sub(OVERLAP_AFTER), attempt);
            running.push(async move { (node, false, rest.await.ok()) }.left_future());
            send_at = Some(Instant::now() + self.overlap_after(false).saturating_sub(OVERLAP_AFTER));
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
            let may_send = has_nodes && self.outcomes.may_send();
            if !may_send && running.is_empty() {
                return self.outcomes.end().map_err(|error| client.explain(error));
            }
            let next_node = async {
                client.wait_to_send(send_at, awaited).await;
                nodes.next().await.unwrap_or_default()
            };
            tokio::select! {
                biased;
                Some((node, is_retry, result)) = running.next() => {
                    if let Some(result) = self.end(node, is_retry, result) {
                        return result;
                    }
                    (send_at, awaited) = (None, None);
                }
                (node, tries, has_more) = next_node, if may_send => {
                    self.outcomes.tries.extend(tries);
                    has_nodes = has_more;
                    let Some(node) = node else { continue };
                    awaited = link_to(plan.links, node.0);
                    let (operation, is_retry) = self.begin();
                    let limit = waited + self.hold(is_retry);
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
    /// Waits until the next attempt is due. `awaited` is a node that has not yet answered an earlier attempt.
    async fn wait_to_send(&self, at: Option<Instant>, awaited: Option<&Link>) {
        if let Some(at) = at {
            sleep_until(at).await;
        }
        let Some(link) = awaited else { return };
        loop {
            let now = Instant::now();
            let estimate = link.estimate(now);
            // Leaving a node that may have frozen, or that is not ready, is a failover, and needs no budget.
            if estimate.is_suspected || estimate.state != State::Up || self.budget.allows_after_late(now) {
                return;
            }
            link.probe(now);
            sleep(OVERLAP_RETRY_AFTER).await;
        }
    }

    /// Sends a put, a delete, a touch or a batch. What a node refuses for the time of the client's request id is sent
    /// once more, by then with the node's time.
    pub(crate) async fn call_write(&self, plan: Plan<'_>) -> Result<Answer, Error> {
        match self.call_resending(plan, None).await {
            result if plan.caller_id.is_some() => result,
            Err(error) if error.reason() == CLIENT_CLOCK => Box::pin(self.call_resending(plan, None)).await,
            Ok(Answer::Batch(mut response)) => {
                if let Some(remainder) = Remainder::of(plan.operation, &response, CLIENT_CLOCK) {
                    let operation = &remainder.batch(plan.operation.clone(), &response);
                    match Box::pin(self.call_resending(Plan { operation, ..plan }, None)).await {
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

    /// Sends an operation to the nodes of its plan, and then to other nodes, until its outcome is known. `earlier` is
    /// the error of an attempt that the caller has already made, with the request id that the operation has.
    ///
    /// This can't use [`Self::dispatch`], which ends one attempt before it begins the next.
    pub(crate) async fn call_resending(&self, plan: Plan<'_>, earlier: Option<Error>) -> Result<Answer, Error> {
        let is_write = !matches!(plan.operation, Operation::Get(_) | Operation::View(_) | Operation::Range(_));
        let sent = usize::from(earlier.is_some());
        let strain = earlier.as_ref().and_then(Error::detail).and_then(Strain::of);
        let outcomes = AttemptOutcomes { is_write, sent, unknown: earlier, ..AttemptOutcomes::default() };
        let mut attempts = Attempts { client: self, plan, stamp: Stamp::default(), outcomes, strain };
        let routes = self.routes();
        let cached = self.cached.get();
        let open = plan.links.iter().map(|link| (link.address.as_str(), &link.channel));
        let open = open.chain(cached.as_ref().map(|(address, channel)| (address.as_str(), channel)));
        let mut search = NodeSearch::new(routes.as_ref().map_or(self.addresses(), |routes| &routes.addresses), open);
        let Some(node) = (if sent == 0 { search.next(self.credentials()).await } else { None }) else {
            return Box::pin(attempts.resend(search, None::<(_, Pin<&mut Pending<_>>)>)).await;
        };
        attempts.outcomes.tries = std::mem::take(&mut search.tries);
        // Nearly all operations end with their first attempt, which needs only one timer, and stays off the heap.
        let (operation, _) = attempts.begin();
        let mut first = pin!(self.attempt(plan, &node, operation, false));
        let silent = match timeout(OVERLAP_AFTER, first.as_mut()).await {
            Ok(result) => match attempts.end(node.clone(), false, Some(result)) {
                Some(result) => return result,
                None => None,
            },
            Err(_) => Some((node.clone(), first)),
        };
        Box::pin(attempts.resend(search, silent)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::WriteResponse;

    fn detail(reason: &str) -> ErrorDetail {
        ErrorDetail { code: Code::Aborted as u32, reason: reason.into(), ..ErrorDetail::default() }
    }

    /// An attempt's result. "ok" is a success, "lost" a broken connection, and any other word an error reason.
    fn single(word: &str) -> Result<Answer, Status> {
        match word {
            "ok" => Ok(Answer::Written(WriteResponse::default())),
            "lost" => Err(Status::unavailable("connection reset")),
            reason => Err(mks_proto::status_of(&detail(reason))),
        }
    }

    /// The result of a batch, with one word for each item.
    fn batch(words: &str) -> Result<Answer, Status> {
        let item = |word| match word {
            "ok" => ItemResult::Written(WriteResponse::default()),
            reason => ItemResult::Error(detail(reason)),
        };
        let results = words.split(' ').map(|word| BatchResult { result: Some(item(word)) }).collect();
        if words == "lost" { single(words) } else { Ok(Answer::Batch(BatchResponse { results, ..Default::default() })) }
    }

    /// Ends the attempts of a write in order, and returns the write's result in words. With `overlap`, all attempts
    /// were sent before the first one ended.
    fn outcome(results: Vec<Result<Answer, Status>>, overlap: bool) -> String {
        let (count, step) = if overlap { (results.len(), 0) } else { (0, 1) };
        let mut outcomes =
            AttemptOutcomes { is_write: true, sent: count, running: count, ..AttemptOutcomes::default() };
        let ended = results.into_iter().enumerate().find_map(|(attempt, result)| {
            let is_retry = if overlap { attempt > 0 } else { outcomes.sent > 0 };
            (outcomes.sent, outcomes.running) = (outcomes.sent + step, outcomes.running + step);
            outcomes.attempt_ended("a:1", is_retry, Some(result), Duration::ZERO)
        });
        match ended.unwrap_or_else(|| outcomes.end()) {
            Ok(Answer::Batch(batch)) => {
                let words = batch.results.iter().map(|item| error_of(item).map_or("ok", |detail| &detail.reason));
                words.collect::<Vec<_>>().join(" ")
            }
            Ok(_) => "ok".to_owned(),
            Err(Error::Lost { .. }) => "lost".to_owned(),
            Err(error) => error.reason().to_owned(),
        }
    }

    #[test]
    fn a_write_is_resent_until_its_outcome_is_known() {
        for (attempts, expected) in [
            ("lost TIMEOUT ok", "ok"),
            ("CONDITION_FAILED ok", "CONDITION_FAILED"),
            ("lost CONDITION_FAILED ok", "CONDITION_FAILED"),
            ("lost OUTCOME_UNKNOWN ok", "OUTCOME_UNKNOWN"),
            ("lost BUSY RATE_LIMITED", "lost"),
            ("BUSY INVALID", "INVALID"),
            ("TIMEOUT NOT_UPGRADED", "TIMEOUT"),
            ("lost CLIENT_CLOCK", "lost"),
        ] {
            assert_eq!(outcome(attempts.split(' ').map(single).collect(), false), expected, "{attempts}");
        }
    }

    #[test]
    fn a_rejection_of_the_first_attempt_is_not_final_while_a_retry_runs() {
        for (attempts, expected) in [
            ("CONDITION_FAILED ok", "ok"),
            ("CONDITION_FAILED lost", "lost"),
            ("CONDITION_FAILED BUSY", "CONDITION_FAILED"),
            ("TIMEOUT CONDITION_FAILED ok", "CONDITION_FAILED"),
            ("lost OUTCOME_UNKNOWN ok", "ok"),
            ("lost OUTCOME_UNKNOWN lost", "OUTCOME_UNKNOWN"),
            ("lost NOT_UPGRADED ok", "ok"),
        ] {
            assert_eq!(outcome(attempts.split(' ').map(single).collect(), true), expected, "{attempts}");
        }
    }

    #[test]
    fn an_item_of_a_resent_batch_fails_only_if_no_attempt_can_have_written_it() {
        for (attempts, expected) in [
            ("ok CONDITION_FAILED BUSY", "ok CONDITION_FAILED BUSY"),
            ("ok TIMEOUT CONDITION_FAILED,BUSY ok CONDITION_FAILED", "ok ok CONDITION_FAILED"),
            ("ok TIMEOUT CONDITION_FAILED,lost", "ok TIMEOUT TIMEOUT"),
            ("lost,ok BUSY CONDITION_FAILED", "ok TIMEOUT CONDITION_FAILED"),
            ("lost,ok NOT_ADMITTED,ok ok", "ok ok"),
        ] {
            assert_eq!(outcome(attempts.split(',').map(batch).collect(), false), expected, "{attempts}");
        }
    }
}
