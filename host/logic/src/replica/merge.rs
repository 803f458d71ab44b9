//! Merges writes into an owner's records, with group commit. Puts, hints, read repair and anti-entropy all use this
//! path.
//!
//! A group of jobs needs one engine batch, one call per resolver, and one fsync if any job requires it. Only one thread
//! at a time merges into a store, so merges of one key never overlap. If a record's metadata is cached, the values that
//! a write replaces are not read.
//!
//! Operations on data types also run here (module `typed`), because the local record contains all earlier operations of
//! this node. An owner that receives a state from another owner runs no plugin, and keeps concurrent states as
//! siblings. The next operation joins and replaces them.
//!
//! Value resolvers (module `valued`) are called once for each conflict. Only they need the stored values to resolve a
//! conflict.

use super::ports::Ports;
use super::read::{read, refusal};
use crate::cluster::Shadows;
use crate::index::digest::{self, Delta};
use crate::index::dots::Mints;
use crate::index::metadata::{Outline, Row};
use crate::index::receipt::{self, Receipt};
use crate::index::tombstones;
use crate::model::context::Context;
use crate::model::id::{Dot, Key, KeyspaceId, Place};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{
    Batch, Change, Columns, Durability, Policy, Resolve, ResolveError, ResolverHash, Role, Siblings, Store, Table,
    Verdict,
};
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, WriteOutcome};
use crate::replica::shadow::{Gathering, Trial};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

mod typed;
mod valued;

/// The maximum number of siblings that client writes may create for one key.
///
/// Siblings accumulate when clients write without a context, or when a resolver fails. Versions from other owners are
/// exempt. Two owners may exceed the limit together, and must still converge.
pub const SIBLINGS_MAX: usize = 64;
/// The maximum total size of the siblings that client writes may create for one key. A record must fit into one message
/// between nodes, even after merging the records of diverged owners.
const SIBLING_BYTES_MAX: usize = 16 << 20;

/// A version that may end up in the record. `fresh` is `None` if its value is only in the store.
struct Candidate {
    row: Row,
    fresh: Option<Version>,
}

/// The state of one record while a group of jobs is merged into it.
struct Slot {
    policy: Policy,
    keyspace: KeyspaceId,
    /// The index of the first job that writes this record.
    first: usize,
    /// The stored versions before the merge, ordered by dot.
    before: Vec<Row>,
    /// The versions that are not superseded, ordered by dot, without duplicates.
    candidates: Vec<Candidate>,
    past: Context,
    /// Whether this group added superseded dots.
    grown: bool,
    changed: bool,
    jobs: Vec<usize>,
    /// Whether any of the jobs is a client's write, to which the sibling limits apply.
    asked: bool,
    failed: Option<Refused>,
    /// The stored versions with their values, loaded on first use.
    stored: Option<Vec<Version>>,
    /// The receipts of the operations that this group adds to the record.
    receipts: Vec<Receipt>,
}

/// Counters of one group commit, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Keys that had concurrent versions to resolve.
    pub conflicts: u64,
    /// Conflicts for which the resolver gave no valid verdict, so that all siblings were kept.
    pub unsettled: u64,
    /// Records written.
    pub written: u64,
}

impl core::ops::AddAssign for Figures {
    fn add_assign(&mut self, other: Self) {
        self.conflicts += other.conflicts;
        self.unsettled += other.unsettled;
        self.written += other.written;
    }
}

/// Merges each job's version into its record, and commits all records in one batch. Returns one outcome per job, in
/// order.
///
/// [`WriteOutcome::Stored`] means that the batch is committed at the strongest durability that any accepted job
/// requires. If the store fails, the jobs are refused and nothing is written, except possibly after
/// [`StoreError::Fatal`].
pub fn absorb(ports: Ports<'_>, jobs: &[WriteJob]) -> (Vec<WriteOutcome>, Figures) {
    let (outcomes, figures, _) = absorb_shadowed(ports, jobs, &Shadows::new());
    (outcomes, figures)
}

/// Like [`merge_writes`], but also returns the committed conflicts that shadow plugins should resolve too.
pub fn absorb_shadowed(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    shadows: &Shadows,
) -> (Vec<WriteOutcome>, Figures, Vec<Trial>) {
    let (mut outcomes, mut figures, mut trials) = absorb_group(ports, jobs, shadows);
    let full = WriteOutcome::Refused(Refused::DiskFull);
    if jobs.len() > 1 && outcomes.contains(&full) {
        // Retry each job alone, because some may still fit. For example, a new key must not block a delete.
        figures = Figures::default();
        let mut durability = Durability::Os;
        for (job, outcome) in jobs.iter().zip(&mut outcomes).filter(|(_, outcome)| **outcome == full) {
            let quick = WriteJob { durability: Durability::Os, ..job.clone() };
            let (alone, its, tried) = absorb_group(ports, &[quick], shadows);
            alone.into_iter().for_each(|of_it| *outcome = of_it);
            if outcome.is_held() {
                durability = durability.max(job.durability);
            }
            figures += its;
            trials.extend(tried);
        }
        // One fsync makes all retried jobs durable. It takes no longer than an fsync for a single job.
        commit_as(ports.store, durability, Batch::new(), &mut outcomes);
    }
    (outcomes, figures, trials)
}

/// Merges the jobs and commits them in one batch, without retries.
fn absorb_group(ports: Ports<'_>, jobs: &[WriteJob], shadows: &Shadows) -> (Vec<WriteOutcome>, Figures, Vec<Trial>) {
    let mut outcomes = Vec::with_capacity(jobs.len());
    let mut slots: BTreeMap<Vec<u8>, Slot> = BTreeMap::new();
    let mut gathering = Gathering::new(shadows);
    for (i, job) in jobs.iter().enumerate() {
        let key = job.key.engine_key(ports.partition_bits);
        let slot = slots.entry(key).or_insert_with_key(|key| Slot::open(ports, key, i, job));
        // The keyspace's resolver may change between two jobs. The policy of the last job applies.
        slot.policy = job.policy;
        outcomes.push(match &job.apply {
            Some(apply) => slot.apply(i, job, apply, ports, &mut gathering),
            None => slot.take(i, job, ports.mints),
        });
    }
    let mut figures = settle(ports, jobs, &mut slots, &mut gathering);
    let mut batch = Vec::new();
    let mut outlines = Vec::new();
    let mut deltas = Vec::new();
    let mut receipts = Vec::new();
    for (key, slot) in &mut slots {
        let record = slot.record(ports, key);
        if record.is_ok() {
            receipts.append(&mut slot.receipts);
        }
        match record {
            Ok(None) => {}
            Ok(Some(record)) => {
                let value = record.encode();
                batch.push(Change::Put { table: Table::Records, key: Bytes::copy_from_slice(key), value });
                figures.written += 1;
                let outline = slot.outline(key, &record, &mut deltas);
                batch.extend(slot.note(key, &outline));
                outlines.push((key, outline));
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
    let committed = commit(ports.store, jobs, batch, &mut outcomes);
    ports.digests.settle(committed);
    if !committed {
        figures.written = 0;
    }
    for (key, outline) in outlines {
        // After a failed commit the stored record is uncertain, so the next job must read it from the store.
        if committed { ports.outlines.put(key, outline) } else { ports.outlines.forget(key) }
    }
    let trials = if committed { gathering.trials() } else { Vec::new() };
    (outcomes, figures, trials)
}

/// Commits the batch. On failure, turns all successful outcomes into refusals and returns false.
fn commit(store: &dyn Store, jobs: &[WriteJob], batch: Batch, outcomes: &mut [WriteOutcome]) -> bool {
    let held = |outcomes: &[WriteOutcome], i: usize| outcomes[i].is_held();
    let durability = (0..jobs.len()).filter(|&i| held(outcomes, i)).map(|i| jobs[i].durability).max();
    commit_as(store, durability.unwrap_or(Durability::Os), batch, outcomes)
}

fn commit_as(store: &dyn Store, durability: Durability, batch: Batch, outcomes: &mut [WriteOutcome]) -> bool {
    // A superseded or duplicate version needs no write. But its acknowledgement promises that the stored version is as
    // durable as requested. That version may have been written without an fsync, so even an empty batch is synced.
    if batch.is_empty() && durability == Durability::Os {
        return true;
    }
    let Err(error) = store.apply(batch, durability) else { return true };
    let refused = refusal(&error);
    for outcome in outcomes.iter_mut().filter(|o| o.is_held()) {
        *outcome = WriteOutcome::Refused(refused);
    }
    false
}

impl Slot {
    fn open(ports: Ports<'_>, key: &[u8], first: usize, job: &WriteJob) -> Self {
        let copies = ports.digests.copies(job.key.keyspace);
        let (outline, mut failed) = match ports.outlines.get(key) {
            Some(outline) => (outline, None),
            None => match read(ports.store, key) {
                Ok(record) => {
                    let outline = Outline::of(&record);
                    ports.outlines.put(key, outline.clone());
                    (outline, None)
                }
                // With a single replica, the damaged record can't be restored. So the client's write replaces it.
                Err(Refused::DamagedRecord) if job.fresh && copies == Some(1) => (Outline::default(), None),
                Err(refused) => (Outline::default(), Some(refused)),
            },
        };
        if copies.is_none() {
            // Every record must count in a digest, and an unknown keyspace has no digests to compare.
            failed = Some(Refused::UnknownKeyspace);
        }
        let candidates = outline.rows.iter().map(|&row| Candidate { row, fresh: None }).collect();
        let Outline { rows: before, past, .. } = outline;
        let (policy, keyspace, jobs) = (job.policy, job.key.keyspace, Vec::new());
        let (grown, changed, asked, stored, receipts) = (false, false, false, None, Vec::new());
        Self {
            policy,
            keyspace,
            first,
            before,
            candidates,
            past,
            grown,
            changed,
            jobs,
            asked,
            failed,
            stored,
            receipts,
        }
    }

    /// The latest timestamp among all versions except `dot`.
    fn latest_beside(&self, dot: Dot) -> Option<Hlc> {
        self.candidates.iter().filter(|c| c.row.dot != dot).map(|c| c.row.written).max()
    }

    /// Adds the job's version to the record, and keeps the receipt of the operation that produced the version.
    fn take(&mut self, i: usize, job: &WriteJob, mints: &Mints) -> WriteOutcome {
        let outcome = self.admit(i, job, mints);
        if let (Some(id), WriteOutcome::Held) = (job.receipt, &outcome) {
            self.receipts.push(Receipt { id, dot: job.version.dot, written: job.version.written });
        }
        outcome
    }

    /// Validates the job's version, adds it to the candidates, and removes the versions that it supersedes.
    fn admit(&mut self, i: usize, job: &WriteJob, mints: &Mints) -> WriteOutcome {
        if !job.version.is_intact() {
            return WriteOutcome::Refused(Refused::Damaged);
        }
        let is_here = |dot: &Dot| self.past.covers(*dot) || self.candidates.iter().any(|c| c.row.dot == *dot);
        if !job.beside.iter().all(is_here) {
            return WriteOutcome::Refused(Refused::Busy);
        }
        // A later write has already superseded this version, so its timestamp is irrelevant.
        if job.mint.is_none() && self.past.covers(job.version.dot) {
            self.grow(&job.past);
            self.jobs.push(i);
            return WriteOutcome::Held;
        }
        // Check the timestamp even if the version is already here: a hint or a late copy may have delivered it
        // unchecked. Data types are exempt, because timestamps don't order their states.
        let stands = |at: &Hlc| job.fresh && !self.policy.typed() && *at >= job.version.written;
        if let Some(latest) = self.latest_beside(job.version.dot).filter(stands) {
            return WriteOutcome::StaleStamp { latest };
        }
        let mut version = job.version.clone();
        if let Some(clock) = job.mint {
            let Some(counter) = mints.next(self.highest(job), clock) else {
                return WriteOutcome::Refused(Refused::Damaged);
            };
            version.dot.counter = counter;
        }
        let dot = version.dot;
        self.grow(&job.past);
        if !self.past.covers(dot) {
            self.put(version, job.replaces);
        }
        self.jobs.push(i);
        self.asked |= job.fresh;
        if job.mint.is_some() { WriteOutcome::Minted { counter: dot.counter } } else { WriteOutcome::Held }
    }

    /// The highest counter of the job's node and incarnation, in the record or in the job's causal context.
    fn highest(&self, job: &WriteJob) -> Option<u64> {
        let Dot { node, incarnation, .. } = job.version.dot;
        let ours = |c: &&Candidate| (c.row.dot.node, c.row.dot.incarnation) == (node, incarnation);
        let living = self.candidates.iter().filter(ours).map(|c| c.row.dot.counter).max();
        living.max(self.past.highest(node, incarnation)).max(job.past.highest(node, incarnation))
    }

    /// Marks these dots as superseded, and removes their versions.
    fn grow(&mut self, past: &Context) {
        if self.past.unite(past) {
            self.candidates.retain(|c| !self.past.covers(c.row.dot));
            self.grown = true;
            self.changed = true;
        }
    }

    /// Inserts a version, ordered by dot. With `replaces`, a different version under the same dot is silently corrupt
    /// and is overwritten.
    fn put(&mut self, version: Version, replaces: bool) {
        let candidate = Candidate { row: Row::of(&version), fresh: Some(version) };
        match self.candidates.binary_search_by_key(&candidate.row.dot, |c| c.row.dot) {
            Err(at) => self.candidates.insert(at, candidate),
            // The coordinator gave the write a new timestamp, and kept its dot.
            Ok(at) if self.candidates[at].row.written < candidate.row.written => self.candidates[at] = candidate,
            Ok(at) if replaces && Row { past: 0, ..self.candidates[at].row } != candidate.row => {
                self.candidates[at] = candidate;
            }
            Ok(_) => return,
        }
        self.changed = true;
    }

    /// Keeps only the version at index `row`.
    fn keep(&mut self, row: usize) {
        let only = self.candidates.swap_remove(row);
        if self.policy.causal {
            // Supersede the losers, so that an owner that lacks the winner can't bring them back.
            self.candidates.drain(..).for_each(|c| self.past.add(c.row.dot));
            self.grown = true;
        }
        // The record changes if the winner is new, or if a stored version lost.
        self.changed = self.grown || only.fresh.is_some() || self.candidates.iter().any(|c| c.fresh.is_none());
        self.candidates.clear();
        self.candidates.push(only);
    }

    /// Refuses the jobs if a client's write would exceed [`SIBLINGS_MAX`].
    fn bound(&mut self) {
        if self.asked && self.candidates.len() > SIBLINGS_MAX {
            self.failed = Some(Refused::TooManySiblings);
        }
    }

    /// Builds the record to write, or returns `None` if it is unchanged. Reads missing values from the store.
    fn record(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Option<Record>, Refused> {
        if let Some(refused) = self.failed {
            return Err(refused);
        }
        if !self.changed {
            return Ok(None);
        }
        if self.past.is_too_large() {
            return Err(Refused::ContextTooLarge);
        }
        let versions = self.versions(ports, key)?;
        self.stored = None;
        let bytes = versions.iter().map(Version::value_bytes).sum::<usize>();
        if self.asked && versions.len() > 1 && bytes > SIBLING_BYTES_MAX {
            return Err(Refused::TooManySiblings);
        }
        let mut record = Record::default();
        versions.into_iter().for_each(|version| record.insert(version));
        self.candidates.clear();
        Ok(Some(record.with_past(&self.past)))
    }

    /// Returns the candidates with their values. Reads missing values from the store.
    fn versions(&mut self, ports: Ports<'_>, key: &[u8]) -> Result<Vec<Version>, Refused> {
        if self.stored.is_none() && self.candidates.iter().any(|c| c.fresh.is_none()) {
            self.stored = Some(read(ports.store, key)?.into_versions());
        }
        let stored = self.stored.as_deref().unwrap_or_default();
        let of = |candidate: &Candidate| {
            let stored = || stored.iter().find(|v| v.dot == candidate.row.dot).cloned();
            candidate.fresh.clone().or_else(stored).ok_or(Refused::Store)
        };
        self.candidates.iter().map(of).collect()
    }

    /// Returns the metadata of the new record, and appends its digest changes to `deltas`.
    fn outline(&self, key: &[u8], record: &Record, deltas: &mut Vec<Delta>) -> Outline {
        let outline = Outline::of(record);
        digest::difference(key, self.keyspace, &self.before, &outline.rows, deltas);
        outline
    }

    /// The tombstone index entry for the record, if its latest version is a tombstone. Causal keyspaces get no entry,
    /// because their tombstones are never purged.
    fn note(&self, key: &[u8], outline: &Outline) -> Option<Change> {
        let tombstone = tombstones::tombstone(&outline.rows).filter(|_| !self.policy.causal)?;
        Place::of_engine_key(key).map(|place| tombstones::note(place.partition, tombstone.epoch, key))
    }
}

/// Resolves the conflicts of a group. A metadata resolver is called once for all its conflicts, and a value resolver
/// once for each conflict.
fn settle(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    slots: &mut BTreeMap<Vec<u8>, Slot>,
    gathering: &mut Gathering<'_>,
) -> Figures {
    let mut figures = Figures::default();
    let mut by_resolver: BTreeMap<ResolverHash, (Columns, Vec<&mut Slot>)> = BTreeMap::new();
    for (key, slot) in slots.iter_mut().filter(|(_, slot)| slot.failed.is_none() && slot.candidates.len() > 1) {
        if slot.policy.role == Role::Settler {
            figures.conflicts += 1;
            figures.unsettled += u64::from(!slot.settle_by_value(ports, key, &jobs[slot.first].key, gathering));
        }
        if slot.policy.role != Role::Resolver {
            slot.bound();
            continue;
        }
        let (columns, conflicts) = by_resolver.entry(slot.policy.resolver).or_default();
        describe(slot.candidates.iter().map(|c| c.row), columns);
        columns.keys.push(digest::key_hash(key));
        conflicts.push(slot);
    }
    for (resolver, (columns, conflicts)) in by_resolver {
        figures.conflicts += conflicts.len() as u64;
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
                gathering.settled(&jobs[slot.first].key, resolver, verdict, |columns| describe(rows, columns));
            }
            match verdict {
                Some(Verdict::Keep(row)) => slot.keep(row as usize),
                Some(Verdict::KeepAll) => {}
                None => figures.unsettled += 1,
            }
            slot.bound();
        }
    }
    figures
}

/// Calls the resolver. Returns `None` if it is unavailable, fails or returns invalid verdicts; all siblings are then
/// kept.
///
/// # Errors
/// When this node has no capacity to run the resolver. A retry of the writes may succeed.
fn verdicts(resolve: &dyn Resolve, resolver: ResolverHash, columns: &Columns) -> Result<Option<Vec<Verdict>>, Refused> {
    if resolver == ResolverHash::NOBODY {
        return Ok(None);
    }
    match resolve.settle(resolver, columns) {
        Ok(verdicts) => Ok(columns.fits(&verdicts).then_some(verdicts)),
        Err(ResolveError::NoRoom(_)) => Err(Refused::Busy),
        Err(_) => Ok(None),
    }
}

fn describe(rows: impl Iterator<Item = Row>, columns: &mut Columns) {
    for row in rows {
        columns.row(row.dot, row.written.0, row.size, row.tombstone, row.digest);
    }
    columns.close();
}

/// Merges the records that several owners returned for a read. Drops superseded versions, then runs the keyspace's
/// resolver if it needs only metadata.
#[must_use]
pub fn merge(resolve: &dyn Resolve, policy: Policy, records: impl IntoIterator<Item = Record>) -> Record {
    let mut merged = Record::default();
    records.into_iter().for_each(|record| merged.merge(record));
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

#[cfg(test)]
mod tests;
