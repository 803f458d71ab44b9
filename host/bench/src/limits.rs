//! `--limits`: measures a lower bound on the cost of a quorum operation: its messages plus its unavoidable engine
//! operations.

use crate::args::BenchArgs;
use crate::baseline::Baseline;
use crate::engine::{self, EngineCost};
use crate::load::revisions::Revisions;
use crate::report::{Limits, Report};
use crate::shell::{Error, Shell};
use crate::window::Series;
use crate::workers::Target;
use mks_client::Client;
use std::time::Duration;

/// Engine operations of a put: every one of three owners writes.
const WRITES_PER_PUT: f64 = 3.0;
/// Engine operations of a get: two owners read.
const READS_PER_GET: f64 = 2.0;
/// Caps the baseline's run. The baseline has no state and does not drift, so a longer run adds nothing.
const BASELINE_DURATION_MAX: Duration = Duration::from_secs(10);

/// Measures the network baseline with the client, mix and concurrency of `args`, and then the engine that the nodes
/// use.
pub(super) async fn measure(report: &Report, args: &BenchArgs, shell: Shell) -> Result<Limits, Error> {
    let baseline_args = BenchArgs {
        duration: args.duration.min(BASELINE_DURATION_MAX),
        rate: None,
        probe: false,
        against: Vec::new(),
        ..args.clone()
    };
    let nodes = Baseline::start(args.value_size)?;
    let baseline = Series::new(baseline_args, nodes.processes.clone(), Revisions::default())
        .measure(Target::Nodes(&Client::new(&nodes.addresses)?), (shell.progress)("network alone", None))
        .await?;
    drop(nodes);
    let name = report.engine.as_deref().unwrap_or_else(|| {
        (shell.remark)("note: the nodes do not report their storage engine; measuring fjall");
        "fjall"
    });
    let name = name.to_owned();
    let args = args.clone();
    // This thread must stay free to receive signals.
    let measure = move || engine::measure(&name, &args, &(shell.progress)("engine", None), shell.open_engine);
    let engine = tokio::task::spawn_blocking(measure).await.map_err(anyhow::Error::from)??;
    combine(report, &baseline, engine)
}

fn combine(report: &Report, baseline: &Report, engine: EngineCost) -> Result<Limits, Error> {
    let baseline_cpu = baseline
        .server_cpu_us_per_op
        .ok_or_else(|| anyhow::anyhow!("can't read the CPU time of the processes that measure the network"))?;
    let puts = report.put.count as f64 / (report.put.count + report.get.count).max(1) as f64;
    let engine_cpu = puts * WRITES_PER_PUT * engine.put_us + (1.0 - puts) * READS_PER_GET * engine.get_us;
    let limit = baseline_cpu + engine_cpu;
    Ok(Limits {
        floor_ops_per_s: baseline.ops_per_s,
        floor_cpu_us_per_op: baseline_cpu,
        floor: baseline.all.clone(),
        floor_foreign_cores: baseline.foreign_cores,
        engine,
        limit_cpu_us_per_op: limit,
        measured_over_limit: report.server_cpu_us_per_op.map(|measured| measured / limit),
        p99_over_floor: report.all.p99_us as f64 / baseline.all.p99_us.max(1) as f64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::sample;

    #[test]
    fn the_limit_is_the_baseline_plus_the_engine_work_of_the_mix() {
        let (mut report, mut baseline) = (sample(), sample());
        report.server_cpu_us_per_op = Some(60.0);
        (report.put.count, report.get.count) = (300, 100);
        (report.all.p99_us, baseline.all.p99_us) = (3_000, 1_500);
        baseline.server_cpu_us_per_op = Some(10.0);
        let engine = EngineCost { engine: "fjall".into(), put_us: 8.0, get_us: 4.0 };
        let limits = combine(&report, &baseline, engine.clone()).unwrap();
        assert_eq!(limits.limit_cpu_us_per_op, 10.0 + 0.75 * 3.0 * 8.0 + 0.25 * 2.0 * 4.0);
        assert_eq!(limits.measured_over_limit, Some(2.0));
        assert_eq!(limits.p99_over_floor, 2.0);
        report.server_cpu_us_per_op = None;
        assert_eq!(combine(&report, &baseline, engine).unwrap().measured_over_limit, None);
    }
}
