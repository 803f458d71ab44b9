//! The order of the benchmark: for each kind the best rate, and then a run for each factor and deadline.

use crate::cluster::Cluster;
use crate::kind::Kind;
use crate::load::{Load, Measured, Pace};
use crate::meter::percentile;
use crate::options::{Deadline, LONG_DEADLINE, Options};
use crate::quiet::{self, Quiet};
use crate::report::{HEADER, Health, Rates, Row};
use crate::{call, interrupt, setup};
use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

const SHORT_DEADLINE_MIN: Duration = Duration::from_millis(250);
/// The short deadline of a heavy kind is this multiple of its latency without load.
const SHORT_DEADLINE_LATENCIES: u32 = 4;
const RAMP_MIN: Duration = Duration::from_millis(500);
const RAMP_MAX: Duration = Duration::from_secs(1);
const BEST_RATE_WINDOW: Duration = Duration::from_millis(1_500);
/// A window of writes must span several flushes and compactions. A shorter one has either none or little else.
const WRITE_WINDOW: Duration = Duration::from_secs(8);
const WINDOW_MIN: Duration = Duration::from_secs(2);
/// The nodes must serve normally this long after the end of a load.
const RECOVERY: Duration = Duration::from_secs(2);
/// The nodes are idle if each uses less than [`IDLE_CPU_TIME`] in this time, on average.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_CPU_TIME: Duration = Duration::from_millis(15);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(20);
const MEMORY_INTERVAL: Duration = Duration::from_millis(10);

/// What a cluster can do for one kind without overload.
#[derive(Debug)]
struct Baseline {
    best_per_s: f64,
    short_deadline: Duration,
}

/// Runs the benchmark, and prints each row when its run has ended.
pub(crate) fn all(options: &Options) -> Result<Vec<Row>> {
    interrupt::listen()?;
    if !options.json {
        println!("{HEADER}");
    }
    let mut rows = Vec::new();
    let usual = Vec::from_iter(Kind::value_variants().iter().copied().filter(|kind| !kind.is_comparison()));
    for kind in if options.kinds.is_empty() { &usual } else { &options.kinds } {
        rows.extend(runs_of(*kind, options).with_context(|| kind.name())?);
    }
    Ok(rows)
}

fn runs_of(kind: Kind, options: &Options) -> Result<Vec<Row>> {
    let first = setup::cluster_for(kind, options)?;
    let baseline = baseline(&first, kind, options)?;
    let (mut reusable, mut rows) = (Some(first), Vec::new());
    for factor in &options.factors {
        for deadline in &options.deadlines {
            let mut cluster = reusable.take().map_or_else(|| setup::cluster_for(kind, options), Ok)?;
            let row = overload(&mut cluster, kind, *factor, *deadline, &baseline, options)?;
            interrupt::check()?;
            println!("{}", if options.json { row.json()? } else { row.text() });
            // A cluster that has not recovered would also fail the next run.
            if row.health.has_recovered() {
                reusable = Some(cluster);
            }
            rows.push(row);
        }
    }
    Ok(rows)
}

fn window_of(kind: Kind, options: &Options, of_reads: Duration) -> Duration {
    options.seconds.map_or(if kind.writes() { WRITE_WINDOW } else { of_reads }, Duration::from_secs_f64)
}

fn baseline(cluster: &Cluster, kind: Kind, options: &Options) -> Result<Baseline> {
    let latency = call::runtime()?.block_on(unloaded_latency(&cluster.addresses, kind))?;
    let window = window_of(kind, options, BEST_RATE_WINDOW);
    let (mut best_per_s, mut details) = (0.0_f64, Vec::new());
    for in_flight in kind.concurrencies() {
        let load = Load { kind, pace: Pace::Closed { in_flight }, deadline: LONG_DEADLINE, ramp: RAMP_MIN, window };
        await_idle(cluster)?;
        let cpu_before = cluster.cpu_time();
        let Measured { counts, latencies, .. } = load.run(&cluster.addresses)?;
        let soon = latencies.iter().filter(|one| **one <= short_deadline(latency)).count();
        let soon_percent = 100 * soon / latencies.len().max(1);
        interrupt::check()?;
        let cpu = 100.0 * cluster.cpu_time().saturating_sub(cpu_before).div_duration_f64(RAMP_MIN + window);
        let rate = counts.served as f64 / window.as_secs_f64();
        let failed = counts.busy + counts.timeouts + counts.other;
        details.push(format!("{rate:.0}/s with {in_flight} in flight ({cpu:.0} % CPU a node, {failed} failed, {soon_percent} % within the short deadline)"));
        best_per_s = best_per_s.max(rate);
    }
    eprintln!("# {}: {latency:.1?} without load; {}", kind.name(), details.join("; "));
    ensure!(best_per_s > 0.0, "the closed loop got no answer in its window; raise --seconds or --cpu-percent");
    Ok(Baseline { best_per_s, short_deadline: short_deadline(latency) })
}

/// Waits until the nodes have done what an earlier load has left them, such as compactions and hints.
fn await_idle(cluster: &Cluster) -> Result<()> {
    let begun = Instant::now();
    while begun.elapsed() < IDLE_WAIT_MAX {
        let before = cluster.cpu_time();
        thread::sleep(IDLE_INTERVAL);
        interrupt::check()?;
        if cluster.cpu_time().saturating_sub(before) < IDLE_CPU_TIME {
            break;
        }
    }
    Ok(())
}

/// The median latency of requests that are sent one at a time.
async fn unloaded_latency(nodes: &[SocketAddr], kind: Kind) -> Result<Duration> {
    let clients: Vec<_> = nodes.iter().map(call::client).collect();
    let mut latencies = Vec::new();
    for (number, client) in (0..7).zip(clients.iter().cycle()) {
        let latency = call::timed(client, kind.request(number, LONG_DEADLINE), LONG_DEADLINE).await;
        latencies.push(latency.map_err(|failure| anyhow!("a request fails without any load: {failure:?}"))?);
    }
    Ok(percentile(latencies, 50))
}

fn short_deadline(unloaded_latency: Duration) -> Duration {
    (unloaded_latency * SHORT_DEADLINE_LATENCIES).clamp(SHORT_DEADLINE_MIN, LONG_DEADLINE)
}

fn overload(
    cluster: &mut Cluster,
    kind: Kind,
    factor: f64,
    deadline: Deadline,
    baseline: &Baseline,
    options: &Options,
) -> Result<Row> {
    let deadline = match deadline {
        Deadline::Short => baseline.short_deadline,
        Deadline::Fixed(deadline) => deadline,
    };
    await_idle(cluster)?;
    let window = window_of(kind, options, deadline.clamp(WINDOW_MIN, LONG_DEADLINE));
    let pace = Pace::Open { per_second: factor * baseline.best_per_s };
    let load = Load { kind, pace, deadline, ramp: (2 * deadline).clamp(RAMP_MIN, RAMP_MAX), window };
    let (Measured { counts, generator_percent, .. }, quiet, health) = observe(cluster, load, baseline.short_deadline)?;
    let seconds = window.as_secs_f64();
    let rate = |count: u64| count as f64 / seconds;
    Ok(Row {
        kind,
        factor,
        deadline_ms: deadline.as_millis() as u64,
        seconds,
        cpu_percent: options.cpu_percent,
        best_per_s: baseline.best_per_s,
        rates: Rates {
            offered_per_s: rate(counts.offered),
            served_per_s: rate(counts.served),
            busy_per_s: rate(counts.busy),
            timeouts_per_s: rate(counts.timeouts),
            unsent_per_s: rate(counts.unsent),
            other_per_s: rate(counts.other),
        },
        first_other_error: counts.first_other,
        generator_percent,
        health,
        quiet,
    })
}

/// Runs the load and the quiet client on a thread each, so that neither delays the other, and watches the nodes.
fn observe(cluster: &mut Cluster, load: Load, short_deadline: Duration) -> Result<(Measured, Quiet, Health)> {
    let nodes = &cluster.addresses.clone();
    let downs_before = cluster.times_declared_down();
    let start = Instant::now() + quiet::LEAD;
    let end = start + load.ramp + load.window;
    thread::scope(|scope| {
        let quiet = scope.spawn(|| match load.kind {
            Kind::EtcdPuts => Ok(Quiet::default()),
            _ => quiet::run(nodes, start..end, end + RECOVERY),
        });
        let generator = scope.spawn(|| {
            thread::sleep(start.saturating_duration_since(Instant::now()));
            let measured = load.run(nodes)?;
            thread::sleep(RECOVERY);
            anyhow::Ok((measured, call::runtime()?.block_on(probe(nodes, load.kind, short_deadline))))
        });
        let mut peak_anonymous_mib = 0;
        while !generator.is_finished() || !quiet.is_finished() {
            peak_anonymous_mib = peak_anonymous_mib.max(cluster.check_memory());
            thread::sleep(MEMORY_INTERVAL);
        }
        let (measured, failure_after) = generator.join().map_err(|_| anyhow!("the generator has panicked"))??;
        let quiet = quiet.join().map_err(|_| anyhow!("the quiet client has panicked"))??;
        let declared_down = cluster.times_declared_down() > downs_before;
        Ok((measured, quiet, Health { peak_anonymous_mib, death: cluster.death(), declared_down, failure_after }))
    })
}

/// Sends each node a request of the kind, a put and a get. Describes the first one that fails or is too slow.
async fn probe(nodes: &[SocketAddr], kind: Kind, deadline: Duration) -> Option<String> {
    for (id, node) in (1..).zip(nodes) {
        let client = call::client(node);
        let of_kind = ("a request of the kind", kind.request(id, deadline));
        let others = (kind != Kind::EtcdPuts).then(|| [("a put", quiet::put(id)), ("a get", quiet::get(id))]);
        for (name, request) in std::iter::once(of_kind).chain(others.into_iter().flatten()) {
            if let Err(failure) = call::timed(&client, request, deadline).await {
                return Some(format!("{name} through node {id} got {failure:?}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_deadline_grows_only_for_heavy_kinds() {
        let of = |ms| short_deadline(Duration::from_millis(ms)).as_millis();
        assert_eq!([of(2), of(100), of(3_000)], [250, 400, 5_000]);
    }
}
