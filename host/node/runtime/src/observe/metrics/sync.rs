//! Metrics of anti-entropy.

use super::{add_deltas, counter, family, gauge};
use mks_logic::node::SyncStats;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

/// The outcome labels of anti-entropy sessions, in the order of [`by_outcome`].
const OUTCOMES: [&str; 4] = ["clean", "mended", "failed", "plugin_drift"];

fn by_outcome(stats: SyncStats) -> [u64; OUTCOMES.len()] {
    [stats.clean, stats.repaired, stats.failed, stats.plugin_drift]
}

pub(super) struct Counters {
    sessions: [Counter; OUTCOMES.len()],
    bytes: Counter,
    records_sent: Counter,
    records_received: Counter,
    running: Gauge<u64, AtomicU64>,
    demanded: Gauge<u64, AtomicU64>,
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        Self {
            sessions: family(
                r,
                "sync_sessions",
                "Anti-entropy comparisons of a partition with another owner, by outcome; plugin_drift needs an \
                 operator",
                OUTCOMES,
                |outcome| [("outcome", outcome)],
            ),
            bytes: counter(r, "sync_bytes", "Data that comparisons sent and received, bytes, estimated"),
            records_sent: counter(r, "sync_records_sent", "Records that comparisons sent to other owners"),
            records_received: counter(
                r,
                "sync_records_received",
                "Records that comparisons received from other owners",
            ),
            running: gauge(r, "sync_running", "Comparisons in progress"),
            demanded: gauge(
                r,
                "sync_demanded",
                "Requested comparisons that have not completed, such as those of `mks repair`",
            ),
        }
    }

    /// Updates the anti-entropy counters and gauges from two consecutive snapshots of the statistics.
    pub(super) fn add(&self, before: SyncStats, now: SyncStats) {
        add_deltas(&self.sessions, by_outcome(before), by_outcome(now));
        self.bytes.inc_by(now.bytes - before.bytes);
        self.records_sent.inc_by(now.records_sent - before.records_sent);
        self.records_received.inc_by(now.records_received - before.records_received);
        self.running.set(now.running);
        self.demanded.set(now.demanded);
    }
}
