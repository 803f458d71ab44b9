//! Tests of the text and the JSON of a report.

use super::measurement::Background;
use super::*;
use crate::args::tests::args;
use crate::cpu::CpuUsage;
use crate::engine_counters::EngineCounters;
use crate::load::LatencyRecorder;
use crate::load::op::Outcome;
use std::time::Duration;

pub(crate) fn sample() -> Report {
    let mut recorder = LatencyRecorder::default();
    for ms in 1..=100 {
        recorder.add(OpKind::Put, Duration::from_millis(ms), Outcome::Done);
    }
    recorder.add(OpKind::Get, Duration::from_millis(500), Outcome::Absent);
    recorder.add(OpKind::Get, Duration::ZERO, Outcome::Failed("BUSY".to_owned()));
    report(recorder, 101, std::process::id(), Some(2_020))
}

/// A window of two seconds with one node, which used `cpu_us` of CPU time.
fn measurement(recorder: LatencyRecorder, operations: u64, cpu_us: Option<u64>) -> Measurement {
    let spent = CpuUsage { servers: vec![cpu_us], client: 101, foreign: 1_000_000, elapsed: Duration::from_secs(2) };
    Measurement { recorder, operations, spent, engines: EngineCounters::default(), probe: None }
}

fn report(recorder: LatencyRecorder, operations: u64, pid: u32, cpu_us: Option<u64>) -> Report {
    let servers = [Process { pid, address: "a:1".to_owned(), forks: false }];
    let total = measurement(recorder, operations, cpu_us);
    Report::new(&args("bench"), &servers, &total, vec![total.window(None)])
}

fn table(header: &[&str]) -> comfy_table::Table {
    let mut table = comfy_table::Table::new();
    table.set_header(header.iter().copied());
    table
}

#[test]
fn a_node_that_has_exited_has_no_stats() {
    // No process has this id, because Linux process ids end at 2^22.
    let text = report(LatencyRecorder::default(), 7, u32::MAX, None).text(table);
    assert!(text.contains("process 4294967295 a:1: unknown, ended early"), "{text}");
    assert!(text.contains("unknown on the nodes, as one of them has ended"), "{text}");
    assert!(!text.contains("NaN"), "{text}");
}

#[test]
fn a_run_without_operations_reports_no_cost_per_operation() {
    let report = report(LatencyRecorder::default(), 0, std::process::id(), Some(2_020));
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

#[test]
fn a_comparison_has_the_mean_of_the_windows_and_the_best_one() {
    let window = |operations: u64| {
        let mut recorder = LatencyRecorder::default();
        recorder.add(OpKind::Put, Duration::from_micros(operations), Outcome::Done);
        recorder.fail("BUSY");
        measurement(recorder, operations, Some(1_010))
    };
    let background = |finished| Some(Background { seconds: 1.0, cpu_us: 101, finished });
    let (mut total, second) = (window(2), window(200));
    let windows = vec![total.window(background(true)), second.window(background(false))];
    total.merge(second);
    let (mut report, args) = (sample(), args("bench"));
    report.compare(OtherStore::Redis, "8".to_owned(), &args, Report::new(&args, &[], &total, windows));

    let json = serde_json::to_value(&report).unwrap();
    for (path, expected) in [
        ("ops_per_s", 50.5),
        ("best_ops_per_s", 100.0),
        ("windows/0/ops_per_s", 1.0),
        ("ratio", 1.0),
        ("ratio_to_best", 0.505),
        ("server_cpu_us_per_op", 10.0),
        ("background_cpu_us_per_op", 1.0),
        ("foreign_cores", 0.5),
        ("put/mean_us", 101.0),
        ("errors/BUSY", 2.0),
    ] {
        assert_eq!(json.pointer(&format!("/against/0/{path}")).unwrap().as_f64(), Some(expected), "{path}");
    }
    let mut text = report.text(table);
    report.windows_text(table, &mut text);
    for expected in ["redis 2 (best)", "its best window, 100", "NOISY: redis did not become idle after 1 of"] {
        assert!(text.contains(expected), "{text}");
    }
}
