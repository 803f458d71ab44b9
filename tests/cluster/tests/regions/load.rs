//! The open loop of the measurement: each request is sent when it is due, whether or not earlier ones have ended.

use super::keys::{self, Values};
use mks_client::{Client, key, put_request};
use mks_proto::v1::{ApplyRequest, ViewRequest};
use mks_tests_cluster::TextClient as _;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// The time between two requests of a load, which makes 50 a second.
pub(super) const INTERVAL: Duration = Duration::from_millis(20);
const VALUE_BYTES: usize = 1024;
/// The number of counters. It is a prime, so that each route visits them all.
const COUNTERS: usize = 17;
/// A prime that spreads the gets over all old keys.
const STRIDE: usize = 7919;
const KINDS: [Kind; 4] = [Kind::Get, Kind::Put, Kind::CausalPut, Kind::Addition];

pub(super) const TABLE_HEAD: &str =
    "| p99 in ms | through | get | put | causal put | counter | requests | failed |\n|---|---|---|---|---|---|---|---|";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Get,
    Put,
    CausalPut,
    Addition,
}

/// A way to send requests.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) name: &'static str,
    pub(super) client: Client,
}

struct Sample {
    kind: Kind,
    route: &'static str,
    number: usize,
    /// The time from when the request was due until it ended.
    latency: Duration,
    outcome: Result<(), String>,
}

pub(super) fn value() -> String {
    "v".repeat(VALUE_BYTES)
}

fn new_key(number: usize) -> String {
    format!("new-{number}")
}

fn counter(number: usize) -> mks_proto::v1::Key {
    key("visits", format!("counter-{}", number % COUNTERS))
}

/// The sum of the counters that loads add to.
pub(super) async fn total(client: &Client) -> usize {
    let mut total = 0;
    for number in 0..COUNTERS {
        let found = client.view(ViewRequest { key: Some(counter(number)), ..ViewRequest::default() }).await.unwrap();
        total += found.map_or(0, |found| std::str::from_utf8(&found.answer).unwrap().parse::<usize>().unwrap());
    }
    total
}

async fn send(client: &Client, kind: Kind, number: usize, old_keys: usize) -> Result<(), String> {
    let put = async |keyspace| client.put(put_request(key(keyspace, new_key(number)), value())).await.map(drop);
    let outcome = match kind {
        Kind::Get => match client.get_text(&keys::name(number * STRIDE % old_keys)).await {
            Ok(None) => return Err("a missed read".into()),
            found => found.map(drop),
        },
        Kind::Put => put("default").await,
        Kind::CausalPut => put("carts").await,
        Kind::Addition => {
            let request = ApplyRequest { key: Some(counter(number)), operation: "add 1".into(), options: None };
            client.apply(request).await.map(drop)
        }
    };
    outcome.map_err(|error| error.to_string())
}

/// A load that sends each kind of request on each of its routes in turn.
pub(super) struct OpenLoop {
    running: oneshot::Receiver<()>,
    task: JoinHandle<Vec<Sample>>,
}

impl OpenLoop {
    /// Starts the load. Its gets expect the keys that [`keys::fill`] has written.
    pub(super) fn start(routes: &[Route], old_keys: usize) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let series: Vec<_> = routes.iter().flat_map(|route| KINDS.map(|kind| (kind, route.clone()))).collect();
        let (stop, running) = oneshot::channel();
        let task = tokio::spawn(async move {
            let (mut ticks, mut requests) = (tokio::time::interval(INTERVAL), JoinSet::new());
            for (kind, route) in series.into_iter().cycle() {
                let due: Instant = ticks.tick().await.into_std();
                if stop.is_closed() {
                    break;
                }
                let number = NEXT.fetch_add(1, Ordering::Relaxed);
                requests.spawn(async move {
                    let outcome = send(&route.client, kind, number, old_keys).await;
                    Sample { kind, route: route.name, number, latency: due.elapsed(), outcome }
                });
            }
            requests.join_all().await
        });
        Self { running, task }
    }

    pub(super) async fn stop(self) -> Samples {
        drop(self.running);
        Samples(self.task.await.unwrap())
    }
}

/// The requests of a load that has ended.
pub(super) struct Samples(Vec<Sample>);

impl Samples {
    fn acknowledged(&self, kind: Kind) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| sample.kind == kind && sample.outcome.is_ok())
    }

    pub(super) fn additions(&self) -> usize {
        self.acknowledged(Kind::Addition).count()
    }

    pub(super) fn puts(&self) -> Values {
        self.acknowledged(Kind::Put).map(|sample| (new_key(sample.number), value())).collect()
    }

    pub(super) fn errors(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter_map(|sample| sample.outcome.as_ref().err())
    }

    /// One row for each route, with the columns of [`TABLE_HEAD`].
    pub(super) fn rows(&self, when: &str) -> Vec<String> {
        let mut by_route = BTreeMap::<_, Vec<_>>::new();
        self.0.iter().for_each(|sample| by_route.entry(sample.route).or_default().push(sample));
        let row = |(route, samples): (&str, Vec<&Sample>)| {
            let latencies = |kind| samples.iter().filter(|one| one.kind == kind).map(|one| one.latency).collect();
            let p99 = KINDS.map(|kind| format!("{:.1}", percentile_ms(latencies(kind), 99))).join(" | ");
            let failed = samples.iter().filter(|sample| sample.outcome.is_err()).count();
            format!("| {when} | {route} | {p99} | {} | {failed} |", samples.len())
        };
        by_route.into_iter().map(row).collect()
    }
}

pub(super) fn percentile_ms(mut times: Vec<Duration>, percent: usize) -> f64 {
    times.sort();
    let rank = (times.len() * percent).div_ceil(100);
    times.get(rank.saturating_sub(1)).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
