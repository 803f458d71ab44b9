//! Metrics of tombstone GC.

use super::{counter, gauge};
use mks_logic::cluster::State;
use mks_logic::cluster::ring::Ring;
use mks_logic::model::id::PartitionId;
use mks_logic::node::GcProgress;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

pub(super) struct Counters {
    closed: Gauge<u64, AtomicU64>,
    watermark: Gauge<u64, AtomicU64>,
    purging: Gauge<u64, AtomicU64>,
    purged: Counter,
}

impl Counters {
    pub(super) fn new(r: &mut Registry) -> Self {
        Self {
            closed: gauge(r, "closed_epoch", "Epoch up to which all members have finished their writes and hints"),
            watermark: gauge(
                r,
                "sealed_epoch",
                "Epoch up to which all partitions are sealed, so that their tombstones can be removed",
            ),
            purging: gauge(r, "purging_partitions", "Sealed partitions whose tombstones this node is still removing"),
            purged: counter(r, "tombstones_purged", "Tombstones and expired values removed from the disk of this node"),
        }
    }

    pub(super) fn set(&self, state: &State, progress: &GcProgress) {
        let partitions = state.ring.as_ref().map_or(0, Ring::partitions);
        let watermark = (0..partitions).map(|partition| state.watermark(PartitionId(partition as u16)).epoch.0);
        self.closed.set(state.closed().epoch.0);
        self.watermark.set(watermark.min().unwrap_or(0));
        self.purging.set(progress.purging.into());
        self.purged.inc_by(progress.purged.saturating_sub(self.purged.get()));
    }
}
