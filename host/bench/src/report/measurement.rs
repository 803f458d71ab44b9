//! What the windows of one store have measured: each alone, and their sum.

use crate::cpu::CpuUsage;
use crate::engine_counters::EngineCounters;
use crate::load::LatencyRecorder;
use hdrhistogram::Histogram;
use serde::Serialize;

/// The raw results of one window, or of several.
#[derive(Debug)]
pub(crate) struct Measurement {
    pub(crate) recorder: LatencyRecorder,
    /// The operations that succeeded before the drain.
    pub(crate) operations: u64,
    pub(crate) spent: CpuUsage,
    pub(crate) engines: EngineCounters,
    pub(crate) probe: Option<Histogram<u64>>,
}

impl Measurement {
    /// Adds another window of the same store.
    pub(crate) fn merge(&mut self, other: Self) {
        self.recorder.merge(other.recorder);
        self.operations += other.operations;
        self.spent.merge(&other.spent);
        self.engines.merge(other.engines);
        self.probe = self.probe.take().zip(other.probe).map(|(total, more)| total + more);
    }

    pub(super) fn per_op(&self, us: u64) -> f64 {
        us as f64 / self.operations.max(1) as f64
    }

    pub(super) fn ops_per_s(&self) -> f64 {
        self.operations as f64 / self.spent.elapsed.as_secs_f64()
    }

    /// Summarizes one window.
    pub(crate) fn window(&self, background: Option<Background>) -> Window {
        let all = self.recorder.all();
        Window {
            operations: self.operations,
            ops_per_s: self.ops_per_s(),
            server_cpu_us_per_op: self.spent.all_servers().map(|us| self.per_op(us)),
            p50_us: all.value_at_quantile(0.5),
            p99_us: all.value_at_quantile(0.99),
            errors: self.recorder.errors.values().sum(),
            foreign_cores: self.spent.foreign_cores(),
            background,
        }
    }
}

/// The main results of one window.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Window {
    pub(super) operations: u64,
    pub(super) ops_per_s: f64,
    pub(super) server_cpu_us_per_op: Option<f64>,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) errors: u64,
    pub(super) foreign_cores: f64,
    /// Null without `--against`, or if the CPU time of the servers is unknown.
    pub(super) background: Option<Background>,
}

/// The work of a store after the end of its load, such as a compaction or the rewrite of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Background {
    pub(crate) seconds: f64,
    pub(crate) cpu_us: u64,
    /// False if the servers were still busy when the run went on.
    pub(crate) finished: bool,
}
