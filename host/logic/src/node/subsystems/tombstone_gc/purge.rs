//! Removes the tombstones that a partition's GC watermark covers, one partition and one batch at a time.

use super::{IN_PROGRESS, JobPurpose, TombstoneGc};
use crate::cluster::Watermark;
use crate::model::id::PartitionId;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::Jobs;
use crate::node::subsystems::moves::Moves;
use crate::protocol::job::{GcOutcome, GcWork, JobId, Purge};
use bytes::Bytes;

impl TombstoneGc {
    /// Queues a purge for each owned partition whose GC watermark has advanced since its last purge.
    pub(super) fn queue_purges(&mut self, cx: &NodeContext<'_>, moves: &Moves) {
        if !self.knows_purged() {
            return;
        }
        let barrier = cx.serial.last_job();
        for partition in moves.owned_partitions() {
            if self.purged(partition).epoch < cx.view.state.watermark(partition).epoch {
                self.purging.entry(partition).or_insert(barrier);
            }
        }
    }

    /// The next partition whose tombstones can be purged, or `None` while another purge runs. A purge waits for all
    /// writes that began before the partition's GC watermark advanced.
    pub(super) fn next_to_purge(&self, jobs: &Jobs, moves: &Moves) -> Option<PartitionId> {
        if self.purge_at == IN_PROGRESS {
            return None;
        }
        let ready = |(partition, barrier): &(&PartitionId, &JobId)| {
            jobs.have_ended_up_to(**barrier) && !moves.is_dropping(**partition, 0)
        };
        self.purging.iter().find(ready).map(|(partition, _)| *partition)
    }

    pub(super) fn start_purge(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId) {
        let watermark = cx.view.state.watermark(partition);
        let horizon = cx.view.state.horizon(watermark.epoch);
        // The first purge of expired values and causal tombstones in a partition must scan all records. The indexes may
        // miss some of them, because of earlier purges or older releases.
        // The same holds for the tombstones that a resolver has needed until its keyspace's deletes began to erase.
        let began = cx.view.state.erasing_began;
        let is_indexed = |purged: &Watermark| {
            let has_switched = purged.epoch < began && began <= watermark.epoch;
            !has_switched && (horizon.is_none() || cx.view.state.had_horizon(purged.epoch))
        };
        let scans_all = !self.purged.get(&partition).is_some_and(is_indexed);
        let rules = cx.view.state.keyspaces.iter().map(|(id, keyspace)| (*id, keyspace.purge_rule())).collect();
        let snapshots = cx.view.state.open_snapshots();
        self.purge(cx, Purge { partition, watermark, horizon, rules, snapshots, scans_all, after: Bytes::new() });
    }

    fn purge(&mut self, cx: &mut NodeContext<'_>, purge: Purge) {
        self.purge_at = IN_PROGRESS;
        self.start_job(cx, JobPurpose::Purge(purge.clone()), GcWork::Purge(purge));
    }

    pub(super) fn on_purged(&mut self, cx: &mut NodeContext<'_>, moves: &Moves, purge: Purge, outcome: &GcOutcome) {
        self.purge_at = cx.now.mono_us;
        let Purge { partition, watermark, .. } = purge;
        match outcome {
            GcOutcome::Purged { removed, next: Some(after) } => {
                self.removed += removed;
                // Purge the next batch of tombstones, unless this node is deleting the whole partition.
                if !moves.is_dropping(partition, 0) {
                    self.purge(cx, Purge { after: after.clone(), ..purge });
                }
            }
            GcOutcome::Purged { removed, next: None } => {
                self.removed += removed;
                self.purging.remove(&partition);
                self.purged.insert(partition, watermark);
                self.queue_purges(cx, moves);
            }
            // The disk job failed to purge the tombstones. Retry after a pause.
            _ => self.purge_at += cx.view.limits.move_retry_ms * 1_000,
        }
    }
}
