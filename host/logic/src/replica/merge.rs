//! Merges writes into an owner's records, with group commit. Puts, hints, read repair and anti-entropy all use this
//! path. Only one thread merges into a store at a time, so merges of one key never overlap.
//!
//! A group of writes takes one engine batch and at most one fsync. A resolver that needs only metadata is called once
//! per group, and one that merges values once per conflict.
//!
//! CRDT operations also run here, because they must see this node's earlier operations. Concurrent CRDT states from
//! other owners stay siblings until the next operation joins them.

use super::ports::Ports;
use super::read::read;
use crate::cluster::Shadows;
use crate::index::digest::{self, Delta};
use crate::index::dots::DotAllocator;
use crate::index::metadata::{RecordMeta, Row, Rows};
use crate::index::purgeable::PurgeEntries;
use crate::index::receipt::{self, Receipt};
use crate::model::context::Context;
use crate::model::id::{Dot, Key, KeyspaceId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::{Version, value_digest};
use crate::port::{
    Batch, Change, Columns, Merged, Policy, Resolve, ResolveError, ResolverHash, Role, Siblings, Table, Verdict,
};
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, WriteOutcome};
use crate::replica::shadow::{Trial, TrialCollector};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use core::slice;
use keys::Keys;
use smallvec::SmallVec;

mod commit;
mod keys;
mod typed;
mod valued;

pub use commit::{Fsync, needs_fsync, sync_writes};

/// The maximum number of siblings that client writes may create for one key.
///
/// Siblings accumulate when clients write without a context, or when a resolver fails. The limit does not apply to
/// versions that other owners replicate. Two owners must converge even if their combined siblings exceed it. So a
/// backup may have more, and the limit does not apply to a restore either.
pub const SIBLINGS_MAX: usize = 64;
/// The maximum total size of the siblings that client writes may create for one key. The limit keeps a record small
/// enough for one message between nodes, even after diverged replicas merge.
const SIBLING_BYTES_MAX: usize = 16 << 20;

/// The number of changes that the digests usually add to a batch, at most.
const DIGEST_CHANGES: usize = 4;

/// A stored or incoming version during a merge. `fresh` is `None` if only its metadata (`row`) has been read.
struct Candidate {
    row: Row,
    fresh: Option<Version>,
}

/// The working copy of one record while a group commit merges writes into it.
struct Slot {
    /// The record's storage key.
    key: Bytes,
    policy: Policy,
    keyspace: KeyspaceId,
    /// The position of this record's first write in the group commit's list of writes.
    first: usize,
    /// The stored versions before the merge, ordered by dot.
    before: Rows,
    /// The time (Unix seconds) under which the expiry index lists this record. Zero: the record is not listed.
    expires_s: u32,
    /// The versions that are not superseded, ordered by dot, without duplicates.
    candidates: Vec<Candidate>,
    superseded: Context,
    /// Whether the current group commit has added dots to this record's set of superseded dots.
    superseded_grew: bool,
    changed: bool,
    jobs: SmallVec<[usize; 2]>,
    /// Whether any write to this record in the group commit comes from a client. The sibling limits apply to such
    /// writes.
    from_client: bool,
    failed: Option<Refused>,
    /// The stored versions with their values, loaded on first use.
    stored: Option<Vec<Version>>,
    /// New entries that mark CRDT operations on this record as applied, so that retries are recognized. The current
    /// group commit stores them.
    receipts: Vec<Receipt>,
}

/// Counters of one group commit, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MergeStats {
    /// Keys that had concurrent versions to resolve.
    pub conflicts: u64,
    /// Conflicts for which the resolver gave no valid verdict, so that all siblings were kept.
    pub unresolved: u64,
    /// The number of records that the commit wrote.
    pub written: u64,
}

impl core::ops::AddAssign for MergeStats {
    fn add_assign(&mut self, other: Self) {
        self.conflicts += other.conflicts;
        self.unresolved += other.unresolved;
        self.written += other.written;
    }
}

/// Merges each job's version into its record, and commits all records in one batch. Returns one outcome per job, in
/// order.
///
/// [`WriteOutcome::Stored`] means that the batch is committed at the strongest durability that any accepted job
/// requires. If the store fails, the jobs are refused and nothing is written, except possibly after
/// `StoreError::Fatal`.
pub fn merge_writes(ports: Ports<'_>, jobs: &[WriteJob]) -> (Vec<WriteOutcome>, MergeStats) {
    let (outcomes, stats, _) = merge_writes_shadowed(ports, jobs, &Shadows::new(), Fsync::Now);
    (outcomes, stats)
}

/// Like [`merge_writes`], but also returns the resolved conflicts, so that candidate resolvers can be tested on them.
/// The fsync may be left to the caller.
pub fn merge_writes_shadowed(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    shadows: &Shadows,
    fsync: Fsync,
) -> (Vec<WriteOutcome>, MergeStats, Vec<Trial>) {
    let (mut outcomes, mut stats, mut trials) = merge_group(ports, jobs, shadows, fsync);
    let full = WriteOutcome::Refused(Refused::DiskFull);
    if jobs.len() > 1 && outcomes.contains(&full) {
        // A full disk refused the whole group commit. Retry each write alone, because some may fit. For example, a
        // delete must not fail because it was grouped with an insert.
        stats = MergeStats::default();
        for (job, outcome) in jobs.iter().zip(&mut outcomes).filter(|(_, outcome)| **outcome == full) {
            let (alone, its, tried) = merge_group(ports, slice::from_ref(job), shadows, Fsync::Later);
            alone.into_iter().for_each(|of_it| *outcome = of_it);
            stats += its;
            trials.extend(tried);
        }
        // A single fsync makes all the retried writes durable.
        if fsync == Fsync::Now && needs_fsync(jobs, &outcomes) {
            sync_writes(ports.store, &mut outcomes);
        }
    }
    (outcomes, stats, trials)
}

/// Merges each write into the working copy of its record. Returns the copies in key order, and the writes' outcomes.
fn fill_slots(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    collector: &mut TrialCollector<'_>,
) -> (Vec<Slot>, Vec<WriteOutcome>) {
    let Keys { sorted: mut keys, positions } = Keys::of(jobs, ports.partition_bits);
    let mut slots: Vec<Option<Slot>> = keys.iter().map(|_| None).collect();
    let mut outcomes = Vec::with_capacity(jobs.len());
    for (i, (job, position)) in jobs.iter().zip(positions).enumerate() {
        let slot = slots[position].get_or_insert_with(|| Slot::open(ports, take(&mut keys[position]), i, job));
        // The keyspace's conflict resolution policy may change between two writes to one record in a group commit. Use
        // the last write's policy.
        slot.policy = job.policy;
        outcomes.push(match &job.apply {
            Some(apply) => slot.apply(i, job, apply, ports, collector),
            None => slot.add_write(i, job, ports.dots),
        });
    }
    (slots.into_iter().map_while(|slot| slot).collect(), outcomes)
}

/// Merges a group of writes into their records and commits them in one batch, without retries.
fn merge_group(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    shadows: &Shadows,
    fsync: Fsync,
) -> (Vec<WriteOutcome>, MergeStats, Vec<Trial>) {
    let mut collector = TrialCollector::new(shadows);
    let (mut slots, mut outcomes) = fill_slots(ports, jobs, &mut collector);
    let mut stats = resolve_conflicts(ports, jobs, &mut slots, &mut collector);
    let mut batch = Vec::with_capacity(slots.len() + DIGEST_CHANGES);
    let (mut metas, mut deltas) = (Vec::with_capacity(slots.len()), Vec::with_capacity(2 * slots.len()));
    let (mut receipts, mut garbage) = (Vec::new(), 0);
    for slot in &mut slots {
        let key = take(&mut slot.key);
        let record = slot.record(ports, &key);
        if record.is_ok() {
            receipts.append(&mut slot.receipts);
        }
        match record {
            Ok(None) => {}
            Ok(Some(record)) => {
                let value = record.encode();
                batch.push(Change::Put { table: Table::Records, key: key.clone(), value });
                stats.written += 1;
                let meta = slot.meta(&key, &record, &mut deltas);
                slot.index(&key, &record, &mut batch);
                garbage += slot.deleted_bytes(&record);
                metas.push((key, meta));
            }
            Err(refused) => {
                for &i in &slot.jobs {
                    outcomes[i] = WriteOutcome::Refused(refused);
                }
            }
        }
    }
    batch.extend(receipt::changes(ports.store, &receipts));
    batch.extend(ports.digests.stage(deltas));
    let committed = commit::commit(ports.store, (jobs, &mut outcomes), batch, fsync);
    ports.digests.finish(committed);
    if !committed {
        stats.written = 0;
    } else if garbage > 0 {
        ports.store.note_garbage(garbage);
    }
    for (key, meta) in metas {
        // A failed commit may or may not have changed the record. So evict the record's cached metadata, which forces
        // the next job to read the store.
        if committed { ports.meta_cache.put(&key, meta) } else { ports.meta_cache.forget(&key) }
    }
    let trials = if committed { collector.trials() } else { Vec::new() };
    (outcomes, stats, trials)
}

impl Slot {
    fn open(ports: Ports<'_>, key: Bytes, first: usize, job: &WriteJob) -> Self {
        let copies = ports.digests.copies(job.key.keyspace);
        let (meta, mut failed) = match ports.meta_cache.get(&key) {
            Some(meta) => (meta, None),
            None => match read(ports.store, &key) {
                Ok(record) => {
                    let meta = RecordMeta::of(&record);
                    ports.meta_cache.put(&key, meta.clone());
                    (meta, None)
                }
                // With N = 1, no other owner can restore a damaged record. So a client's write overwrites the damaged
                // record.
                Err(Refused::DamagedRecord) if job.fresh && copies == Some(1) => (RecordMeta::default(), None),
                Err(refused) => (RecordMeta::default(), Some(refused)),
            },
        };
        if copies.is_none() {
            // Refuse writes to an unknown keyspace, because anti-entropy has no digests to track its records.
            failed = Some(Refused::UnknownKeyspace);
        }
        let mut candidates = Vec::with_capacity(meta.rows.len() + 1);
        candidates.extend(meta.rows.iter().map(|&row| Candidate { row, fresh: None }));
        let RecordMeta { rows: before, superseded, expires_s, .. } = meta;
        let (policy, keyspace, jobs) = (job.policy, job.key.keyspace, SmallVec::new());
        let (superseded_grew, changed, from_client, stored, receipts) = (false, false, false, None, Vec::new());
        Self {
            key,
            policy,
            keyspace,
            first,
            before,
            expires_s,
            candidates,
            superseded,
            superseded_grew,
            changed,
            jobs,
            from_client,
            failed,
            stored,
            receipts,
        }
    }

    /// The latest timestamp of the record's versions, ignoring the version with the dot `dot`.
    fn latest_except(&self, dot: Dot) -> Option<Hlc> {
        self.candidates.iter().filter(|c| c.row.dot != dot).map(|c| c.row.written).max()
    }

    /// Adds a write's version to the record. For a data type operation, also adds its deduplication entry.
    fn add_write(&mut self, i: usize, job: &WriteJob, dots: &DotAllocator) -> WriteOutcome {
        let outcome = self.admit(i, job, dots);
        if let (Some(id), WriteOutcome::Stored) = (job.receipt, &outcome) {
            self.receipts.push(Receipt { id, dot: job.version.dot, written: job.version.written });
        }
        outcome
    }

    /// Validates a write's version, adds it to the record, and removes the versions that it supersedes.
    fn admit(&mut self, i: usize, job: &WriteJob, dots: &DotAllocator) -> WriteOutcome {
        if !job.version.is_intact() {
            return WriteOutcome::Refused(Refused::Damaged);
        }
        let is_here = |dot: &Dot| self.superseded.covers(*dot) || self.candidates.iter().any(|c| c.row.dot == *dot);
        if !job.required_dots.iter().all(is_here) {
            return WriteOutcome::Refused(Refused::Busy);
        }
        // A later write has already superseded the incoming version. Acknowledge the version without checking whether
        // its timestamp is stale.
        if job.allocate_dot.is_none() && self.superseded.covers(job.version.dot) {
            self.supersede(&job.superseded);
            self.jobs.push(i);
            return WriteOutcome::Stored;
        }
        // Reject a client's write unless it is newer than all other versions. Check even if the write is already
        // stored, because a hint may have delivered it unchecked. CRDTs are exempt: timestamps don't order their
        // states.
        let makes_stale = |at: &Hlc| job.fresh && !self.policy.typed() && *at >= job.version.written;
        if let Some(latest) = self.latest_except(job.version.dot).filter(makes_stale) {
            return WriteOutcome::StaleTimestamp { latest };
        }
        // A Paxos proposal has the same dot as the stored version, so the check above skipped that version.
        let is_outbid = |at: &Hlc| job.fresh && job.version.trail.is_some() && *at > job.version.written;
        if let Some(latest) = self.candidates.iter().map(|c| c.row.written).find(is_outbid) {
            return WriteOutcome::StaleTimestamp { latest };
        }
        let mut version = job.version.clone();
        let mut outcome = WriteOutcome::Stored;
        if let Some(clock) = job.allocate_dot {
            let Some(allocated) = dots.next(self.highest(job), clock) else {
                return WriteOutcome::Refused(Refused::Damaged);
            };
            (version.dot.counter, outcome) = (allocated.counter, WriteOutcome::DotAllocated(allocated));
            self.superseded.add_preceding(version.dot, allocated.skipped);
        }
        let dot = version.dot;
        self.supersede(&job.superseded);
        if !self.superseded.covers(dot) {
            // Never go back to a lower Paxos ballot, even if the stored version is suspected to be corrupt.
            let replaces = job.replaces && version.trail.is_none();
            self.put(version, replaces);
        }
        self.jobs.push(i);
        self.from_client |= job.fresh && !job.restores;
        outcome
    }

    /// Returns the highest dot counter that the writing node has used for this key since it booted, according to the
    /// record and the write's causal context.
    fn highest(&self, job: &WriteJob) -> Option<u64> {
        let Dot { node, incarnation, .. } = job.version.dot;
        let ours = |c: &&Candidate| (c.row.dot.node, c.row.dot.incarnation) == (node, incarnation);
        let living = self.candidates.iter().filter(ours).map(|c| c.row.dot.counter).max();
        living.max(self.superseded.highest(node, incarnation)).max(job.superseded.highest(node, incarnation))
    }

    /// Marks these dots as superseded, and removes their versions.
    fn supersede(&mut self, superseded: &Context) {
        if self.superseded.unite(superseded) {
            self.candidates.retain(|c| !self.superseded.covers(c.row.dot));
            self.superseded_grew = true;
            self.changed = true;
        }
    }

    /// Inserts a version, keeping the versions sorted by dot. If the dot is already present, the later timestamp wins.
    /// With `replaces`, the stored copy counts as corrupt and always loses.
    fn put(&mut self, version: Version, replaces: bool) {
        let candidate = Candidate { row: Row::of(&version), fresh: Some(version) };
        match self.candidates.binary_search_by_key(&candidate.row.dot, |c| c.row.dot) {
            Err(at) => self.candidates.insert(at, candidate),
            // The same write arrived again with a later timestamp from its coordinator. Keep the later copy.
            Ok(at) if self.candidates[at].row.written < candidate.row.written => self.candidates[at] = candidate,
            Ok(at) if replaces && Row { superseded: 0, ..self.candidates[at].row } != candidate.row => {
                self.candidates[at] = candidate;
            }
            Ok(_) => return,
        }
        self.changed = true;
    }

    /// Resolves a conflict by keeping only the winning version, at index `row`.
    fn keep(&mut self, row: usize) {
        let only = self.candidates.swap_remove(row);
        if self.policy.causal {
            // Mark the losing versions as superseded. Otherwise an owner that lacks the winning version could replicate
            // the losing versions back to this node.
            self.candidates.drain(..).for_each(|c| self.superseded.add(c.row.dot));
            self.superseded_grew = true;
        }
        // The record must be rewritten if the winning version is new, or if a stored version lost the conflict.
        self.changed =
            self.superseded_grew || only.fresh.is_some() || self.candidates.iter().any(|c| c.fresh.is_none());
        self.candidates.clear();
        self.candidates.push(only);
    }

    /// Refuses this group commit's writes to the record if they would leave more than [`SIBLINGS_MAX`] siblings. The
    /// limit applies only if at least one of the writes is from a client.
    fn limit_siblings(&mut self) {
        if self.from_client && self.candidates.len() > SIBLINGS_MAX {
            self.failed = Some(Refused::TooManySiblings);
        }
    }

    /// Builds the record to write, or returns `None` if the merge changed nothing. Reads missing values from the store.
    fn record(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Option<Record>, Refused> {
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
        self.stored = None;
        let bytes = versions.iter().map(Version::value_bytes).sum::<usize>();
        if self.from_client && versions.len() > 1 && bytes > SIBLING_BYTES_MAX {
            return Err(Refused::TooManySiblings);
        }
        self.candidates.clear();
        Ok(Some(Record::of_all(versions).with_superseded(&self.superseded)))
    }

    /// Returns the record's surviving versions with their values. Reads missing values from the store.
    fn versions(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Vec<Version>, Refused> {
        if self.stored.is_none() && self.candidates.iter().any(|c| c.fresh.is_none()) {
            self.stored = Some(read(ports.store, key)?.into_versions());
        }
        let stored = self.stored.as_deref().unwrap_or_default();
        let of = |candidate: &Candidate| {
            let stored = || stored.iter().find(|v| v.dot == candidate.row.dot).cloned();
            candidate.fresh.clone().or_else(stored).ok_or(Refused::Store)
        };
        let mut versions = Vec::with_capacity(self.candidates.len());
        self.candidates.iter().try_for_each(|candidate| of(candidate).map(|version| versions.push(version)))?;
        Ok(versions)
    }

    /// Returns the metadata of the updated `record`. Appends the resulting changes of the anti-entropy digests to
    /// `deltas`.
    fn meta(&self, key: &[u8], record: &Record, deltas: &mut Vec<Delta>) -> RecordMeta {
        let meta = RecordMeta::of(record);
        digest::difference(key, self.keyspace, &self.before, &meta.rows, deltas);
        meta
    }

    /// Appends changes to `batch` that update the record's entries in the indexes of tombstones and of expiring values.
    fn index(&self, key: &[u8], record: &Record, batch: &mut Batch) {
        let entries = PurgeEntries::of(record);
        if entries.expires_s != self.expires_s {
            batch.extend(PurgeEntries { deleted: None, expires_s: self.expires_s }.deletes(key));
        }
        batch.extend(entries.puts(key));
    }

    /// Returns the size of the values that a delete frees, or zero if `record` still holds a value.
    fn deleted_bytes(&self, record: &Record) -> u64 {
        if record.is_absent(0) { self.before.iter().map(|row| u64::from(row.size)).sum() } else { 0 }
    }
}

/// Resolves the conflicts of a group commit. A resolver that needs only metadata is called once for all its conflicts.
/// A resolver that needs values is called once for each conflict.
fn resolve_conflicts(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    slots: &mut [Slot],
    collector: &mut TrialCollector<'_>,
) -> MergeStats {
    let mut stats = MergeStats::default();
    let mut by_resolver: BTreeMap<ResolverHash, (Columns, Vec<&mut Slot>)> = BTreeMap::new();
    let records = slots.len();
    for slot in slots.iter_mut().filter(|slot| slot.failed.is_none() && slot.candidates.len() > 1) {
        if slot.policy.role == Role::WriteMerger {
            let key = &slot.key.clone();
            stats.conflicts += 1;
            stats.unresolved += u64::from(!slot.resolve_by_value(ports, key, &jobs[slot.first].key, collector));
        }
        if slot.policy.role != Role::Resolver {
            slot.limit_siblings();
            continue;
        }
        let (columns, conflicts) = by_resolver
            .entry(slot.policy.resolver)
            .or_insert_with(|| (Columns::with_capacity(records), Vec::with_capacity(records)));
        describe(slot.candidates.iter().map(|c| c.row), columns);
        columns.keys.push(digest::key_hash(&slot.key));
        conflicts.push(slot);
    }
    for (resolver, (columns, conflicts)) in by_resolver {
        stats.conflicts += conflicts.len() as u64;
        let verdicts = verdicts(ports.resolve, resolver, &columns);
        for (i, slot) in conflicts.into_iter().enumerate() {
            let verdict = match &verdicts {
                Ok(verdicts) => verdicts.as_ref().map(|v| v[i]),
                Err(refused) => {
                    slot.failed = Some(*refused);
                    continue;
                }
            };
            if let Some(verdict) = verdict {
                let rows = slot.candidates.iter().map(|c| c.row);
                collector.add_by_metadata(&jobs[slot.first].key, resolver, verdict, |columns| describe(rows, columns));
            }
            match verdict {
                Some(Verdict::Keep(row)) => slot.keep(row as usize),
                Some(Verdict::KeepAll) => {}
                None => stats.unresolved += 1,
            }
            slot.limit_siblings();
        }
    }
    stats
}

/// Calls the conflict resolver plugin, and returns its verdicts. Returns `None` if the plugin is unavailable, fails or
/// returns invalid verdicts; all siblings are then kept.
///
/// # Errors
/// `Refused::Busy` if this node lacks the capacity to run the plugin now. The conflicting writes may succeed on a
/// retry.
fn verdicts(resolve: &dyn Resolve, resolver: ResolverHash, columns: &Columns) -> Result<Option<Vec<Verdict>>, Refused> {
    if resolver == ResolverHash::NONE {
        return Ok(None);
    }
    match resolve.resolve(resolver, columns) {
        Ok(verdicts) => Ok(columns.fits(&verdicts).then_some(verdicts)),
        Err(ResolveError::NoSpace(_)) => Err(Refused::Busy),
        Err(_) => Ok(None),
    }
}

fn describe(rows: impl Iterator<Item = Row>, columns: &mut Columns) {
    for row in rows {
        columns.row(row.dot, row.written.0, row.size, row.tombstone, row.digest);
    }
    columns.close();
}

/// Merges the records that several owners returned for a read, and drops superseded versions. A resolver that needs
/// only metadata then resolves any remaining conflict.
#[must_use]
pub fn merge(resolve: &dyn Resolve, policy: Policy, records: impl IntoIterator<Item = Record>) -> Record {
    let mut records = records.into_iter();
    let mut merged = records.next().unwrap_or_default();
    records.for_each(|record| merged.merge(record));
    if merged.versions().len() > 1 && policy.role == Role::Resolver {
        let mut columns = Columns::default();
        describe(merged.versions().iter().map(Row::of), &mut columns);
        if let Ok(Some(verdicts)) = verdicts(resolve, policy.resolver, &columns)
            && let [Verdict::Keep(row)] = &verdicts[..]
        {
            merged.keep(*row as usize, policy.causal);
        }
    }
    merged
}

/// Converts the versions of one key into the input of a value resolver.
#[must_use]
pub fn siblings(key: &Key, versions: &[Version]) -> Siblings {
    let mut columns = Columns::default();
    describe(versions.iter().map(Row::of), &mut columns);
    let key = [&key.partition_key[..], &key.sort_key[..]].concat().into();
    let values = versions.iter().map(|version| version.value.clone().unwrap_or_default()).collect();
    Siblings { key, versions: columns, values }
}

/// Applies a resolver's output to the siblings. A merged value gets the siblings' latest timestamp and earliest expiry.
/// An invalid output leaves the siblings unchanged.
#[must_use]
pub fn resolved(versions: Vec<Version>, merged: Merged) -> Vec<Version> {
    match merged {
        Merged::Value(value) => {
            let latest = versions.iter().max_by_key(|version| version.timestamp()).cloned();
            let ends = versions.iter().map(|version| version.expires_ms).filter(|ends| *ends > 0).min();
            let digest = value_digest(Some(&value));
            let merge = |latest| Version { value: Some(value), digest, expires_ms: ends.unwrap_or(0), ..latest };
            latest.map(merge).into_iter().collect()
        }
        Merged::Kept(rows) => {
            let kept: Option<Vec<Version>> = rows.iter().map(|row| versions.get(*row as usize).cloned()).collect();
            kept.filter(|kept| !kept.is_empty()).unwrap_or(versions)
        }
    }
}

#[cfg(test)]
mod tests;
