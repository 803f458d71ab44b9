//! Compares the samples of each fault with the healthy ones, and prints them as a Markdown table.

use super::faults::Fault;
use super::load::{Kind, Sample};
use super::stores::Store;
use std::fmt;
use std::time::Duration;

/// From this time after a fault began, no request may fail, and the p90 must be within the margin.
const P90_FROM: Duration = Duration::from_secs(3);
const P99_FROM: Duration = Duration::from_secs(1);
/// How far a percentile may be above the healthy one.
const MARGIN: Duration = Duration::from_millis(20);

/// A percentile of latency, or a number of failures.
struct Cell {
    number: u128,
    misses_bound: bool,
}

impl fmt::Display for Cell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.misses_bound { write!(out, "**{}**", self.number) } else { write!(out, "{}", self.number) }
    }
}

/// The requests that a cell counts.
#[derive(Clone, Copy)]
struct Selection {
    /// `None`: all kinds.
    kind: Option<Kind>,
    route: usize,
    from: Duration,
}

struct Row {
    fault: Fault,
    samples: Vec<Sample>,
}

impl Row {
    fn select(&self, Selection { kind, route, from }: Selection) -> impl Iterator<Item = &Sample> {
        let of_route = self.samples.iter().filter(move |sample| sample.route == route && sample.due >= from);
        of_route.filter(move |sample| kind.is_none_or(|kind| sample.kind == kind))
    }

    fn errors(&self, selection: Selection) -> Vec<&String> {
        self.select(selection).filter_map(|sample| sample.outcome.as_ref().err()).collect()
    }

    fn percentile(&self, percent: usize, selection: Selection) -> Duration {
        let mut latencies: Vec<Duration> = self.select(selection).map(|sample| sample.latency).collect();
        latencies.sort_unstable();
        latencies[(latencies.len() * percent).div_ceil(100) - 1]
    }
}

/// The results of one store. The first row is the healthy one.
pub(super) struct Table {
    store: Store,
    rows: Vec<Row>,
}

impl Table {
    pub(super) fn new(store: Store) -> Self {
        Self { store, rows: Vec::new() }
    }

    pub(super) fn add(&mut self, fault: Fault, samples: Vec<Sample>) {
        self.rows.push(Row { fault, samples });
    }

    fn latency(&self, row: &Row, percent: usize, selection: Selection) -> Cell {
        let [healthy, latency] = [&self.rows[0], row].map(|row| row.percentile(percent, selection));
        Cell { number: (latency.as_micros() + 500) / 1_000, misses_bound: latency > healthy + MARGIN }
    }

    /// The cells of all routes, side by side.
    fn column(&self, kind: Option<Kind>, from: Duration, cell: impl Fn(Selection) -> Cell) -> String {
        let cells = (0..self.store.routes().len()).map(|route| cell(Selection { kind, route, from }).to_string());
        cells.collect::<Vec<_>>().join(" / ")
    }

    fn write_row(&self, out: &mut fmt::Formatter<'_>, row: &Row) -> fmt::Result {
        write!(out, "| {} |", row.fault)?;
        for &kind in self.store.kinds() {
            write!(out, " {} |", self.column(Some(kind), P90_FROM, |selection| self.latency(row, 90, selection)))?;
        }
        let failed = self.column(None, P90_FROM, |selection| {
            let failed = row.errors(selection).len();
            Cell { number: failed as u128, misses_bound: failed > 0 }
        });
        writeln!(out, " {failed} | {} |", self.column(None, P99_FROM, |selection| self.latency(row, 99, selection)))
    }

    /// A line for each fault, kind and route that has failures, or a percentile above the margin.
    fn misses(&self, percent: usize, from: Duration) -> Vec<String> {
        let mut lines = Vec::new();
        for (row, &kind) in self.rows.iter().flat_map(|row| self.store.kinds().iter().map(move |kind| (row, kind))) {
            for (route, name) in self.store.routes().iter().enumerate() {
                let selection = Selection { kind: Some(kind), route, from };
                let (latency, errors) = (self.latency(row, percent, selection), row.errors(selection));
                let line = format!("{}, {}, {name}: {} ms", row.fault, kind.name(), latency.number);
                if let Some(first) = errors.first() {
                    lines.push(format!("{line}, {} failed: {first}", errors.len()));
                } else if latency.misses_bound {
                    lines.push(line);
                }
            }
        }
        lines
    }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<&str> = self.store.kinds().iter().map(|kind| kind.name()).collect();
        writeln!(out, "**{}**: {}\n", self.store, self.store.routes().join(" / "))?;
        writeln!(out, "| p90 ms | {} | failed | p99 ms of all |", kinds.join(" | "))?;
        writeln!(out, "|{}", "---|".repeat(kinds.len() + 3))?;
        self.rows.iter().try_for_each(|row| self.write_row(out, row))?;
        if self.rows[0].percentile(50, Selection { kind: Some(Kind::Get), route: 0, from: P90_FROM }) > MARGIN {
            writeln!(out, "\nHealthy gets take longer than the margin. Measure again on an idle machine.")?;
        }
        if self.store == Store::Etcd {
            return Ok(());
        }
        for (percent, from) in [(90, P90_FROM), (99, P99_FROM)] {
            let misses = self.misses(percent, from);
            writeln!(out, "\nFrom {from:?} on, {} cells have failures or a p{percent} above the bound.", misses.len())?;
            misses.iter().try_for_each(|miss| writeln!(out, "- {miss}"))?;
        }
        Ok(())
    }
}

#[test]
fn only_late_failures_and_latencies_above_the_margin_miss_the_bound() {
    let store = Store::Mks { nodes: 3 };
    let sample = |kind, route, due_s, ms, outcome| Sample {
        kind,
        route,
        due: Duration::from_secs(due_s),
        latency: Duration::from_millis(ms),
        outcome,
    };
    let steady = || store.kinds().iter().flat_map(|&kind| [0, 1, 2].map(|route| sample(kind, route, 3, 5, Ok(()))));
    let outliers = [
        sample(Kind::Get, 0, 3, 25, Ok(())),
        sample(Kind::Get, 1, 3, 26, Ok(())),
        sample(Kind::Put, 0, 2, 900, Err("early".into())),
        sample(Kind::Put, 2, 3, 5, Err("late".into())),
    ];
    let mut table = Table::new(store);
    table.add(Fault::Healthy, steady().collect());
    table.add(Fault::Loss, steady().chain(outliers).collect());
    let misses = ["5 % loss, get, Rust: 26 ms", "5 % loss, put, Python: 5 ms, 1 failed: late"];
    assert_eq!(table.misses(90, P90_FROM), misses);
    let text = table.to_string();
    assert!(text.contains("| 5 % loss | 25 / **26** / 5 | 5 / 5 / 5 |"), "{text}");
    assert!(text.contains("| 0 / 0 / **1** | **900** / **26** / 5 |"), "{text}");
}
