//! What this node knows about the load of one member.

use super::point::KEPT_SECONDS;
use mks_proto::v1::{LoadReport, LoadReportRequest};
use std::collections::VecDeque;

/// The history keeps one size of each member's store for each period of this length.
const DISK_STEP_SECONDS: u64 = 10;

/// A member whose reports are added to the history.
#[derive(Debug, Default)]
pub(super) struct ReportingMember {
    /// The request for the seconds that are not added yet.
    pub(super) request: LoadReportRequest,
    /// This node's clock minus the member's, in seconds.
    offset: i64,
    /// The end of the member's latest second, by this node's clock. Zero: it has reported none.
    pub(super) until: u64,
    /// The member's latest report, without its seconds.
    pub(super) latest: LoadReport,
    /// When the member's store changed its size, and the new size. Oldest first.
    disk: VecDeque<(u64, u64)>,
    /// When this node last asked for a report.
    pub(super) asked_ms: u64,
    pub(super) is_being_asked: bool,
    /// Why the latest request for a report failed.
    pub(super) failure: Option<String>,
}

impl ReportingMember {
    /// Compares the clocks with a report that was made between `asked_ms` and `now_ms`.
    ///
    /// The offset changes only if it is wrong by a second. Otherwise delays would move seconds back and forth.
    pub(super) fn compare_clocks(&mut self, report: &LoadReport, asked_ms: u64, now_ms: u64) {
        if report.run != self.request.run {
            self.request = LoadReportRequest { run: report.run, ..LoadReportRequest::default() };
            self.offset = 0;
        }
        let offset_ms = asked_ms.midpoint(now_ms).wrapping_sub(report.now_ms).cast_signed();
        if offset_ms.abs_diff(self.offset.saturating_mul(1_000)) > 1_000 + now_ms.saturating_sub(asked_ms) / 2 {
            self.offset = offset_ms.saturating_add(500).div_euclid(1_000);
        }
    }

    /// Converts a second from the member's clock to this node's.
    pub(super) const fn local_second(&self, second: u64) -> u64 {
        second.saturating_add_signed(self.offset)
    }

    /// Converts a time from the member's clock to this node's.
    pub(super) const fn local_ms(&self, ms: u64) -> u64 {
        ms.saturating_add_signed(self.offset.saturating_mul(1_000))
    }

    pub(super) fn record_disk(&mut self, second: u64, bytes: u64) {
        let step = second - second % DISK_STEP_SECONDS;
        match self.disk.back_mut() {
            Some((_, latest)) if *latest == bytes => {}
            Some((at, latest)) if *at >= step => *latest = bytes,
            _ => self.disk.push_back((step, bytes)),
        }
        while self.disk.get(1).is_some_and(|(at, _)| at + KEPT_SECONDS < second) {
            self.disk.pop_front();
        }
    }

    /// The last known size of the member's store before the second `end`.
    pub(super) fn disk_before(&self, end: u64) -> u64 {
        let known = self.disk.partition_point(|(at, _)| *at < end);
        known.checked_sub(1).map_or(0, |latest| self.disk[latest].1)
    }
}
