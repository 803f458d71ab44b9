//! Sends imported puts in concurrent batches, and retries transient errors.

use super::SHOWN_MAX;
use super::bad_lines::{BadLines, SentLine};
use super::repeats::RepeatedKeys;
use super::retried_batch::RetriedBatch;
use crate::rpc::retry::retry;
use crate::ui::failure::Failure;
use crate::ui::output::remark;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _, TryStreamExt as _, iter};
use mks_client::{Client, Error, request_id};
use mks_proto::v1::{BatchItem, Key, PutStateRequest, RangeRequest, ReadOptions, Show, WriteOptions};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A batch is sent once it has `ITEMS` items or `BYTES` bytes. Up to `REQUESTS` batches are in flight.
const ITEMS: usize = 500;
const BYTES: usize = 1 << 20;
const REQUESTS: usize = 4;
/// A batch can't hold states of data types. Instead of each batch, up to this number of single writes are in flight.
const STATE_REQUESTS: usize = 16;
/// A batch gets this number of attempts.
const TRIES: u32 = 12;
/// A batch that lacks a quorum gets further attempts for this time, because nodes can answer each at once.
const QUORUM_WAIT: Duration = Duration::from_secs(75);
/// A write that gets `BUSY` is retried for this time. Nodes remember its request id for twice as long.
const BUSY_WAIT: Duration = Duration::from_secs(300);
/// The pause after the first failed attempt. It grows linearly with each attempt.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A value that expires within this time may have expired by the clock of a node.
const CLOCK_OFFSET: Duration = Duration::from_secs(1);

/// The counts of written, expired and failed puts.
#[derive(Debug, Default)]
pub(super) struct PutCounts {
    pub(super) written: u64,
    /// The written puts whose key an earlier put had.
    pub(super) repeats: RepeatedKeys,
    pub(super) expired: u64,
    pub(super) failed: u64,
    /// The line number and the error of the first failed puts.
    pub(super) failures: Vec<(u64, String)>,
}

/// One version of a key, with its line of the input.
struct Put {
    line: Rc<SentLine>,
    item: BatchItem,
}

/// Why a put failed.
struct PutFailure {
    message: String,
    /// Whether a validator has refused the value, so that the line must be corrected.
    is_invalid: bool,
}

impl From<Error> for PutFailure {
    fn from(error: Error) -> Self {
        Self { message: error.to_string(), is_invalid: error.reason() == "VALUE_REFUSED" }
    }
}

/// The puts of a request, each with the reason if it failed.
type PutResults = Vec<(Put, Option<PutFailure>)>;

/// Collects puts into batches.
pub(super) struct BatchSender {
    client: Client,
    keyspace: String,
    options: WriteOptions,
    puts: Vec<Put>,
    bytes: usize,
    in_flight: FuturesUnordered<LocalBoxFuture<'static, Result<PutResults, Error>>>,
    /// The keys that are buffered or in flight, with their line numbers.
    pending: HashMap<Option<Key>, u64>,
    pub(super) tally: PutCounts,
    pub(super) bad_lines: Option<BadLines>,
    /// Set if the puts are states of this data type. Call [`Self::finish`] before changing it.
    pub(super) data_type: Option<String>,
    /// Whether a state may replace the value of its key.
    pub(super) overwrites_states: bool,
}

impl BatchSender {
    pub(super) fn new(client: &Client, keyspace: &str, options: WriteOptions) -> Result<Self, Failure> {
        if !options.request_id.is_empty() {
            let message = "--request-id identifies one request, and an import sends several; leave it out";
            return Err(Failure::Usage(message.to_owned()));
        }
        Ok(Self {
            client: client.clone(),
            keyspace: keyspace.to_owned(),
            options,
            puts: Vec::new(),
            bytes: 0,
            in_flight: FuturesUnordered::new(),
            pending: HashMap::new(),
            tally: PutCounts::default(),
            bad_lines: None,
            data_type: None,
            overwrites_states: false,
        })
    }

    /// Buffers the puts of one line. Waits while the maximum number of requests is in flight.
    pub(super) async fn add(&mut self, line: u64, text: Vec<u8>, items: Vec<BatchItem>) -> Result<(), Failure> {
        let line = Rc::new(SentLine::new(line, if self.bad_lines.is_some() { text } else { Vec::new() }));
        for mut item in items {
            if expires_within(&item, Duration::ZERO) {
                self.tally.expired += 1;
                continue;
            }
            let key = item.key.get_or_insert_default();
            key.keyspace.clone_from(&self.keyspace);
            let bytes = key.partition_key.len() + key.sort_key.len() + item.value.as_ref().map_or(0, |v| v.len());
            // Concurrent writes have no order, and the later line of a key must win.
            if self.pending.contains_key(&item.key) {
                self.finish().await?;
            }
            self.pending.insert(item.key.clone(), line.number);
            self.bytes += bytes.max(line.text.len());
            self.puts.push(Put { line: Rc::clone(&line), item });
        }
        if self.puts.len() >= ITEMS || self.bytes >= BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&mut self) -> Result<(), Failure> {
        if self.puts.is_empty() {
            return Ok(());
        }
        while self.in_flight.len() >= REQUESTS {
            self.complete_one().await?;
        }
        self.bytes = 0;
        let client = self.client.clone();
        let puts = std::mem::take(&mut self.puts);
        let options = self.options.clone();
        if self.data_type.is_some() {
            self.in_flight.push(Box::pin(write_states(client, puts, options, self.overwrites_states)));
        } else {
            self.in_flight.push(Box::pin(write(client, puts, options)));
        }
        Ok(())
    }

    /// Waits for one request in flight, and counts its results.
    async fn complete_one(&mut self) -> Result<(), Failure> {
        let Some(done) = self.in_flight.next().await else { return Ok(()) };
        if done.is_err() && self.tally.written > 0 {
            let lines = self.pending.values().chain(self.tally.failures.iter().map(|(line, _)| line));
            remark(&format!("the import has stopped; continue it with --from-line {}", lines.min().unwrap_or(&1)));
        }
        for (Put { line, item }, failure) in done? {
            self.pending.remove(&item.key);
            match (failure, &mut self.bad_lines) {
                (None, bad_lines) => {
                    let key = item.key.unwrap_or_default();
                    self.tally.written += 1;
                    self.tally.repeats.add(line.number, &key);
                    if let Some(bad_lines) = bad_lines {
                        bad_lines.note_written(&line, &key);
                    }
                }
                (Some(_), _) if expires_within(&item, CLOCK_OFFSET) => self.tally.expired += 1,
                (Some(PutFailure { message, is_invalid: true }), Some(bad_lines)) => {
                    bad_lines.note_refused(&line, &item.key.unwrap_or_default(), &message)?;
                }
                (Some(PutFailure { message, .. }), _) => {
                    self.tally.failed += 1;
                    self.tally.failures.push((line.number, message));
                    self.tally.failures.sort();
                    self.tally.failures.truncate(SHOWN_MAX);
                }
            }
        }
        Ok(())
    }

    /// Sends the buffered puts, and waits for all requests in flight.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.send().await?;
        while !self.in_flight.is_empty() {
            self.complete_one().await?;
        }
        Ok(())
    }
}

pub(super) fn expires_within(item: &BatchItem, time: Duration) -> bool {
    let then = UNIX_EPOCH.elapsed().unwrap_or_default() + time;
    item.expires_ms.is_some_and(|at| at > 0 && Duration::from_millis(at) <= then)
}

/// Writes a batch. A node rejects the whole batch if one item is too large or has just expired. The items that
/// are not written yet are then retried individually.
async fn write(client: Client, puts: Vec<Put>, options: WriteOptions) -> Result<PutResults, Error> {
    let blames_item = |error: &Error, puts: &[Put]| match error.reason() {
        "INVALID" => puts.iter().any(|put| expires_within(&put.item, CLOCK_OFFSET)),
        reason => reason == "TOO_LARGE",
    };
    let mut batch = RetriedBatch::new(puts.iter().map(|put| &put.item).collect(), options.clone());
    match retry(async || batch.attempt(&client).await, write_pauses()).await {
        Err(error) if blames_item(&error, &puts) => {
            for at in batch.open() {
                let mut one = RetriedBatch::new(vec![&puts[at].item], options.clone());
                match retry(async || one.attempt(&client).await, write_pauses()).await {
                    Err(error) if !blames_item(&error, &puts[at..=at]) => return Err(error),
                    done => batch.end_item(at, done.and_then(|()| one.errors().flatten().next().map_or(Ok(()), Err))),
                }
            }
        }
        done => done?,
    }
    let failures: Vec<_> = batch.errors().map(|error| error.map(PutFailure::from)).collect();
    Ok(puts.into_iter().zip(failures).collect())
}

/// Writes states. Unless it `overwrites`, it leaves each key that has a value, whose operations the state would undo.
async fn write_states(
    client: Client,
    puts: Vec<Put>,
    options: WriteOptions,
    overwrites: bool,
) -> Result<PutResults, Error> {
    let (client, options) = (&client, &options);
    let write = |put: Put| async move {
        let failure = write_state(client, &put.item, options, overwrites).await?;
        Ok((put, failure))
    };
    iter(puts).map(write).buffer_unordered(STATE_REQUESTS).try_collect().await
}

/// The state that the key of `item` has now. Only a range shows states, and a key is the first with its own prefix.
async fn stored_state(client: &Client, item: &BatchItem, options: &WriteOptions) -> Result<Option<Bytes>, Error> {
    let mut key = item.key.clone().unwrap_or_default();
    let (deadline_ms, region) = (options.deadline_ms, options.region.clone());
    let request = RangeRequest {
        prefix: std::mem::take(&mut key.sort_key),
        key: Some(key),
        limit: Some(1),
        show: Show::States.into(),
        options: Some(ReadOptions { deadline_ms, region, ..ReadOptions::default() }),
        ..RangeRequest::default()
    };
    let page = retry(async || client.range(request.clone()).await, write_pauses()).await?;
    let found = page.items.into_iter().find(|found| found.sort_key == request.prefix);
    Ok(found.and_then(|found| Some(found.record?.version?.value)))
}

/// Writes one state, and retries it with the same request id. Returns its error, if the state is refused.
async fn write_state(
    client: &Client,
    item: &BatchItem,
    options: &WriteOptions,
    overwrites: bool,
) -> Result<Option<PutFailure>, Error> {
    let BatchItem { key, value, expires_ms, .. } = item.clone();
    let ttl_ms = if expires_ms.is_none() { options.ttl_ms } else { None };
    let own_options = Some(WriteOptions { request_id: request_id(), ttl_ms, expires_ms, ..options.clone() });
    let mut request = PutStateRequest { key, state: value.unwrap_or_default(), options: own_options };
    let attempt = async || {
        let sent = request.clone();
        let written = if overwrites { client.put_state(sent).await } else { client.put_state_if_absent(sent).await };
        request.options.get_or_insert_default().retried |= written.as_ref().is_err_and(Error::may_have_happened);
        written
    };
    let Err(error) = retry(attempt, write_pauses()).await else { return Ok(None) };
    match error.reason() {
        // An interrupted import can run again.
        "CONDITION_FAILED" if stored_state(client, item, options).await? == item.value => Ok(None),
        "CONDITION_FAILED" => {
            let message = "the key already has another value, which stays. --overwrite replaces it, and so undoes the \
                           operations that the file lacks";
            Ok(Some(PutFailure { message: message.to_owned(), is_invalid: false }))
        }
        "OPERATION_REFUSED" | "VALUE_REFUSED" | "TOO_LARGE" => Ok(Some(PutFailure::from(error))),
        "INVALID" if expires_within(item, CLOCK_OFFSET) => Ok(Some(PutFailure::from(error))),
        _ => Err(error),
    }
}

/// The pauses between the attempts of one write. An attempt that meets a rate limit or an overload does not count.
///
/// Unlike those of a `Backoff`, they grow linearly, so that all [`TRIES`] attempts fit into about 13 s.
fn write_pauses() -> impl FnMut(&Error) -> Option<Duration> {
    let (mut failures, began) = (0, Instant::now());
    let mut refusals = 0_u32;
    move |error| {
        if error.is_rate_limited() {
            return Some(RETRY_DELAY);
        }
        if error.reason() == "BUSY" && began.elapsed() < BUSY_WAIT {
            refusals += 1;
            return Some(RETRY_DELAY * refusals.min(TRIES));
        }
        failures += 1;
        let awaits_quorum = error.reason() == "TIMEOUT" && began.elapsed() < QUORUM_WAIT;
        let may_help = error.is_transient() || error.reason() == "CLIENT_CLOCK";
        (may_help && failures < TRIES || awaits_quorum).then(|| RETRY_DELAY * failures.min(TRIES))
    }
}
