//! An open loop: each request is sent when it is due, whether or not earlier ones have been answered.

use std::num::NonZeroU32;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The requests per second of one kind on one route, unless `MKS_MEASURE_RATE` is set.
const RATE: u32 = 20;
/// A request fails if it has no answer this long after the end of the load.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// The partition keys of gets, puts and ranges. It is a prime, so that each kind and route visits them all.
const KEYS: usize = 61;
/// The sort keys of each partition key. A range reads all of them.
const ITEMS: usize = 5;
const VALUE_BYTES: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
    Range,
    ConditionalPut,
    CausalPut,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Range => "range",
            Self::ConditionalPut => "conditional put",
            Self::CausalPut => "causal put",
        }
    }

    pub(super) fn keyspace(self) -> &'static str {
        match self {
            Self::Get | Self::Put | Self::Range => "default",
            Self::ConditionalPut => "linearizable",
            Self::CausalPut => "causal",
        }
    }
}

pub(super) struct Request {
    pub(super) kind: Kind,
    /// Counts the requests of this kind on this route.
    pub(super) turn: usize,
    pub(super) partition_key: String,
    pub(super) sort_key: String,
    pub(super) value: String,
}

impl Request {
    fn new(kind: Kind, turn: usize, number: usize) -> Self {
        let partition_key = match kind {
            Kind::Get | Kind::Put | Kind::Range => format!("key-{}", number % KEYS),
            Kind::ConditionalPut | Kind::CausalPut => format!("new-{number}"),
        };
        Self { kind, turn, partition_key, sort_key: (turn % ITEMS).to_string(), value: "v".repeat(VALUE_BYTES) }
    }
}

/// An error is the reason of the failure.
pub(super) type Outcome = Result<(), String>;

/// A way to send requests, such as a client library.
pub(super) type Route = Arc<dyn Fn(Request) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync>;

pub(super) fn route<F>(send: impl Fn(Request) -> F + Send + Sync + 'static) -> Route
where
    F: Future<Output = Outcome> + Send + 'static,
{
    Arc::new(move |request| Box::pin(send(request)))
}

pub(super) struct Sample {
    pub(super) kind: Kind,
    /// The index of the route.
    pub(super) route: usize,
    /// When the request was due, since the fault began.
    pub(super) due: Duration,
    /// The time from when the request was due until it succeeded or failed.
    pub(super) latency: Duration,
    pub(super) outcome: Outcome,
}

/// Writes the keys that gets and ranges read.
pub(super) async fn fill(route: &Route) {
    for item in 0..ITEMS {
        let puts: JoinSet<_> = (0..KEYS).map(|number| route(Request::new(Kind::Put, item, number))).collect();
        puts.join_all().await.into_iter().for_each(Result::unwrap);
    }
}

fn rate() -> u32 {
    let parse = |text: String| text.parse::<NonZeroU32>().expect("MKS_MEASURE_RATE is a positive integer").get();
    std::env::var("MKS_MEASURE_RATE").map_or(RATE, parse)
}

/// Sends each kind on each route until the end of `fault`. Returns the samples of the requests that were due in it.
pub(super) async fn run(routes: Vec<Route>, kinds: &[Kind], fault: Range<Instant>) -> Vec<Sample> {
    let series: Vec<_> = kinds.iter().flat_map(|&kind| (0..routes.len()).map(move |route| (kind, route))).collect();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate() / series.len() as u32);
    let mut requests = JoinSet::new();
    for (number, &(kind, route)) in series.iter().cycle().enumerate() {
        let due = ticks.tick().await.into_std();
        if due >= fault.end {
            break;
        }
        let answer = routes[route](Request::new(kind, number / series.len(), number));
        let answer = tokio::time::timeout_at((fault.end + DRAIN_TIME).into(), answer);
        requests.spawn(async move {
            let outcome = answer.await.unwrap_or_else(|_| Err("no answer".into()));
            Some(Sample { kind, route, due: due.checked_duration_since(fault.start)?, latency: due.elapsed(), outcome })
        });
    }
    requests.join_all().await.into_iter().flatten().collect()
}
