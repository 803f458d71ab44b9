//! The results of a run, as human-readable text and as JSON.

pub(super) mod measurement;

use crate::args::{BenchArgs, ClientKind, CoreWorkload, Distribution, OtherStore};
use crate::cpu::{Process, ServerCpu};
use crate::engine::EngineCost;
use crate::engine_counters::EngineWork;
use crate::load::op::OpKind;
use crate::shell::NewTable;
use hdrhistogram::Histogram;
use measurement::{Measurement, Window};
use mks_os::processes::resident_bytes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// If other processes keep more cores busy than this, the report marks the results as noisy.
const FOREIGN_CORES_MAX: f64 = 0.2;
const LATENCY_HEADINGS: [&str; 8] = ["", "count", "mean ms", "p50", "p90", "p99", "p99.9", "max"];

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
    #[serde(skip_serializing_if = "Option::is_none")]
    workload: Option<CoreWorkload>,
    distribution: &'static str,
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
    /// The mean rate of mks, divided by the mean rate of this store. Null if this store has completed nothing.
    ratio: Option<f64>,
    /// The mean rate of mks, divided by the rate of this store's best window.
    ratio_to_best: Option<f64>,
    #[serde(flatten)]
    pub(super) report: Report,
}

/// The result of `mks bench`, over all windows.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    pub(super) settings: Settings,
    pub(super) seconds: f64,
    /// The operations that succeeded during the measurement. The latencies also include responses that arrived later.
    pub operations: u64,
    pub(super) ops_per_s: f64,
    best_ops_per_s: f64,
    windows: Vec<Window>,
    pub(super) put: Latency,
    pub(super) get: Latency,
    #[serde(skip_serializing_if = "Option::is_none")]
    insert: Option<Latency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scan: Option<Latency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read_modify_write: Option<Latency>,
    pub(super) all: Latency,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_per_scan: Option<f64>,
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
    /// The CPU time per operation that the servers spent after their windows. It is not in `server_cpu_us_per_op`.
    background_cpu_us_per_op: Option<f64>,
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
    pub(super) fn new(args: &BenchArgs, servers: &[Process], total: &Measurement, windows: Vec<Window>) -> Self {
        let Measurement { recorder, operations, spent, engines, probe } = total;
        let per_op = |us| total.per_op(us);
        let latency = |kind| recorder.latencies.get(&kind).map(Latency::from);
        let background: Option<u64> = windows.iter().map(|window| Some(window.background?.cpu_us)).sum();
        let servers = servers.iter().zip(&spent.servers).map(|(process, cpu)| ServerCpu {
            pid: process.pid,
            address: process.address.clone(),
            cpu_us_per_op: cpu.map(per_op),
            resident_bytes: resident_bytes(process.pid),
        });
        Self {
            settings: Settings::new(args),
            seconds: spent.elapsed.as_secs_f64(),
            operations: *operations,
            ops_per_s: total.ops_per_s(),
            best_ops_per_s: windows.iter().map(|window| window.ops_per_s).fold(0.0, f64::max),
            windows,
            put: latency(OpKind::Put).unwrap_or_default(),
            get: latency(OpKind::Get).unwrap_or_default(),
            insert: latency(OpKind::Insert),
            scan: latency(OpKind::Scan),
            read_modify_write: latency(OpKind::ReadModifyWrite),
            all: Latency::from(&recorder.all()),
            records_per_scan: latency(OpKind::Scan).map(|scans| recorder.scanned as f64 / scans.count as f64),
            absent: recorder.absent,
            conflicts: recorder.conflicts,
            linearizable: false,
            errors: recorder.errors.clone(),
            server_cpu_us_per_op: spent.all_servers().map(per_op),
            background_cpu_us_per_op: background.map(per_op),
            client_cpu_us_per_op: per_op(spent.client),
            foreign_cores: spent.foreign_cores(),
            servers: servers.collect(),
            engine: engines.name.clone(),
            engine_work: engines.work.clone(),
            limits: None,
            probe: probe.as_ref().map(Latency::from),
            against: Vec::new(),
        }
    }

    /// Adds the report of another store.
    pub(super) fn compare(&mut self, store: OtherStore, version: String, args: &BenchArgs, report: Self) {
        let over = |rate: f64| (rate > 0.0).then(|| self.ops_per_s / rate);
        let ratio = over(report.ops_per_s);
        let ratio_to_best = over(report.best_ops_per_s);
        let guarantee = store.guarantee(args);
        self.against.push(Comparison { store: store.name(), version, guarantee, ratio, ratio_to_best, report });
    }

    /// This report and those of the other stores, with their names.
    fn stores(&self) -> impl Iterator<Item = (&'static str, &Self)> {
        [("mks", self)].into_iter().chain(self.against.iter().map(|other| (other.store, &other.report)))
    }

    /// The kinds of operations that have succeeded, with their names.
    fn kinds(&self) -> impl Iterator<Item = (&'static str, &Latency)> {
        let kinds = [
            ("put", Some(&self.put)),
            ("get", Some(&self.get)),
            ("insert", self.insert.as_ref()),
            ("scan", self.scan.as_ref()),
            ("read-modify-write", self.read_modify_write.as_ref()),
        ];
        kinds.into_iter().filter_map(|(name, latency)| Some((name, latency.filter(|latency| latency.count > 0)?)))
    }

    /// The report as tables and lines.
    #[must_use]
    pub fn text(&self, table: NewTable) -> String {
        let mut rows = table(&LATENCY_HEADINGS);
        for (name, latency) in self.kinds().chain([("all", &self.all)]) {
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
        if let Some(workload) = self.settings.workload {
            let _ = writeln!(text, "YCSB workload {workload:?}, after a load of {} records", self.settings.keys);
        }
        if let Some(records) = self.records_per_scan {
            let _ = writeln!(text, "a scan returned {records:.1} records on average");
        }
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
        if self.windows.len() > 1 {
            self.windows_text(table, &mut text);
        }
        if !self.against.is_empty() {
            self.against_text(table, &mut text);
        }
        text
    }

    fn windows_text(&self, table: NewTable, text: &mut String) {
        let mut rows = table(&["window", "ops/s", "us CPU", "p50 ms", "p99", "errors", "other cores", "busy after, s"]);
        for (store, report) in self.stores() {
            for (number, window) in (1..).zip(&report.windows) {
                let is_best = window.operations > 0 && window.ops_per_s == report.best_ops_per_s;
                rows.add_row([
                    format!("{store} {number}{}", if is_best { " (best)" } else { "" }),
                    format!("{:.0}", window.ops_per_s),
                    tenths(if window.operations > 0 { window.server_cpu_us_per_op } else { None }),
                    ms(window.p50_us),
                    ms(window.p99_us),
                    window.errors.to_string(),
                    format!("{:.2}", window.foreign_cores),
                    window.background.map_or_else(String::new, |background| format!("{:.1}", background.seconds)),
                ]);
            }
        }
        let _ = writeln!(text, "{rows}");
    }

    fn against_text(&self, table: NewTable, text: &mut String) {
        if self.kinds().count() > 1 {
            let mut rows = table(&LATENCY_HEADINGS);
            for (store, report) in self.stores() {
                rows.add_rows(report.kinds().map(|(kind, latency)| latency_row(&format!("{store} {kind}"), latency)));
            }
            let _ = writeln!(text, "{rows}");
        }
        let mut rows =
            table(&["store", "ops/s", "us CPU per operation", "and after", "p50 ms", "p99", "max", "MiB per process"]);
        rows.add_row(self.store_row("mks".to_owned()));
        for Comparison { store, version, report, .. } in &self.against {
            rows.add_row(report.store_row(format!("{store} {version}")));
        }
        let _ = writeln!(text, "{rows}");
        for Comparison { store, guarantee, ratio, ratio_to_best, report, .. } in &self.against {
            let _ = writeln!(text, "{store}: {guarantee}");
            if let Some(ratio) = ratio {
                let _ = writeln!(text, "  mks has {ratio:.2} x its rate");
            }
            if report.windows.len() > 1
                && let Some(ratio) = ratio_to_best
            {
                let _ = writeln!(text, "  and {ratio:.2} x that of its best window, {:.0}", report.best_ops_per_s);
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
        for (store, report) in self.stores() {
            let busy = report.windows.iter().filter(|window| window.background.is_some_and(|work| !work.finished));
            if let count @ 1.. = busy.count() {
                let _ = writeln!(text, "NOISY: {store} did not become idle after {count} of its windows");
            }
        }
    }

    fn store_row(&self, store: String) -> [String; 8] {
        let cpu = |us: Option<f64>| tenths(if self.operations > 0 { us } else { None });
        let resident = self.servers.iter().filter_map(|server| server.resident_bytes).max();
        [
            store,
            format!("{:.0}", self.ops_per_s),
            cpu(self.server_cpu_us_per_op),
            cpu(self.background_cpu_us_per_op),
            ms(self.all.p50_us),
            ms(self.all.p99_us),
            ms(self.all.max_us),
            resident.map_or_else(|| "unknown".to_owned(), |bytes| (bytes >> 20).to_string()),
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

fn tenths(number: Option<f64>) -> String {
    number.map_or_else(|| "unknown".to_owned(), |number| format!("{number:.1}"))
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
            reads: args.workload.map_or(args.reads, |workload| workload.mix().reads),
            conditional: args.conditional,
            workload: args.workload,
            distribution: match (args.workload, args.distribution) {
                (None, Distribution::Uniform) => "uniform",
                (None, Distribution::Zipfian) => "zipfian",
                (Some(CoreWorkload::D), _) => "latest",
                (Some(_), _) => "scrambled-zipfian",
            },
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
pub(super) mod tests;
