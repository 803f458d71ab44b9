//! One measured run: warm-up, window, drain.

use crate::args::BenchArgs;
use crate::cpu::{self, Process};
use crate::load::{Load, Phase};
use crate::report::{self, Report};
use crate::shell::Error;
use crate::workers::spawn;
use crate::workload::Plan;
use indicatif::ProgressBar;
use mks_client::Client;
use std::time::{Duration, Instant};
use tokio::task::LocalSet;

/// How long operations that were under way at the end may take to be answered.
const DRAIN: Duration = Duration::from_secs(10);
/// How often progress is looked at and shown.
pub(super) const GLANCE: Duration = Duration::from_millis(250);
/// Owners that write each put, in a keyspace with the usual n.
const OWNERS: u64 = 3;

/// One warm-up, one measured window, one drain.
pub(super) async fn measure(
    client: &Client,
    servers: &[Process],
    args: &BenchArgs,
    bar: ProgressBar,
) -> Result<Report, Error> {
    let load = Load::new(args, Plan::Mixed);
    let local = LocalSet::new();
    local
        .run_until(async {
            let mut workers = spawn(&load, client, args);
            watch(&load, &bar, args.warmup).await;
            let engines_before = report::engines(client).await;
            load.set_phase(Phase::Measure);
            let (started, before) = (Instant::now(), cpu::Sample::take(servers));
            watch(&load, &bar, args.duration).await;
            let (elapsed, after) = (started.elapsed(), cpu::Sample::take(servers));
            let (in_window, puts) = (load.completed(), load.recorder().puts.len());
            load.set_phase(Phase::Drain);
            let engines_after = report::engines(client).await;
            let drained = tokio::time::timeout(DRAIN, async { while workers.join_next().await.is_some() {} }).await;
            workers.abort_all();
            if drained.is_err() {
                load.recorder().unanswered(load.under_way());
            }
            let spent = after.since(&before, elapsed);
            let engines = engines_after.since(&engines_before, puts * OWNERS);
            Report::new(args, &load.recorder(), in_window, elapsed, servers, &spent, engines)
        })
        .await
        .inspect(|_| bar.finish_and_clear())
}

async fn watch(load: &Load, bar: &ProgressBar, duration: Duration) {
    let end = tokio::time::Instant::now() + duration;
    while tokio::time::Instant::now() < end {
        let step = tokio::time::Instant::now() + GLANCE;
        tokio::time::sleep_until(step.min(end)).await;
        bar.set_position(load.completed());
    }
}
