//! A background load of puts and gets that records which writes were acknowledged.

use crate::client::{TextClient as _, text};
use crate::node::WAIT_MAX;
use mks_client::{Client, Error, get_request, key, put_request};
use mks_proto::v1::Durability;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};

/// Limit on the keys that one worker writes.
const KEYS_PER_WORKER_MAX: usize = 50_000;
const DEADLINE_MS: u64 = 3_000;
/// Attempts per request of a worker with failover.
const TRIES: usize = 10;
/// Concurrent reads when the acknowledged puts are verified.
const READS_AT_ONCE: usize = 16;

/// The outcome of a [`Load`].
#[derive(Debug, Default)]
pub struct Report {
    /// The key and value of every acknowledged put.
    pub acknowledged: BTreeMap<String, String>,
    /// The start time and the error of every failed request.
    pub failures: Vec<(Instant, String)>,
    /// The latency of every successful request.
    pub times: Vec<Duration>,
}

impl Report {
    /// Failures of requests that began after `moment`.
    #[must_use]
    pub fn failures_since(&self, moment: Instant) -> Vec<&str> {
        let late = self.failures.iter().filter(|(begun, _)| *begun >= moment);
        late.map(|(_, why)| why.as_str()).collect()
    }

    /// The 99th percentile latency of the successful requests.
    #[must_use]
    pub fn p99(&self) -> Duration {
        let mut times = self.times.clone();
        times.sort_unstable();
        times.get(times.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// Asserts that no request failed, and that `client` reads every acknowledged put.
    ///
    /// # Panics
    /// If a request failed, a put is lost, or there were too few requests to be meaningful.
    pub async fn assert_unaffected(&self, client: &Client) {
        let Self { acknowledged, failures, times } = self;
        assert!(failures.is_empty(), "{} requests failed: {failures:#?}", failures.len());
        assert!(times.len() > 100, "too few responses: {}", times.len());
        let mut reads = JoinSet::new();
        for (name, value) in acknowledged.clone() {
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

/// Running workers. In a loop, each worker puts a new key and reads it back.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Report>>,
}

impl Load {
    /// Starts `workers`, spread over `clients`. Needs a multi-threaded runtime, because the test itself blocks.
    #[must_use]
    pub fn start(clients: &[Client], workers: usize, durability: Durability) -> Self {
        let retrier = |worker: usize| Retrier { clients: vec![clients[worker % clients.len()].clone()], tries: 1 };
        Self::of((0..workers).map(retrier), durability)
    }

    /// Like [`Load::start`], but a worker retries a failed request on the next node.
    #[must_use]
    pub fn start_with_failover(clients: &[Client], workers: usize, durability: Durability) -> Self {
        let retrier = |worker: usize| {
            let first = worker % clients.len();
            Retrier { clients: [&clients[first..], &clients[..first]].concat(), tries: TRIES }
        };
        Self::of((0..workers).map(retrier), durability)
    }

    fn of(retriers: impl Iterator<Item = Retrier>, durability: Durability) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let spawn = |(worker, retrier)| {
            tokio::spawn(work(retrier, worker, durability, Arc::clone(&acknowledged), Arc::clone(&stop)))
        };
        let workers = retriers.enumerate().map(spawn).collect();
        Self { stop, acknowledged, workers }
    }

    /// Waits until `further` more puts are acknowledged.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_MAX`].
    pub async fn writes(&self, further: u64) {
        wait_for(&self.acknowledged, further).await;
    }

    /// Waits for the requests in flight, and merges the reports of all workers.
    ///
    /// # Panics
    /// If a worker read a value other than the one that it wrote.
    pub async fn stop(self) -> Report {
        self.stop.store(true, Ordering::Relaxed);
        let mut sum = Report::default();
        for worker in self.workers {
            let report = worker.await.expect("no worker read a wrong value");
            sum.acknowledged.extend(report.acknowledged);
            sum.failures.extend(report.failures);
            sum.times.extend(report.times);
        }
        sum
    }
}

/// Sends a worker's requests, and retries a failed request on the next node.
#[derive(Debug)]
struct Retrier {
    clients: Vec<Client>,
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
            pause().await;
        }
        Err(last.expect("there is at least one attempt"))
    }
}

async fn work(
    retrier: Retrier,
    worker: usize,
    durability: Durability,
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> Report {
    let mut report = Report::default();
    for number in 0..KEYS_PER_WORKER_MAX {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let name = format!("load-{worker}-{number}");
        let value = format!("value {number} of worker {worker}");
        let begun = Instant::now();
        let mut put = put_request(key("", name.clone()), value.clone());
        let options = put.options.get_or_insert_default();
        options.deadline_ms = Some(DEADLINE_MS);
        options.set_durability(durability);
        // The request id lets the nodes deduplicate retries.
        options.request_id = format!("{:16}", format!("{worker}-{number}")).into();
        let ask = |client: Client| {
            let put = put.clone();
            async move { client.put(put).await }
        };
        if let Err(failure) = retrier.send(ask).await {
            report.failures.push((begun, format!("put {name}: {failure:?}")));
            continue;
        }
        report.times.push(begun.elapsed());
        report.acknowledged.insert(name.clone(), value.clone());
        acknowledged.fetch_add(1, Ordering::Relaxed);

        let begun = Instant::now();
        let get = get_request(key("", name.clone()));
        let ask = |client: Client| {
            let get = get.clone();
            async move { client.get(get).await.map(text) }
        };
        match retrier.send(ask).await {
            Ok(found) => {
                assert_eq!(found.as_ref(), Some(&value), "a quorum read missed the acknowledged put of {name}");
                report.times.push(begun.elapsed());
            }
            Err(failure) => report.failures.push((begun, format!("get {name}: {failure:?}"))),
        }
    }
    report
}

/// Waits until a count of acknowledged writes has grown by `further`.
pub(crate) async fn wait_for(acknowledged: &AtomicU64, further: u64) {
    let (begun, enough) = (Instant::now(), acknowledged.load(Ordering::Relaxed) + further);
    while acknowledged.load(Ordering::Relaxed) < enough {
        assert!(begun.elapsed() < WAIT_MAX, "{further} writes were not acknowledged within {WAIT_MAX:?}");
        pause().await;
    }
}

/// Keeps a loop from spinning when requests fail immediately.
async fn pause() {
    tokio::time::sleep(Duration::from_millis(10)).await;
}
