//! The writer thread, which does group commit: it collects the queued jobs and commits them as one batch.

use super::fair_queue::{QueueLimit, start_by};
use super::parts::{DiskParts, total_if_doubled};
use super::plugin_calls::{CallLog, Memos, PluginCalls, Purpose};
use super::plugin_pool::{DryRunDone, PluginPool};
use super::scheduler::{QueuedWrite, WriteScheduler, may_call_plugin};
use super::shares;
use super::syncer::CommittedGroup;
use mks_logic::admission::Turn;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::{ResolverHash, Role, TypeError};
use mks_logic::protocol::job::{Done, HintJob, HintWork, Job, MoveJob, MoveWork, Outcome, WriteJob};
use mks_logic::protocol::message::{Refused, WriteOutcome};
use mks_logic::replica::{self, Fsync, hint};
use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, Sender};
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
/// A put skips its merge only if its record then has at most this many versions.
const UNMERGED_VERSIONS_MAX: usize = 8;
/// The same limit for their total size. It is well below the largest input of a resolver.
const UNMERGED_BYTES_MAX: usize = 1 << 20;

/// The number of siblings that were kept because a resolver failed or was too slow, since the start of the process.
static UNRESOLVED: AtomicU64 = AtomicU64::new(0);

/// What the writer thread receives.
pub(super) enum WriterInput {
    Jobs(Vec<Job>),
    DryRun(DryRunDone),
    /// The node is stopping. The writer finishes its jobs without throttling, and makes no slow plugin call.
    Stop,
}

/// A job that runs between two group commits.
struct Maintenance {
    job: Job,
    /// The job waits for the writes up to this arrival number. `None` if it may overtake them.
    after: Option<u64>,
}

impl Maintenance {
    /// `oldest` is the arrival number of the oldest uncommitted write.
    fn may_run(&self, oldest: Option<u64>) -> bool {
        self.after.zip(oldest).is_none_or(|(after, oldest)| after < oldest)
    }
}

/// The state of the writer thread.
pub(super) struct Writer {
    scheduler: WriteScheduler,
    plugins: Arc<PluginPool>,
    /// The writer's own queue, for the results of dry runs.
    inputs: Sender<WriterInput>,
    /// Without a sync thread, the writer waits for each fsync itself.
    syncer: Option<Sender<CommittedGroup>>,
    waiting: VecDeque<Job>,
    /// The number of jobs that have left `waiting`.
    arrived: u64,
    /// The results of the dry runs whose writes go into the next commit.
    memos: Memos,
    maintenance: VecDeque<Maintenance>,
    maintenance_at: Instant,
}

impl Writer {
    pub(super) fn new(
        limits: &Limits,
        plugins: Arc<PluginPool>,
        inputs: Sender<WriterInput>,
        syncer: Option<Sender<CommittedGroup>>,
    ) -> Self {
        Self {
            scheduler: WriteScheduler::new(QueueLimit::of(limits), Duration::from_millis(limits.deadline_default_ms)),
            plugins,
            inputs,
            syncer,
            waiting: VecDeque::new(),
            arrived: 0,
            memos: Memos::default(),
            maintenance: VecDeque::new(),
            maintenance_at: Instant::now(),
        }
    }

    /// The main loop of the writer thread. Runs until the node stops.
    pub(super) fn run(mut self, parts: &DiskParts, queue: &Receiver<WriterInput>) {
        while self.receive(queue) {
            let (writes, hints) = self.next_group(parts);
            let clients_write = writes.iter().any(|job| job.write.origin.is_tentative());
            let calls = PluginCalls::new(parts, Purpose::Commit(take(&mut self.memos)));
            // Commit writes before hints. Clients wait for every write, but for a hint only in a sloppy quorum.
            let keep_running = commit(parts, self.syncer.as_ref(), calls, &mut self.scheduler, writes)
                && self.start_dry_runs(parts)
                && commit_hints(parts, hints);
            if !keep_running {
                return;
            }
            let begun = Instant::now();
            if begun >= self.maintenance_at || self.scheduler.is_draining {
                let oldest = self.oldest_write();
                if !run_maintenance(parts, &mut self.maintenance, oldest) {
                    return;
                }
                let pause = begun.elapsed() * MAINTENANCE_PAUSE_FACTOR;
                self.maintenance_at = if clients_write { Instant::now() + pause } else { begun };
            }
        }
    }

    /// The arrival number of the oldest uncommitted write. The search is left out if no job waits for that write.
    fn oldest_write(&self) -> Option<u64> {
        if self.maintenance.is_empty() { None } else { self.scheduler.oldest() }
    }

    /// Waits until there is work, and takes all input. Returns false if the node is stopping and no work is left.
    fn receive(&mut self, queue: &Receiver<WriterInput>) -> bool {
        let oldest = self.oldest_write();
        let maintenance_at = self.maintenance.iter().any(|job| job.may_run(oldest)).then_some(self.maintenance_at);
        let wake_times = [self.scheduler.next_wake(), self.scheduler.next_shed(), maintenance_at];
        let first = match wake_times.into_iter().flatten().min() {
            _ if !self.waiting.is_empty() => None,
            next if self.scheduler.is_draining => return next.is_some(),
            Some(at) => queue.recv_timeout(at.saturating_duration_since(Instant::now())).ok(),
            None => queue.recv().ok(),
        };
        for input in first.into_iter().chain(queue.try_iter()) {
            match input {
                WriterInput::Jobs(jobs) => self.waiting.extend(jobs),
                WriterInput::DryRun(DryRunDone { keyspace, cpu_time, memos }) => {
                    self.scheduler.dry_run_done(Instant::now(), keyspace, cpu_time);
                    self.memos.extend(memos);
                }
                WriterInput::Stop => self.scheduler.drain(Instant::now()),
            }
        }
        true
    }

    /// Sorts waiting jobs into their queues. Returns the writes and the hints to commit now.
    fn next_group(&mut self, parts: &DiskParts) -> (Vec<WriteJob>, Vec<HintJob>) {
        let now = Instant::now();
        let (mut jobs, mut bytes) = (0, 0);
        let mut writes = Vec::with_capacity(self.waiting.len().min(GROUP_JOBS_MAX));
        let mut hints = Vec::new();
        while jobs < GROUP_JOBS_MAX && bytes < GROUP_BYTES_MAX {
            let Some(work) = self.waiting.pop_front() else { break };
            jobs += 1;
            self.arrived += 1;
            let own_bytes = value_bytes(&work);
            let stored_bytes = rewritten_bytes(parts, &work);
            bytes += own_bytes + stored_bytes.unwrap_or(0);
            match work {
                Job::Write(job) => {
                    let deadline = job.apply.as_ref().and_then(|apply| apply.until);
                    let start_by = deadline.map(|deadline| start_by(now, parts.clock.instant(deadline)));
                    let write = QueuedWrite {
                        job: *job,
                        arrival: self.arrived,
                        own_bytes,
                        stored_bytes,
                        queued_at: now,
                        start_by,
                        turn: Turn::default(),
                    };
                    writes.extend(self.scheduler.submit(now, write));
                }
                Job::Hint(job) => hints.push(job),
                // All linearizable keyspaces wait for the bound, so it must not wait for the writes of a slow one.
                Job::Bound(job) if job.raise_to > Hlc::ZERO => {
                    self.maintenance.push_front(Maintenance { job: Job::Bound(job), after: None })
                }
                // Dropping a keyspace waits for this fsync. It is for the epoch log, and for writes that have ended.
                job @ Job::Move(MoveJob { work: MoveWork::Flush, .. }) => {
                    self.maintenance.push_back(Maintenance { job, after: None })
                }
                job => self.maintenance.push_back(Maintenance { job, after: Some(self.arrived) }),
            }
        }
        writes.extend(self.scheduler.shed(now, |job| has_space_for_sibling(parts, job)));
        writes.extend(self.scheduler.due(now));
        (writes, hints)
    }

    /// Passes slow writes to the plugin threads, and reports refused ones. Returns false if the writer must stop.
    fn start_dry_runs(&mut self, parts: &DiskParts) -> bool {
        for dry_run in self.scheduler.dry_runs(Instant::now()) {
            let inputs = self.inputs.clone();
            self.plugins.submit_dry_run(dry_run, move |done| drop(inputs.send(WriterInput::DryRun(done))));
        }
        let refused = self.scheduler.take_refused();
        refused.is_empty() || parts.report(refused.into_iter().map(refuse_as_busy).collect())
    }
}

/// Whether one call can still merge the record later, if this put becomes a sibling. A record that the cache does not
/// know counts as empty. The commit adds it to the cache.
fn has_space_for_sibling(parts: &DiskParts, job: &WriteJob) -> bool {
    let known = parts.meta_cache.get(&job.write.key.engine_key(parts.partition_bits));
    let sizes = || known.iter().flat_map(|known| known.rows.iter()).map(|row| row.size as usize);
    sizes().count() < UNMERGED_VERSIONS_MAX
        && sizes().sum::<usize>() + job.write.version.value_bytes() <= UNMERGED_BYTES_MAX
}

fn refuse_as_busy(job: WriteJob) -> Done {
    let outcome = match job.apply {
        Some(_) => WriteOutcome::NotApplied(TypeError::NoSpace("too many writes of this keyspace wait".into())),
        None => WriteOutcome::Refused(Refused::Busy),
    };
    job.done(outcome)
}

/// Runs queued maintenance jobs for one time slice, so that a long queue can't stall writes. Returns false if the
/// writer thread must stop.
///
/// `oldest` is the arrival number of the oldest uncommitted write.
fn run_maintenance(parts: &DiskParts, maintenance: &mut VecDeque<Maintenance>, oldest: Option<u64>) -> bool {
    let until = Instant::now() + MAINTENANCE_SLICE;
    while let Some(next) = maintenance.iter().position(|job| job.may_run(oldest))
        && let Some(Maintenance { job, .. }) = maintenance.remove(next)
    {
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
        Job::Write(job) if let Some(apply) = &job.apply => {
            apply.seen.iter().map(Version::value_bytes).sum::<usize>()
                + apply.action.payload().map_or(0, |payload| payload.len())
        }
        Job::Write(job) => job.write.version.value_bytes(),
        Job::Hint(HintJob { work: HintWork::Keep(hint, _), .. }) => hint.version.value_bytes(),
        _ => 0,
    }
}

/// Estimates how many stored bytes a write must rewrite, such as the values of the key's siblings. `None` if the
/// key is not in the metadata cache.
fn rewritten_bytes(parts: &DiskParts, work: &Job) -> Option<usize> {
    let Job::Write(job) = work else { return Some(0) };
    let (key, policy) = (&job.write.key, job.policy);
    if !policy.kind.is_causal() && policy.role == Role::Resolver {
        return Some(0);
    }
    let known = parts.meta_cache.get(&key.engine_key(parts.partition_bits));
    known.map(|known| known.rows.iter().map(|row| row.size as usize).sum())
}

/// The plugin of a write's keyspace, and the validator of its new value.
fn plugins_of(job: &WriteJob) -> impl Iterator<Item = ResolverHash> {
    std::iter::once(job.policy.resolver).chain(job.apply.as_ref().and_then(|apply| apply.validator.as_deref().copied()))
}

/// Commits a group of writes and passes on their results. Returns false if the node is stopping or the store has failed
/// permanently.
fn commit(
    parts: &DiskParts,
    syncer: Option<&Sender<CommittedGroup>>,
    calls: PluginCalls<'_>,
    scheduler: &mut WriteScheduler,
    group: Vec<WriteJob>,
) -> bool {
    if group.is_empty() {
        return true;
    }
    let ports = calls.ports();
    let shadows = parts.shadows.settings();
    // Even without a sync thread the fsync comes last, so that the indexes are updated while the CPU caches have them.
    let (outcomes, stats, replays) = replica::merge_writes_shadowed(ports, &group, &shadows, Fsync::Later);
    let callers = group.iter().filter(|job| may_call_plugin(job));
    let plugins: Vec<_> =
        callers.flat_map(|job| plugins_of(job).map(|plugin| (job.write.key.keyspace, plugin))).collect();
    let CallLog { took, conflicts, .. } = calls.into_log();
    scheduler.committed(Instant::now(), &plugins, &took);
    for (plugin, time) in took {
        let jobs = group.iter().filter(|job| plugins_of(job).any(|own| own == plugin));
        let writes = jobs.map(|job| (&job.write.key, job.policy.role));
        let conflicts = conflicts.get(&plugin).map_or(&[][..], Vec::as_slice);
        for (keyspace, work) in shares::divide(writes, parts.partition_bits, conflicts, time) {
            parts.metrics.traffic.plugin(keyspace, work);
        }
    }
    stats.concurrent.into_iter().for_each(|writes| parts.metrics.traffic.conflict(parts.me, writes));
    parts.metrics.commit(group.len() as u64);
    for key in stats.discarded {
        parts.metrics.discarded_state();
        tracing::warn!(
            keyspace = key.keyspace.0,
            key = ?key.partition_key,
            sort_key = ?key.sort_key,
            "a delete has also removed later writes, because they were merged into the deleted value"
        );
    }
    if let Some(siblings_kept) = total_if_doubled(&UNRESOLVED, stats.unresolved) {
        tracing::warn!(siblings_kept, "a resolver failed or was too slow: all versions were kept as siblings");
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
