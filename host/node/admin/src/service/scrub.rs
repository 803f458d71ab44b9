//! Reports the status and the progress of this node's scrub.

use super::PROGRESS_PERIOD;
use futures_util::stream::{self, BoxStream, StreamExt};
use mks_format::fault::{Fault, Reason};
use mks_logic::node::{DiskFault, FaultKind, ScrubStats};
use mks_proto::v1::{self, ScrubProgress, ScrubStatus};
use mks_runtime::service::handle::Handle;
use mks_runtime::service::view::ScrubView;
use tonic::Status;

/// Streams the progress of a scrub until it ends. The counts are relative to `before`, taken when the scrub began.
pub(super) fn progress(handle: Handle, before: ScrubStats) -> BoxStream<'static, Result<ScrubProgress, Status>> {
    let next = |state: Option<(Handle, ScrubStats)>| async move {
        let (handle, before) = state?;
        tokio::time::sleep(PROGRESS_PERIOD).await;
        let step = step(&handle.view.load().scrub, &before);
        let is_running = step.as_ref().is_ok_and(|step| step.left > 0);
        Some((step.map_err(Status::from), is_running.then_some((handle, before))))
    };
    stream::unfold(Some((handle, before)), next).boxed()
}

/// The progress since `before`. Fails if the scrub has ended, and errors of the store have left records unchecked.
fn step(view: &ScrubView, before: &ScrubStats) -> Result<ScrubProgress, Fault> {
    let now = view.stats;
    let records = now.records - before.records;
    if now.demanded == 0 && now.failed > before.failed {
        let message = format!(
            "the scrub failed, because the store could not read or write. It has read {records} records, and may have \
             missed damage. Check the disk and its free space, and scrub again"
        );
        return Err(Fault::new(Reason::Internal, message));
    }
    let found = || view.faults.iter().filter(|fault| fault.last_finding > before.findings);
    // The counter has a record only once, but a record that no owner can restore is found by every scrub.
    let listed = found().filter(|fault| fault.kind == FaultKind::Damaged).count() as u64;
    Ok(ScrubProgress {
        left: now.demanded,
        records,
        bytes: now.bytes - before.bytes,
        damaged: listed.max(now.damaged - before.damaged),
        altered: now.altered - before.altered,
        unreadable: now.skipped - before.skipped,
        mended: now.restored - before.restored,
        waiting: now.waiting,
        faults: found().map(fault).collect(),
    })
}

pub(super) fn status(view: &ScrubView) -> ScrubStatus {
    let stats = view.stats;
    ScrubStatus {
        passes: stats.passes,
        last_pass_ms: stats.last_pass_ms,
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

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{PartitionId, Place};

    #[test]
    fn a_scrub_reports_a_known_damaged_record_only_if_it_finds_it_again() {
        let before = ScrubStats { damaged: 1, findings: 1, ..ScrubStats::default() };
        let after = |last_finding| {
            let (place, kind) = (Place { partition: PartitionId(3), bucket: 17 }, FaultKind::Damaged);
            let fault = DiskFault { place, key: Some(7), kind, found_ms: 1, last_finding, restored_ms: None };
            let stats = ScrubStats { findings: last_finding, ..before };
            let progress = step(&ScrubView { stats, faults: vec![fault], ..ScrubView::default() }, &before).unwrap();
            (progress.damaged, progress.faults.len())
        };
        assert_eq!([after(1), after(2), after(9)], [(0, 0), (1, 1), (1, 1)]);
    }

    #[test]
    fn a_scrub_reports_its_own_failures_and_buckets_that_are_still_unreadable() {
        let before = ScrubStats { unreadable: 2, skipped: 2, failed: 1, ..ScrubStats::default() };
        let after = |stats| step(&ScrubView { stats, faults: Vec::new(), ..ScrubView::default() }, &before);
        assert_eq!(after(before), Ok(ScrubProgress::default()));
        assert_eq!(after(ScrubStats { skipped: 4, ..before }).unwrap().unreadable, 2);
        assert_eq!(after(ScrubStats { failed: 2, demanded: 3, ..before }).unwrap().left, 3);
        assert_eq!(after(ScrubStats { failed: 2, ..before }).unwrap_err().reason, Reason::Internal);
    }
}
