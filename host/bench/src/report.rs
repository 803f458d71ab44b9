//! The results of a run, as human-readable text and as JSON.

use crate::args::{BenchArgs, ClientKind, Distribution};
use crate::cpu::{CpuUsage, Process, ServerCpu, resident_bytes};
use crate::engine::EngineCost;
use crate::engine_counters::{EngineCounters, EngineWork};
use crate::load::LatencyRecorder;
use crate::shell::{Error, NewTable};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

/// If other processes keep more cores busy than this, the report marks the results as noisy.
const FOREIGN_CORES_MAX: f64 = 0.2;

/// Latencies in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Latency {
    pub(super) count: u64,
    pub(super) mean_us: f64,
    pub(super) p50_us: u64,
    pub(super) p90_us: u64,
    pub(super) p99_us: u64,
    pub(super) p999_us: u64,
    pub(super) max_us: u64,
}

impl From<&Histogram<u64>> for Latency {
    fn from(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| histogram.value_at_quantile(quantile);
        Self {
            count: histogram.len(),
            mean_us: histogram.mean(),
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: histogram.max(),
        }
    }
}

/// The settings of the run, so that a stored report is self-explanatory.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Settings {
    client: ClientKind,
    concurrency: u32,
    value_size: u32,
    keys: u64,
    reads: f64,
    conditional: bool,
    distribution: Distribution,
    durability: &'static str,
    rate: Option<f64>,
    seed: u64,
}

/// The network baseline and the raw engine cost, measured in the same run as the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Limits {
    /// The throughput of the network baseline.
    pub(super) floor_ops_per_s: f64,
    /// The CPU time per operation of the three baseline nodes, in microseconds.
    pub(super) floor_cpu_us_per_op: f64,
    /// The latencies of the network baseline.
    pub(super) floor: Latency,
    /// The cores that other processes kept busy while the baseline was measured.
    pub(super) floor_foreign_cores: f64,
    /// The cost of the raw engine.
    pub(super) engine: EngineCost,
    /// The baseline's CPU time plus 3 engine writes per put and 2 engine reads per get, in microseconds.
    pub(super) limit_cpu_us_per_op: f64,
    /// The nodes' measured CPU time divided by the limit. Null if the nodes' CPU time is unknown.
    pub(super) measured_over_limit: Option<f64>,
    /// The measured p99 latency divided by that of the baseline.
    pub(super) p99_over_floor: f64,
}

/// Another store under the same load.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Comparison {
    pub(super) store: &'static str,
    pub(super) version: String,
    /// The durability and consistency that the store guarantees.
    pub(super) guarantee: &'static str,
    #[serde(flatten)]
    pub(super) report: Report,
}

/// The result of `mks bench`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    pub(super) settings: Settings,
    pub(super) seconds: f64,
    /// The operations that succeeded during the measurement. The latencies also include responses that arrived later.
    pub operations: u64,
    pub(super) ops_per_s: f64,
    pub(super) put: Latency,
    pub(super) get: Latency,
    pub(super) all: Latency,
    /// The number of gets that found no value.
    pub(super) absent: u64,
    /// The number of conditional puts whose key had changed. They don't count as operations.
    pub(super) conflicts: u64,
    /// Whether the load went to a linearizable keyspace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) linearizable: bool,
    /// Failed operations, by reason.
    pub errors: BTreeMap<String, u64>,
    /// The CPU time per operation of all nodes together. Null if it can't be read.
    pub(super) server_cpu_us_per_op: Option<f64>,
    pub(super) client_cpu_us_per_op: f64,
    pub(super) foreign_cores: f64,
    pub(super) servers: Vec<ServerCpu>,
    /// The storage engine that the nodes report, if all report the same.
    pub(super) engine: Option<String>,
    pub(super) engine_work: Option<EngineWork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) limits: Option<Limits>,
    /// The fdatasync calls of `--probe`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) probe: Option<Latency>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) against: Vec<Comparison>,
}

impl Report {
    pub(super) fn new(
        args: &BenchArgs,
        recorder: &LatencyRecorder,
        operations: u64,
        elapsed: Duration,
        servers: &[Process],
        spent: &CpuUsage,
        engines: EngineCounters,
    ) -> Result<Self, Error> {
        let mut all = recorder.puts.clone();
        all.add(&recorder.gets).map_err(anyhow::Error::from)?;
        let seconds = elapsed.as_secs_f64();
        let per_op = |us: u64| us as f64 / operations.max(1) as f64;
        let servers = servers.iter().zip(&spent.servers).map(|(process, cpu)| ServerCpu {
            pid: process.pid,
            address: process.address.clone(),
            cpu_us_per_op: cpu.map(per_op),
            resident_bytes: resident_bytes(process.pid),
        });
        Ok(Self {
            settings: Settings::new(args),
            seconds,
            operations,
            ops_per_s: operations as f64 / seconds,
            put: Latency::from(&recorder.puts),
            get: Latency::from(&recorder.gets),
            all: Latency::from(&all),
            absent: recorder.absent,
            conflicts: recorder.conflicts,
            linearizable: false,
            errors: recorder.errors.clone(),
            server_cpu_us_per_op: spent.all_servers().map(per_op),
            client_cpu_us_per_op: per_op(spent.client),
            foreign_cores: spent.foreign_cores,
            servers: servers.collect(),
            engine: engines.name,
            engine_work: engines.work,
            limits: None,
            probe: None,
            against: Vec::new(),
        })
    }

    /// The report as tables and lines.
    #[must_use]
    pub fn text(&self, table: NewTable) -> String {
        let mut rows = table(&["", "count", "mean ms", "p50", "p90", "p99", "p99.9", "max"]);
        for (name, latency) in [("put", &self.put), ("get", &self.get), ("all", &self.all)] {
            if latency.count > 0 {
                rows.add_row(latency_row(name, latency));
            }
        }
        if let Some(probe) = &self.probe {
            rows.add_row(latency_row("fdatasync", probe));
        }
        let mut text = format!("{rows}\n");
        // Writing to a String can't fail.
        let _ =
            writeln!(text, "{:.0} operations per second, {} in {:.1} s", self.ops_per_s, self.operations, self.seconds);
        if self.linearizable {
            let _ = writeln!(text, "the keyspace is linearizable");
        }
        if self.settings.conditional {
            let _ = writeln!(text, "puts are conditional; {} more found their key changed", self.conflicts);
        }
        if self.absent > 0 {
            let _ = writeln!(text, "{} gets found no value (--fill puts every key first)", self.absent);
        }
        for (reason, count) in &self.errors {
            let _ = writeln!(text, "ERRORS: {count} x {reason}");
        }
        self.cpu_text(&mut text);
        if let Some(work) = &self.engine_work {
            let per_fsync =
                work.writes_per_fsync.map_or_else(String::new, |ratio| format!(" ({ratio:.1} writes each)"));
            let stall = work.stall_us as f64 / 1e3;
            let _ = writeln!(
                text,
                "engines: {} batches, {} fsyncs{per_fsync}, writes stalled for {stall:.1} ms",
                work.batches, work.fsyncs
            );
        }
        if let Some(limits) = &self.limits {
            limits_text(limits, table, &mut text);
        }
        if !self.against.is_empty() {
            self.against_text(table, &mut text);
        }
        text
    }

    fn against_text(&self, table: NewTable, text: &mut String) {
        let mut rows = table(&["store", "ops/s", "us CPU per operation", "p50 ms", "p99", "max", "MiB per process"]);
        rows.add_row(self.store_row("mks".to_owned()));
        for Comparison { store, version, report, .. } in &self.against {
            rows.add_row(report.store_row(format!("{store} {version}")));
        }
        let _ = writeln!(text, "{rows}");
        for Comparison { store, guarantee, report, .. } in &self.against {
            let _ = writeln!(text, "{store}: {guarantee}");
            if report.operations > 0 {
                let _ = writeln!(text, "  mks has {:.2} x its rate", self.ops_per_s / report.ops_per_s);
            }
            if report.settings.conditional {
                let _ = writeln!(text, "  {} more puts found their key changed", report.conflicts);
            }
            if report.absent > 0 {
                let _ = writeln!(text, "  {} gets found no value (--fill puts every key first)", report.absent);
            }
            for (reason, count) in &report.errors {
                let _ = writeln!(text, "  ERRORS: {count} x {reason}");
            }
            if report.foreign_cores > FOREIGN_CORES_MAX {
                let _ = writeln!(text, "  NOISY: {:.1} cores were busy with other work", report.foreign_cores);
            }
        }
    }

    fn store_row(&self, store: String) -> [String; 7] {
        let known = |text: Option<String>| text.unwrap_or_else(|| "unknown".to_owned());
        let cpu = self.server_cpu_us_per_op.filter(|_| self.operations > 0);
        let resident = self.servers.iter().filter_map(|server| server.resident_bytes).max();
        [
            store,
            format!("{:.0}", self.ops_per_s),
            known(cpu.map(|us| format!("{us:.1}"))),
            ms(self.all.p50_us),
            ms(self.all.p99_us),
            ms(self.all.max_us),
            known(resident.map(|bytes| (bytes >> 20).to_string())),
        ]
    }

    fn cpu_text(&self, text: &mut String) {
        // Writing to a String can't fail, here and below.
        if self.operations == 0 {
            let _ = writeln!(text, "no operation succeeded, so there is no CPU per operation");
            return;
        }
        let client = self.client_cpu_us_per_op;
        let nodes = self.servers.len();
        let servers = match self.server_cpu_us_per_op {
            Some(servers) => format!("{servers:.1} us on all {nodes} nodes"),
            None if self.servers.is_empty() => "unknown on the nodes (name them with --pids)".to_owned(),
            None => "unknown on the nodes, as one of them has ended".to_owned(),
        };
        let _ = writeln!(text, "CPU per operation: {servers}, {client:.1} us in the client");
        for server in &self.servers {
            let cpu = server.cpu_us_per_op.map_or("unknown".to_owned(), |us| format!("{us:.1} us"));
            let memory = server
                .resident_bytes
                .map_or_else(|| "ended early".to_owned(), |bytes| format!("{} MiB resident", bytes >> 20));
            let _ = writeln!(text, "  process {} {}: {cpu}, {memory}", server.pid, server.address);
        }
        if self.foreign_cores > FOREIGN_CORES_MAX {
            let _ = writeln!(text, "NOISY: {:.1} cores were busy with other work", self.foreign_cores);
        }
    }
}

fn ms(us: u64) -> String {
    format!("{:.2}", us as f64 / 1e3)
}

fn latency_row(name: &str, latency: &Latency) -> [String; 8] {
    [
        name.to_owned(),
        latency.count.to_string(),
        format!("{:.2}", latency.mean_us / 1e3),
        ms(latency.p50_us),
        ms(latency.p90_us),
        ms(latency.p99_us),
        ms(latency.p999_us),
        ms(latency.max_us),
    ]
}

fn limits_text(limits: &Limits, table: NewTable, text: &mut String) {
    let Limits { engine, floor, .. } = limits;
    let mut rows = table(&["limit", "us CPU per operation", "ops/s", "p50 ms", "p99 ms"]);
    rows.add_row([
        "network alone".to_owned(),
        format!("{:.1}", limits.floor_cpu_us_per_op),
        format!("{:.0}", limits.floor_ops_per_s),
        ms(floor.p50_us),
        ms(floor.p99_us),
    ]);
    rows.add_row([format!("{}: one write", engine.engine), format!("{:.1}", engine.put_us)]);
    rows.add_row([format!("{}: one read", engine.engine), format!("{:.1}", engine.get_us)]);
    rows.add_row(["network + engine".to_owned(), format!("{:.1}", limits.limit_cpu_us_per_op)]);
    let _ = writeln!(text, "{rows}");
    if let Some(ratio) = limits.measured_over_limit {
        let _ = writeln!(
            text,
            "the nodes spend {ratio:.2} x the limit; p99 is {:.2} x that of the network alone",
            limits.p99_over_floor
        );
    }
    if limits.floor_foreign_cores > FOREIGN_CORES_MAX {
        let _ = writeln!(
            text,
            "NOISY: {:.1} cores were busy with other work while the network was measured",
            limits.floor_foreign_cores
        );
    }
}

impl Settings {
    fn new(args: &BenchArgs) -> Self {
        use mks_client::Durability;
        Self {
            client: args.client,
            concurrency: args.concurrency,
            value_size: args.value_size,
            keys: args.keys,
            reads: args.reads,
            conditional: args.conditional,
            distribution: args.distribution,
            durability: match args.durability {
                None => "keyspace",
                Some(Durability::Os) => "os",
                Some(Durability::Sync) => "sync",
            },
            rate: args.rate,
            seed: args.seed,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::load::Outcome;
    use crate::load::workload::OpKind;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    pub(crate) fn sample() -> Report {
        let mut recorder = LatencyRecorder::new();
        for ms in 1..=100 {
            recorder.add(OpKind::Put, Duration::from_millis(ms), Outcome::Done);
        }
        recorder.add(OpKind::Get, Duration::from_millis(500), Outcome::Absent);
        recorder.add(OpKind::Get, Duration::ZERO, Outcome::Failed("BUSY".to_owned()));
        report(&recorder, 101, std::process::id(), Some(2_020))
    }

    /// A report of a two-second run with one node, which used `cpu_us` of CPU time.
    fn report(recorder: &LatencyRecorder, operations: u64, pid: u32, cpu_us: Option<u64>) -> Report {
        let spent = CpuUsage { servers: vec![cpu_us], client: 101, foreign_cores: 0.5 };
        let servers = [Process { pid, address: "a:1".to_owned() }];
        let args = Line::parse_from(["bench"]).args;
        Report::new(&args, recorder, operations, Duration::from_secs(2), &servers, &spent, EngineCounters::default())
            .unwrap()
    }

    fn table(header: &[&str]) -> comfy_table::Table {
        let mut table = comfy_table::Table::new();
        table.set_header(header.iter().copied());
        table
    }

    #[test]
    fn a_node_that_has_exited_has_no_stats() {
        // No process has this id, because Linux process ids end at 2^22.
        let text = report(&LatencyRecorder::new(), 7, u32::MAX, None).text(table);
        assert!(text.contains("process 4294967295 a:1: unknown, ended early"), "{text}");
        assert!(text.contains("unknown on the nodes, as one of them has ended"), "{text}");
        assert!(!text.contains("NaN"), "{text}");
    }

    #[test]
    fn a_run_without_operations_reports_no_cost_per_operation() {
        let report = report(&LatencyRecorder::new(), 0, std::process::id(), Some(2_020));
        let text = report.text(table);
        assert!(text.contains("no operation succeeded"), "{text}");
        assert!(!text.contains("NaN") && !text.contains("CPU per operation:"), "{text}");
        assert!(serde_json::to_value(report).unwrap()["all"]["mean_us"].is_number());
    }

    #[test]
    fn percentiles_are_right_to_three_digits() {
        let report = sample();
        let near = |seen: u64, expected: u64| seen.abs_diff(expected) * 1_000 <= expected;
        assert!(near(report.put.p50_us, 50_000), "{}", report.put.p50_us);
        assert!(near(report.put.p90_us, 90_000), "{}", report.put.p90_us);
        assert!(near(report.put.p99_us, 99_000), "{}", report.put.p99_us);
        assert!(near(report.put.max_us, 100_000), "{}", report.put.max_us);
        assert!(near(report.all.max_us, 500_000), "{}", report.all.max_us);
        assert_eq!((report.put.count, report.get.count, report.all.count), (100, 1, 101));
    }

    #[test]
    fn the_json_has_the_fields_that_scripts_use() {
        let json = serde_json::to_value(sample()).unwrap();
        assert_eq!(json["operations"], 101);
        assert_eq!(json["ops_per_s"], 50.5);
        assert_eq!(json["server_cpu_us_per_op"], 20.0);
        assert_eq!(json["client_cpu_us_per_op"], 1.0);
        assert_eq!(json["errors"]["BUSY"], 1);
        assert_eq!(json["settings"]["client"], "session");
        assert_eq!(json["settings"]["distribution"], "uniform");
        for field in ["count", "mean_us", "p50_us", "p90_us", "p99_us", "p999_us", "max_us"] {
            assert!(json["put"][field].is_number(), "{field}");
        }
        assert!(json.get("limits").is_none());
    }

    #[test]
    fn the_text_reports_errors_and_a_noisy_machine() {
        let text = sample().text(table);
        assert!(text.contains("ERRORS: 1 x BUSY"), "{text}");
        assert!(text.contains("1 gets found no value"), "{text}");
        assert!(text.contains("NOISY: 0.5 cores"), "{text}");
        assert!(text.contains("20.0 us on all 1 nodes"), "{text}");
    }
}
