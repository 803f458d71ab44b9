//! The part of a write that has failed for one reason, and is sent again as a new write.

use crate::error::may_have_happened;
use crate::transport::link::error_of;
use crate::transport::operation::{keys_of, write_options};
use crate::transport::routes::keyspace_of;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{BatchResponse, BatchResult, ErrorDetail};
use std::collections::HashSet;

/// Some items of a batch.
#[derive(Debug)]
pub(crate) struct Remainder {
    /// For each item of the batch: whether it belongs to the remainder.
    is_chosen: Vec<bool>,
}

impl Remainder {
    /// The items that have failed with `reason`, except those that could overwrite a later item of their key.
    pub(crate) fn of(batch: &Operation, response: &BatchResponse, reason: &str) -> Option<Self> {
        let has_reason = |result: &BatchResult| error_of(result).is_some_and(|detail| detail.reason == reason);
        if !response.results.iter().any(has_reason) {
            return None;
        }
        let items: Vec<_> = keys_of(batch).zip(&response.results).collect();
        let mut written_later = HashSet::new();
        let mut is_chosen = vec![false; items.len()];
        for ((key, result), is_chosen) in items.into_iter().zip(&mut is_chosen).rev() {
            let name = (keyspace_of(key), &key.partition_key, &key.sort_key);
            if has_reason(result) {
                *is_chosen = !written_later.contains(&name);
            } else if error_of(result).is_none_or(may_have_happened) {
                written_later.insert(name);
            }
        }
        is_chosen.contains(&true).then_some(Self { is_chosen })
    }

    pub(crate) fn is_whole(&self) -> bool {
        !self.is_chosen.contains(&false)
    }

    /// A batch of these items. It continues the session of `response`.
    pub(crate) fn batch(&self, mut batch: Operation, response: &BatchResponse) -> Operation {
        let mut is_chosen = self.is_chosen.iter();
        match &mut batch {
            Operation::Batch(batch) => batch.items.retain(|_| is_chosen.next() == Some(&true)),
            Operation::BatchIf(batch) => batch.items.retain(|_| is_chosen.next() == Some(&true)),
            _ => {}
        }
        if let Some(options) = write_options(&mut batch).filter(|_| !response.session.is_empty()) {
            options.session.clone_from(&response.session);
        }
        batch
    }

    /// Puts the results of the new write into `response`. An unknown outcome stays unless its item was written.
    pub(crate) fn merge(&self, response: &mut BatchResponse, again: BatchResponse) {
        for (result, new) in self.results(response).zip(again.results) {
            if error_of(&new).is_none_or(may_have_happened) || !error_of(result).is_some_and(may_have_happened) {
                *result = new;
            }
        }
        if !again.session.is_empty() {
            response.session = again.session;
        }
    }

    /// Gives all these items the error of the new write.
    pub(crate) fn fail(&self, response: &mut BatchResponse, detail: &ErrorDetail) {
        self.results(response).for_each(|result| result.result = Some(ItemResult::Error(detail.clone())));
    }

    fn results<'a>(&self, response: &'a mut BatchResponse) -> impl Iterator<Item = &'a mut BatchResult> {
        response.results.iter_mut().zip(&self.is_chosen).filter_map(|(result, is_chosen)| is_chosen.then_some(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request::key;
    use mks_proto::v1::{BatchItem, BatchRequest, WriteOptions, WriteResponse};

    fn response(words: &str) -> BatchResponse {
        let item = |word| match word {
            "ok" => ItemResult::Written(WriteResponse::default()),
            reason => ItemResult::Error(ErrorDetail { reason: reason.into(), ..ErrorDetail::default() }),
        };
        let results = words.split(' ').map(|word| BatchResult { result: Some(item(word)) }).collect();
        BatchResponse { results, ..BatchResponse::default() }
    }

    fn batch(keys: &'static str) -> Operation {
        let item = |name| BatchItem { key: Some(key("", name)), ..BatchItem::default() };
        Operation::Batch(BatchRequest {
            items: keys.split(' ').map(item).collect(),
            options: Some(WriteOptions::default()),
        })
    }

    #[test]
    fn an_item_is_not_sent_again_after_a_later_item_of_its_key() {
        let mut first = response("OUTCOME_UNKNOWN OUTCOME_UNKNOWN ok OUTCOME_UNKNOWN INVALID");
        let remainder = Remainder::of(&batch("a b a c c"), &first, "OUTCOME_UNKNOWN").unwrap();
        assert_eq!(remainder.batch(batch("a b a c c"), &first), batch("b c"));
        remainder.merge(&mut first, response("ok BUSY"));
        assert_eq!(first, response("OUTCOME_UNKNOWN ok ok OUTCOME_UNKNOWN INVALID"));
    }
}
