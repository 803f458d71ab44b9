//! The spans of the history, and the conversions of counted operations to and from messages.

use crate::observe::metrics::{Latencies, Tally};
use mks_proto::v1::{LoadPoint, LoadSecond};

/// How far back the history reaches.
pub(super) const KEPT_SECONDS: u64 = 3_600;
/// The window of the statistics that describe the current load.
pub(super) const RECENT_SECONDS: u64 = 10;

/// Describes the operations of `nodes` nodes in a period that begins at `second` and has data for `seconds` seconds.
pub(super) fn point(second: u64, seconds: u32, nodes: u32, tally: &Tally) -> LoadPoint {
    let Tally { reads, writes, errors, keys_read, keys_written } = tally;
    let mut all = reads.clone();
    all.add(writes);
    LoadPoint {
        at_ms: second * 1_000,
        seconds,
        nodes,
        reads: reads.count(),
        writes: writes.count(),
        errors: *errors,
        keys_read: *keys_read,
        keys_written: *keys_written,
        p50_ms: all.quantile_ms(0.5),
        p99_ms: all.quantile_ms(0.99),
        read_p50_ms: reads.quantile_ms(0.5),
        read_p99_ms: reads.quantile_ms(0.99),
        write_p50_ms: writes.quantile_ms(0.5),
        write_p99_ms: writes.quantile_ms(0.99),
        disk_bytes: 0,
    }
}

pub(super) fn to_wire(second: u64, tally: &Tally, disk_bytes: u64) -> LoadSecond {
    let narrow = |count: &u64| u32::try_from(*count).unwrap_or(u32::MAX);
    let buckets = |latencies: &Latencies| latencies.buckets().iter().map(narrow).collect();
    let (reads, writes) = (buckets(&tally.reads), buckets(&tally.writes));
    let (keys_read, keys_written) = (Some(narrow(&tally.keys_read)), Some(narrow(&tally.keys_written)));
    LoadSecond { second, reads, writes, errors: narrow(&tally.errors), disk_bytes, keys_read, keys_written }
}

pub(super) fn from_wire(second: &LoadSecond) -> Tally {
    let latencies = |buckets: &[u32]| Latencies::from_iter(buckets.iter().copied().map(u64::from));
    let (reads, writes) = (latencies(&second.reads), latencies(&second.writes));
    let keys_read = second.keys_read.map_or_else(|| reads.count(), u64::from);
    let keys_written = second.keys_written.map_or_else(|| writes.count(), u64::from);
    Tally { reads, writes, errors: second.errors.into(), keys_read, keys_written }
}
