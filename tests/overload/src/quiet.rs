//! The quiet client: 20 puts and gets a second in a keyspace of its own, beside the overload.

use crate::call;
use crate::kind::{self, Kind, Request};
use crate::meter::percentile;
use crate::options::LONG_DEADLINE;
use mks_proto::v1::GetRequest;
use serde::Serialize;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

pub(crate) const KEYSPACE: &str = "quiet";
pub(crate) const KEYS: u64 = 20;
const INTERVAL: Duration = Duration::from_millis(50);
/// The client begins this long before the load, so that it has a connection to each node by then.
pub(crate) const LEAD: Duration = Duration::from_millis(150);

#[derive(Debug, Default, Serialize)]
pub(crate) struct Quiet {
    pub(crate) requests: u64,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    /// Of the requests that were due under load, counted from then. A failed request counts with the time that it took.
    pub(crate) p99_ms: f64,
}

pub(crate) fn put(number: u64) -> Request {
    kind::put(kind::key(KEYSPACE, number % KEYS), kind::noise(number, 100), None)
}

pub(crate) fn get(number: u64) -> Request {
    Request::Get(GetRequest { key: Some(kind::key(KEYSPACE, number % KEYS)), options: None })
}

/// Sends requests to the nodes in turn from now until `end`, and waits for their answers.
pub(crate) fn run(nodes: &[SocketAddr], beside: Kind, load: Range<Instant>, end: Instant) -> std::io::Result<Quiet> {
    if beside == Kind::EtcdPuts {
        return Ok(Quiet::default());
    }
    call::runtime()?.block_on(async {
        let clients: Vec<_> = nodes.iter().map(call::client).collect();
        let schedule = std::iter::successors(Some(Instant::now()), |due| Some(*due + INTERVAL));
        let mut calls = tokio::task::JoinSet::new();
        for (number, due) in (0_u64..).zip(schedule.take_while(|due| *due < end)) {
            tokio::time::sleep_until(due.into()).await;
            let request = if number.is_multiple_of(2) { put(number / 2) } else { get(number / 2) };
            let call = call::call(clients[number as usize % clients.len()].clone(), request, due + LONG_DEADLINE);
            calls.spawn(async move { (due, call.await, due.elapsed()) });
        }
        let (mut quiet, mut latencies) = (Quiet::default(), Vec::new());
        for (due, outcome, latency) in calls.join_all().await {
            quiet.requests += 1;
            if load.contains(&due) {
                latencies.push(latency);
            }
            if let Err(failure) = outcome {
                quiet.failures += 1;
                quiet.first_failure.get_or_insert_with(|| format!("{failure:?}"));
            }
        }
        quiet.p99_ms = percentile(latencies, 99).as_secs_f64() * 1e3;
        Ok(quiet)
    })
}
