//! Reports the space that keyspaces use, and compacts the store.

use super::{AdminService, PROGRESS_PERIOD};
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::access::Right;
use mks_logic::model::id::{KeyspaceId, NodeId, PartitionId};
use mks_logic::port::{Store, StoreError, StoreStats};
use mks_logic::protocol::error::OpError;
use mks_proto::v1::{CompactProgress, KeyspaceResponse, KeyspaceUsage, UsageResponse};
use mks_runtime::security::Caller;
use mks_runtime::service::handle::Handle;
use std::sync::Arc;
use tonic::Status;

/// How often a compaction checks a deletion that shows no progress, before it fails. That takes a minute.
const IDLE_CHECKS_MAX: u32 = 240;

impl AdminService {
    /// If the keyspace's tombstones can't be purged, adds the reason to the response.
    pub(super) async fn with_tombstones(&self, response: KeyspaceResponse) -> KeyspaceResponse {
        let handle = &self.handle;
        let state = self.committed_state();
        let reason = handle.probes.why_kept(&handle.plugins, &state, KeyspaceId(response.id)).await;
        KeyspaceResponse { tombstones_stay: reason.unwrap_or_default().to_owned(), ..response }
    }

    /// Estimates the size of each keyspace that the caller may read. A caller with the `observe` right sees all
    /// keyspaces.
    pub(super) async fn estimate_usage(&self, caller: &Caller) -> Result<UsageResponse, Fault> {
        let handle = &self.handle;
        handle.lifecycle.refresh_store_stats().await;
        let source = handle.usage_source().ok_or(OpError::NotAdmitted)?;
        let state = Arc::clone(&source.state);
        let sample = handle.usage.recent(source).await.map_err(|error| {
            Fault::new(Reason::Internal, format!("can't estimate the size of the keyspaces: {error}"))
        })?;
        let is_visible = |name: &str| {
            let latest = caller.state();
            let permit = caller.permit(&latest);
            permit.shows(Right::Observe, "") || permit.shows(Right::Read, name)
        };
        let mut keyspaces = Vec::new();
        for (id, keyspace) in &state.keyspaces {
            let Some(estimate) = sample.keyspaces.get(id) else { continue };
            if !is_visible(&keyspace.name) {
                continue;
            }
            let is_purged = handle.probes.why_kept(&handle.plugins, &state, *id).await.is_none();
            let totals = estimate.cluster;
            keyspaces.push(KeyspaceUsage {
                id: id.0,
                name: keyspace.name.clone(),
                keys: totals.keys,
                keys_with_siblings: if keyspace.typed() { 0 } else { totals.keys_with_siblings },
                bytes: totals.live_bytes + totals.dead_bytes,
                reclaimable_bytes: if is_purged { totals.dead_bytes } else { 0 },
                exact: estimate.is_exact,
                lower_bound: estimate.is_lower_bound || sample.has_missed_data,
            });
        }
        Ok(UsageResponse { node: handle.node.0, keyspaces })
    }

    /// Starts a compaction, and streams its progress until it has ended or the node stops. If the compaction fails, or
    /// a dropped keyspace keeps its space, the stream ends with an error.
    pub(super) async fn start_compaction(&self) -> Result<BoxStream<'static, Result<CompactProgress, Status>>, Fault> {
        let store = Arc::clone(&self.handle.lifecycle.opened.get().ok_or(OpError::NotAdmitted)?.store);
        self.handle.catch_up().await;
        self.handle.lifecycle.refresh_store_stats().await;
        let before = self.handle.store_stats();
        let sweep = SweepWatch { was_running: dropped_partition(&self.handle).is_some(), ..SweepWatch::default() };
        let compactions = store.compact();
        let run = CompactionRun { handle: self.handle.clone(), store, before, compactions, sweep };
        let progress = stream::unfold(Some(run), |run: Option<CompactionRun>| async move {
            let mut run = run.filter(|run| !run.handle.lifecycle.is_draining())?;
            tokio::time::sleep(PROGRESS_PERIOD).await;
            run.handle.lifecycle.refresh_store_stats().await;
            let progress = run.advance();
            let goes_on = progress.as_ref().is_ok_and(|progress| !progress.done);
            Some((progress.map_err(Status::from), goes_on.then_some(run)))
        });
        Ok(progress.boxed())
    }
}

/// The first partition in which this node still has records of a dropped keyspace.
fn dropped_partition(handle: &Handle) -> Option<PartitionId> {
    let next = KeyspaceId(handle.state.load().keyspace_next);
    handle.lifecycle.digests.get()?.dropped(next)
}

/// One request to compact the store.
struct CompactionRun {
    handle: Handle,
    store: Arc<dyn Store>,
    before: StoreStats,
    /// The store's count of ended compactions, once the requested one has ended.
    compactions: u64,
    sweep: SweepWatch,
}

impl CompactionRun {
    fn advance(&mut self) -> Result<CompactProgress, Fault> {
        let now = self.handle.store_stats();
        let node = self.handle.node;
        let mut reclaimed_bytes = now.reclaim.reclaimed_bytes.saturating_sub(self.before.reclaim.reclaimed_bytes);
        if self.before.reclaim.running.is_some() {
            // The counter of that compaction includes what it had freed before this call.
            reclaimed_bytes = reclaimed_bytes.min(self.before.disk_bytes.saturating_sub(now.disk_bytes));
        }
        let next = match &now.reclaim.failure {
            _ if now.reclaim.compactions < self.compactions => Ok(Next::Wait),
            Some(error) => Err(error.clone()),
            None => self.sweep.after_compaction(dropped_partition(&self.handle), &now),
        };
        let next = next.map_err(|error| compaction_failed(node, reclaimed_bytes, &error))?;
        if next == Next::CompactAgain {
            self.compactions = self.store.compact();
        }
        let (processed_bytes, total_bytes) = now.reclaim.running.unwrap_or_default();
        Ok(CompactProgress {
            node: node.0,
            done: next == Next::Done,
            processed_bytes,
            total_bytes,
            reclaimed_bytes,
            disk_bytes_before: self.before.disk_bytes,
            disk_bytes: now.disk_bytes,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Wait,
    CompactAgain,
    Done,
}

/// Follows the deletion of the records of dropped keyspaces. A compaction frees only those that were deleted before it.
#[derive(Default)]
struct SweepWatch {
    /// Whether such records were seen since just before the latest compaction.
    was_running: bool,
    /// The partition with such records, and the store's bytes of deleted data, at the last check.
    seen: Option<(PartitionId, u64)>,
    idle_checks: u32,
}

impl SweepWatch {
    /// Decides what follows a successful compaction. `left` is the first partition with records of a dropped keyspace.
    fn after_compaction(&mut self, left: Option<PartitionId>, stats: &StoreStats) -> Result<Next, StoreError> {
        let was_running = std::mem::replace(&mut self.was_running, left.is_some());
        let Some(partition) = left else { return Ok(if was_running { Next::CompactAgain } else { Next::Done }) };
        if let Some(disk) = stats.disk.filter(|disk| disk.free_bytes < disk.reserve_bytes / 2) {
            return Err(StoreError::Full(format!(
                "a dropped keyspace still has records, and only {} bytes are free. With less than {} bytes free, the \
                 node deletes them only in small steps, and with less than {} it pauses",
                disk.free_bytes,
                disk.reserve_bytes / 2,
                disk.reserve_bytes / 6
            )));
        }
        let seen = Some((partition, stats.reclaim.garbage_bytes));
        self.idle_checks = if seen == self.seen { self.idle_checks + 1 } else { 0 };
        self.seen = seen;
        if self.idle_checks >= IDLE_CHECKS_MAX {
            let cause = "a dropped keyspace still has records, and their deletion shows no progress";
            return Err(StoreError::Io(cause.into()));
        }
        Ok(Next::Wait)
    }
}

fn compaction_failed(NodeId(node): NodeId, reclaimed_bytes: u64, error: &StoreError) -> Fault {
    let (cause, remedy) = match error {
        StoreError::Full(cause) => (cause, "Free some disk space or delete more data, and compact again"),
        StoreError::MemoryFull(cause) => (cause, "Raise node.memory_bytes_max, restart the node, and compact again"),
        StoreError::Io(cause) => (cause, "Look at the log of the node, and compact again"),
        StoreError::Corrupt(cause) => {
            (cause, "A file of the store is damaged: check the disk, run `mks scrub`, and compact again")
        }
        StoreError::Fatal(cause) => (cause, "Restart the node, and compact again"),
    };
    let state = format!("It has freed {reclaimed_bytes} bytes, but the rest of the deleted data still takes up space");
    let lacks_space = matches!(error, StoreError::Full(_) | StoreError::MemoryFull(_));
    let reason = if lacks_space { Reason::NoSpace } else { Reason::Internal };
    Fault::new(reason, format!("the compaction of node {node} failed: {cause}. {state}. {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::port::DiskSpace;

    const LEFT: Option<PartitionId> = Some(PartitionId(1));

    fn with_free(free_bytes: u64) -> StoreStats {
        StoreStats { disk: Some(DiskSpace { free_bytes, reserve_bytes: 600 }), ..StoreStats::default() }
    }

    #[test]
    fn a_compaction_fails_while_a_drop_lacks_space() {
        let error = SweepWatch::default().after_compaction(LEFT, &with_free(90)).unwrap_err();
        assert_eq!(compaction_failed(NodeId(1), 0, &error).reason, Reason::NoSpace);
        assert_eq!(SweepWatch::default().after_compaction(None, &with_free(90)).unwrap(), Next::Done);
    }

    #[test]
    fn a_compaction_waits_for_a_drop_and_runs_again() {
        let mut sweep = SweepWatch::default();
        let steps = [LEFT, None, None].map(|left| sweep.after_compaction(left, &with_free(300)).unwrap());
        assert_eq!(steps, [Next::Wait, Next::CompactAgain, Next::Done]);
    }

    #[test]
    fn a_compaction_gives_up_on_a_drop_without_progress() {
        let mut sweep = SweepWatch::default();
        let failed = (0..=IDLE_CHECKS_MAX).find(|_| sweep.after_compaction(LEFT, &with_free(900)).is_err());
        assert_eq!(failed, Some(IDLE_CHECKS_MAX));
    }
}
