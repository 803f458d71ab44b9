//! A background load of puts and gets that records which writes were acknowledged.

use crate::client::{TextClient as _, text};
use crate::progress::{Failure, Progress, RequestEnd};
use mks_client::{Client, Error, get_request, key, put_request};
use mks_proto::v1::Durability;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};

/// How the keys of a load begin, unless the test chooses.
const PREFIX: &str = "load";
/// Limit on the keys that one worker writes.
const KEYS_PER_WORKER_MAX: usize = 50_000;
/// A load runs until this number of puts is acknowledged at least, so that its report shows something.
const PUTS_MIN: u64 = 60;
/// The pause before a retry on the next node.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Attempts per request of a worker with failover.
const TRIES: usize = 10;
/// Concurrent reads when the acknowledged puts are verified.
const READS_AT_ONCE: usize = 16;

/// The outcome of a [`Load`].
#[derive(Debug, Default)]
pub struct Report {
    /// The key and value of every acknowledged put.
    pub acknowledged: BTreeMap<String, String>,
    pub failures: Vec<Failure>,
}

impl Report {
    /// Asserts that no request failed, and that `client` reads every acknowledged put.
    ///
    /// # Panics
    /// If a request failed, or a put is lost.
    pub async fn assert_unaffected(&self, client: &Client) {
        assert!(self.failures.is_empty(), "{} requests failed: {:#?}", self.failures.len(), self.failures);
        self.assert_kept(client).await;
    }

    /// Asserts that `client` reads every acknowledged put.
    ///
    /// # Panics
    /// If a put is lost.
    pub async fn assert_kept(&self, client: &Client) {
        let mut reads = JoinSet::new();
        for (name, value) in self.acknowledged.clone() {
            if reads.len() >= READS_AT_ONCE {
                reads.join_next().await.expect("reads are in flight").expect("the read succeeds");
            }
            let client = client.clone();
            reads.spawn(async move {
                let found = client.get_text(&name).await.expect("all owners are up");
                assert_eq!(found, Some(value), "the acknowledged put of {name}");
            });
        }
        while let Some(read) = reads.join_next().await {
            read.expect("the read succeeds");
        }
    }
}

/// Running workers. In a loop, each worker puts a new key and reads it back. Requests have the deadline of their
/// client.
#[derive(Debug)]
pub struct Load {
    progress: Arc<Progress>,
    workers: Vec<JoinHandle<Report>>,
}

impl Deref for Load {
    type Target = Progress;

    fn deref(&self) -> &Progress {
        &self.progress
    }
}

impl Load {
    /// Starts `workers`, spread over `clients`. Needs a multi-threaded runtime, because the test itself blocks.
    #[must_use]
    pub fn start(clients: &[Client], workers: usize, durability: Durability) -> Self {
        Self::start_with_prefix(PREFIX, clients, workers, durability)
    }

    /// Like [`Load::start`], with keys that begin with `prefix`, of up to four bytes. So several loads share no key.
    #[must_use]
    pub fn start_with_prefix(prefix: &'static str, clients: &[Client], workers: usize, durability: Durability) -> Self {
        let retrier = |worker: usize| {
            let first = worker % clients.len();
            Retrier { clients: vec![clients[first].clone()], first, tries: 1 }
        };
        Self::of(prefix, (0..workers).map(retrier), durability)
    }

    /// Like [`Load::start`], but a worker retries a failed request on the next node.
    #[must_use]
    pub fn start_with_failover(clients: &[Client], workers: usize, durability: Durability) -> Self {
        let retrier = |worker: usize| {
            let first = worker % clients.len();
            Retrier { clients: [&clients[first..], &clients[..first]].concat(), first, tries: TRIES }
        };
        Self::of(PREFIX, (0..workers).map(retrier), durability)
    }

    fn of(prefix: &'static str, retriers: impl ExactSizeIterator<Item = Retrier>, durability: Durability) -> Self {
        let progress = Arc::new(Progress::new(retriers.len()));
        let spawn = |(worker, retrier)| tokio::spawn(work(prefix, retrier, worker, durability, Arc::clone(&progress)));
        let workers = retriers.enumerate().map(spawn).collect();
        Self { progress, workers }
    }

    /// Waits until the load has some dozens of acknowledged puts, stops it, and merges the reports of all workers.
    ///
    /// # Panics
    /// If a worker read a value other than the one that it wrote.
    pub async fn stop(self) -> Report {
        self.progress.writes_in_all(PUTS_MIN).await;
        self.progress.stop();
        let mut sum = Report::default();
        for worker in self.workers {
            let report = worker.await.expect("no worker read a wrong value");
            sum.acknowledged.extend(report.acknowledged);
            sum.failures.extend(report.failures);
        }
        sum
    }
}

/// Sends a worker's requests, and retries a failed request on the next node.
#[derive(Debug)]
struct Retrier {
    clients: Vec<Client>,
    /// The index that the first of `clients` has among the clients of the load.
    first: usize,
    /// Attempts per request.
    tries: usize,
}

impl Retrier {
    async fn send<T, F: Future<Output = Result<T, Error>>>(&self, send: impl Fn(Client) -> F) -> Result<T, Error> {
        let mut last = None;
        for client in self.clients.iter().cycle().take(self.tries) {
            match send(client.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => last = Some(failure),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(last.expect("there is at least one attempt"))
    }
}

async fn work(
    prefix: &str,
    retrier: Retrier,
    worker: usize,
    durability: Durability,
    progress: Arc<Progress>,
) -> Report {
    let mut report = Report::default();
    let failure = |begun, error| Failure { begun, ended: Instant::now(), client: retrier.first, error };
    for number in (0..KEYS_PER_WORKER_MAX).take_while(|_| !progress.is_stopped()) {
        let name = format!("{prefix}-{worker}-{number}");
        let value = format!("value {number} of worker {worker}");
        let begun = Instant::now();
        let mut put = put_request(key("", name.clone()), value.clone());
        let options = put.options.get_or_insert_default();
        options.set_durability(durability);
        // The request id lets the nodes deduplicate retries.
        options.request_id = format!("{name:16}").into();
        let ask = |client: Client| {
            let put = put.clone();
            async move { client.put(put).await }
        };
        if let Err(error) = retrier.send(ask).await {
            report.failures.push(failure(begun, format!("put {name}: {error:?}")));
            progress.request_ended(worker, RequestEnd::Failed).await;
            continue;
        }
        report.acknowledged.insert(name.clone(), value.clone());

        // The get follows without a pause, so that the slowest owner may still lack the value.
        let begun = Instant::now();
        let get = get_request(key("", name.clone()));
        let ask = |client: Client| {
            let get = get.clone();
            async move { client.get(get).await.map(text) }
        };
        match retrier.send(ask).await {
            Ok(found) => assert_eq!(found, Some(value), "a quorum read missed the acknowledged put of {name}"),
            Err(error) => report.failures.push(failure(begun, format!("get {name}: {error:?}"))),
        }
        progress.request_ended(worker, RequestEnd::Written).await;
    }
    report
}
