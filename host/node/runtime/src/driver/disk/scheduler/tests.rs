//! Tests the scheduler with simulated time.

use super::*;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Key};
use mks_logic::model::kind::KeyspaceKind;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version};
use mks_logic::port::{Durability, Policy};
use mks_logic::protocol::job::{Apply, JobId};
use mks_logic::protocol::write::{Write, WriteOrigin};

const SLOW: (KeyspaceId, ResolverHash) = (KeyspaceId(1), ResolverHash([1; 32]));
const PLAIN: (KeyspaceId, ResolverHash) = (KeyspaceId(2), ResolverHash([2; 32]));
const DEADLINE: Duration = Duration::from_secs(5);

fn scheduler() -> WriteScheduler {
    WriteScheduler::new(QueueLimit { jobs: usize::MAX, bytes: usize::MAX }, DEADLINE)
}

fn write(arrival: u64, of: (KeyspaceId, ResolverHash), role: Role) -> QueuedWrite {
    QueuedWrite {
        job: job(of, role),
        arrival,
        own_bytes: 0,
        stored_bytes: Some(0),
        queued_at: Instant::now(),
        start_by: None,
        turn: Turn::default(),
    }
}

fn job((keyspace, resolver): (KeyspaceId, ResolverHash), role: Role) -> WriteJob {
    let (dot, epoch) = (Dot::default(), Epoch(1));
    let kind = match role {
        Role::DataType => KeyspaceKind::DataType,
        Role::WriteMerger => KeyspaceKind::ValueResolver,
        _ => KeyspaceKind::LastWriteWins,
    };
    WriteJob::new(
        JobId(1),
        Write::new(
            Key { keyspace, partition_key: "k".into(), sort_key: "".into() },
            Version {
                dot,
                written: Hlc(1),
                epoch,
                expires_ms: 0,
                digest: 0,
                value: None,
                lineage: Lineage::NONE,
                trail: None,
            },
            Context::default(),
            WriteOrigin::Client,
            Durability::Os,
        ),
        Policy::new(kind, resolver, role),
    )
}

/// Simulates one second with a backlog of writes that each take `cost` on the writer. Returns the number of
/// writes committed, and the longest plugin time of one commit.
fn served(cost: Duration, with_others: bool) -> (usize, Duration) {
    let begin = Instant::now();
    let (mut scheduler, mut now, mut served, mut longest) = (scheduler(), begin, 0, Duration::ZERO);
    scheduler.committed(now, &[SLOW], &PluginTimes::from([(SLOW.1, SLOW_THRESHOLD)]));
    while now < begin + Duration::from_secs(1) {
        for arrival in 0..20 {
            assert!(scheduler.submit(now, write(arrival, SLOW, Role::Resolver)).is_none());
        }
        if with_others {
            assert!(scheduler.submit(now, write(0, PLAIN, Role::Resolver)).is_some(), "a plain write is not queued");
        }
        let due = scheduler.due(now).len();
        let took = cost * due as u32;
        (now, served, longest) = (now + took + Duration::from_micros(500), served + due, longest.max(took));
        scheduler.committed(now, &vec![SLOW; due], &PluginTimes::from([(SLOW.1, took)]));
    }
    (served, longest)
}

#[test]
fn a_slow_plugin_gets_a_fifth_of_the_time_while_other_keyspaces_write() {
    let (served, longest) = served(Duration::from_micros(500), true);
    assert!((350..=450).contains(&served) && longest <= SLICE, "{served} writes, {longest:?}");
    let (served, longest) = self::served(Duration::from_millis(10), true);
    assert!((15..=25).contains(&served) && longest <= Duration::from_millis(10), "{served} writes, {longest:?}");
}

#[test]
fn a_slow_plugin_gets_all_the_time_if_no_other_keyspace_writes() {
    let (served, longest) = served(Duration::from_micros(500), false);
    assert!(served > 1_800 && longest <= SLICE_ALONE, "{served} writes, {longest:?}");
}

#[test]
fn only_calls_that_are_known_to_be_quick_run_on_the_writer() {
    let (mut scheduler, mut now) = (scheduler(), Instant::now());
    let mut gets_dry_run = |after_s, stored_bytes, took_us| {
        now += Duration::from_secs(after_s);
        let took = Duration::from_micros(took_us);
        scheduler.submit(now, QueuedWrite { stored_bytes, ..write(1, SLOW, Role::WriteMerger) });
        let is_held = scheduler.due(now).is_empty();
        if is_held {
            assert_eq!(scheduler.dry_runs(now).len(), 1);
            assert_eq!((scheduler.next_wake(), scheduler.due(now).len(), scheduler.oldest()), (None, 0, Some(1)));
            scheduler.dry_run_done(now, SLOW.0, took);
            assert_eq!(scheduler.due(now).len(), 1);
        }
        scheduler.committed(now, &[SLOW], &PluginTimes::from_iter((!is_held).then_some((SLOW.1, took))));
        is_held
    };
    assert!(gets_dry_run(0, Some(10), 20), "the plugin is unknown");
    assert!(!gets_dry_run(5, Some(10), 20));
    assert!(gets_dry_run(0, Some(100_000), 20), "the input is large");
    assert!(gets_dry_run(0, None, 20), "the input may be large");
    assert!(!gets_dry_run(0, Some(10), 100_000));
    assert!(gets_dry_run(19, Some(10), 20), "a recent call was slow");
    assert!(!gets_dry_run(1, Some(10), 20));
}

#[test]
fn the_oldest_write_is_tracked_and_draining_skips_the_pause() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    assert!(scheduler.submit(now, write(0, PLAIN, Role::Resolver)).is_some());
    scheduler.submit(now, write(7, SLOW, Role::DataType));
    scheduler.committed(now, &[SLOW], &PluginTimes::from([(SLOW.1, Duration::from_secs(5))]));
    assert_eq!(
        (scheduler.oldest(), scheduler.next_wake(), scheduler.due(now).len()),
        (Some(7), Some(now + PAUSE_MAX), 0)
    );
    scheduler.drain(now);
    assert_eq!((scheduler.due(now).len(), scheduler.oldest(), scheduler.next_wake()), (1, None, None));
}

fn put(id: u64, key: &'static str, queued_at: Instant) -> QueuedWrite {
    let mut put = QueuedWrite { queued_at, ..write(id, SLOW, Role::WriteMerger) };
    put.job.job = JobId(id);
    put.job.write.key.partition_key = key.into();
    put
}

fn operation(id: u64, start_by: Instant) -> QueuedWrite {
    let mut operation = QueuedWrite { start_by: Some(start_by), ..write(id, SLOW, Role::DataType) };
    operation.job.job = JobId(id);
    operation.job.apply = Some(Apply::new(ApplyAction::Operate("add".into())));
    operation
}

fn ids(jobs: &[WriteJob]) -> Vec<u64> {
    jobs.iter().map(|write| write.job.0).collect()
}

/// Takes the writes of a dry run, as a plugin thread does.
fn start(dry_run: &DryRun) -> Vec<u64> {
    ids(&dry_run.writes.lock().take().unwrap())
}

/// Returns the writes that are stored unmerged, and those that are refused. The key `full` has no space.
fn shed(scheduler: &mut WriteScheduler, now: Instant) -> (Vec<u64>, Vec<u64>) {
    let unmerged = scheduler.shed(now, |job| job.write.key.partition_key != "full");
    assert!(unmerged.iter().all(|job| job.policy.resolver == ResolverHash::NONE));
    (ids(&unmerged), ids(&scheduler.take_refused()))
}

#[test]
fn puts_behind_a_long_call_become_siblings_or_are_refused() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    for (id, key) in (1..).zip(["a", "a", "b", "a", "full", "b"]) {
        scheduler.submit(now, put(id, key, now));
    }
    assert_eq!(start(&scheduler.dry_runs(now)[0]), [1, 2], "puts of one key share a call");
    assert_eq!(shed(&mut scheduler, now), (vec![], vec![]));
    assert_eq!(scheduler.next_shed(), Some(now + SHED_INTERVAL));
    assert_eq!(shed(&mut scheduler, now + DEADLINE / MERGE_WAIT_DIVISOR), (vec![3], vec![]));
    assert_eq!(shed(&mut scheduler, now + DEADLINE / 2), (vec![6], vec![4, 5]));
    scheduler.dry_run_done(now + DEADLINE, SLOW.0, DEADLINE);
    assert_eq!((ids(&scheduler.due(now + DEADLINE)), scheduler.oldest()), (vec![1, 2], None));
}

#[test]
fn an_operation_that_waits_for_a_thread_is_refused_and_the_next_takes_its_place() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    scheduler.submit(now, operation(1, now + DEADLINE));
    scheduler.submit(now, operation(2, now + 2 * DEADLINE));
    let dry_runs = scheduler.dry_runs(now);
    assert_eq!(shed(&mut scheduler, now + DEADLINE), (vec![], vec![1]));
    assert!(scheduler.dry_runs(now + DEADLINE).is_empty());
    assert_eq!(start(&dry_runs[0]), [2]);
    assert_eq!(shed(&mut scheduler, now + 3 * DEADLINE), (vec![], vec![]), "its call has started");
}

#[test]
fn a_dry_run_that_starts_during_the_commit_of_another_keyspace_has_its_writes() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    scheduler.submit(now, operation(1, now + DEADLINE));
    let dry_runs = scheduler.dry_runs(now);
    assert_eq!(shed(&mut scheduler, now), (vec![], vec![]));
    assert_eq!(start(&dry_runs[0]), [1]);
}

#[test]
fn a_stopping_node_makes_no_slow_call_and_keeps_replicated_states() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    for write in [operation(2, now + 2 * DEADLINE), put(3, "a", now), write(4, SLOW, Role::DataType)] {
        scheduler.submit(now, write);
    }
    assert_eq!(start(&scheduler.dry_runs(now)[0]), [2]);
    scheduler.drain(now + DEADLINE);
    assert_eq!(shed(&mut scheduler, now + DEADLINE), (vec![3], vec![2]));
    assert_eq!((scheduler.due(now + DEADLINE).len(), scheduler.oldest()), (1, None));
}

#[test]
fn a_small_value_overtakes_the_backlog_of_a_large_one_but_not_its_dry_run() {
    let (mut scheduler, now) = (scheduler(), Instant::now());
    let patch = |arrival, key: &'static str, stored_bytes| {
        let mut write = QueuedWrite { stored_bytes: Some(stored_bytes), ..write(arrival, SLOW, Role::DataType) };
        write.job.apply = Some(Apply::new(ApplyAction::Operate("patch".into())));
        write.job.write.key.partition_key = key.into();
        write
    };
    (1..=4).for_each(|arrival| assert!(scheduler.submit(now, patch(arrival, "large", 100_000)).is_none()));
    assert_eq!(scheduler.dry_runs(now).len(), 1);
    (5..=6).for_each(|arrival| assert!(scheduler.submit(now, patch(arrival, "small", 10)).is_none()));
    let order: Vec<_> = scheduler.queues[&SLOW.0].waiting.iter().map(|write| write.arrival).collect();
    assert_eq!((order, scheduler.oldest()), (vec![1, 5, 6, 2, 3, 4], Some(1)));
}
