//! Runs anti-entropy for an operator, or before a change of resolver, and streams its progress.

use crate::service::call::OperatorCall;
use crate::service::handle::{Handle, RepairStream};
use crate::service::view::VIEW_PERIOD;
use futures_util::stream::{self, StreamExt};
use mks_logic::model::id::PartitionId;
use mks_proto::v1::RepairProgress;
use tonic::Status;

/// Starts to compare one partition, or all of this node, with the other owners. Returns `None` if the queue of operator
/// requests is full, or the node is stopping.
pub async fn start(handle: &Handle, partition: Option<PartitionId>) -> Option<RepairStream> {
    let before = handle.repair(partition).await?;
    let next = move |handle: Option<Handle>| async move {
        let handle = handle?;
        tokio::time::sleep(VIEW_PERIOD).await;
        let now = handle.view.load().sync;
        let progress = RepairProgress {
            left: now.demanded,
            clean: now.clean - before.clean,
            mended: now.repaired - before.repaired,
            failed: now.given_up - before.given_up,
            plugin_drift: now.plugin_drift - before.plugin_drift,
            bytes: now.bytes - before.bytes,
            records_sent: now.records_sent - before.records_sent,
            records_received: now.records_received - before.records_received,
        };
        Some((Ok(progress), (progress.left > 0).then_some(handle)))
    };
    Some(stream::unfold(Some(handle.clone()), next).boxed())
}

/// Waits until this node has delivered its hints, and then repairs all its partitions. Meanwhile it deletes those that
/// it has handed over. These and the hints may hold versions that the owners have replaced since.
pub fn after_hints(handle: Handle) -> RepairStream {
    let repair = async move {
        let busy = || stream::iter([Err(Status::unavailable("it is too busy, or is stopping"))]).boxed();
        if handle.operators.send(OperatorCall::DropKept).await.is_err() {
            return busy();
        }
        while handle.view.load().peers.iter().any(|peer| peer.pending.count > 0) {
            tokio::time::sleep(VIEW_PERIOD).await;
        }
        start(&handle, None).await.unwrap_or_else(busy)
    };
    stream::once(repair).flatten().boxed()
}
