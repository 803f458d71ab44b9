//! Runs the phases of a benchmark: fill, warm-up, measurement and drain.

mod probe;
mod background;

use crate::args::BenchArgs;
use crate::cpu::{self, Process};
use crate::engine_counters::{self, EngineCounters};
use crate::load::revisions::Revisions;
use crate::load::workload::WorkloadPlan;
use crate::load::{Load, Phase};
use crate::report::Report;
use crate::report::measurement::{Measurement, Window};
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
                    return Err(incomplete(&load, target, args));
                }
                bar.set_position(load.completed());
            }
            Ok(())
        })
        .await?;
    bar.finish_and_clear();
    let failed: u64 = load.recorder().errors.values().sum();
    if args.workload.is_some() && load.completed() < args.keys {
        return Err(incomplete(&load, target, args).into());
    }
    if args.workload.is_none() && failed > 0 {
        (shell.remark)(&format!(
            "note: {failed} of {} keys could not be filled: {:?}",
            args.keys,
            load.recorder().errors
        ));
    }
    Ok(load.take_revisions())
}

fn incomplete(load: &Load, target: Target<'_>, args: &BenchArgs) -> anyhow::Error {
    let filled = load.completed();
    anyhow::anyhow!(
        "filling stopped at {filled} of {} keys, so {} was not measured. Its errors: {:?}",
        args.keys,
        target.name(),
        load.recorder().errors
    )
}

/// The windows of one store.
#[derive(Debug)]
pub(super) struct Series {
    args: BenchArgs,
    servers: Vec<Process>,
    load: Load,
    total: Option<Measurement>,
    windows: Vec<Window>,
}

impl Series {
    pub(super) fn new(args: BenchArgs, servers: Vec<Process>, revisions: Revisions) -> Self {
        let load = Load::new(&args, WorkloadPlan::Mixed, revisions);
        Self { args, servers, load, total: None, windows: Vec::new() }
    }

    /// Measures another window, and returns the report of all windows so far.
    pub(super) async fn measure(&mut self, target: Target<'_>, bar: ProgressBar) -> Result<Report, Error> {
        let Self { args, servers, load, total, windows } = self;
        let mut measured = measure(load, target, servers, args, &bar).await?;
        let background = if args.against.is_empty() {
            None
        } else {
            bar.set_message(format!("{}: waiting for its background work", bar.message()));
            background::wait(servers, args.duration, || args.is_interrupted()).await
        };
        bar.finish_and_clear();
        windows.push(measured.window(background));
        if let Some(earlier) = total.take() {
            measured.merge(earlier);
        }
        Ok(Report::new(args, servers, total.insert(measured), windows.clone()))
    }
}

/// Runs the warm-up, the measurement and the drain of one window.
async fn measure(
    load: &Load,
    target: Target<'_>,
    servers: &[Process],
    args: &BenchArgs,
    bar: &ProgressBar,
) -> Result<Measurement, Error> {
    load.resume();
    let local = LocalSet::new();
    local
        .run_until(async {
            let mut workers = spawn(load, target, args);
            show_progress(load, bar, args.warmup).await;
            let engines_before = engines(target).await;
            let probe = args.probe.then(|| FsyncProbe::start(args)).transpose()?;
            let before = cpu::CpuSample::take(servers);
            load.set_phase(Phase::Measure);
            let started = Instant::now();
            show_progress(load, bar, args.duration).await;
            let elapsed = started.elapsed();
            let after = cpu::CpuSample::take(servers);
            let operations = load.completed();
            let puts = load.recorder().writes();
            load.set_phase(Phase::Drain);
            let engines_after = engines(target).await;
            let drained = tokio::time::timeout(DRAIN, async { while workers.join_next().await.is_some() {} }).await;
            workers.abort_all();
            if drained.is_err() {
                load.recorder().unanswered(load.in_flight());
            }
            let spent = after.since(&before, elapsed);
            let engines = engines_after.since(&engines_before, puts * OWNERS);
            let probe = probe.map(FsyncProbe::stop).transpose()?;
            let recorder = std::mem::take(&mut *load.recorder());
            Ok(Measurement { recorder, operations, spent, engines, probe })
        })
        .await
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
