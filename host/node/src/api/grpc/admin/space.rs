//! Reports the space that keyspaces use, and compacts the store.

use super::{AdminService, PROGRESS_PERIOD};
use crate::format::fault::{Fault, Reason};
use crate::security::Caller;
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_logic::cluster::access::Right;
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::port::StoreError;
use mks_logic::protocol::error::OpError;
use mks_proto::v1::{CompactProgress, KeyspaceResponse, KeyspaceUsage, UsageResponse};
use std::sync::Arc;
use tonic::Status;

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
        let sample = handle.usage.fresh(source).await.map_err(|error| {
            Fault::new(Reason::Internal, format!("can't estimate the size of the keyspaces: {error}"))
        })?;
        let is_visible = |name: &str| {
            let latest = caller.state();
            let permit = caller.permit(&latest);
            permit.shows(Right::Observe, "") || permit.shows(Right::Read, name)
        };
        let mut keyspaces = Vec::new();
        for (id, keyspace) in &state.keyspaces {
            let Some(estimate) = sample.keyspaces.get(id).filter(|_| is_visible(&keyspace.name)) else { continue };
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

    /// Starts a compaction, and streams its progress until it has ended or the node stops. If the compaction fails, the
    /// stream ends with an error.
    pub(super) async fn start_compaction(&self) -> Result<BoxStream<'static, Result<CompactProgress, Status>>, Fault> {
        let store = &self.handle.lifecycle.opened.get().ok_or(OpError::NotAdmitted)?.store;
        self.handle.lifecycle.refresh_store_stats().await;
        let before = self.handle.store_stats();
        let disk_bytes_before = before.disk_bytes;
        let reclaimed_before = before.reclaim.reclaimed_bytes;
        let was_running = before.reclaim.running.is_some();
        let compactions = store.compact();
        let progress = stream::unfold(Some(self.handle.clone()), move |handle| async move {
            let handle = handle.filter(|handle| !handle.lifecycle.is_draining())?;
            tokio::time::sleep(PROGRESS_PERIOD).await;
            handle.lifecycle.refresh_store_stats().await;
            let now = handle.store_stats();
            let (processed_bytes, total_bytes) = now.reclaim.running.unwrap_or_default();
            let done = now.reclaim.compactions >= compactions;
            let mut reclaimed_bytes = now.reclaim.reclaimed_bytes.saturating_sub(reclaimed_before);
            if was_running {
                // The counter of that compaction includes what it had freed before this call.
                reclaimed_bytes = reclaimed_bytes.min(disk_bytes_before.saturating_sub(now.disk_bytes));
            }
            if done && let Some(error) = &now.reclaim.failure {
                return Some((Err(compaction_failed(handle.node, reclaimed_bytes, error).into()), None));
            }
            let progress = CompactProgress {
                node: handle.node.0,
                done,
                processed_bytes,
                total_bytes,
                reclaimed_bytes,
                disk_bytes_before,
                disk_bytes: now.disk_bytes,
            };
            Some((Ok(progress), (!done).then_some(handle)))
        });
        Ok(progress.boxed())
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
    let state = format!("It has freed {reclaimed_bytes} bytes, and other deleted data keeps its space");
    let lacks_space = matches!(error, StoreError::Full(_) | StoreError::MemoryFull(_));
    let reason = if lacks_space { Reason::NoSpace } else { Reason::Internal };
    Fault::new(reason, format!("the compaction of node {node} failed: {cause}. {state}. {remedy}"))
}
