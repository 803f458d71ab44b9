//! Transactions whose items are known in advance, and consistent reads.

use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::Error;
use crate::message::item::get_item;
use crate::transport::operation::{is_read, mismatch};
use crate::transport::routes::name_of;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{Key, TransactItem, TransactRequest, TransactResponse, TransactResult, Version, WriteOptions};
use std::collections::HashMap;

impl Client {
    /// Runs a transaction on up to 100 different keys of linearizable keyspaces. All writes take effect at one instant,
    /// at which all conditions hold, or none does. It takes effect once, even if it is retried on several nodes. The
    /// first written key remembers the transaction for retries, so begin with a key that few others write.
    ///
    /// The response has one result for each item. It has none if a retry has learned only that the transaction has
    /// committed, or if the node lacks the memory for large results. A transaction without a write always has them.
    ///
    /// ```no_run
    /// # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
    /// use mks_client::{apply_item, if_absent, key, put_item, v1::TransactItem};
    ///
    /// let order = TransactItem { condition: Some(if_absent()), ..put_item(key("orders", "17"), "2 lamps") };
    /// client.transact(vec![order, apply_item(key("shop", "lamp"), "take 2")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// When a condition, a data type or a validator refuses an item: [`Error::item`] then has its position, and nothing
    /// was written. Also when the transaction is not acknowledged. If [`Error::may_have_happened`] is true, it takes
    /// effect as a whole or not at all.
    pub async fn transact(&self, items: Vec<TransactItem>) -> Result<TransactResponse, Error> {
        self.transact_with(items, WriteOptions::default()).await
    }

    /// Like [`Self::transact`], with a deadline or a request id. To send a transaction again with its id, pass the same
    /// items in the same order.
    ///
    /// # Errors
    /// As for [`Self::transact`].
    pub async fn transact_with(
        &self,
        items: Vec<TransactItem>,
        options: WriteOptions,
    ) -> Result<TransactResponse, Error> {
        let count = items.len();
        let operation = Operation::Transact(TransactRequest { items, options: Some(options) });
        let retry = if is_read(&operation) { Retry::Read } else { Retry::Write };
        match self.call(retry, operation).await? {
            Answer::Transacted(response) if response.results.len() == count => Ok(response),
            Answer::Transacted(response) if response.results.is_empty() && retry == Retry::Write => Ok(response),
            _ => Err(mismatch().into()),
        }
    }

    /// Reads up to 100 keys of linearizable keyspaces at one instant. Returns the version of each key, or `None` if it
    /// is absent.
    ///
    /// # Errors
    /// When a keyspace is not linearizable, the keys are too many, or the read fails.
    pub async fn get_many_consistent(&self, keys: &[Key]) -> Result<Vec<Option<Version>>, Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        // A transaction has each key once.
        let (mut items, mut positions) = (Vec::new(), HashMap::new());
        for key in keys {
            positions.entry(name_of(key)).or_insert_with(|| {
                items.push(get_item(key.clone()));
                items.len() - 1
            });
        }
        let results = self.transact(items).await?.results;
        Ok(keys.iter().map(|key| version_of(&results[positions[&name_of(key)]])).collect())
    }
}

fn version_of(result: &TransactResult) -> Option<Version> {
    let TransactResult { revision, expires_ms, written, .. } = *result;
    Some(Version { value: result.value.clone()?, written, expires_ms, revision })
}
