//! The order of the benchmark: for each kind the best rate, and then a run for each factor and deadline.

use crate::baseline::Baseline;
use crate::cluster::Cluster;
use crate::kind::Kind;
use crate::load::{Load, Measured, Pace};
use crate::options::{Deadline, Options};
use crate::quiet::{self, Quiet};
use crate::report::{HEADER, Health, Rates, Row};
use crate::{call, interrupt, setup};
use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

const RAMP_MIN: Duration = Duration::from_millis(500);
const RAMP_MAX: Duration = Duration::from_secs(1);
/// A window of writes must span several flushes and compactions. A shorter one has either none or little else.
const WRITE_WINDOW: Duration = Duration::from_secs(8);
const READ_WINDOW: Duration = Duration::from_secs(5);
/// The nodes must serve normally this long after the end of a load.
const RECOVERY: Duration = Duration::from_secs(2);
const MEMORY_INTERVAL: Duration = Duration::from_millis(10);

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
    let mut cluster = setup::cluster_for(kind, options)?;
    let baseline = Baseline::find(&cluster, kind)?;
    let mut best_per_s = baseline.best_per_s(&cluster, window_of(kind, options))?;
    let mut rows = Vec::new();
    for factor in &options.factors {
        for deadline in &options.deadlines {
            let mut row = overload(&mut cluster, kind, (*factor, best_per_s), *deadline, &baseline, options)?;
            interrupt::check()?;
            // A cluster that has not recovered would also fail the next run.
            if !row.health.has_recovered() {
                drop(cluster);
                cluster = setup::cluster_for(kind, options)?;
            }
            // The speed of a machine drifts, so a rate with a bound is compared with those before and after it.
            if row.has_rate_bound() {
                best_per_s = baseline.best_per_s(&cluster, window_of(kind, options))?;
                row.best_per_s[1] = best_per_s;
            }
            println!("{}", if options.json { row.json()? } else { row.text() });
            rows.push(row);
        }
    }
    Ok(rows)
}

fn window_of(kind: Kind, options: &Options) -> Duration {
    options.seconds.map_or(if kind.writes() { WRITE_WINDOW } else { READ_WINDOW }, Duration::from_secs_f64)
}

fn overload(
    cluster: &mut Cluster,
    kind: Kind,
    (factor, best_per_s): (f64, f64),
    deadline: Deadline,
    baseline: &Baseline,
    options: &Options,
) -> Result<Row> {
    let deadline = match deadline {
        Deadline::Short => baseline.short_deadline,
        Deadline::Fixed(deadline) => deadline,
    };
    cluster.await_idle()?;
    let (window, pace) = (window_of(kind, options), Pace::Open { per_second: factor * best_per_s });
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
        best_per_s: [best_per_s; 2],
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
        let quiet = scope.spawn(|| quiet::run(nodes, load.kind, start..end, end + RECOVERY));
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
