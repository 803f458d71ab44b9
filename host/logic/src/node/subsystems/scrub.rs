//! Scrub: scans this node's disk for corrupt records, and restores them from the other owners.
//!
//! This module has the schedule, the limits and the requests to the other owners. [`crate::replica::scrub`] reads and
//! writes the disk. The [`Scrubber`] makes the decisions, the module `schedule` orders its tasks, and the module
//! `actions` executes them.

mod fetch;
mod wide_keys;
mod actions;
mod faults;
mod schedule;
#[cfg(test)]
mod tests;

pub use self::faults::{DiskFault, FaultKind};

use super::budget::Budget;
use crate::index::digest::key_hash;
use crate::model::id::{BUCKETS, Key, KeyspaceId, NodeId, PartitionId, Place};
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::protocol::job::{Checked, JobId, Pass, Scanned, ScrubJob, ScrubOutcome, ScrubWork};
use crate::protocol::message::Tag;
use crate::replica::scrub::{SUSPECTS_MAX, StoredScrub};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use faults::Faults;
use fetch::Fetch;
use wide_keys::WideKeys;

/// Maximum number of damaged records that wait to be fetched from the other owners. The next full scrub finds the rest.
const DAMAGED_KEPT: usize = 1_024;
/// The minimum bytes that a scan is charged against the rate limit, to account for its seek.
const SCAN_BYTES_MIN: usize = 4 << 10;
/// A running pass stores its position this often, in microseconds.
const SAVE_PERIOD_US: u64 = 30_000_000;

/// Scrub statistics since this process started, for metrics and operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubStats {
    /// The number of completed full scrubs. Each reads all records of this node once.
    pub passes: u64,
    /// When the last full scrub ended, also before a restart, in Unix milliseconds. Zero: none has.
    pub last_pass_ms: u64,
    /// The number of partitions that the running full scrub has read.
    pub partitions_done: u64,
    /// Partitions that this node owns.
    pub partitions: u64,
    /// The number of partitions that wait for a scrub that an operator requested.
    pub demanded: u64,
    /// The number of records that scrub has read.
    pub records: u64,
    /// The number of bytes that scrub has read.
    pub bytes: u64,
    /// The number of records that were found damaged. A record that is found again before its repair counts once.
    pub damaged: u64,
    /// Buckets whose records pass their checksums but don't match the digests of what was written.
    pub altered: u64,
    /// Number of hash buckets (subdivisions of a partition) that the storage engine could not read.
    pub unreadable: u64,
    /// How often scrub has skipped an unreadable bucket. A bucket that is found again counts again.
    pub skipped: u64,
    /// How often scrub has found a fault of any kind. A fault that is found again counts again.
    pub findings: u64,
    /// Scans and checks that failed for another reason than damage, such as an I/O error or a full disk.
    pub failed: u64,
    /// Damaged records that were restored from the other owners.
    pub restored: u64,
    /// The number of damaged records that this node can't serve yet. The repair of each record waits for responses from
    /// the other owners, or for in-flight writes to reach them.
    pub waiting: u64,
    /// Whether a damaged record has no intact copy, while other owners are rebuilt. Only a rebuild of this node can
    /// repair it.
    pub needs_rebuild: bool,
}

/// What scrub needs from anti-entropy and from partition moves.
pub(crate) trait ScrubNeighbors {
    /// Compares a partition with each wanted owner, as soon as that owner is reachable.
    fn compare_soon(&mut self, view: &NodeView, partition: PartitionId, is_wanted: &dyn Fn(NodeId) -> bool);

    /// Restarts the running comparisons of a partition.
    fn restart_comparisons(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId);

    /// Hands over a partition that this node no longer owns, in the keyspaces with the replication factor `copies`.
    fn hand_over(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId, copies: u8);
}

/// A step of the scrubber that involves the disk, a peer or another subsystem.
#[derive(Debug)]
enum Action {
    /// Submits a disk job.
    Disk(ScrubJob),
    /// Requests these owners' copies of a damaged record.
    Fetch { tag: Tag, owners: BTreeSet<NodeId>, key: Key },
    /// Compares a partition with the owners that its repair still waits for. Comparing the others again could keep
    /// the last ones from ever getting their turn.
    Compare { partition: PartitionId, owners: BTreeSet<NodeId> },
    /// Compare the partition with each other owner. Restart any comparison of the partition that is already running,
    /// because it may have passed the damaged records.
    CompareAgain(PartitionId),
    /// Hand over a partition that this node no longer owns, in the keyspaces with the replication factor `copies`.
    ///
    /// Scrub requests this when it finds a damaged record there. A normal move would miss that record, because
    /// anti-entropy digests omit it.
    HandOver { partition: PartitionId, copies: u8 },
}

/// A record that fails its checksum.
#[derive(Debug)]
struct Damaged {
    key: Key,
    /// The time at which to ask the other owners for an intact copy of this corrupt record.
    fetch_at: MonoUs,
}

/// A partition in which scrub found corruption. Until it is compared with all other owners, their copy of a version
/// replaces the local one.
#[derive(Debug)]
struct Distrust {
    buckets: BTreeSet<u16>,
    /// Owners with which the partition has not been compared yet.
    owners_left: BTreeSet<NodeId>,
    /// The time at which to retry anti-entropy with the owners that have not yet been compared, to repair this corrupt
    /// partition.
    retry_at: MonoUs,
}

/// A damaged record that was restored from the other owners. It may lack an acknowledged write that had not reached
/// them yet, so it is not served until anti-entropy has checked it.
#[derive(Debug)]
struct Restored {
    key: Key,
    /// The earliest time to check the restored record against the other owners' copies. Writes that were in flight
    /// during the restore have ended by then. [`MonoUs::MAX`] until this node knows which partitions it owns.
    writes_end: MonoUs,
    /// Whether anti-entropy has started to fetch any writes that the repaired record still lacks.
    is_compared: bool,
}

/// Finds damaged records on this node's disk, and restores them.
#[derive(Debug, Default)]
pub(crate) struct Scrubber {
    owned: BTreeSet<PartitionId>,
    pass: Option<Pass>,
    next_pass: MonoUs,
    /// When the stored progress was last up to date.
    saved_at: MonoUs,
    must_save: bool,
    wide_keys: WideKeys,
    /// The partition that the previous full scrub scanned last. The next scrub starts after it and wraps around. The
    /// value is random after a boot, so that a node that restarts often still scans all partitions.
    last_read: PartitionId,
    /// Partitions that an operator wants scrubbed, each with the next bucket to scan. They precede the periodic scrub.
    requested: VecDeque<Place>,
    /// A scrub that an operator requested is in progress.
    operator_waits: bool,
    /// The requested partitions are, or were, all that this node owns.
    requested_all: bool,
    /// Buckets that looked damaged in a scan. A concurrent write may be the cause, so each needs a check.
    suspects: VecDeque<Place>,
    /// Disk jobs in progress.
    jobs: BTreeMap<JobId, ScrubWork>,
    budget: Budget,
    damaged: VecDeque<Damaged>,
    fetches: BTreeMap<Tag, Fetch>,
    distrusted: BTreeMap<PartitionId, Distrust>,
    /// Where records were altered, until it is clear that enough other owners have them, or a loss is recorded.
    altered: BTreeSet<(KeyspaceId, PartitionId)>,
    report_altered_at: MonoUs,
    restored: VecDeque<Restored>,
    /// Repaired records that are now known to be up to date, but are still marked "unverified" on disk.
    complete: Vec<Key>,
    faults: Faults,
    stats: ScrubStats,
}

impl Scrubber {
    /// Creates the scrubber at startup. It continues its pass, and checks the unverified records.
    pub(crate) fn new(StoredScrub { unverified, progress }: StoredScrub) -> Self {
        let stats = ScrubStats { last_pass_ms: progress.ended_ms, ..ScrubStats::default() };
        let restored = unverified.into_iter().map(|key| Restored { key, writes_end: MonoUs::MAX, is_compared: false });
        Self { restored: restored.collect(), pass: progress.pass, stats, ..Self::default() }
    }

    /// Whether scrub found corruption in this hash bucket, and anti-entropy has not yet repaired it.
    pub(crate) fn distrusts(&self, place: Place) -> bool {
        self.distrusted.get(&place.partition).is_some_and(|distrust| distrust.buckets.contains(&place.bucket))
    }

    /// Whether the record of `key` may be outdated after a repair. Scrub replaces a corrupt record with the other
    /// owners' copies, and those can miss a write that this node acknowledged.
    pub(crate) fn may_lack_writes(&self, key: &Key) -> bool {
        self.restored.iter().any(|restored| restored.key == *key) || self.is_replacing(|replaced| replaced == key)
    }

    /// Whether a key that matches `is_there` may lack an acknowledged write. That can happen when a corrupt record is
    /// replaced with other owners' copies.
    pub(crate) fn may_lack_writes_at(&self, is_there: impl Fn(&Key) -> bool) -> bool {
        self.restored.iter().any(|restored| is_there(&restored.key)) || self.is_replacing(is_there)
    }

    /// Whether this partition may be incomplete on this node. A record may be unreadable, or may be missing a write
    /// that this node acknowledged.
    pub(crate) fn may_lack_writes_in(&self, partition: PartitionId, partition_bits: u8) -> bool {
        let is_there = |key: &Key| key.place(partition_bits).partition == partition;
        // A running check may already have taken a damaged record out of the digests.
        let checks = |work: &ScrubWork| matches!(work, ScrubWork::Check { partition: at, .. } if *at == partition);
        self.distrusted.contains_key(&partition)
            || self.jobs.values().any(checks)
            || self.damaged.iter().any(|damaged| is_there(&damaged.key))
            || self.fetches.values().any(|fetch| is_there(&fetch.key))
            || self.restored.iter().any(|restored| is_there(&restored.key))
            || self.is_replacing(is_there)
    }

    /// Forgets the wait that an earlier rate has caused.
    pub(crate) fn reset_budget(&mut self) {
        self.budget = Budget::default();
    }

    pub(crate) fn stats(&self) -> ScrubStats {
        let partitions = self.owned.len() as u64;
        let partitions_left = self.pass.map_or(0, |pass| pass.partitions_left as u64);
        let replacing = self.jobs.values().filter(|work| matches!(work, ScrubWork::Restore { .. })).count();
        let waiting = self.damaged.len() + self.fetches.len() + replacing + self.restored.len();
        ScrubStats {
            partitions,
            partitions_done: partitions.saturating_sub(partitions_left),
            demanded: if self.operator_waits { self.requested.len().max(1) as u64 } else { 0 },
            waiting: waiting as u64,
            ..self.stats
        }
    }
}

impl Scrubber {
    /// Recomputes the partitions that this node owns, after the ring or the keyspaces may have changed.
    fn cluster_changed(&mut self, cx: &mut NodeContext<'_>) {
        let state = &cx.view.state;
        let now = cx.now.mono_us;
        let widest = state.widest();
        let owned: BTreeSet<_> = state.partitions().filter(|p| state.holds(cx.view.me, *p, widest)).collect();
        for (partition, distrust) in &mut self.distrusted {
            // Anti-entropy with a node that left or died never ends. So restart the repair of the corrupt partition
            // with the remaining owners.
            let can_answer = |owner: &NodeId| state.holds(*owner, *partition, widest) && state.has_living(*owner);
            if !distrust.owners_left.iter().all(can_answer) {
                distrust.owners_left.clear();
                distrust.retry_at = now;
            }
        }
        if owned == self.owned {
            return;
        }
        if self.owned.is_empty() {
            self.next_pass = now + cx.serial.random_below(cx.view.limits.scrub_period_ms * 1_000);
            self.last_read = PartitionId(cx.serial.random_below(1 << 16) as u16);
            let writes_end = now + cx.view.limits.in_flight_us();
            for restored in &mut self.restored {
                restored.writes_end = restored.writes_end.min(writes_end);
            }
        }
        self.requested.retain(|place| owned.contains(&place.partition));
        self.wide_keys.retain(|place| owned.contains(&place.partition));
        self.suspects.retain(|place| owned.contains(&place.partition));
        self.distrusted.retain(|partition, _| owned.contains(partition));
        let stays = |restored: &Restored| owned.contains(&restored.key.place(state.partition_bits).partition);
        let gone = self.restored.iter().filter(|restored| !stays(restored));
        // This node no longer owns these partitions, so stop checking their repaired records for missed writes. If the
        // node regains a partition, it fetches all of that partition's records again.
        self.complete.extend(gone.map(|restored| restored.key.clone()));
        self.restored.retain(stays);
        self.owned = owned;
    }

    /// Queues an operator's scrub of one partition, or of all partitions of this node if `None`.
    fn request(&mut self, partition: Option<PartitionId>) {
        self.requested_all |= partition.is_none() && !self.owned.is_empty();
        for owned in &self.owned {
            let is_wanted = partition.is_none_or(|wanted| wanted == *owned);
            if is_wanted && !self.requested.iter().any(|place| place.partition == *owned) {
                self.requested.push_back(Place { partition: *owned, bucket: 0 });
                self.operator_waits = true;
            }
        }
    }

    fn suspect(&mut self, place: Place) {
        let is_new = !self.suspects.contains(&place) && self.owned.contains(&place.partition);
        if is_new && self.suspects.len() < SUSPECTS_MAX {
            self.suspects.push_back(place);
        }
    }

    /// Handles the outcome of a disk job.
    fn job_ended(&mut self, cx: &NodeContext<'_>, job: JobId, outcome: ScrubOutcome) -> Option<Action> {
        match (self.jobs.remove(&job)?, outcome) {
            (ScrubWork::Scan { partition, bucket }, outcome) => {
                self.scan_ended(cx, Place { partition, bucket }, outcome);
                None
            }
            (ScrubWork::Check { partition, bucket }, ScrubOutcome::Checked(checked)) => {
                self.checked(cx, Place { partition, bucket }, checked)
            }
            (ScrubWork::Check { partition, .. }, ScrubOutcome::Unreadable { bucket }) => {
                self.add_fault(cx, Place { partition, bucket }, None, FaultKind::Unreadable);
                None
            }
            (ScrubWork::Check { .. }, _) => {
                self.stats.failed += 1;
                None
            }
            (ScrubWork::Restore { key, .. }, ScrubOutcome::Restored) => {
                self.replaced(cx, key);
                None
            }
            (ScrubWork::Restore { key, .. }, _) => {
                self.add_damaged(key, cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000);
                None
            }
            // A `Trust` job removes the on-disk "unverified" marks of repaired records. Do not retry it if it fails.
            // The only cost is that this node checks those records again after a restart.
            (ScrubWork::Trust { .. } | ScrubWork::Save(_), _) => None,
        }
    }

    fn scan_ended(&mut self, cx: &NodeContext<'_>, place: Place, outcome: ScrubOutcome) {
        match outcome {
            ScrubOutcome::Scanned(scanned) => self.scanned(cx, place, &scanned),
            ScrubOutcome::Unreadable { bucket } => {
                self.add_fault(cx, Place { bucket, ..place }, None, FaultKind::Unreadable);
                let next = Some(bucket + 1).filter(|next| u32::from(*next) < BUCKETS);
                self.scanned(cx, place, &Scanned { next, ..Scanned::default() });
            }
            // If the scrubber's disk scan fails for a reason other than corruption, cancel the operator's scrub
            // requests and delay the periodic scrub.
            _ => {
                self.stats.failed += 1;
                self.requested.clear();
                self.requested_all = false;
                self.spend(cx, SCAN_BYTES_MIN << 8);
            }
        }
    }

    fn scanned(&mut self, cx: &NodeContext<'_>, place: Place, scanned: &Scanned) {
        for bucket in &scanned.suspects {
            self.suspect(Place { bucket: *bucket, ..place });
        }
        self.stats.records += scanned.records;
        self.stats.bytes += scanned.bytes;
        self.spend(cx, SCAN_BYTES_MIN.max((scanned.bytes + scanned.bytes_again) as usize));
        self.wide_keys.scanned(place, scanned, cx.view.state.partition_bits);
        if let Some(requested) = self.requested.front_mut().filter(|requested| **requested == place) {
            match scanned.next {
                Some(next) => requested.bucket = next,
                None => drop(self.requested.pop_front()),
            }
            if self.requested.is_empty() && core::mem::take(&mut self.requested_all) {
                self.note_full_pass(cx);
            }
        } else if let Some(pass) = self.pass.filter(|pass| pass.next == place) {
            self.pass = self.pass_after(pass, scanned.next);
            if self.pass.is_none() {
                self.stats.passes += 1;
                self.last_read = place.partition;
                self.note_full_pass(cx);
            }
            self.must_save |= cx.now.mono_us >= self.saved_at + SAVE_PERIOD_US;
        }
    }

    fn note_full_pass(&mut self, cx: &NodeContext<'_>) {
        self.stats.last_pass_ms = cx.view.cluster_time(cx.now).unix_ms();
        self.must_save = true;
    }

    /// Returns the next position of a full scrub, or `None` after the last partition. The position is `next_bucket` if
    /// given, and otherwise the start of the next partition.
    fn pass_after(&self, pass: Pass, next_bucket: Option<u16>) -> Option<Pass> {
        if let Some(bucket) = next_bucket {
            return Some(Pass { next: Place { bucket, ..pass.next }, ..pass });
        }
        let partitions_left = pass.partitions_left.checked_sub(1).filter(|left| *left > 0)?;
        let partition = self.partition_after(pass.next.partition)?;
        Some(Pass { next: Place { partition, bucket: 0 }, partitions_left })
    }

    /// The first owned partition after `partition`. The search wraps around at the end of the ring.
    fn partition_after(&self, partition: PartitionId) -> Option<PartitionId> {
        let later = (core::ops::Bound::Excluded(partition), core::ops::Bound::Unbounded);
        self.owned.range(later).next().or_else(|| self.owned.first()).copied()
    }

    fn checked(&mut self, cx: &NodeContext<'_>, place: Place, checked: Checked) -> Option<Action> {
        self.spend(cx, checked.bytes as usize);
        let has_differed = !checked.differing.is_empty();
        if has_differed && checked.damaged.is_empty() {
            self.add_fault(cx, place, None, FaultKind::Altered);
            self.altered.extend(checked.differing.iter().map(|keyspace| (*keyspace, place.partition)));
        }
        for engine_key in checked.damaged {
            self.add_fault(cx, place, Some(key_hash(&engine_key)), FaultKind::Damaged);
            if let Some(key) = Key::from_engine_key(&engine_key).filter(|key| !self.is_known_damaged(key)) {
                self.add_damaged(key, cx.now.mono_us);
            }
        }
        has_differed.then(|| self.distrust(cx, place))
    }

    /// Records that a damaged record was replaced on disk with the other owners' versions.
    fn replaced(&mut self, cx: &NodeContext<'_>, key: Key) {
        self.stats.restored += 1;
        let hash = key_hash(&key.engine_key(cx.view.state.partition_bits));
        self.faults.mark_restored(cx.view.cluster_time(cx.now).unix_ms(), |fault| fault.key == Some(hash));
        let writes_end = cx.now.mono_us + cx.view.limits.in_flight_us();
        self.restored.push_back(Restored { key, writes_end, is_compared: false });
    }

    /// Notes that anti-entropy has compared all of a partition's records with another owner.
    pub(crate) fn on_compared(&mut self, cx: &NodeContext<'_>, partition: PartitionId, owner: NodeId) {
        let Some(distrust) = self.distrusted.get_mut(&partition) else { return };
        distrust.owners_left.remove(&owner);
        if distrust.owners_left.is_empty() {
            self.trust(cx, partition);
            let is_there = |fault: &DiskFault| fault.place.partition == partition && fault.kind == FaultKind::Altered;
            self.faults.mark_restored(cx.view.cluster_time(cx.now).unix_ms(), is_there);
        }
    }
}

impl Scrubber {
    /// Starts to repair a hash bucket that has corrupt records. Anti-entropy compares the bucket's partition with all
    /// other owners. Until it is done, the other owners' versions overwrite the local versions in that bucket.
    fn distrust(&mut self, cx: &NodeContext<'_>, place: Place) -> Action {
        let new = || Distrust { buckets: BTreeSet::new(), owners_left: BTreeSet::new(), retry_at: cx.now.mono_us };
        let distrust = self.distrusted.entry(place.partition).or_insert_with(new);
        distrust.buckets.insert(place.bucket);
        distrust.owners_left.clear();
        self.compare(cx, place.partition);
        Action::CompareAgain(place.partition)
    }

    /// Repairs a corrupt partition by comparing it with the other owners. A retry covers only those that the current
    /// round has not finished.
    fn compare(&mut self, cx: &NodeContext<'_>, partition: PartitionId) {
        let Some(distrust) = self.distrusted.get_mut(&partition) else { return };
        distrust.retry_at = cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000;
        if distrust.owners_left.is_empty() {
            distrust.owners_left = cx.view.other_owners(partition);
        }
        // If the partition has no other owner, no copy exists to repair it from. Treat the local records as intact.
        if distrust.owners_left.is_empty() {
            self.trust(cx, partition);
        }
    }

    /// Marks a partition as free of corruption, after anti-entropy has compared it with all other owners. Repaired
    /// records that this comparison covered now count as up to date.
    fn trust(&mut self, cx: &NodeContext<'_>, partition: PartitionId) {
        self.distrusted.remove(&partition);
        let bits = cx.view.state.partition_bits;
        let is_complete = |r: &Restored| r.is_compared && r.key.place(bits).partition == partition;
        self.complete.extend(self.restored.iter().filter(|r| is_complete(r)).map(|r| r.key.clone()));
        self.restored.retain(|restored| !is_complete(restored));
    }

    fn add_damaged(&mut self, key: Key, fetch_at: MonoUs) {
        if self.damaged.len() < DAMAGED_KEPT {
            self.damaged.push_back(Damaged { key, fetch_at });
        }
    }

    /// Whether this record is already known to be corrupt: its repair from the other owners is queued or running.
    fn is_known_damaged(&self, key: &Key) -> bool {
        self.damaged.iter().any(|damaged| damaged.key == *key)
            || self.fetches.values().any(|fetch| fetch.key == *key)
            || self.is_replacing(|replaced| replaced == key)
    }

    /// Whether a disk job is restoring a record whose key satisfies the predicate `matches`.
    fn is_replacing(&self, matches: impl Fn(&Key) -> bool) -> bool {
        self.jobs.values().any(|work| matches!(work, ScrubWork::Restore { key, .. } if matches(key)))
    }

    fn add_fault(&mut self, cx: &NodeContext<'_>, place: Place, key: Option<u64>, kind: FaultKind) {
        self.stats.findings += 1;
        let found_ms = cx.view.cluster_time(cx.now).unix_ms();
        let fault = DiskFault { place, key, kind, found_ms, last_finding: self.stats.findings, restored_ms: None };
        self.stats.skipped += u64::from(kind == FaultKind::Unreadable);
        if !self.faults.add(fault) {
            return;
        }
        match kind {
            FaultKind::Damaged => self.stats.damaged += 1,
            FaultKind::Altered => self.stats.altered += 1,
            FaultKind::Unreadable => self.stats.unreadable += 1,
        }
    }

    fn spend(&mut self, cx: &NodeContext<'_>, bytes: usize) {
        let rate = cx.view.pace.rate(cx.view.limits.scrub_bytes_per_second, cx.view.limits.background_percent_min);
        self.budget.spend(cx.now.mono_us, bytes, rate);
    }
}
