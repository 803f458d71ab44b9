//! Merges writes into an owner's records, with group commit. Puts, hints, read repair and anti-entropy all use this
//! path. Only one thread merges into a store at a time, so merges of one key never overlap.
//!
//! A group of writes takes one engine batch and at most one fsync. A resolver that needs only metadata is called once
//! per group, and one that merges values once per conflict.
//!
//! CRDT operations also run here, because they must see this node's earlier operations. Concurrent CRDT states from
//! other owners stay siblings until the next operation joins them.

use super::ports::{NoCache, Ports};
use super::read::read_metas;
use super::shadow::{Replay, ShadowCollector};
use crate::cluster::Shadows;
use crate::index::receipt;
use crate::model::id::Key;
use crate::port::{Change, Table};
use crate::protocol::job::WriteJob;
use crate::protocol::message::{Refused, WriteOutcome};
use alloc::vec::Vec;
use core::iter::repeat_n;
use core::mem::{replace, take};
use core::slice;
use keys::GroupKeys;
use resolve::resolve_conflicts;
use working_copy::WorkingCopy;

mod commit;
mod keys;
mod working_copy;
mod memory;
mod reads;
mod resolve;
mod typed;
mod valued;
mod erase;
mod concurrent;

pub use commit::{Fsync, needs_fsync, sync_writes};
pub use concurrent::ConcurrentWrites;
pub use memory::new_keys_limit_bytes;
pub(crate) use memory::takes_hints;
pub use reads::{Reading, merge, rivals, visible};

/// The maximum number of siblings that client writes may create for one key.
///
/// Siblings accumulate when clients write without a context, or when a resolver fails. The limit does not apply to
/// versions that other owners replicate. Two owners must converge even if their combined siblings exceed it. So a
/// backup may have more, and the limit does not apply to a restore either.
pub const SIBLINGS_MAX: usize = 64;

/// The number of changes that the digests usually add to a batch, at most.
const DIGEST_CHANGES: usize = 4;

/// Counters of one group commit, for metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MergeStats {
    /// Keys that had several versions to resolve. Outside causal keyspaces, that includes overwrites.
    pub conflicts: u64,
    /// Conflicts for which the resolver gave no valid verdict, so that all siblings were kept.
    pub unresolved: u64,
    /// The number of records that the commit wrote.
    pub written: u64,
    pub concurrent: Vec<ConcurrentWrites>,
    /// One entry for each state or merged value that a delete has removed, although it had later content.
    pub discarded: Vec<Key>,
}

impl core::ops::AddAssign for MergeStats {
    fn add_assign(&mut self, other: Self) {
        self.conflicts += other.conflicts;
        self.unresolved += other.unresolved;
        self.written += other.written;
        self.concurrent.extend(other.concurrent);
        self.discarded.extend(other.discarded);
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

/// Like [`merge_writes`], but also returns the resolved conflicts, so that shadow resolvers can be tested on them. The
/// fsync may be left to the caller.
pub fn merge_writes_shadowed(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    shadows: &Shadows,
    fsync: Fsync,
) -> (Vec<WriteOutcome>, MergeStats, Vec<Replay>) {
    let (mut outcomes, mut stats, mut replays) = merge_group(ports, jobs, shadows, fsync);
    let is_full =
        |outcome: &WriteOutcome| matches!(outcome, WriteOutcome::Refused(Refused::DiskFull | Refused::MemoryFull));
    let is_crowded = |outcome: &WriteOutcome| {
        matches!(outcome, WriteOutcome::Refused(Refused::TooManySiblings | Refused::ContextTooLarge))
    };
    // A full store refuses a whole group commit, and a full record all writes of its key. Some of them may fit alone.
    // For example, a delete must not fail because it was grouped with an insert.
    let has_no_space = jobs.len() > 1 && outcomes.iter().any(is_full) && !outcomes.iter().any(WriteOutcome::is_stored);
    if has_no_space || outcomes.iter().filter(|outcome| is_crowded(outcome)).count() > 1 {
        if has_no_space {
            stats = MergeStats::default();
        }
        let may_fit = |outcome: &WriteOutcome| is_full(outcome) || is_crowded(outcome);
        for (job, outcome) in jobs.iter().zip(&mut outcomes).filter(|(_, outcome)| may_fit(outcome)) {
            let (alone, its, tried) = merge_group(ports, slice::from_ref(job), shadows, Fsync::Later);
            alone.into_iter().for_each(|of_it| *outcome = of_it);
            stats += its;
            replays.extend(tried);
        }
        // A single fsync makes all the retried writes durable.
        if fsync == Fsync::Now && needs_fsync(jobs, &outcomes) {
            sync_writes(ports.store, &mut outcomes);
        }
    }
    (outcomes, stats, replays)
}

/// Makes the plugin calls that [`merge_writes`] would make now, and changes nothing. So any thread may run it, and keep
/// the results of slow calls for the writer thread.
pub fn dry_run(ports: Ports<'_>, jobs: &[WriteJob]) {
    let ports = Ports { meta_cache: &NoCache, dots: &ports.dots.snapshot(), ..ports };
    let shadows = Shadows::new();
    let mut collector = ShadowCollector::new(&shadows);
    let (mut working_copies, _) = fill_working_copies(ports, jobs, &mut collector);
    resolve_conflicts(ports, jobs, &mut working_copies, &mut collector);
}

/// Merges each write into the working copy of its record. Returns the copies in key order, and the writes' outcomes.
fn fill_working_copies(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    collector: &mut ShadowCollector<'_>,
) -> (Vec<WorkingCopy>, Vec<WriteOutcome>) {
    let GroupKeys { sorted: mut keys, positions } = GroupKeys::of(jobs, ports.partition_bits);
    let mut metas = read_metas(ports, &keys);
    let mut working_copies: Vec<Option<WorkingCopy>> = keys.iter().map(|_| None).collect();
    let mut outcomes = Vec::with_capacity(jobs.len());
    let memory = ports.store.memory();
    for (i, (job, position)) in jobs.iter().zip(positions).enumerate() {
        let copy = working_copies[position].get_or_insert_with(|| {
            let stored = replace(&mut metas[position], Err(Refused::Store));
            WorkingCopy::open(ports, take(&mut keys[position]), stored, i, job)
        });
        // The keyspace's conflict resolution policy may change between two writes to one record in a group commit. Use
        // the last write's policy.
        copy.policy = job.policy;
        outcomes.push(match &job.apply {
            _ if memory.is_some_and(|memory| memory::refuses(memory, job, copy)) => {
                WriteOutcome::Refused(Refused::MemoryFull)
            }
            Some(apply) => copy.apply(i, job, apply, ports, collector),
            None => copy.add_write(i, job, ports.dots),
        });
    }
    (working_copies.into_iter().map_while(|copy| copy).collect(), outcomes)
}

/// Merges a group of writes into their records and commits them in one batch, without retries.
fn merge_group(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    shadows: &Shadows,
    fsync: Fsync,
) -> (Vec<WriteOutcome>, MergeStats, Vec<Replay>) {
    let mut collector = ShadowCollector::new(shadows);
    let (mut working_copies, mut outcomes) = fill_working_copies(ports, jobs, &mut collector);
    let mut stats = resolve_conflicts(ports, jobs, &mut working_copies, &mut collector);
    let mut batch = Vec::with_capacity(working_copies.len() + DIGEST_CHANGES);
    let mut metas = Vec::with_capacity(working_copies.len());
    let mut deltas = Vec::with_capacity(2 * working_copies.len());
    let mut with_values = Vec::with_capacity(working_copies.len());
    let mut receipts = Vec::new();
    let mut garbage = 0;
    for copy in &mut working_copies {
        copy.finish_erasing();
        copy.refine_outcomes(jobs, &mut outcomes);
        let key = take(&mut copy.key);
        let record = copy.record(ports, &key);
        if record.is_ok() {
            receipts.append(&mut copy.receipts);
        }
        match record {
            Ok(None) => {}
            Ok(Some(record)) => {
                if copy.changes_only_holds(ports, &key, &record) {
                    copy.jobs.iter().for_each(|&i| outcomes[i] = WriteOutcome::StoredUnseen);
                }
                let value = record.encode();
                // The proposer of a linearizable key reads the record for its next write.
                let to_cache = jobs[copy.first].write.version.trail.is_some().then(|| value.clone());
                batch.push(Change::Put { table: Table::Records, key: key.clone(), value });
                stats.written += 1;
                stats.discarded.extend(repeat_n(&jobs[copy.first].write.key, copy.discarded).cloned());
                stats.concurrent.extend(ConcurrentWrites::find(&jobs[copy.first], &copy.before, record.versions()));
                let meta = copy.meta(&key, &record, &mut deltas);
                copy.index(&key, &record, &mut batch);
                garbage += copy.deleted_bytes(&record);
                with_values.extend(record.has_value().then(|| key.clone()));
                metas.push((key, meta, to_cache));
            }
            Err(refused) => {
                for &i in &copy.jobs {
                    outcomes[i] = WriteOutcome::Refused(refused);
                }
            }
        }
    }
    batch.extend(receipt::changes(ports.store, &receipts));
    batch.extend(ports.digests.stage(deltas));
    let committed =
        ports.storing_values(with_values, || commit::commit(ports.store, jobs, &mut outcomes, batch, fsync));
    ports.digests.finish(committed);
    if !committed {
        stats.written = 0;
        stats.concurrent.clear();
        stats.discarded.clear();
    } else if garbage > 0 {
        ports.store.note_garbage(garbage);
    }
    for (key, meta, to_cache) in metas {
        match to_cache {
            // A failed commit may or may not have changed the record, so the next job must read the store.
            _ if !committed => ports.meta_cache.forget(&key),
            Some(encoded) => ports.meta_cache.refresh(&key, meta, &encoded),
            None => ports.meta_cache.put(&key, meta),
        }
    }
    let replays = if committed { collector.replays() } else { Vec::new() };
    (outcomes, stats, replays)
}

#[cfg(test)]
mod tests;
