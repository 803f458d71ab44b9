//! The writer thread, which does group commit: it collects the queued jobs and commits them as one batch.

use super::parts::{DiskParts, total_if_doubled};
use super::scheduler::{PluginTimes, WriteScheduler};
use super::shares;
use super::syncer::CommittedGroup;
use bytes::Bytes;
use mks_logic::index::digest::key_hash;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::{
    Columns, DataTypes, Merged, NewState, Resolve, ResolveError, ResolverHash, Role, Siblings, TypeError, Verdict,
};
use mks_logic::protocol::job::{HintJob, HintWork, Job, Outcome, WriteJob};
use mks_logic::replica::{self, Fsync, Ports, hint};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of disk jobs that the writer thread takes for one group commit.
const GROUP_JOBS_MAX: usize = 512;
/// No more jobs are added to a group commit once its values reach this total size.
const GROUP_BYTES_MAX: usize = 8 << 20;
/// How long the writer thread runs maintenance jobs before it goes back to committing writes.
const MAINTENANCE_SLICE: Duration = Duration::from_millis(2);
/// While clients are writing, each batch of maintenance jobs is followed by a pause this many times as long as the
/// batch.
const MAINTENANCE_PAUSE_FACTOR: u32 = 3;

/// The number of siblings that were kept because a resolver failed, since the start of the process.
static UNRESOLVED: AtomicU64 = AtomicU64::new(0);

/// The main loop of the writer thread. Runs until the node stops. Without a `syncer`, it waits for each fsync itself.
pub(super) fn write_jobs(parts: &DiskParts, queue: &Receiver<Vec<Job>>, syncer: Option<&Sender<CommittedGroup>>) {
    let timer = PluginTimer::new(parts);
    let mut waiting = VecDeque::new();
    let mut scheduler = WriteScheduler::default();
    let mut arrived = 0;
    let mut maintenance = VecDeque::new();
    let mut paused_until = Instant::now();
    loop {
        if waiting.is_empty() {
            let may_do = |(arrived, _): &(u64, Job)| scheduler.oldest().is_none_or(|oldest| *arrived < oldest);
            let maintenance_at = maintenance.front().is_some_and(may_do).then_some(paused_until);
            let next = scheduler.next_wake().into_iter().chain(maintenance_at).min();
            let received = match next {
                None => queue.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(at) => queue.recv_timeout(at.saturating_duration_since(Instant::now())),
            };
            match received {
                Ok(received) => waiting.extend(received),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) if next.is_none() => return,
                // The node is stopping, so run the remaining jobs without throttling. Throttling only serves to keep
                // client latency low.
                Err(RecvTimeoutError::Disconnected) => (scheduler.is_draining, paused_until) = (true, Instant::now()),
            }
        }
        waiting.extend(queue.try_iter().flatten());
        let (mut jobs, mut bytes) = (0, 0);
        let mut writes = Vec::with_capacity(waiting.len().min(GROUP_JOBS_MAX));
        let mut hints = Vec::new();
        while jobs < GROUP_JOBS_MAX && bytes < GROUP_BYTES_MAX {
            let Some(work) = waiting.pop_front() else { break };
            jobs += 1;
            arrived += 1;
            bytes += value_bytes(&work) + rewritten_bytes(parts, &work);
            match work {
                Job::Write(job) => writes.extend(scheduler.submit(Instant::now(), arrived, job)),
                Job::Hint(job) => hints.push(job),
                job => maintenance.push_back((arrived, job)),
            }
        }
        writes.extend(scheduler.due(Instant::now()));
        // Commit writes before hints. Clients wait for every write, but they wait for a hint only in a sloppy quorum.
        let clients_write = writes.iter().any(|job| job.fresh);
        if !(commit(parts, syncer, &timer, &mut scheduler, writes) && commit_hints(parts, hints)) {
            return;
        }
        let begun = Instant::now();
        if begun >= paused_until {
            if !run_maintenance(parts, &mut maintenance, scheduler.oldest()) {
                return;
            }
            let pause = begun.elapsed() * MAINTENANCE_PAUSE_FACTOR;
            paused_until = if clients_write { Instant::now() + pause } else { begun };
        }
    }
}

/// Runs queued maintenance jobs for one time slice, so that a long queue can't stall writes. Returns false if the
/// writer thread must stop.
///
/// A job never overtakes an earlier write, or a flush could miss that write. `oldest` is the arrival number of the
/// oldest uncommitted write.
fn run_maintenance(parts: &DiskParts, maintenance: &mut VecDeque<(u64, Job)>, oldest: Option<u64>) -> bool {
    let until = Instant::now() + MAINTENANCE_SLICE;
    while let Some((_, job)) = maintenance.pop_front_if(|(arrived, _)| oldest.is_none_or(|oldest| *arrived < oldest)) {
        if !parts.run(job) {
            return false;
        }
        if Instant::now() >= until {
            break;
        }
    }
    true
}

/// Returns the size of the value that a disk job writes, in bytes. Zero if the job writes no value.
fn value_bytes(job: &Job) -> usize {
    match job {
        // The size of a CRDT after this operation is not known yet. Estimate it from the versions that the coordinator
        // read.
        Job::Write(WriteJob { apply: Some(apply), .. }) => apply.seen.iter().map(Version::value_bytes).sum(),
        Job::Write(job) => job.version.value_bytes(),
        Job::Hint(HintJob { work: HintWork::Keep(hint, _), .. }) => hint.version.value_bytes(),
        _ => 0,
    }
}

/// Estimates how many stored bytes a write must rewrite, such as the values of the key's siblings. Returns zero if the
/// key is not in the metadata cache.
fn rewritten_bytes(parts: &DiskParts, work: &Job) -> usize {
    let Job::Write(WriteJob { key, policy, .. }) = work else { return 0 };
    if !policy.causal && policy.role == Role::Resolver {
        return 0;
    }
    let known = parts.meta_cache.get(&key.engine_key(parts.partition_bits));
    known.map_or(0, |known| known.rows.iter().map(|row| row.size as usize).sum())
}

/// Commits a group of writes and passes on their results. Returns false if the node is stopping or the store has failed
/// permanently.
fn commit(
    parts: &DiskParts,
    syncer: Option<&Sender<CommittedGroup>>,
    timer: &PluginTimer<'_>,
    scheduler: &mut WriteScheduler,
    group: Vec<WriteJob>,
) -> bool {
    if group.is_empty() {
        return true;
    }
    let ports = Ports { resolve: timer, types: timer, ..parts.ports() };
    let resolved = group.iter().filter(|job| job.policy.role != Role::DataType);
    let shadows = parts.shadows.settings(resolved.map(|job| (job.key.keyspace, job.policy.resolver)));
    // Even without a sync thread the fsync comes last, so that the indexes are updated while the CPU caches have them.
    let (outcomes, stats, replays) = replica::merge_writes_shadowed(ports, &group, &shadows, Fsync::Later);
    let plugins: Vec<_> = group.iter().map(|job| (job.key.keyspace, job.policy.resolver)).collect();
    let (took, conflicts) = timer.take();
    scheduler.committed(Instant::now(), &plugins, &took);
    for (plugin, time) in took {
        let jobs = group.iter().filter(|job| job.policy.resolver == plugin);
        let writes = jobs.map(|job| (&job.key, job.policy.role));
        let conflicts = conflicts.get(&plugin).map_or(&[][..], Vec::as_slice);
        for (keyspace, work) in shares::divide(writes, parts.partition_bits, conflicts, time) {
            parts.metrics.traffic.plugin(keyspace, work);
        }
    }
    parts.metrics.commit(group.len() as u64);
    if let Some(siblings_kept) = total_if_doubled(&UNRESOLVED, stats.unresolved) {
        tracing::warn!(siblings_kept, "a resolver failed: all versions were kept, and reads return them as siblings");
    }
    let committed = CommittedGroup { jobs: group, outcomes };
    let keep_running = match syncer {
        _ if !replica::needs_fsync(&committed.jobs, &committed.outcomes) => committed.report(parts),
        Some(syncer) => syncer.send(committed).is_ok(),
        None => committed.sync_and_report(parts),
    };
    parts.shadows.offer(replays);
    keep_running
}

/// Commits a group of hinted handoff jobs and reports their results. Returns false if the writer thread must stop.
fn commit_hints(parts: &DiskParts, group: Vec<HintJob>) -> bool {
    if group.is_empty() {
        return true;
    }
    let outcomes = hint::work(&*parts.store, &group);
    let done = |(job, outcome)| Job::Hint(job).done(Outcome::Hinted(outcome));
    parts.report(group.into_iter().zip(outcomes).map(done).collect())
}

/// The hashes of the keys whose conflicts each resolver got.
type Conflicts = BTreeMap<ResolverHash, Vec<u64>>;

/// Wraps the resolvers and data types, and measures how long each plugin runs.
struct PluginTimer<'a> {
    resolve: &'a dyn Resolve,
    types: &'a dyn DataTypes,
    took: Mutex<PluginTimes>,
    conflicts: Mutex<Conflicts>,
}

impl<'a> PluginTimer<'a> {
    fn new(parts: &'a DiskParts) -> Self {
        Self { resolve: &*parts.resolve, types: &*parts.types, took: Mutex::default(), conflicts: Mutex::default() }
    }

    /// Returns the time that each plugin has run and its conflicts, and resets the measurements.
    fn take(&self) -> (PluginTimes, Conflicts) {
        let took = take(&mut *self.took.lock());
        (took, take(&mut *self.conflicts.lock()))
    }

    fn note_conflicts(&self, resolver: ResolverHash, keys: &[u64]) {
        self.conflicts.lock().entry(resolver).or_default().extend(keys);
    }

    fn timed<T>(&self, plugin: ResolverHash, call: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let answer = call();
        *self.took.lock().entry(plugin).or_default() += begun.elapsed();
        answer
    }
}

impl Resolve for PluginTimer<'_> {
    fn resolve(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        self.note_conflicts(resolver, &conflicts.keys);
        self.timed(resolver, || self.resolve.resolve(resolver, conflicts))
    }

    fn has(&self, resolver: ResolverHash) -> bool {
        self.resolve.has(resolver)
    }

    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        self.note_conflicts(resolver, &[key_hash(&siblings.key)]);
        self.timed(resolver, || self.resolve.merge(resolver, siblings))
    }
}

impl DataTypes for PluginTimer<'_> {
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        self.timed(data_type, || self.types.apply(data_type, at, states, operation))
    }

    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        self.timed(data_type, || self.types.join(data_type, states))
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError> {
        self.timed(data_type, || self.types.view(data_type, states, question))
    }

    fn blame(&self, data_type: ResolverHash, key: u64, connection: u64, reason: &str) {
        self.types.blame(data_type, key, connection, reason);
    }
}
