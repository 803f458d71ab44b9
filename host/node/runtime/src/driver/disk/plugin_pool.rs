//! The plugin threads. They call plugins for reads, validation and linearizable operations, and make dry runs of slow
//! writes.

use super::fair_queue::{FairQueue, QueueLimit, start_by};
use super::parts::DiskParts;
use super::plugin_calls::{Memos, PluginCalls, Purpose};
use crate::observe::traffic::PluginWork;
use mks_logic::model::id::KeyspaceId;
use mks_logic::model::version::Version;
use mks_logic::port::{Merged, ResolverHash};
use mks_logic::protocol::job::{Action, Done, Draft, Job, Outcome, PluginInput, PluginJob, PluginOutput, WriteJob};
use mks_logic::replica;
use mks_os::clock::thread_cpu_time;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

type Task = Box<dyn FnOnce(&DiskParts) + Send>;

/// The writes of a dry run. The writer may replace them until a plugin thread takes them.
pub(super) type DryRunWrites = Arc<Mutex<Option<Vec<WriteJob>>>>;

/// The next writes of one keyspace, whose plugin calls are to be made ahead of their commit.
pub(super) struct DryRun {
    pub(super) keyspace: KeyspaceId,
    pub(super) writes: DryRunWrites,
    pub(super) input_bytes: usize,
}

/// The result of a [`DryRun`].
pub(super) struct DryRunDone {
    pub(super) keyspace: KeyspaceId,
    pub(super) cpu_time: Duration,
    pub(super) memos: Memos,
}

struct Tasks {
    queue: FairQueue<Task>,
    is_closed: bool,
}

/// The work of the plugin threads.
pub(super) struct PluginPool {
    tasks: Mutex<Tasks>,
    has_work: Condvar,
}

impl PluginPool {
    pub(super) fn new(limit: QueueLimit) -> Self {
        Self { tasks: Mutex::new(Tasks { queue: FairQueue::new(limit), is_closed: false }), has_work: Condvar::new() }
    }

    /// Queues a job that calls a plugin. If its keyspace's queue is full, returns its refusal instead.
    pub(super) fn submit(&self, parts: &DiskParts, job: Job) -> Option<Done> {
        let (keyspace, plugin, input_bytes, until) = match &job {
            Job::Plugin(read) => (read.key.keyspace, read.plugin, read.input.bytes(), read.until),
            Job::Decide(round) => (round.draft.key.keyspace, round.plugin, draft_bytes(&round.draft), round.until),
            _ => unreachable!("`Job::queue` gives no other job to the plugin threads"),
        };
        let now = Instant::now();
        let mut tasks = self.tasks.lock();
        if tasks.queue.is_full(keyspace) {
            drop(tasks);
            return Some(job.run(PluginCalls::new(parts, Purpose::Request { until: now }).ports()));
        }
        let deadline = parts.clock.instant(until);
        let start_by = start_by(now, deadline);
        let task = move |parts: &DiskParts| {
            // A page needs all its calls. Each call of a Paxos round is for a request of its own.
            let may_finish = matches!(job, Job::Plugin(_)) && Instant::now() < start_by;
            run_job(parts, keyspace, job, if may_finish { deadline } else { start_by });
        };
        tasks.queue.push_back(keyspace, plugin, input_bytes, Box::new(task));
        self.wake_if_due(&tasks);
        None
    }

    /// Queues a dry run, and passes its result to `report`. Its writes have already waited, so it overtakes the
    /// keyspace's reads. They get their turn during the commit.
    pub(super) fn submit_dry_run(&self, dry_run: DryRun, report: impl FnOnce(DryRunDone) + Send + 'static) {
        let DryRun { keyspace, writes, input_bytes } = dry_run;
        let plugin = writes.lock().iter().flatten().next().map_or(ResolverHash::NONE, |write| write.policy.resolver);
        let task = move |parts: &DiskParts| {
            let begun = thread_cpu_time();
            let calls = PluginCalls::new(parts, Purpose::DryRun);
            let writes = writes.lock().take().unwrap_or_default();
            replica::dry_run(calls.ports(), &writes);
            let log = calls.into_log();
            parts
                .metrics
                .traffic
                .plugin(keyspace, PluginWork { time: log.took.values().sum(), ..PluginWork::default() });
            report(DryRunDone { keyspace, cpu_time: thread_cpu_time().saturating_sub(begun), memos: log.memos });
        };
        let mut tasks = self.tasks.lock();
        tasks.queue.push_front(keyspace, plugin, input_bytes, Box::new(task));
        self.wake_if_due(&tasks);
    }

    fn wake_if_due(&self, tasks: &Tasks) {
        if tasks.queue.next_keyspace(Instant::now()).is_some() {
            self.has_work.notify_one();
        }
    }

    /// The main loop of a plugin thread. Runs until the pool is closed.
    pub(super) fn serve(&self, parts: &DiskParts) {
        let mut tasks = self.tasks.lock();
        while !tasks.is_closed {
            let Some((keyspace, task)) = tasks.queue.start(Instant::now()) else {
                self.has_work.wait(&mut tasks);
                continue;
            };
            self.wake_if_due(&tasks);
            let took = MutexGuard::unlocked(&mut tasks, || {
                let begun = thread_cpu_time();
                task(parts);
                thread_cpu_time().saturating_sub(begun)
            });
            tasks.queue.finish(Instant::now(), keyspace, took);
        }
    }

    /// Ends each thread after its current task. Waiting tasks don't run, as they change nothing.
    pub(super) fn close(&self) {
        self.tasks.lock().is_closed = true;
        self.has_work.notify_all();
    }
}

fn draft_bytes(draft: &Draft) -> usize {
    let inputs = draft.commands.iter().map(|command| match &command.action {
        Action::Put(input) | Action::Apply(input) | Action::PutDocument(input) | Action::PutState(input) => input.len(),
        Action::Read | Action::Check | Action::Delete | Action::Touch => 0,
    });
    inputs.chain(draft.base.as_ref().map(Version::bytes)).sum()
}

/// Runs a job and reports its result. Calls that would start after `until` are refused as busy.
fn run_job(parts: &DiskParts, keyspace: KeyspaceId, job: Job, until: Instant) {
    if parts.cancelled.contains(job.id()) {
        parts.report(vec![job.done(Outcome::Cancelled)]);
        return;
    }
    let calls = PluginCalls::new(parts, Purpose::Request { until });
    let done = if let Job::Plugin(read) = &job {
        let output = read.call(&calls, &calls, &calls);
        observe_read(parts, read, &output);
        job.done(Outcome::Called(output))
    } else {
        job.run(calls.ports())
    };
    let log = calls.into_log();
    let conflicts = log.conflicts.values().map(|keys| keys.len() as u64).sum();
    parts
        .metrics
        .traffic
        .plugin(keyspace, PluginWork { conflicts, concurrent_writes: 0, time: log.took.values().sum() });
    parts.report(vec![done]);
}

/// Logs a failed merge, and offers the call to the examples of conflicts and to the keyspace's shadow.
fn observe_read(parts: &DiskParts, read: &PluginJob, output: &PluginOutput) {
    if let PluginOutput::Merge(Err(error)) = output {
        tracing::debug!(code = ?read.plugin, %error, "a resolver failed for a read; the reader gets all siblings, or an error");
    }
    if let (PluginInput::Merge(siblings), PluginOutput::Merge(Ok(Merged::Value(value)))) = (&read.input, output) {
        parts.metrics.traffic.conflicts.note_merge(&read.key, &siblings.versions, value);
    }
    let settings = parts.shadows.settings();
    if settings.contains_key(&read.key.keyspace) {
        parts.shadows.offer_read(&settings, read, output);
    }
}
