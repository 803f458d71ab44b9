//! Sends an operation in a linearizable keyspace, and resends it to other nodes until its outcome is known.
//!
//! All attempts of a write have the same request id, so the write takes effect at most once. The client therefore need
//! not give up on a silent node before it asks the next one: attempts may overlap.
//!
//! A success is always final. A rejection is final only if no other attempt can still take effect. Nodes ensure that
//! when they reject an attempt that is marked as `retried`, because they record that rejection with the key.
//!
//! The writes of [`Client::idempotent`] take this path in any keyspace. They may take effect more than once.

use crate::choice::Plan;
use crate::client::{Client, failover_attempt, no_node, timeout_of, unanswered};
use crate::error::{Attempt, CONDITION_FAILED, Change, Error, is_unfinished, may_have_happened};
use crate::transport::connect::{NodeSearch, is_connection_lost};
use crate::transport::link::{error_of, link_to, send_over};
use crate::transport::operation::write_options;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{BatchResponse, BatchResult, ErrorDetail};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};

/// If a node has not answered after this time, the client also asks the next one.
const OVERLAP_AFTER: Duration = Duration::from_secs(1);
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
    /// The error of the latest attempt whose outcome is unknown.
    unknown: Option<Error>,
    /// A rejection that came while another attempt could still take effect.
    rejected: Option<Error>,
    /// The results of a batch so far, and for each of them whether it is final.
    batch: Option<(BatchResponse, Vec<bool>)>,
    tries: Vec<Attempt>,
}

impl AttemptOutcomes {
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
        if self.is_write {
            self.unknown = Some(error);
        }
        None
    }

    /// Handles a node's answer. Returns the result of the operation if no further attempt is needed.
    fn answered(&mut self, answer: Result<Answer, Error>, is_retry: bool) -> Option<Result<Answer, Error>> {
        match answer {
            Ok(Answer::Batch(batch)) => {
                let is_unfinished = batch.results.iter().any(is_unfinished_item);
                match (self.merge(batch, is_retry), is_unfinished) {
                    (true, _) => Some(self.end()),
                    (false, true) => None,
                    (false, false) => self.end_if_idle(),
                }
            }
            Ok(answer) => Some(Ok(answer)),
            Err(error) if error.may_have_happened() => {
                let may_help = error.is_transient();
                self.unknown = Some(error);
                if may_help { None } else { self.end_if_idle() }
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
                let code = Code::DeadlineExceeded as u32;
                *detail = ErrorDetail { code, reason: "TIMEOUT".to_owned(), message, ..ErrorDetail::default() };
            }
        }
        Ok(Answer::Batch(batch))
    }
}

/// Whether a node records this rejection of a retry, so that no other attempt of the write can succeed afterwards.
fn is_recorded(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), CONDITION_FAILED | "OPERATION_REFUSED")
}

fn is_unfinished_item(item: &BatchResult) -> bool {
    error_of(item).is_some_and(is_unfinished)
}

/// Whether this is the answer to a batch, and the outcome of an item is unknown.
pub(crate) fn has_unfinished_item(answer: &Answer) -> bool {
    matches!(answer, Answer::Batch(batch) if batch.results.iter().any(is_unfinished_item))
}

impl Client {
    /// Sends an operation to the nodes of its plan, and then to other nodes, until its outcome is known. A write must
    /// have a request id. `earlier` is the result of an attempt that the caller has already made.
    ///
    /// This can't use [`Self::dispatch`], which ends one attempt before it begins the next.
    pub(crate) async fn call_resending(
        &self,
        Plan { operation, deadline, links, caller_id }: Plan<'_>,
        earlier: Option<Result<Answer, Error>>,
    ) -> Result<Answer, Error> {
        let is_write = !matches!(operation, Operation::Get(_) | Operation::View(_) | Operation::Range(_));
        let mut outcomes =
            AttemptOutcomes { is_write, sent: usize::from(earlier.is_some()), ..AttemptOutcomes::default() };
        if let Some(result) = earlier.and_then(|earlier| outcomes.answered(earlier, false)) {
            return result;
        }
        let waited = timeout_of(deadline);
        let routes = self.routes();
        let cached = self.cached.get();
        let open = links.iter().map(|link| (link.address.as_str(), &link.channel));
        let open = open.chain(cached.as_ref().map(|(address, channel)| (address.as_str(), channel)));
        let search = NodeSearch::new(routes.as_ref().map_or(self.addresses(), |routes| &routes.addresses), open);
        // As a stream, the search keeps its progress when an answer interrupts it.
        let mut nodes = pin!(stream::unfold(search, |mut search| async move {
            let node = search.next(self.credentials()).await;
            Some(((node, std::mem::take(&mut search.tries)), search))
        }));
        let mut running = FuturesUnordered::new();
        let mut has_nodes = true;
        let mut overlap_at = None;
        loop {
            let may_send = has_nodes && outcomes.sent < ATTEMPTS_MAX;
            if !may_send && running.is_empty() {
                return outcomes.end().map_err(|error| self.explain(error));
            }
            let next_node = async {
                if let Some(at) = overlap_at {
                    sleep_until(at).await;
                }
                nodes.next().await.unwrap_or_default()
            };
            tokio::select! {
                biased;
                Some((address, channel, is_retry, result)) = running.next() => {
                    match &result {
                        Some(Ok(_)) => self.cached.set(address, channel),
                        Some(Err(status)) if Error::from(Status::clone(status)).is_condition_failed() => {
                            self.cached.set(address, channel);
                        }
                        _ => self.cached.clear(),
                    }
                    if let Some(result) = outcomes.attempt_ended(address, is_retry, result, waited) {
                        return result;
                    }
                    overlap_at = None;
                }
                (node, tries) = next_node, if may_send => {
                    outcomes.tries.extend(tries);
                    let Some((address, channel)) = node else {
                        has_nodes = false;
                        continue;
                    };
                    let mut operation = operation.clone();
                    let is_retry = outcomes.sent > 0;
                    if let Some(options) = write_options(&mut operation) {
                        options.retried |= is_retry;
                    }
                    self.sent_ids.record(caller_id, address);
                    let attempt = send_over(link_to(links, address), operation, channel.clone());
                    running.push(async move {
                        let result = timeout(waited, attempt).await.ok();
                        (address, channel, is_retry, result.map(|result| result.map(tonic::Response::into_inner)))
                    });
                    outcomes.sent += 1;
                    outcomes.running += 1;
                    overlap_at = Some(Instant::now() + OVERLAP_AFTER);
                }
            }
        }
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
        ] {
            assert_eq!(outcome(attempts.split(',').map(batch).collect(), false), expected, "{attempts}");
        }
    }
}
