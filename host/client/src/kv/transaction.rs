//! Optimistic transactions: a function reads keys and buffers writes, and runs again if a key that it read has changed.

use crate::client::Client;
use crate::error::{Error, refusal};
use crate::message::item::{apply_item, check_item, delete_item, is_write, put_item};
use crate::message::request::{get_request, if_absent, if_revision};
use crate::queues::Place;
use crate::transport::budget::with_jitter;
use crate::transport::routes::name_of;
use bytes::Bytes;
use mks_proto::v1::transact_item::Action;
use mks_proto::v1::{Condition, Key, TransactItem, Version, WriteOptions};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

/// After each further conflict, a transaction pauses twice as long, up to the time of this many runs. Otherwise N
/// clients on one key would need about N runs for each commit. Unlike an update, a run reads its keys again, so the
/// pause outdates nothing.
const RUNS_SKIPPED_MAX: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// What one run of the function of [`Client::transaction`] reads and writes with. Clones belong to the same run.
#[derive(Clone, Debug)]
pub struct Transaction {
    client: Client,
    /// Whether an earlier run has had a conflict.
    has_lost: bool,
    run: Arc<Mutex<Run>>,
}

/// A transaction in steps, for a caller whose function is no Rust closure, or needs options.
///
/// Each run of the function gets a [`Transaction`] from [`Self::begin_run`], and ends with [`Self::commit`] or
/// [`Self::validate`]. Drop the steps soon: after a conflict, other transactions and updates of this client and key
/// wait for them.
#[derive(Debug)]
pub struct TransactionSteps {
    client: Client,
    contest: Mutex<Option<Contest>>,
}

/// What one run of the function has done.
#[derive(Debug, Default)]
struct Run {
    reads: Vec<(Key, Option<Version>)>,
    /// One for each key, in the order of their first writes.
    writes: Vec<(Key, TransactItem)>,
    /// The time that its reads have taken.
    spent: Duration,
}

/// What a transaction keeps from its first conflict on.
#[derive(Debug)]
struct Contest {
    /// The key of the first conflict.
    key: Key,
    runs_skipped: u32,
    _place: Place,
}

impl Contest {
    /// Counts a further conflict of a run whose requests have taken the time `spent`.
    fn next_pause(&mut self, spent: Duration) -> Duration {
        self.runs_skipped = RUNS_SKIPPED_MAX.min(2 * self.runs_skipped);
        with_jitter(PAUSE_MAX.min(spent * self.runs_skipped))
    }
}

fn invalid(message: &str) -> Error {
    refusal(Code::InvalidArgument, "INVALID", message).into()
}

fn position<T>(entries: &[(Key, T)], key: &Key) -> Option<usize> {
    entries.iter().position(|(one, _)| name_of(one) == name_of(key))
}

/// The one write that does what `earlier` and then `item` would. The expiry to keep is the one that `earlier` leaves.
fn after(earlier: &TransactItem, item: TransactItem) -> TransactItem {
    let TransactItem { ttl_ms, expires_ms, keep_ttl, .. } = *earlier;
    match earlier.action {
        Some(Action::Put(_)) if item.keep_ttl => TransactItem { ttl_ms, expires_ms, keep_ttl, ..item },
        _ => TransactItem { keep_ttl: false, ..item },
    }
}

impl Run {
    /// What the function sees of `key` without a request. `None` if the run has not touched the key.
    fn known(&self, key: &Key) -> Option<Result<Option<Version>, Error>> {
        let Some(at) = position(&self.writes, key) else {
            return position(&self.reads, key).map(|at| Ok(self.reads[at].1.clone()));
        };
        Some(match &self.writes[at].1.action {
            Some(Action::Put(value)) => Ok(Some(Version { value: value.clone(), ..Version::default() })),
            Some(Action::Delete(_)) => Ok(None),
            _ => Err(invalid(
                "a transaction can't read a key after an operation on it, because only the nodes can apply that. \
                 Nothing was changed; read the key first",
            )),
        })
    }

    fn condition(&self, key: &Key) -> Option<Condition> {
        let (_, version) = &self.reads[position(&self.reads, key)?];
        // Values in other keyspaces have no revision. Any valid condition makes the node explain that.
        let revision = version.as_ref().map(|version| version.revision).filter(|revision| *revision != 0);
        Some(revision.map_or_else(if_absent, if_revision))
    }

    /// The writes, and then a check of each key that was only read.
    fn items(&self) -> Vec<TransactItem> {
        let writes =
            self.writes.iter().map(|(key, item)| TransactItem { condition: self.condition(key), ..item.clone() });
        let only_read = self.reads.iter().filter(|(key, _)| position(&self.writes, key).is_none());
        writes.chain(only_read.filter_map(|(key, _)| Some(check_item(key.clone(), self.condition(key)?)))).collect()
    }

    /// Whether the reads can't be torn: there is none, or a single linearizable one.
    fn is_whole(&self) -> bool {
        match &self.reads[..] {
            [] => true,
            [(_, Some(version))] => version.revision != 0,
            _ => false,
        }
    }
}

impl Transaction {
    /// Reads a key. Returns `None` if it is absent. The transaction commits only if the key has not changed by then.
    ///
    /// A second read of the key returns the same. After a put or a delete of the key, it returns what was written,
    /// without a revision or an expiry.
    ///
    /// # Errors
    /// When the read fails, or the transaction has buffered an operation on the key.
    pub async fn get(&self, key: Key) -> Result<Option<Version>, Error> {
        if let Some(known) = self.run.lock().known(&key) {
            return known;
        }
        // A loser that paused here would outdate what it has read.
        if !self.has_lost
            && let Some(turn) = self.client.queues.update_pauses.paused_until(&key)
        {
            sleep_until(turn).await;
        }
        let sent = Instant::now();
        let version = self.client.get(get_request(key.clone())).await?.version;
        let mut run = self.run.lock();
        run.spent += sent.elapsed();
        // A concurrent read of the key may have ended first.
        if let Some(at) = position(&run.reads, &key) {
            return Ok(run.reads[at].1.clone());
        }
        run.reads.push((key, version.clone()));
        Ok(version)
    }

    /// Buffers a put. The value gets the keyspace's default lifetime; [`Self::write`] takes another one.
    ///
    /// # Errors
    /// When the transaction has buffered an operation on the key.
    pub fn put(&self, key: Key, value: impl Into<Bytes>) -> Result<(), Error> {
        self.write(put_item(key, value))
    }

    /// Buffers a delete.
    ///
    /// # Errors
    /// When the transaction has buffered an operation on the key.
    pub fn delete(&self, key: Key) -> Result<(), Error> {
        self.write(delete_item(key))
    }

    /// Buffers an operation of the keyspace's data type. Unless the key was read, it causes no conflict.
    ///
    /// # Errors
    /// When the transaction has buffered another write of the key.
    pub fn apply(&self, key: Key, operation: impl Into<Bytes>) -> Result<(), Error> {
        self.write(apply_item(key, operation))
    }

    /// Buffers a put, a delete or an operation, which may have a lifetime. A put or a delete replaces an earlier one of
    /// its key.
    ///
    /// # Errors
    /// When the item is no write or has a condition, or an operation would not be the only write of its key.
    pub fn write(&self, item: TransactItem) -> Result<(), Error> {
        if !is_write(&item) || item.condition.is_some() {
            return Err(invalid(
                "a transaction buffers only writes without a condition. Nothing was changed; read the key instead",
            ));
        }
        let (key, writes) = (item.key.clone().unwrap_or_default(), &mut self.run.lock().writes);
        let is_operation = |item: &TransactItem| matches!(item.action, Some(Action::Apply(_)));
        match position(writes, &key) {
            None => writes.push((key, item)),
            Some(at) if is_operation(&item) || is_operation(&writes[at].1) => {
                return Err(invalid(
                    "an operation must be the only write of its key in a transaction. Nothing was changed; combine \
                     the writes into one",
                ));
            }
            Some(at) => writes[at].1 = after(&writes[at].1, item),
        }
        Ok(())
    }
}

impl TransactionSteps {
    /// Begins a run of the function, without reads or writes.
    #[must_use]
    pub fn begin_run(&self) -> Transaction {
        Transaction { client: self.client.clone(), has_lost: self.contest.lock().is_some(), run: Arc::default() }
    }

    /// Ends a run of the function that has succeeded, and sends its writes. Returns false if a key that it read has
    /// changed. Nothing was written then, and the function must run again.
    ///
    /// # Errors
    /// As for [`Client::transact`]. [`Error::item`] counts the written keys, in the order of their first writes.
    pub async fn commit(&self, transaction: Transaction, options: WriteOptions) -> Result<bool, Error> {
        let run = std::mem::take(&mut *transaction.run.lock());
        if run.writes.is_empty() {
            return self.check_reads(run).await;
        }
        match self.send(&run, options).await {
            // A data type or a validator may have refused what the function has made of torn reads.
            Err(error) if error.item().is_some() && !error.may_have_happened() => {
                if self.check_reads(run).await? {
                    Err(error)
                } else {
                    Ok(false)
                }
            }
            result => result,
        }
    }

    /// Ends a run of the function that has failed, and drops its writes. Returns false if the function may have seen a
    /// state that never existed, and must run again.
    ///
    /// # Errors
    /// When the reads can't be checked.
    pub async fn validate(&self, transaction: Transaction) -> Result<bool, Error> {
        let run = std::mem::take(&mut *transaction.run.lock());
        self.check_reads(run).await
    }

    async fn check_reads(&self, run: Run) -> Result<bool, Error> {
        if run.is_whole() {
            return Ok(true);
        }
        self.send(&Run { writes: Vec::new(), ..run }, WriteOptions::default()).await
    }

    /// Returns false after a conflict, when it is this transaction's turn to run again.
    async fn send(&self, run: &Run, options: WriteOptions) -> Result<bool, Error> {
        let (client, sent) = (&self.client, Instant::now());
        let conflict = match Box::pin(client.transact_with(run.items(), options)).await {
            Ok(_) => {
                if !run.writes.is_empty()
                    && let Some(Contest { key, .. }) = self.contest.lock().take()
                {
                    client.queues.update_pauses.record_win(key, run.spent + sent.elapsed());
                }
                return Ok(true);
            }
            Err(error) if error.is_condition_failed() => error,
            Err(error) => return Err(error),
        };
        let pause = self.contest.lock().as_mut().map(|contest| contest.next_pause(run.spent + sent.elapsed()));
        if let Some(pause) = pause {
            sleep(pause).await;
        } else if let Some(key) = conflict.item().and_then(|at| run.items().into_iter().nth(at)?.key) {
            // With one place at most, two transactions never wait for each other.
            let limit = client.queue_wait_for(client.deadline_ms.map(Duration::from_millis));
            let place = client.queues.admit_loser(&key, limit).await;
            *self.contest.lock() = Some(Contest { key, runs_skipped: 1, _place: place });
        }
        Ok(false)
    }
}

impl Client {
    /// Runs `function` as a transaction on up to 100 keys of linearizable keyspaces, and returns its result. Its writes
    /// are buffered, and take effect at one instant at which all keys that it read are unchanged. If one has changed,
    /// the function runs again, so it must have no other effects. It pauses for longer after each conflict.
    ///
    /// A run that will be repeated may see one key before another transaction, and one after it. Only a result or an
    /// error that comes from consistent reads is returned.
    ///
    /// ```no_run
    /// # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
    /// use mks_client::{Error, key};
    ///
    /// let (draft, post) = (key("drafts", "17"), key("posts", "17"));
    /// let publish = client.transaction(async |txn| {
    ///     let Some(text) = txn.get(draft.clone()).await? else { return Ok(false) };
    ///     txn.put(post.clone(), text.value)?;
    ///     txn.delete(draft.clone())?;
    ///     Ok::<_, Error>(true)
    /// });
    /// println!("published: {}", publish.await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `function`, after which nothing was written, or those of [`TransactionSteps::commit`]. If
    /// [`Error::may_have_happened`] is true, the transaction took effect once or not at all, so another call could
    /// apply it twice.
    pub async fn transaction<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        // With `AsyncFnMut`, the compiler could not prove that the future is `Send`.
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let steps = self.begin_transaction();
        loop {
            let transaction = steps.begin_run();
            let result = function(transaction.clone()).await;
            let is_final = if result.is_ok() {
                steps.commit(transaction, WriteOptions::default()).await?
            } else {
                steps.validate(transaction).await?
            };
            if is_final {
                return result;
            }
        }
    }

    /// Begins a transaction whose steps the caller runs. It sends nothing.
    #[must_use]
    pub fn begin_transaction(&self) -> TransactionSteps {
        TransactionSteps { client: self.clone(), contest: Mutex::default() }
    }
}
