//! Runs the phases of a benchmark: fill, warm-up, measurement and drain.

mod probe;

use crate::args::BenchArgs;
use crate::cpu::{self, Process};
use crate::engine_counters::{self, EngineCounters};
use crate::load::revisions::Revisions;
use crate::load::workload::WorkloadPlan;
use crate::load::{Load, Phase};
use crate::report::{Latency, Report};
use crate::shell::{Error, Shell};
use crate::workers::{Target, spawn};
use indicatif::ProgressBar;
use probe::FsyncProbe;
use std::time::{Duration, Instant};
use tokio::task::LocalSet;

/// How long to wait for the operations that are still in flight when the measurement ends.
const DRAIN: Duration = Duration::from_secs(10);
/// The interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The number of owners that write each put, with the default `n`.
const OWNERS: u64 = 3;
/// A fill fails if it makes no progress for this long.
const STUCK: Duration = Duration::from_secs(30);

/// Puts every key once, if the arguments ask for that. For `--conditional`, returns the revisions of the keys.
pub(super) async fn fill(target: Target<'_>, args: &BenchArgs, shell: Shell) -> Result<Revisions, Error> {
    if !args.fills() {
        return Ok(Revisions::default());
    }
    let load = Load::new(args, WorkloadPlan::Fill, Revisions::default());
    load.set_phase(Phase::Measure);
    let bar = (shell.progress)("filling", Some(args.keys));
    let local = LocalSet::new();
    local
        .run_until(async {
            let mut workers = spawn(&load, target, args);
            let mut progressed = Instant::now();
            while !matches!(tokio::time::timeout(PROGRESS_INTERVAL, workers.join_next()).await, Ok(None)) {
                if load.completed() > bar.position() {
                    progressed = Instant::now();
                }
                if progressed.elapsed() > STUCK {
                    return Err(anyhow::anyhow!(
                        "filling stopped at {} keys: {:?}",
                        load.completed(),
                        load.recorder().errors
                    ));
                }
                bar.set_position(load.completed());
            }
            Ok(())
        })
        .await?;
    bar.finish_and_clear();
    let failed: u64 = load.recorder().errors.values().sum();
    if failed > 0 {
        (shell.remark)(&format!(
            "note: {failed} of {} keys could not be filled: {:?}",
            args.keys,
            load.recorder().errors
        ));
    }
    Ok(load.take_revisions())
}

/// Runs the warm-up, the measurement and the drain, and returns the report.
pub(super) async fn measure(
    target: Target<'_>,
    servers: &[Process],
    args: &BenchArgs,
    revisions: Revisions,
    bar: ProgressBar,
) -> Result<Report, Error> {
    let load = Load::new(args, WorkloadPlan::Mixed, revisions);
    let local = LocalSet::new();
    local
        .run_until(async {
            let mut workers = spawn(&load, target, args);
            show_progress(&load, &bar, args.warmup).await;
            let engines_before = engines(target).await;
            let probe = args.probe.then(|| FsyncProbe::start(args)).transpose()?;
            load.set_phase(Phase::Measure);
            let started = Instant::now();
            let before = cpu::CpuSample::take(servers);
            show_progress(&load, &bar, args.duration).await;
            let elapsed = started.elapsed();
            let after = cpu::CpuSample::take(servers);
            let in_window = load.completed();
            let puts = load.recorder().puts.len();
            load.set_phase(Phase::Drain);
            let engines_after = engines(target).await;
            let drained = tokio::time::timeout(DRAIN, async { while workers.join_next().await.is_some() {} }).await;
            workers.abort_all();
            if drained.is_err() {
                load.recorder().unanswered(load.in_flight());
            }
            let spent = after.since(&before, elapsed);
            let engines = engines_after.since(&engines_before, puts * OWNERS);
            let probe = probe.map(FsyncProbe::stop).transpose()?.as_ref().map(Latency::from);
            Ok(Report { probe, ..Report::new(args, &load.recorder(), in_window, elapsed, servers, &spent, engines)? })
        })
        .await
        .inspect(|_| bar.finish_and_clear())
}

async fn engines(target: Target<'_>) -> EngineCounters {
    match target {
        Target::Nodes(client) => engine_counters::fetch(client).await,
        Target::Other(..) => EngineCounters::default(),
    }
}

async fn show_progress(load: &Load, bar: &ProgressBar, duration: Duration) {
    let end = tokio::time::Instant::now() + duration;
    while tokio::time::Instant::now() < end && !load.is_over() {
        let step = tokio::time::Instant::now() + PROGRESS_INTERVAL;
        tokio::time::sleep_until(step.min(end)).await;
        bar.set_position(load.completed());
    }
}
