//! The attempts of one batch of an import. No item takes effect twice, so a retry undoes no write of another client.

use mks_client::{Client, Error};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::{BatchItem, BatchRequest, ErrorDetail, WriteOptions};

/// Items with distinct keys, and what their attempts have shown so far.
pub(super) struct RetriedBatch<'a> {
    items: Vec<&'a BatchItem>,
    /// The final result of each item, if it has one.
    results: Vec<Option<Result<(), Error>>>,
    /// The positions of the items that are sent with the request id in `options`.
    sent: Vec<usize>,
    /// `retried` is set once an attempt may have taken effect.
    options: WriteOptions,
}

impl<'a> RetriedBatch<'a> {
    pub(super) fn new(items: Vec<&'a BatchItem>, options: WriteOptions) -> Self {
        Self { results: items.iter().map(|_| None).collect(), items, sent: Vec::new(), options }
    }

    /// Succeeds if all items have their final results.
    pub(super) async fn attempt(&mut self, client: &Client) -> Result<(), Error> {
        // Nodes recognize a retry only if it has the same items. Until then, the open ones make a new batch.
        if !self.options.retried {
            self.sent = self.open();
            client.begin_write(&mut self.options);
        }
        let items = self.sent.iter().map(|at| self.items[*at].clone()).collect();
        match client.batch(BatchRequest { items, options: Some(self.options.clone()) }).await {
            Ok(response) => self.note(response.results.into_iter().map(|item| item.result)),
            // The cluster is not upgraded, or an item has expired. As new writes, the items could undo later ones.
            Err(error) if self.options.retried && matches!(error.reason(), "NOT_UPGRADED" | "INVALID") => {
                let message = &format!("the value may have been written, and its retry was refused: {error}");
                self.note(std::iter::repeat(Some(ItemResult::Error(detail("OUTCOME_UNKNOWN", message)))))
            }
            Err(Error::Refused(unknown)) if unknown.reason == "OUTCOME_UNKNOWN" => {
                self.note(std::iter::repeat(Some(ItemResult::Error(*unknown))))
            }
            Err(error) => {
                self.options.retried |= error.may_have_happened();
                Err(error)
            }
        }
    }

    /// Takes the results of an attempt. Returns the first error that another attempt may mend.
    fn note(&mut self, mut results: impl Iterator<Item = Option<ItemResult>>) -> Result<(), Error> {
        let mut first = None;
        for &at in &self.sent {
            let result = match results.next().flatten() {
                Some(ItemResult::Written(_)) => Ok(()),
                Some(ItemResult::Error(detail)) => Err(detail),
                None => Err(detail("", "the node returned no result for this item")),
            };
            match result.map_err(|detail| Error::Refused(Box::new(detail))) {
                _ if self.results[at].is_some() => {}
                Err(error) if error.is_transient() || error.reason() == "CLIENT_CLOCK" => {
                    self.options.retried |= error.may_have_happened();
                    first.get_or_insert(error);
                }
                result => self.results[at] = Some(result),
            }
        }
        first.map_or(Ok(()), Err)
    }

    /// The positions of the items without a final result.
    pub(super) fn open(&self) -> Vec<usize> {
        (0..self.items.len()).filter(|at| self.results[*at].is_none()).collect()
    }

    /// Takes the result of an item that was sent by other means.
    pub(super) fn end_item(&mut self, at: usize, result: Result<(), Error>) {
        self.results[at] = Some(result);
    }

    /// For each item its error, if it has failed.
    pub(super) fn errors(self) -> impl Iterator<Item = Option<Error>> {
        self.results.into_iter().map(|result| result?.err())
    }
}

fn detail(reason: &str, message: &str) -> ErrorDetail {
    ErrorDetail { reason: reason.to_owned(), message: message.to_owned(), ..ErrorDetail::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::WriteResponse;

    fn results(words: &str) -> impl Iterator<Item = Option<ItemResult>> {
        words.split(' ').map(|word| match word {
            "ok" => Some(ItemResult::Written(WriteResponse::default())),
            reason => Some(ItemResult::Error(detail(reason, ""))),
        })
    }

    #[test]
    fn an_unknown_outcome_marks_the_retries_and_fails_only_its_own_item() {
        let item = BatchItem::default();
        let mut batch = RetriedBatch::new(vec![&item; 3], WriteOptions::default());
        batch.sent = vec![0, 1, 2];
        assert!(batch.note(results("ok BUSY CLIENT_CLOCK")).is_err() && !batch.options.retried);
        assert!(batch.note(results("ok BUSY TIMEOUT")).is_err() && batch.options.retried);
        batch.note(results("OUTCOME_UNKNOWN ok OUTCOME_UNKNOWN")).unwrap();
        assert_eq!(batch.errors().map(|error| error.is_some()).collect::<Vec<_>>(), [false, false, true]);
    }
}
