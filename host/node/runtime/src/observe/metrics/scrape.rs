//! Collects the statistics that other components keep, at each scrape.

use mks_logic::port::{ReclaimStats, ShadowState, ShadowStats, StoreStats};
use mks_logic::replica::new_keys_limit_bytes;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A callback that returns current metric values at each scrape.
pub(super) type Scrape = Box<dyn Fn() -> Vec<Sample> + Send + Sync>;

/// One value of a metric, with its labels.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The metric's name, without the prefix `mks_` and, for counters, without the suffix `_total`.
    pub name: Cow<'static, str>,
    /// The help text of the metric.
    pub help: Cow<'static, str>,
    pub kind: SampleKind,
    /// The label names and values.
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

/// The metric type of a [`Sample`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleKind {
    /// A counter, whose value only rises while the process runs.
    Counter,
    /// A gauge, whose value can rise and fall.
    Gauge,
}

/// A Prometheus collector that encodes the samples of a [`Scrape`].
pub(super) struct Scraper(Scrape);

impl Scraper {
    pub(super) fn new(scrape: Scrape) -> Self {
        Self(scrape)
    }
}

impl std::fmt::Debug for Scraper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scraper")
    }
}

impl Collector for Scraper {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut metrics: BTreeMap<_, Vec<Sample>> = BTreeMap::new();
        for sample in (self.0)() {
            metrics.entry(sample.name.clone()).or_default().push(sample);
        }
        for (name, samples) in &metrics {
            let [first, ..] = &samples[..] else { continue };
            let metric_type = match first.kind {
                SampleKind::Counter => MetricType::Counter,
                SampleKind::Gauge => MetricType::Gauge,
            };
            let mut metric = encoder.encode_descriptor(name, &first.help, None, metric_type)?;
            for sample in samples {
                let mut one = metric.encode_family(&sample.labels)?;
                match first.kind {
                    SampleKind::Counter => one.encode_counter::<NoLabelSet, _, f64>(&sample.value, None)?,
                    SampleKind::Gauge => one.encode_gauge(&sample.value)?,
                }
            }
        }
        Ok(())
    }
}

/// Creates a metric sample without labels.
pub fn plain(name: &'static str, help: &'static str, kind: SampleKind, value: u64) -> Sample {
    Sample { name: name.into(), help: help.into(), kind, labels: Vec::new(), value: value as f64 }
}

pub(super) fn process_samples() -> Vec<Sample> {
    vec![plain("process_resident_bytes", "Resident memory of this process, bytes", SampleKind::Gauge, resident_bytes())]
}

pub(super) fn store_samples(stats: &StoreStats) -> Vec<Sample> {
    use SampleKind::{Counter, Gauge};
    let ReclaimStats { garbage_bytes, compactions, reclaimed_bytes, running, .. } = stats.reclaim;
    let mut samples = vec![
        plain("store_records_estimate", "Records in the store, estimated", Gauge, stats.records_estimate),
        plain("store_disk_bytes", "Size of the store on disk, bytes", Gauge, stats.disk_bytes),
        plain("store_garbage_bytes", "Space that a compaction would free, estimated, bytes", Gauge, garbage_bytes),
        plain("store_compacting", "1 while a compaction for deleted data runs", Gauge, running.is_some().into()),
        plain("store_compactions", "Compactions for deleted data that have ended", Counter, compactions),
        plain("store_reclaimed_bytes", "Space that these compactions have freed, bytes", Counter, reclaimed_bytes),
        plain("store_batches", "Batches written to the store", Counter, stats.batches),
        plain("store_fsyncs", "Fsyncs of the store", Counter, stats.fsyncs),
        plain(
            "store_stall_microseconds",
            "Time that writes waited for the storage engine, microseconds",
            Counter,
            stats.stall_us,
        ),
    ];
    if let Some(memory) = stats.memory {
        let limit = new_keys_limit_bytes(memory);
        samples.extend([
            plain("store_memory_bytes", "Memory that the engine uses for keys, bytes", Gauge, memory.used_bytes),
            plain("store_memory_max_bytes", "From this use of memory on, new keys are refused, bytes", Gauge, limit),
        ]);
    }
    for sample in &mut samples {
        sample.labels.push(("engine", stats.engine.to_owned()));
    }
    samples.extend(stats.shadow.as_ref().into_iter().flat_map(|shadow| shadow_samples(stats.engine, shadow)));
    samples
}

/// The metrics of a shadow engine. The write times of the active and the shadow
/// engine cover the same batches, so they can be compared.
fn shadow_samples(store_engine: &str, stats: &ShadowStats) -> Vec<Sample> {
    use SampleKind::{Counter, Gauge};
    let mut samples = vec![
        plain("storage_shadow_batches", "Batches written to the shadow", Counter, stats.batches),
        plain(
            "storage_shadow_lag_batches",
            "Batches that the store has written and the shadow has not",
            Gauge,
            stats.lag,
        ),
        plain(
            "storage_shadow_queue_bytes",
            "Size of the batches that wait for the shadow, bytes",
            Gauge,
            stats.queue_bytes,
        ),
        plain("storage_shadow_filled", "Entries copied from the store to fill the shadow", Counter, stats.filled),
        plain("storage_shadow_compared", "Entries compared between store and shadow", Counter, stats.compared),
        plain(
            "storage_shadow_differing",
            "Compared entries that differ between store and shadow",
            Counter,
            stats.differing,
        ),
        plain(
            "storage_shadow_failed",
            "1 if the shadow has stopped: it failed, or was too slow",
            Counter,
            stats.state.has_ended().into(),
        ),
        plain("storage_shadow_disk_bytes", "Size of the shadow on disk, bytes", Gauge, stats.disk_bytes),
    ];
    for sample in &mut samples {
        sample.labels.push(("engine", stats.engine.to_owned()));
    }
    for (side, engine, ns) in [("store", store_engine, stats.store_write_ns), ("shadow", stats.engine, stats.write_ns)]
    {
        let help = "Time to write the batches that go to both engines, without fsyncs, seconds";
        let mut seconds = plain("storage_shadow_write_seconds", help, Counter, 0);
        seconds.value = ns as f64 / 1e9;
        seconds.labels.extend([("side", side.to_owned()), ("engine", engine.to_owned())]);
        samples.push(seconds);
    }
    for state in ShadowState::ALL {
        let is = u64::from(state == stats.state);
        let mut one =
            plain("storage_shadow_state", "1 for the current state of the shadow, 0 for the others", Gauge, is);
        one.labels.extend([("state", state.name().to_owned()), ("engine", stats.engine.to_owned())]);
        samples.push(one);
    }
    samples
}

/// The resident set size (RSS) of this process. Zero if the system does not report it.
#[must_use]
pub fn resident_bytes() -> u64 {
    mks_os::processes::resident_bytes(std::process::id()).unwrap_or(0)
}
