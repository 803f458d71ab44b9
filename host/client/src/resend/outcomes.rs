//! Judges the outcome of an operation by the ends of its attempts.

use crate::dispatch::{failover_attempt, no_node, unanswered};
use crate::error::{
    Attempt, CONDITION_FAILED, Change, Error, NOT_UPGRADED, OUTCOME_UNKNOWN, allows_failover, is_unfinished,
    log_failure, may_have_happened,
};
use crate::transport::connect::is_connection_lost;
use crate::transport::link::error_of;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{BatchResponse, BatchResult, ErrorDetail};
use std::time::Duration;
use tonic::{Code, Status};

pub(super) const OPERATION_REFUSED: &str = "OPERATION_REFUSED";
/// The maximum number of attempts in one round, not counting those that a node declined without doing anything.
const ATTEMPTS_MAX: usize = 3;

/// What the attempts of one operation have shown so far.
#[derive(Debug, Default)]
pub(super) struct AttemptOutcomes {
    pub(super) is_write: bool,
    /// Whether the keyspace is known not to record the rejection of a retry.
    pub(super) is_plain: bool,
    /// The number of attempts that were sent, except those that a node declined without doing anything.
    pub(super) sent: usize,
    /// How many of them were sent in earlier rounds.
    sent_before: usize,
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
    pub(super) tries: Vec<Attempt>,
}

impl AttemptOutcomes {
    pub(super) const fn may_send(&self) -> bool {
        self.sent == 0 || self.sent < self.sent_before + ATTEMPTS_MAX && !self.is_retry_futile
    }

    /// Forgets what only the round before has shown. Attempts that were still running have an unknown outcome by now.
    pub(super) fn begin_round(&mut self) {
        (self.sent_before, self.running, self.rejected) = (self.sent, 0, None);
        self.tries.clear();
    }

    /// The error that a further round would have to overcome. `None` if the round's `result` is final.
    pub(super) fn obstacle(&self, result: &Result<Answer, Error>) -> Option<Error> {
        let error = match (result, &self.batch) {
            (Err(error), _) => error.clone(),
            (Ok(Answer::Batch(_)), Some((batch, _))) => {
                let mut unfinished = batch.results.iter().filter(|item| is_unfinished_item(item, self.sent > 1));
                unfinished.find_map(error_of)?.clone().into()
            }
            (Ok(_), _) => return None,
        };
        (error.is_transient() && !self.is_retry_futile).then(|| self.rejected.clone().unwrap_or(error))
    }

    pub(super) const fn attempt_began(&mut self) {
        self.sent += 1;
        self.running += 1;
    }

    /// Handles the end of an attempt. `result` is `None` if the node was silent for the time `waited`. Returns the
    /// result of the operation if no further attempt is needed.
    pub(super) fn attempt_ended(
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
            let error = status.clone().into();
            log_failure(address, &error);
            return self.answered(Err(error), is_retry);
        }
        let (attempt, error) = unanswered(address, status.as_ref(), waited, Change::Data);
        self.tries.push(attempt);
        // A node's own error says more than silence, which may only mean that the call's time has run out.
        let says_more =
            |earlier: &Error| earlier.reason() == OUTCOME_UNKNOWN || status.is_none() && earlier.detail().is_some();
        if self.is_write && !self.unknown.as_ref().is_some_and(says_more) {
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
                    (true, _) => self.batch.take().map(|(batch, _)| Ok(Answer::Batch(batch))),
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
            Err(error) if !self.is_write || is_retry && self.is_recorded(error.reason()) => Some(Err(error)),
            Err(error) => {
                self.rejected = Some(error);
                self.end_if_idle()
            }
        }
    }

    /// Adds an attempt's results to those of a batch. Returns true if all items now have a final result.
    fn merge(&mut self, mut batch: BatchResponse, is_retry: bool) -> bool {
        let is_final =
            |item: &BatchResult| error_of(item).is_none_or(|detail| is_retry && self.is_recorded(&detail.reason));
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

    /// Whether a node records this rejection of a retry, so that no other attempt of the write can succeed afterwards.
    fn is_recorded(&self, reason: &str) -> bool {
        reason == CONDITION_FAILED || reason == OPERATION_REFUSED && !self.is_plain
    }

    fn end_if_idle(&self) -> Option<Result<Answer, Error>> {
        (self.running == 0).then(|| self.end())
    }

    /// The result of the operation if no further answer arrives.
    pub(super) fn end(&self) -> Result<Answer, Error> {
        let Some((mut batch, finals)) = self.batch.clone() else {
            let error = self.unknown.clone().or_else(|| self.rejected.clone());
            return Err(error.unwrap_or_else(|| no_node(self.tries.clone())));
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
pub(super) fn unknown_outcome(message: String) -> ErrorDetail {
    ErrorDetail { code: Code::DeadlineExceeded as u32, reason: "TIMEOUT".to_owned(), message, ..ErrorDetail::default() }
}

/// After a retry, even a refusal leaves open what the earlier attempt has done.
fn is_unfinished_item(item: &BatchResult, is_retry: bool) -> bool {
    error_of(item).is_some_and(|detail| is_unfinished(detail) || is_retry && allows_failover(detail))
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
    fn silence_does_not_replace_the_error_of_a_node() {
        let mut outcomes = AttemptOutcomes { is_write: true, sent: 2, running: 2, ..AttemptOutcomes::default() };
        for result in [Some(single("TIMEOUT")), None] {
            assert!(outcomes.attempt_ended("a:1", true, result, Duration::ZERO).is_none());
        }
        assert_eq!(outcomes.end().unwrap_err().reason(), "TIMEOUT");
    }

    #[test]
    fn only_a_linearizable_keyspace_settles_a_lost_operation_by_refusing_its_retry() {
        for (is_plain, may_have_happened) in [(false, false), (true, true)] {
            let mut outcomes = AttemptOutcomes { is_write: true, is_plain, ..AttemptOutcomes::default() };
            let ended = [("lost", false), (OPERATION_REFUSED, true)].into_iter().find_map(|(word, is_retry)| {
                outcomes.attempt_began();
                outcomes.attempt_ended("a:1", is_retry, Some(single(word)), Duration::ZERO)
            });
            let result = ended.unwrap();
            assert!(!outcomes.obstacle(&result).is_some_and(|error| error.is_transient()));
            assert_eq!(result.unwrap_err().may_have_happened(), may_have_happened);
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
