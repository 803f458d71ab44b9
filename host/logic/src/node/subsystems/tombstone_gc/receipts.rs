//! Removes expired receipts, which deduplicate retries of causal writes. New writes remove some too, but an idle
//! node needs this periodic scan.

use super::{IN_PROGRESS, JobPurpose, TombstoneGc};
use crate::index::receipt::KEPT_MS;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::protocol::job::{GcOutcome, GcWork};
use bytes::Bytes;

/// The shortest pause between two scans for expired receipts (stored ids that deduplicate causal writes).
const PAUSE_US: MonoUs = KEPT_MS / 10 * 1_000;

impl TombstoneGc {
    /// Starts a scan for expired deduplication receipts, if one is due. No timer is needed, because this runs on each
    /// new epoch, and epochs advance regularly.
    pub(super) fn expire_receipts(&mut self, cx: &mut NodeContext<'_>) {
        let now = cx.now.mono_us;
        if *self.receipts_at.get_or_insert(now + PAUSE_US) <= now {
            self.scan_receipts(cx, Bytes::new());
        }
    }

    fn scan_receipts(&mut self, cx: &mut NodeContext<'_>, after: Bytes) {
        self.receipts_at = Some(IN_PROGRESS);
        // Receipts carry hybrid clock timestamps, which may be ahead of the wall clock. So expire them by the later of
        // the two clocks.
        let now_ms = cx.view.time_passed(cx.now).unix_ms().max(cx.clock.latest().ms());
        self.start_job(cx, JobPurpose::Receipts, GcWork::Receipts { now_ms, after });
    }

    pub(super) fn receipts_expired(&mut self, cx: &mut NodeContext<'_>, outcome: &GcOutcome) {
        match outcome {
            GcOutcome::Purged { next: Some(after), .. } => self.scan_receipts(cx, after.clone()),
            _ => self.receipts_at = Some(cx.now.mono_us + PAUSE_US),
        }
    }
}
