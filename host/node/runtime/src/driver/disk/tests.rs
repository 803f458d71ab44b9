//! Tests the disk threads beside a plugin that does not return until the test lets it.

use super::*;
use crate::driver::event::{self, Event, EventReceiver};
use crate::observe::metrics::Metrics;
use bytes::Bytes;
use mks_logic::index::digest::DigestTable;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Key, KeyspaceId};
use mks_logic::model::kind::KeyspaceKind;
use mks_logic::model::time::{Hlc, MonoUs};
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::{
    Columns, DataTypes, Durability, Finding, InspectError, InspectedRow, Inspectors, Merged, NewState, Policy, Resolve,
    ResolveError, ResolverHash, Role, Siblings, TypeError, Verdict,
};
use mks_logic::protocol::job::{
    Apply, ApplyAction, BoundJob, JobId, MoveJob, MoveOutcome, MoveWork, PluginInput, PluginJob, PluginOutput, WriteJob,
};
use mks_logic::protocol::message::{Refused, Want, WriteOutcome};
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_os::clock::NodeClock;
use mks_registry::Shadows;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Semaphore;

const STUCK: u8 = 1;
const OTHER: u8 = 2;
const IN_A_DAY: MonoUs = 86_400_000_000;
const PATIENCE: Duration = Duration::from_secs(60);

/// Plugins that concatenate their inputs. Calls for the keyspace [`STUCK`] wait until the sender of `gate` is dropped.
struct Concat {
    gate: Mutex<std::sync::mpsc::Receiver<()>>,
    /// Has one permit for each call for [`STUCK`].
    stuck_calls: Semaphore,
}

impl Concat {
    fn call(&self, plugin: ResolverHash, inputs: &[Bytes]) -> Bytes {
        if plugin.0[0] == STUCK {
            self.stuck_calls.add_permits(1);
            self.gate.lock().recv().expect_err("nothing is sent");
        }
        inputs.concat().into()
    }
}

impl Resolve for Concat {
    fn resolve(&self, plugin: ResolverHash, _: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        Err(ResolveError::Unknown(plugin))
    }

    fn has(&self, _: ResolverHash) -> bool {
        true
    }

    fn merge(&self, plugin: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        Ok(Merged::Value(self.call(plugin, &siblings.values)))
    }
}

impl Inspectors for Concat {
    fn inspect(&self, _: ResolverHash, _: &[u8], _: &[InspectedRow]) -> Result<Vec<Finding>, InspectError> {
        unreachable!("no test has a validator or a filter")
    }
}

impl DataTypes for Concat {
    fn apply(&self, plugin: ResolverHash, _: (Dot, Hlc), states: &[Bytes], op: &Bytes) -> Result<NewState, TypeError> {
        Ok(NewState { state: self.call(plugin, &[states.concat().into(), op.clone()]), reply: None })
    }

    fn join(&self, plugin: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        Ok(self.call(plugin, states))
    }

    fn view(&self, plugin: ResolverHash, states: &[Bytes], _: &Bytes) -> Result<Bytes, TypeError> {
        Ok(self.call(plugin, states))
    }
}

struct Rig {
    disk: Disk,
    plugins: Arc<Concat>,
    gate: Option<Sender<()>>,
    events: EventReceiver,
    outcomes: BTreeMap<JobId, Outcome>,
}

impl Rig {
    /// Starts disk threads on which three jobs of a keyspace may wait.
    fn start() -> Self {
        Self::with_deadline(IN_A_DAY / 1_000)
    }

    fn with_deadline(deadline_default_ms: u64) -> Self {
        let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
        let store = mks_store::open(&options).unwrap();
        let digests = DigestTable::open(&*store, [STUCK, OTHER].map(|keyspace| (key(keyspace).keyspace, 1))).unwrap();
        let (gate, closed) = channel();
        let plugins = Arc::new(Concat { gate: Mutex::new(closed), stuck_calls: Semaphore::new(0) });
        let (sender, events) = event::queue();
        let parts = DiskParts {
            me: mks_logic::model::id::NodeId(1),
            store,
            timers: Arc::new(StoreTimers::new(64)),
            resolve: Arc::clone(&plugins) as _,
            types: Arc::clone(&plugins) as _,
            inspectors: Arc::clone(&plugins) as _,
            partition_bits: 4,
            metrics: Metrics::new(),
            meta_cache: Arc::new(SharedMetaCache::new(1 << 20, 1 << 10).unwrap()),
            digests: Arc::new(SharedDigests::new(digests)),
            dots: Arc::default(),
            shadows: Arc::new(Shadows::new(Arc::clone(&plugins) as _)),
            clock: NodeClock::new(0),
            cancelled: Arc::default(),
            events: sender,
        };
        let limits = Limits { operations_max: 12, deadline_default_ms, ..Limits::default() };
        let disk = Disk::start(&parts, Threads::new(1, 0), &limits).unwrap();
        Self { disk, plugins, gate: Some(gate), events, outcomes: BTreeMap::new() }
    }

    fn submit(&mut self, job: Job) {
        self.outcomes.extend(self.disk.submit(job).map(|done| (done.job, done.outcome)));
        self.disk.dispatch();
    }

    async fn outcome(&mut self, job: u64) -> Outcome {
        while !self.outcomes.contains_key(&JobId(job)) {
            let event = tokio::time::timeout(PATIENCE, self.events.recv()).await;
            let Ok(Some(Event::Done(jobs))) = event else { panic!("job {job} did not end: {event:?}") };
            self.outcomes.extend(jobs.into_iter().map(|done| (done.job, done.outcome)));
        }
        self.outcomes[&JobId(job)].clone()
    }

    /// The value that a view or an operation has returned, or `None` if it was refused as busy.
    async fn value(&mut self, job: u64) -> Option<Bytes> {
        match self.outcome(job).await {
            Outcome::Called(PluginOutput::View(Ok(value))) => Some(value),
            Outcome::Written(WriteOutcome::Applied { version, .. }) => version.value,
            Outcome::Called(PluginOutput::View(Err(TypeError::NoSpace(_))))
            | Outcome::Written(WriteOutcome::NotApplied(TypeError::NoSpace(_))) => None,
            other => panic!("{other:?}"),
        }
    }

    async fn wait_until_stuck(&self) {
        drop(tokio::time::timeout(PATIENCE, self.plugins.stuck_calls.acquire()).await.expect("the plugin is called"));
    }

    /// Asserts that all kinds of jobs of another keyspace end while the plugin is stuck. Then releases the plugin.
    async fn serve_others_and_release(&mut self) {
        self.submit(view(101, OTHER, IN_A_DAY));
        self.submit(operation(102, OTHER, IN_A_DAY));
        self.submit(Job::Bound(BoundJob { job: JobId(103), raise_to: Hlc(7) }));
        assert_eq!([self.value(101).await, self.value(102).await], [Some(large(101)), Some(large(102))]);
        assert_eq!(self.outcome(103).await, Outcome::Bound(Some(Hlc(7))));
        self.gate = None;
    }

    /// Stops the threads, and returns how often the stuck plugin was called.
    fn stop(self) -> usize {
        self.disk.stop();
        self.plugins.stuck_calls.available_permits()
    }
}

fn key(keyspace: u8) -> Key {
    Key { keyspace: KeyspaceId(keyspace.into()), partition_key: "k".into(), sort_key: "".into() }
}

fn large(job: u64) -> Bytes {
    vec![job as u8; 5_000].into()
}

fn view(job: u64, keyspace: u8, until: MonoUs) -> Job {
    let input = PluginInput::View { states: vec![large(job)].into(), text: Bytes::new() };
    Job::Plugin(PluginJob { job: JobId(job), key: key(keyspace), plugin: ResolverHash([keyspace; 32]), input, until })
}

fn put(job: u64, keyspace: u8, role: Role) -> WriteJob {
    let kind = match role {
        Role::DataType => KeyspaceKind::DataType,
        Role::WriteMerger => KeyspaceKind::ValueResolver,
        _ => KeyspaceKind::LastWriteWins,
    };
    WriteJob::new(
        JobId(job),
        Write::new(
            key(keyspace),
            Version {
                dot: Dot { counter: job, ..Dot::default() },
                written: Hlc(job * 1_000),
                epoch: Epoch(1),
                expires_ms: 0,
                digest: value_digest(Some(&large(job))),
                value: Some(large(job)),
                lineage: Lineage::NONE,
                trail: None,
            },
            Context::default(),
            WriteOrigin::Client,
            Durability::Os,
        ),
        Policy::new(kind, ResolverHash([keyspace; 32]), role),
    )
}

fn operation(job: u64, keyspace: u8, until: MonoUs) -> Job {
    let apply = Apply { until: Some(until), ..Apply::new(ApplyAction::Operate(large(job))) };
    Job::Write(Box::new(WriteJob { apply: Some(apply), ..put(job, keyspace, Role::DataType) }))
}

#[tokio::test]
async fn a_cancelled_job_does_not_begin() {
    let mut rig = Rig::start();
    rig.submit(view(1, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    rig.submit(view(2, STUCK, IN_A_DAY));
    rig.submit(view(3, STUCK, IN_A_DAY));
    [2, 9].into_iter().for_each(|job| rig.disk.cancel(JobId(job)));
    rig.submit(Job::Read(ReadJob { job: JobId(9), key: key(OTHER), want: Want::Record }));
    rig.serve_others_and_release().await;
    assert_eq!([rig.outcome(2).await, rig.outcome(9).await], [Outcome::Cancelled, Outcome::Cancelled]);
    assert_eq!(rig.value(3).await, Some(large(3)));
}

#[tokio::test]
async fn a_flood_of_slow_reads_delays_and_refuses_only_its_own_keyspace() {
    let mut rig = Rig::start();
    rig.submit(view(1, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    for (job, until) in [(2, IN_A_DAY), (3, 0), (4, IN_A_DAY), (5, IN_A_DAY)] {
        rig.submit(view(job, STUCK, until));
    }
    assert_eq!(rig.value(5).await, None, "the queue is full");
    rig.serve_others_and_release().await;
    assert_eq!(rig.value(3).await, None, "its deadline has passed");
    assert_eq!(rig.value(4).await, Some(large(4)));
    assert_eq!(rig.stop(), 3);
}

#[tokio::test]
async fn slow_operations_leave_the_writer_free_and_run_once_in_their_order() {
    let mut rig = Rig::start();
    rig.submit(operation(1, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    rig.submit(operation(2, STUCK, 0));
    assert_eq!(rig.value(2).await, None, "its deadline has passed");
    (3..=5).for_each(|job| rig.submit(operation(job, STUCK, IN_A_DAY)));
    assert_eq!(rig.value(5).await, None, "the queue is full");
    rig.serve_others_and_release().await;
    assert_eq!(rig.value(4).await, Some([large(1), large(3), large(4)].concat().into()));
    assert_eq!(rig.stop(), 3);
}

#[tokio::test]
async fn a_slow_merge_at_write_leaves_the_writer_free_and_runs_once() {
    let mut rig = Rig::start();
    (1..=2).for_each(|job| rig.submit(Job::Write(Box::new(put(job, STUCK, Role::WriteMerger)))));
    rig.wait_until_stuck().await;
    rig.serve_others_and_release().await;
    assert_eq!(rig.outcome(2).await, Outcome::Written(WriteOutcome::Stored));
    assert_eq!(rig.stop(), 1);
}

#[tokio::test]
async fn a_replica_stores_late_puts_as_siblings_until_the_record_is_full_and_merges_them_later() {
    let mut rig = Rig::with_deadline(100);
    // The read holds the keyspace's plugin thread, so no dry run starts.
    rig.submit(view(100, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    for job in 1..=9 {
        rig.submit(Job::Write(Box::new(put(job, STUCK, Role::WriteMerger))));
        let expected = if job <= 8 { WriteOutcome::Stored } else { WriteOutcome::Refused(Refused::Busy) };
        assert_eq!(rig.outcome(job).await, Outcome::Written(expected), "put {job}");
    }
    let parts = rig.disk.parts.clone();
    let sizes = || -> Vec<_> {
        let record = parts.meta_cache.get(&key(STUCK).engine_key(parts.partition_bits)).unwrap();
        record.rows.iter().map(|row| row.size).collect()
    };
    assert_eq!(sizes(), [5_000; 8]);
    rig.gate = None;
    assert_eq!(rig.stop(), 1, "only the read has called the plugin");
    replica::merge_writes(parts.ports(), &[put(10, STUCK, Role::WriteMerger)]);
    assert_eq!(sizes(), [9 * 5_000]);
}

#[tokio::test]
async fn the_fsync_of_a_drop_overtakes_a_slow_write_and_the_deletion_of_records_does_not() {
    let mut rig = Rig::start();
    rig.submit(operation(1, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    for (job, work) in [(2, MoveWork::Sweep { next: KeyspaceId(3), from: Bytes::new() }), (3, MoveWork::Flush)] {
        rig.submit(Job::Move(MoveJob { job: JobId(job), work }));
    }
    assert_eq!(rig.outcome(3).await, Outcome::Moved(MoveOutcome::Flushed));
    assert_eq!(rig.outcomes.len(), 1);
    rig.gate = None;
    assert_eq!(rig.value(1).await, Some(large(1)));
    assert!(matches!(rig.outcome(2).await, Outcome::Moved(MoveOutcome::Swept { .. })));
}

#[tokio::test]
async fn a_commit_ignores_a_dry_run_whose_record_has_changed_since() {
    let mut rig = Rig::start();
    rig.submit(operation(2, STUCK, IN_A_DAY));
    rig.wait_until_stuck().await;
    // The writer is idle, so the test can change the record as a maintenance job would.
    replica::merge_writes(rig.disk.parts.ports(), &[put(1, STUCK, Role::DataType)]);
    rig.gate = None;
    assert_eq!(rig.value(2).await, Some([large(1), large(2)].concat().into()));
    assert_eq!(rig.stop(), 2);
}
