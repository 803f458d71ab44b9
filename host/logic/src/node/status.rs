//! What a node reports about its subsystems and its clock, for status pages and metrics.

use super::shared::delays::PeerDelay;
use super::subsystems::anti_entropy::SyncStats;
use super::subsystems::hints::NeedsSync;
use super::subsystems::scrub::{DiskFault, ScrubStats};
use super::subsystems::tombstone_gc::GcProgress;
use super::{Node, OpKind, Waiter};
use crate::admission::{Backlog, Overload};
use crate::model::id::{Key, NodeId};
use crate::model::time::{Hlc, MonoUs, Now};
use crate::model::version::Version;
use crate::protocol::job::{HintCount, WideKey};
use crate::protocol::timing::SpeedReport;
use crate::replica::moves::Moving;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

impl Node {
    /// The number of requests that wait until this node admits them.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.admission.waiting()
    }

    /// The flows whose requests have to wait at the time `now`.
    pub fn backlogs(&self, now: MonoUs) -> impl Iterator<Item = Backlog> {
        self.admission.backlogs(now)
    }

    /// Counts the requests that the server has refused because of `backlog`.
    pub fn note_refused(&mut self, backlog: &Backlog, requests: u64) {
        self.stats.shed += requests;
        self.admission.note_refused(backlog, requests);
    }

    /// Where this node has refused the most requests since the last call, if it has refused any.
    pub fn take_overload(&mut self) -> Option<Overload> {
        self.admission.take_overload()
    }

    /// Scrub statistics since this process started.
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.scrub.stats()
    }

    /// Anti-entropy statistics since this process started.
    #[must_use]
    pub fn sync_stats(&self) -> SyncStats {
        self.anti_entropy.stats()
    }

    /// Returns, for each other owner, the number of partitions that await repair by anti-entropy. A partition counts if
    /// a write was missed and no hint was stored for that write.
    #[must_use]
    pub fn needs_comparison(&self) -> BTreeMap<NodeId, u32> {
        self.anti_entropy.needs_comparison()
    }

    /// Keys on which the owners still disagree after repeated comparisons.
    #[must_use]
    pub fn disputed_keys(&self, now: MonoUs) -> Vec<Key> {
        self.anti_entropy.disputed_keys(&self.view, now)
    }

    /// Returns the keys on which owners keep disagreeing despite anti-entropy. Each key is returned only once.
    pub fn take_disputed_keys(&mut self) -> Vec<Key> {
        self.anti_entropy.take_disputed_keys()
    }

    /// This node's progress in tombstone GC.
    #[must_use]
    pub fn gc_progress(&self) -> GcProgress {
        self.gc.progress(&self.view)
    }

    /// The latest faults of this node's disk, the oldest first.
    pub fn disk_faults(&self) -> impl Iterator<Item = &DiskFault> {
        self.scrub.disk_faults()
    }

    /// The partition keys that scrub has found too large.
    pub fn wide_keys(&self) -> impl Iterator<Item = &WideKey> {
        self.scrub.wide_keys()
    }

    /// The number and size of the pending hints for each owner, for status output.
    pub fn hints(&self) -> impl Iterator<Item = (NodeId, HintCount)> + '_ {
        self.hints.pending()
    }

    /// Returns the partitions whose hints were dropped since the last call.
    pub fn take_needs_sync(&mut self) -> NeedsSync {
        self.hints.take_needs_sync()
    }

    /// This node's clock skew, if it exceeds the limit against more than half of the peers. The node then coordinates
    /// no writes.
    ///
    /// The result is the largest offset in milliseconds, and positive if this node is ahead.
    #[must_use]
    pub fn clock_off(&self, now: Now) -> Option<i64> {
        self.view.clock_off(now)
    }

    /// The Unix time in milliseconds up to which values have expired, for the server's work outside the logic.
    #[must_use]
    pub fn expired_ms(&self, now: Now) -> u64 {
        self.view.expired_ms(now)
    }

    /// Whether this node can check its clock for skew: it has received a peer's clock, or no other member is up.
    #[must_use]
    pub fn can_check_clock(&self) -> bool {
        self.view.can_check_clock()
    }

    /// The highest feature level that a peer's release supports. `None` until the peer reports it.
    #[must_use]
    pub fn level_of(&self, node: NodeId) -> Option<u32> {
        self.view.level_of(node)
    }

    /// How fast a member answers this node.
    #[must_use]
    pub fn delay_of(&self, now: MonoUs, node: NodeId) -> PeerDelay {
        self.view.delay_of(now, node)
    }

    /// What this node's frames must say about its speed. It changes only with [`super::Input::DiskDelay`].
    #[must_use]
    pub const fn speed_report(&self) -> SpeedReport {
        self.view.own_speed.report()
    }

    /// Whether this node coordinates a write of `key` with the timestamp `written`, and has not replied to it yet.
    #[must_use]
    pub fn is_writing(&self, key: &Key, written: Hlc) -> bool {
        // A touch repeats the timestamp of another write.
        let is_it = |version: &Version| version.written == written && !version.is_touched();
        self.ops.any(|op| {
            op.waiter != Waiter::Replied
                && matches!(&op.kind, OpKind::Write { op, .. } if is_it(&op.write.version) && op.write.key == *key)
        })
    }

    /// The partitions that are moving to or from this node.
    #[must_use]
    pub fn moves(&self) -> Vec<Moving> {
        self.moves.status(&self.view)
    }
}
