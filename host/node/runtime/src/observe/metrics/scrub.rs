//! Metrics of scrub, the background check for damaged records on disk.

use super::scrape::{Sample, SampleKind};
use super::{add_deltas, counter, family, gauge};
use mks_logic::node::{DiskFault, FaultKind, ScrubStats};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

const KINDS: [FaultKind; 3] = [FaultKind::Damaged, FaultKind::Altered, FaultKind::Unreadable];

fn by_kind(stats: ScrubStats) -> [u64; KINDS.len()] {
    [stats.damaged, stats.altered, stats.unreadable]
}

pub(super) struct Counters {
    faults: [Counter; KINDS.len()],
    passes: Counter,
    last_pass: Gauge<u64, AtomicU64>,
    records: Counter,
    bytes: Counter,
    restored: Counter,
    waiting: Gauge<u64, AtomicU64>,
    done: Gauge<u64, AtomicU64>,
    partitions: Gauge<u64, AtomicU64>,
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        Self {
            faults: family(
                r,
                "scrub_faults",
                "Corruptions found on the disk of this node: records that fail their checksum, buckets \
                 that hold other records than were written, buckets that the engine can't read",
                KINDS,
                |kind| [("kind", kind.name())],
            ),
            passes: counter(r, "scrub_passes", "Completed passes over all records of this node"),
            last_pass: gauge(
                r,
                "scrub_last_pass_seconds",
                "Unix time in seconds at which the last full pass ended, or 0",
            ),
            records: counter(r, "scrub_records", "Records checked"),
            bytes: counter(r, "scrub_bytes", "Size of the records checked, bytes"),
            restored: counter(r, "scrub_mended", "Damaged records restored from other owners"),
            waiting: gauge(
                r,
                "scrub_waiting",
                "Damaged records that this node does not serve until it has compared them with all owners",
            ),
            done: gauge(r, "scrub_partitions_done", "Partitions checked in the current pass"),
            partitions: gauge(r, "scrub_partitions", "Partitions that a pass checks"),
        }
    }

    /// Updates the scrub counters and gauges from two consecutive snapshots of the statistics.
    pub(super) fn add(&self, before: ScrubStats, now: ScrubStats) {
        add_deltas(&self.faults, by_kind(before), by_kind(now));
        self.passes.inc_by(now.passes - before.passes);
        self.records.inc_by(now.records - before.records);
        self.bytes.inc_by(now.bytes - before.bytes);
        self.restored.inc_by(now.restored - before.restored);
        self.last_pass.set(now.last_pass_ms / 1_000);
        self.waiting.set(now.waiting);
        self.done.set(now.partitions_done);
        self.partitions.set(now.partitions);
    }
}

/// Builds one metric sample for each corruption recently found on the disk. The list of corruptions is bounded, so the
/// number of series is bounded too.
pub fn disk_faults(faults: &[DiskFault]) -> Vec<Sample> {
    let sample = |fault: &DiskFault| Sample {
        name: "scrub_fault_found_seconds".into(),
        help: "Unix time in seconds at which corrupt data was found on this disk, for the latest findings".into(),
        kind: SampleKind::Gauge,
        labels: vec![
            ("kind", fault.kind.name().to_owned()),
            ("partition", fault.place.partition.0.to_string()),
            ("bucket", fault.place.bucket.to_string()),
            ("key", fault.key.map_or_else(String::new, |key| format!("{key:016x}"))),
            ("mended", fault.restored_ms.is_some().to_string()),
        ],
        value: fault.found_ms as f64 / 1e3,
    };
    faults.iter().map(sample).collect()
}
