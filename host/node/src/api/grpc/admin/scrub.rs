//! Reports the status and the progress of this node's scrub.

use super::PROGRESS_PERIOD;
use crate::service::handle::Handle;
use crate::service::view::ScrubView;
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_logic::node::{DiskFault, ScrubStats};
use mks_proto::v1::{self, ScrubProgress, ScrubStatus};
use tonic::Status;

/// Streams the progress of a scrub until it ends. The counts are relative to `before`, taken when the scrub began.
pub(super) fn progress(handle: Handle, before: ScrubStats) -> BoxStream<'static, Result<ScrubProgress, Status>> {
    let next = |state: Option<(Handle, ScrubStats)>| async move {
        let (handle, before) = state?;
        tokio::time::sleep(PROGRESS_PERIOD).await;
        let view = handle.view.load().scrub.clone();
        let now = view.stats;
        let found =
            (now.damaged - before.damaged) + (now.altered - before.altered) + (now.unreadable - before.unreadable);
        let known = view.faults.len().saturating_sub(usize::try_from(found).unwrap_or(usize::MAX));
        let progress = ScrubProgress {
            left: now.demanded,
            records: now.records - before.records,
            bytes: now.bytes - before.bytes,
            damaged: now.damaged - before.damaged,
            altered: now.altered - before.altered,
            unreadable: now.unreadable - before.unreadable,
            mended: now.restored - before.restored,
            waiting: now.waiting,
            faults: view.faults[known..].iter().map(fault).collect(),
        };
        Some((Ok(progress), (now.demanded > 0).then_some((handle, before))))
    };
    stream::unfold(Some((handle, before)), next).boxed()
}

pub(super) fn status(view: &ScrubView) -> ScrubStatus {
    let stats = view.stats;
    ScrubStatus {
        passes: stats.passes,
        partitions_done: stats.partitions_done,
        partitions: stats.partitions,
        records: stats.records,
        bytes: stats.bytes,
        damaged: stats.damaged,
        altered: stats.altered,
        unreadable: stats.unreadable,
        mended: stats.restored,
        waiting: stats.waiting,
        faults: view.faults.iter().map(fault).collect(),
    }
}

fn fault(fault: &DiskFault) -> v1::DiskFault {
    v1::DiskFault {
        kind: fault.kind.name().into(),
        partition: fault.place.partition.0.into(),
        bucket: fault.place.bucket.into(),
        key: fault.key.map_or_else(String::new, |key| format!("{key:016x}")),
        found_ms: fault.found_ms,
        mended_ms: fault.restored_ms.unwrap_or(0),
    }
}
