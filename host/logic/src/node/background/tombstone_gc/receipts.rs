//! Removes expired receipts: the stored proofs that keep a retried CRDT operation from being applied twice. Each new
//! operation also removes some expired receipts, but an idle node needs this periodic scan.

use super::{IN_PROGRESS, JobPurpose};
use crate::index::receipt::KEPT_MS;
use crate::model::time::MonoUs;
use crate::node::{Node, Step};
use crate::protocol::job::{GcOutcome, GcWork};
use bytes::Bytes;

/// The shortest pause between two scans for expired receipts (stored ids that deduplicate CRDT operations).
const PAUSE_US: MonoUs = KEPT_MS / 10 * 1_000;

impl Node {
    /// Starts a scan for expired receipts (stored ids that deduplicate CRDT operations), if a scan is due. No timer is
    /// needed: the cluster's epoch advances regularly, and each new epoch triggers this call.
    pub(super) fn expire_receipts(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        if *self.gc.receipts_at.get_or_insert(now + PAUSE_US) <= now {
            self.scan_receipts(step, Bytes::new());
        }
    }

    fn scan_receipts(&mut self, step: &mut Step<'_>, after: Bytes) {
        self.gc.receipts_at = Some(IN_PROGRESS);
        // Receipts are stored operation ids that detect duplicate retries. Their timestamps come from the hybrid
        // logical clock, which may be ahead of the wall clock. So use the later of the two clocks to decide which
        // receipts have expired.
        let now_ms = step.now.wall_ms.max(self.clock.latest().ms());
        self.gc_job(step, JobPurpose::Receipts, GcWork::Receipts { now_ms, after });
    }

    pub(super) fn receipts_expired(&mut self, step: &mut Step<'_>, outcome: &GcOutcome) {
        match outcome {
            GcOutcome::Purged { next: Some(after), .. } => self.scan_receipts(step, after.clone()),
            _ => self.gc.receipts_at = Some(step.now.mono_us + PAUSE_US),
        }
    }
}
