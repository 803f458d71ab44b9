//! The working copy of a record during a group commit: admits versions, and builds the record to store.

use super::SIBLINGS_MAX;
use crate::index::digest::{self, Delta};
use crate::index::dots::DotAllocator;
use crate::index::expiry::UNSETTLED_S;
use crate::index::metadata::{RecordMeta, Row, Rows};
use crate::index::purgeable::PurgeEntries;
use crate::index::receipt::Receipt;
use crate::model::context::Context;
use crate::model::erasure::{KnownDelete, Marker, Survivors};
use crate::model::id::{Dot, KeyspaceId, NodeId};
use crate::model::kind::KeyspaceKind;
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version};
use crate::port::{Batch, Policy};
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, WriteOutcome};
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica::ports::Ports;
use crate::replica::read::read;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;

/// The maximum total size of the siblings that client writes may create for one key. The limit keeps a record small
/// enough for one message between nodes, even after diverged replicas merge.
pub(super) const SIBLING_BYTES_MAX: usize = 16 << 20;

/// A stored or incoming version during a merge. `version` is `None` if only its metadata (`row`) has been read.
pub(super) struct LiveVersion {
    pub(super) row: Row,
    pub(super) version: Option<Version>,
}

/// The working copy of one record while a group commit merges writes into it.
pub(super) struct WorkingCopy {
    /// The record's storage key.
    pub(super) key: Bytes,
    pub(super) policy: Policy,
    keyspace: KeyspaceId,
    /// The position of this record's first write in the group commit's list of writes.
    pub(super) first: usize,
    /// The stored versions before the merge, ordered by dot.
    pub(super) before: Rows,
    /// The time (Unix seconds) under which the expiry index lists this record. Zero: the record is not listed.
    pub(super) expires_s: u32,
    /// The versions that are not superseded, ordered by dot, without duplicates.
    pub(super) live: Vec<LiveVersion>,
    pub(super) superseded: Context,
    /// Whether the current group commit has added dots to this record's set of superseded dots.
    superseded_grew: bool,
    pub(super) changed: bool,
    pub(super) jobs: SmallVec<usize, 2>,
    /// Whether any write to this record in the group commit comes from a client. The sibling limits apply to such
    /// writes.
    from_client: bool,
    pub(super) failed: Option<Refused>,
    /// The stored versions with their values, loaded on first use.
    stored: Option<Vec<Version>>,
    /// New entries that mark writes to this record as applied, so that retries are recognized. The current group
    /// commit stores them.
    pub(super) receipts: Vec<Receipt>,
    /// Whether the resolver has decided a conflict of this record.
    pub(super) has_verdict: bool,
    /// Under erasing deletes, while `live` holds only the values: the rest of the record.
    pub(super) survivors: Option<Box<Survivors>>,
    /// Under erasing deletes: the latest delete of the record.
    pub(super) known_delete: KnownDelete,
    /// How many states or merged values a delete removes in this commit, although they have later content.
    pub(super) discarded: usize,
}

impl WorkingCopy {
    /// `stored` is the metadata of the record, or why it can't be read.
    pub(super) fn open(
        ports: Ports<'_>,
        key: Bytes,
        stored: Result<RecordMeta, Refused>,
        first: usize,
        job: &WriteJob,
    ) -> Self {
        let copies = ports.digests.copies(job.write.key.keyspace);
        let (meta, mut failed) = match stored {
            Ok(meta) => (meta, None),
            // With N = 1, no other owner can restore a damaged record. So a client's write overwrites it.
            Err(Refused::DamagedRecord) if job.write.origin.is_tentative() && copies == Some(1) => {
                (RecordMeta::default(), None)
            }
            Err(refused) => (RecordMeta::default(), Some(refused)),
        };
        if copies.is_none() {
            // Refuse writes to an unknown keyspace, because anti-entropy has no digests to track its records.
            failed = Some(Refused::UnknownKeyspace);
        }
        let mut live = Vec::with_capacity(meta.rows.len() + 1);
        live.extend(meta.rows.iter().map(|&row| LiveVersion { row, version: None }));
        let RecordMeta { rows: before, superseded, expires_s, .. } = meta;
        Self {
            key,
            policy: job.policy,
            keyspace: job.write.key.keyspace,
            first,
            before,
            expires_s,
            live,
            superseded,
            superseded_grew: false,
            changed: false,
            jobs: SmallVec::new(),
            from_client: false,
            failed,
            stored: None,
            receipts: Vec::new(),
            has_verdict: false,
            survivors: None,
            known_delete: KnownDelete::default(),
            discarded: 0,
        }
    }

    /// Whether the rules of erasing deletes apply. A marker tells a node that has not yet heard of the switch.
    pub(super) fn erases(&self) -> bool {
        self.policy.kind == KeyspaceKind::ErasingResolver
            || self.live.iter().any(|sibling| Version::is_marker(sibling.row.dot))
    }

    /// The latest timestamp of the record's versions, ignoring the version with the dot `dot`.
    pub(super) fn latest_except(&self, dot: Dot) -> Option<Hlc> {
        self.live.iter().filter(|c| c.row.dot != dot).map(|c| c.row.written).max()
    }

    /// The latest timestamp of the record, if it is not below that of a client's write.
    ///
    /// A copy of the write itself counts too. A repair may have brought it here first, and replaced an acknowledged
    /// write with the same timestamp. Only writes that can't tie like this, or must keep their timestamp, pass it.
    ///
    /// Under erasing deletes, an earlier copy of such a write may have left a marker or a merged value with its
    /// timestamp. But another write can have that timestamp too. So only a certainly repeated write may equal it.
    fn later_than(&self, write: &Write, erases: bool) -> Option<Hlc> {
        let version = &write.version;
        let carries_cutoff = version.lineage.cutoff > Hlc::ZERO;
        let keeps_timestamp = version.is_touched() || version.is_backdated() || write.restores;
        let may_repeat = self.policy.kind.is_causal() || version.trail.is_some() || keeps_timestamp || carries_cutoff;
        let is_repeated = erases && (carries_cutoff || self.live.iter().any(|held| held.row.dot == version.dot));
        let is_own = |row: &Row| {
            let is_trace = is_repeated && row.dot.node == NodeId(0) && row.written == version.written;
            may_repeat && (row.dot == version.dot || is_trace)
        };
        let others = self.live.iter().filter(|sibling| !is_own(&sibling.row));
        others.map(|sibling| sibling.row.written).max().filter(|latest| *latest >= version.written)
    }

    /// Counts the states of a data type that `versions` discard, unless the stored record had done so already.
    pub(super) fn count_discarded(&mut self, versions: &[Version]) {
        let stored = self.stored.as_deref().unwrap_or_default();
        let is_new = |state: &&Version| lineage::discarded(stored).all(|known| known.dot != state.dot);
        self.discarded += lineage::discarded(versions).filter(is_new).count();
    }

    /// Adds a write's version to the record. Also adds its receipt, if it has one.
    pub(super) fn add_write(&mut self, i: usize, job: &WriteJob, dots: &DotAllocator) -> WriteOutcome {
        let outcome = self.admit(i, job, dots);
        if outcome.is_stored()
            && let Some(id) = job.write.receipt
        {
            let Version { mut dot, written, epoch, .. } = job.write.version;
            if let WriteOutcome::DotAllocated { dot: allocated, .. } = outcome {
                dot.counter = allocated.counter;
            }
            self.receipts.push(Receipt {
                id,
                dot,
                written,
                epoch: (!self.policy.kind.has_data_type()).then_some(epoch),
            });
        }
        outcome
    }

    /// Validates a write's version, adds it to the record, and removes the versions that it supersedes.
    fn admit(&mut self, i: usize, job: &WriteJob, dots: &DotAllocator) -> WriteOutcome {
        if !job.write.version.is_intact() {
            return WriteOutcome::Refused(Refused::Damaged);
        }
        let is_here = |dot: &Dot| self.superseded.covers(*dot) || self.live.iter().any(|c| c.row.dot == *dot);
        if !job.required_dots.iter().all(is_here) {
            return WriteOutcome::Refused(Refused::Busy);
        }
        let lacks_original = job.needs_original && self.live.iter().all(|c| c.row.written > job.write.version.written);
        if lacks_original && self.live.is_empty() {
            return WriteOutcome::Refused(self.failed.unwrap_or(Refused::Closed));
        }
        // A later write has already superseded the incoming version. Acknowledge the version without checking whether
        // its timestamp is stale.
        if lacks_original || job.allocate_dot.is_none() && self.superseded.covers(job.write.version.dot) {
            self.supersede(&job.write.superseded);
            self.jobs.push(i);
            return WriteOutcome::Stored;
        }
        // Reject a client's write unless it is newer than all other versions. CRDTs are exempt: timestamps don't order
        // their states.
        let erases = !self.policy.kind.is_causal()
            && (self.policy.kind == KeyspaceKind::ErasingResolver || job.write.version.lineage != Lineage::NONE);
        if job.write.origin.is_tentative()
            && !self.policy.kind.has_data_type()
            && let Some(latest) = self.later_than(&job.write, erases)
        {
            return WriteOutcome::StaleTimestamp { latest };
        }
        // A Paxos proposal has the same dot as the stored version, so the check above skipped that version.
        let ballot_max = match job.write.origin {
            WriteOrigin::Offer { base_ballot } => base_ballot,
            _ => job.write.version.written,
        };
        let is_outbid =
            |at: &Hlc| job.write.origin.is_tentative() && job.write.version.trail.is_some() && *at > ballot_max;
        if let Some(latest) = self.live.iter().map(|c| c.row.written).find(is_outbid) {
            return WriteOutcome::StaleTimestamp { latest };
        }
        let mut version = job.write.version.clone();
        let mut new_dot = None;
        if let Some(clock) = job.allocate_dot {
            let Some(allocated) = dots.next(self.highest_counter(job), clock) else {
                return WriteOutcome::Refused(Refused::Damaged);
            };
            version.dot.counter = allocated.counter;
            new_dot = Some(allocated);
            self.superseded.add_preceding(version.dot, allocated.skipped);
        }
        let dot = version.dot;
        self.supersede(&job.write.superseded);
        let outcome = new_dot.map_or(WriteOutcome::Stored, |dot| {
            let siblings_bytes = self.live.iter().map(|sibling| sibling.row.size as usize).sum();
            WriteOutcome::DotAllocated { dot, siblings_bytes }
        });
        if !self.superseded.covers(dot) {
            // Never go back to a lower Paxos ballot, even if the stored version is suspected to be corrupt.
            let replaces = job.write.origin == WriteOrigin::Correction && version.trail.is_none();
            self.put(version, replaces);
        }
        if erases {
            // The record may have the version already, but without the cutoff that this copy carries.
            self.put(Marker::of(&job.write.version).to_version(), false);
            KnownDelete::old_tombstone(&job.write.version).into_iter().for_each(|delete| self.put(delete, false));
        }
        self.jobs.push(i);
        self.from_client |= job.write.origin.is_tentative() && !job.write.restores;
        outcome
    }

    /// Returns the highest dot counter that the writing node has used for this key since it booted, according to the
    /// record and the write's causal context.
    pub(super) fn highest_counter(&self, job: &WriteJob) -> Option<u64> {
        let Dot { node, incarnation, .. } = job.write.version.dot;
        let ours = |c: &&LiveVersion| (c.row.dot.node, c.row.dot.incarnation) == (node, incarnation);
        let living = self.live.iter().filter(ours).map(|c| c.row.dot.counter).max();
        living.max(self.superseded.highest(node, incarnation)).max(job.write.superseded.highest(node, incarnation))
    }

    /// Marks these dots as superseded, and removes their versions.
    pub(super) fn supersede(&mut self, superseded: &Context) {
        if self.superseded.unite(superseded) {
            self.live.retain(|c| !self.superseded.covers(c.row.dot));
            self.superseded_grew = true;
            self.changed = true;
        }
    }

    /// Inserts a version, keeping the versions sorted by dot. Of two with one dot, [`Record::insert`]'s winner stays.
    /// With `replaces`, the stored copy counts as corrupt and always loses.
    pub(super) fn put(&mut self, version: Version, replaces: bool) {
        let sibling = LiveVersion { row: Row::of(&version), version: Some(version) };
        let order = |row: &Row| (row.written, row.epoch);
        match self.live.binary_search_by_key(&sibling.row.dot, |c| c.row.dot) {
            Err(at) => self.live.insert(at, sibling),
            // The same write arrived again with a later timestamp from its coordinator. Keep the later copy.
            Ok(at) if order(&self.live[at].row) < order(&sibling.row) => self.live[at] = sibling,
            Ok(at) if replaces && Row { superseded: 0, ..self.live[at].row } != sibling.row => {
                self.live[at] = sibling;
            }
            Ok(_) => return,
        }
        self.changed = true;
    }

    /// Resolves a conflict by keeping only the winning version, at index `row`.
    pub(super) fn keep(&mut self, row: usize) {
        let only = self.live.swap_remove(row);
        if self.policy.kind.is_causal() {
            // Mark the losing versions as superseded. Otherwise an owner that lacks the winning version could replicate
            // the losing versions back to this node.
            self.live.drain(..).for_each(|c| self.superseded.add(c.row.dot));
            self.superseded_grew = true;
        }
        // The record must be rewritten if the winning version is new, or if a stored version lost the conflict.
        self.changed = self.superseded_grew || only.version.is_some() || self.live.iter().any(|c| c.version.is_none());
        self.live.clear();
        self.live.push(only);
    }

    /// Refuses this group commit's writes to the record if they would leave more than [`SIBLINGS_MAX`] siblings. The
    /// limit applies only if at least one of the writes is from a client.
    pub(super) fn limit_siblings(&mut self) {
        if self.from_client && self.live.len() > SIBLINGS_MAX {
            self.failed = Some(Refused::TooManySiblings);
        }
    }

    /// Builds the record to write, or returns `None` if the merge changed nothing. Reads missing values from the store.
    pub(super) fn record(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Option<Record>, Refused> {
        if let Some(refused) = self.failed {
            return Err(refused);
        }
        if !self.changed {
            return Ok(None);
        }
        if self.superseded.is_too_large() {
            return Err(Refused::ContextTooLarge);
        }
        let versions = self.versions(ports, key)?;
        if self.policy.kind.has_data_type() {
            self.count_discarded(&versions);
        }
        self.stored = None;
        let bytes = versions.iter().map(Version::value_bytes).sum::<usize>();
        if self.from_client && versions.len() > 1 && bytes > SIBLING_BYTES_MAX {
            return Err(Refused::TooManySiblings);
        }
        self.live.clear();
        Ok(Some(Record::of_all(versions).with_superseded(&self.superseded)))
    }

    /// Returns the record's surviving versions with their values. Reads missing values from the store.
    pub(super) fn versions(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Vec<Version>, Refused> {
        if self.stored.is_none() && self.live.iter().any(|c| c.version.is_none()) {
            self.stored = Some(read(ports.store, key)?.into_versions());
        }
        let stored = self.stored.as_deref().unwrap_or_default();
        let of = |sibling: &LiveVersion| {
            let stored = || stored.iter().find(|v| v.dot == sibling.row.dot).cloned();
            sibling.version.clone().or_else(stored).ok_or(Refused::Store)
        };
        let mut versions = Vec::with_capacity(self.live.len());
        self.live.iter().try_for_each(|sibling| of(sibling).map(|version| versions.push(version)))?;
        Ok(versions)
    }

    /// Whether a transaction has locked or freed the key, and `record` has the same value and revision as before.
    pub(super) fn changes_only_holds(&self, ports: Ports<'_>, key: &[u8], record: &Record) -> bool {
        let [after] = record.versions() else { return false };
        let (Some(revision), was_held) = (after.revision(), self.expires_s == UNSETTLED_S) else { return false };
        let Some(before) = self.before.first() else { return after.holds().is_unsettled() && revision == Hlc::ZERO };
        if (before.digest, before.tombstone) != (after.digest, after.is_tombstone()) {
            false
        } else if was_held {
            // An intent may have put the same value again.
            read(ports.store, key).is_ok_and(|stored| stored.last_write().and_then(Version::revision) == Some(revision))
        } else {
            after.holds().is_unsettled() && revision <= before.written
        }
    }

    /// Returns the metadata of the updated `record`. Appends the resulting changes of the anti-entropy digests to
    /// `deltas`.
    pub(super) fn meta(&self, key: &[u8], record: &Record, deltas: &mut Vec<Delta>) -> RecordMeta {
        let meta = RecordMeta::of(record);
        digest::difference(key, self.keyspace, &self.before, &meta.rows, deltas);
        meta
    }

    /// Appends changes to `batch` that update the record's entries in the indexes of tombstones and of expiring values.
    pub(super) fn index(&self, key: &[u8], record: &Record, batch: &mut Batch) {
        let entries = PurgeEntries::of(record);
        if entries.expires_s != self.expires_s {
            batch.extend(PurgeEntries { deleted: None, expires_s: self.expires_s }.deletes(key));
        }
        batch.extend(entries.puts(key));
    }

    /// Returns the size of the values that a delete frees, or zero if `record` still holds a value.
    pub(super) fn deleted_bytes(&self, record: &Record) -> u64 {
        if record.is_absent(0) { self.before.iter().map(|row| u64::from(row.size)).sum() } else { 0 }
    }
}
