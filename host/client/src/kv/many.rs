//! Reads and writes any number of keys, in as many requests as that takes.

use crate::client::Client;
use crate::error::{Attempt, Error, refusal};
use crate::transport::connect::kv_client;
use crate::transport::operation::mismatch;
use crate::transport::routes::name_of;
use mks_proto::v1::{
    BatchIfItem, BatchIfRequest, BatchItem, BatchRequest, GetManyRequest, GetResult, ReadOptions, WriteOptions,
    WriteResponse, batch_result, get_result,
};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tonic::Code;

/// By default, a node takes 1,000 items and 16 MiB in one request.
const ITEMS_MAX: usize = 1_000;
const BYTES_MAX: usize = 8 << 20;
/// With less time left, a further batch would only turn clear errors into unknown outcomes.
const RESEND_TIME_MIN: Duration = Duration::from_secs(1);

/// The outcome of one item of [`Client::write_many`].
type Written = Result<WriteResponse, Error>;

impl Client {
    /// Reads any number of keys, and returns one result for each key. Some can fail while others are read. A key that
    /// fails is asked for again like a single get.
    ///
    /// # Errors
    /// When a key is invalid, or no node answered.
    pub async fn get_many(&self, request: GetManyRequest) -> Result<Vec<GetResult>, Error> {
        let is_named = request.options.as_ref().is_some_and(|options| !options.region.is_empty());
        self.follow_region(is_named, request, |request| self.get_many_in_region(request)).await
    }

    async fn get_many_in_region(&self, request: GetManyRequest) -> Result<Vec<GetResult>, Error> {
        let session = self.session_turn().await;
        let (keys, mut options) = (request.keys, request.options.unwrap_or_default());
        options.deadline_ms = options.deadline_ms.or(self.deadline_ms);
        self.name_region(&mut options.region);
        let deadline = options.deadline_ms.map(Duration::from_millis);
        let mut results = vec![GetResult::default(); keys.len()];
        let (mut waiting, mut count) = (VecDeque::from_iter(0..keys.len()), ITEMS_MAX);
        let mut retries = self.begin_call(deadline);
        while let Some(&first) = waiting.front() {
            let ask = |channel| {
                let token = session.as_ref().map_or_else(|| options.session.clone(), |session| session.token());
                let options = Some(ReadOptions { session: token, ..options.clone() });
                let keys = waiting.iter().take(count).map(|at| keys[*at].clone()).collect();
                async move { kv_client(channel).get_many(GetManyRequest { keys, options }).await }
            };
            let got = match self.read_hedged(&retries, Some(&keys[first]), deadline, ask).await {
                Err(error) if self.wait_for_next_round(&retries, &error).await => continue,
                got => got?,
            };
            if !(1..=count.min(waiting.len())).contains(&got.results.len()) {
                return Err(mismatch().into());
            }
            session.iter().for_each(|session| session.keep(&got.session));
            // A response has room for few large values, and a rate limit counts every key that was asked for.
            count = ITEMS_MAX.min(2 * got.results.len());
            let (mut failed, mut obstacle) = (Vec::new(), None);
            for (at, result) in waiting.drain(..got.results.len()).zip(got.results) {
                if let Some(get_result::Result::Error(detail)) = &result.result
                    && let error = Error::from(detail.clone())
                    && error.is_transient()
                {
                    failed.push(at);
                    obstacle = Some(error);
                }
                results[at] = result;
            }
            match obstacle {
                Some(error) if self.wait_for_next_round(&retries, &error).await => {
                    failed.into_iter().rev().for_each(|at| waiting.push_front(at));
                }
                _ if waiting.is_empty() => {}
                _ => retries = self.begin_call(deadline),
            }
        }
        Ok(results)
    }

    /// Puts and deletes any number of keys, each with an optional condition, and returns the outcome of each. That is
    /// not atomic. Items that have changed nothing and may succeed later, as after `BUSY`, are sent again like a single
    /// put.
    ///
    /// # Errors
    /// When the first batch fails as a whole, or `options` has a request id. If a later batch fails, its items get that
    /// error, and no further one is sent.
    pub async fn write_many(&self, items: &[BatchIfItem], options: WriteOptions) -> Result<Vec<Written>, Error> {
        if !options.request_id.is_empty() {
            let message = "a request id belongs to one request; use `batch` or `batch_if` with it";
            return Err(refusal(Code::InvalidArgument, "INVALID", message).into());
        }
        let mut results = Vec::with_capacity(items.len());
        while results.len() < items.len() {
            let part = first_part(&items[results.len()..]);
            match self.write_part(part, &options).await {
                Ok(written) => results.extend(written),
                Err(error) if results.is_empty() => return Err(error),
                Err(error) if !error.may_have_happened() => results.resize(items.len(), Err(error)),
                Err(error) => {
                    let reason = format!("the item was not sent, because an earlier batch has failed: {error}");
                    let unsent = Error::Unreachable(vec![Attempt { address: "batch".into(), reason, detail: None }]);
                    results.resize(results.len() + part.len(), Err(error));
                    results.resize(items.len(), Err(unsent));
                }
            }
        }
        Ok(results)
    }

    async fn write_part(&self, items: &[BatchIfItem], options: &WriteOptions) -> Result<Vec<Written>, Error> {
        let retries = self.begin_call(options.deadline_ms.or(self.deadline_ms).map(Duration::from_millis));
        let mut results = self.write_batch(items.to_vec(), options).await?;
        loop {
            let again = postponed(items, &results);
            let Some(Err(error)) = again.first().map(|at| &results[*at]) else { return Ok(results) };
            if !self.wait_for_next_round(&retries, error).await || retries.limit(RESEND_TIME_MIN) < RESEND_TIME_MIN {
                return Ok(results);
            }
            let mut client = self.clone();
            client.timeout = self.timeout.map(|timeout| retries.limit(timeout));
            let resent =
                Box::pin(client.write_batch(again.iter().map(|at| items[*at].clone()).collect(), options)).await;
            let resent = resent.unwrap_or_else(|error| vec![Err(error); again.len()]);
            again.into_iter().zip(resent).for_each(|(at, result)| results[at] = result);
        }
    }

    async fn write_batch(&self, items: Vec<BatchIfItem>, options: &WriteOptions) -> Result<Vec<Written>, Error> {
        let (count, options) = (items.len(), Some(options.clone()));
        let response = if items.iter().any(|item| item.condition.is_some()) {
            Box::pin(self.batch_if(BatchIfRequest { items, options })).await?
        } else {
            let items = items.into_iter().map(|item| item.item.unwrap_or_default()).collect();
            Box::pin(self.batch(BatchRequest { items, options })).await?
        };
        let outcome = |result| match result {
            batch_result::Result::Written(written) => Ok(written),
            batch_result::Result::Error(detail) => Err(detail.into()),
        };
        let results: Vec<_> = response.results.into_iter().filter_map(|item| item.result.map(outcome)).collect();
        if results.len() == count { Ok(results) } else { Err(mismatch().into()) }
    }
}

/// The first items that fit into one request, and at least one.
fn first_part(items: &[BatchIfItem]) -> &[BatchIfItem] {
    let size = |BatchItem { key, value, context, .. }: &BatchItem| {
        let key_bytes = key.as_ref().map_or(0, |key| key.partition_key.len() + key.sort_key.len());
        key_bytes + value.as_ref().map_or(0, |value| value.len()) + context.len()
    };
    let mut bytes = 0;
    let fitting = items.iter().take(ITEMS_MAX).take_while(|item| {
        bytes += item.item.as_ref().map_or(0, size);
        bytes <= BYTES_MAX
    });
    &items[..fitting.count().max(1)]
}

/// The positions of the items to send again. An item that is not the last one of its key would overwrite a later one.
fn postponed(items: &[BatchIfItem], results: &[Written]) -> Vec<usize> {
    let is_postponed =
        |result: &Written| result.as_ref().is_err_and(|one| one.is_transient() && !one.may_have_happened());
    if !results.iter().any(is_postponed) {
        return Vec::new();
    }
    let keys = items.iter().map(|item| item.item.as_ref()?.key.as_ref());
    let names = keys.map(|key| key.map(name_of));
    let last: HashMap<_, _> = names.zip(0..).collect();
    let mut again: Vec<usize> = last.into_values().filter(|at| is_postponed(&results[*at])).collect();
    again.sort_unstable();
    again
}
