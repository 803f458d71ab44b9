//! Runs overdue compactions that fjall fails to schedule.
//!
//! fjall tries to compact only after a flush, and does not retry if the levels are busy at that moment. So level 0 can
//! stay full, which blocks writers. Without writes, the next flush never comes.

use super::levels::overdue_runs;
use super::{catch_corruption, read_error};
use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};
use lsm_tree::compaction::{CompactionStrategy, PullDown};
use mks_logic::port::StoreError;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

pub(super) const THREAD: &str = "compactor";
/// Overdue runs at which level 0 is merged into level 1, if a long compaction keeps its usual, deeper target level
/// busy.
const RUNS_DIVERTED: usize = 2;
/// Interval at which level 0 is polled while a compaction is due (`BUSY`), and while none is (`IDLE`).
const BUSY_PERIOD: Duration = Duration::from_millis(10);
const IDLE_PERIOD: Duration = Duration::from_millis(250);

/// Runs overdue compactions until the sender of `stopped` is dropped, or a compaction fails.
///
/// A failure must stop the store. The compaction may already have put a new manifest in use on disk, which the next
/// flush would overwrite.
pub(super) fn run(
    database: &Database,
    keyspaces: &[Keyspace],
    is_merging: &dyn Fn() -> bool,
    stopped: &Receiver<()>,
) -> Result<(), StoreError> {
    let mut period = IDLE_PERIOD;
    while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
        let due = keyspaces.iter().filter_map(|keyspace| Some((overdue_runs(keyspace)?, keyspace)));
        period = match due.max_by_key(|(runs, _)| *runs) {
            None => IDLE_PERIOD,
            Some(_) if database.active_compactions() > 0 => BUSY_PERIOD,
            Some((runs, keyspace)) if is_merging() && runs >= RUNS_DIVERTED => {
                compact(database, keyspace, Arc::new(PullDown(0, 1))).map(|()| BUSY_PERIOD)?
            }
            Some((_, keyspace)) => {
                compact(database, keyspace, keyspace.config.compaction_strategy.clone()).map(|()| BUSY_PERIOD)?
            }
        };
    }
    Ok(())
}

/// Runs one compaction of `keyspace` in the same way as a worker of fjall.
fn compact(database: &Database, keyspace: &Keyspace, strategy: Arc<dyn CompactionStrategy>) -> Result<(), StoreError> {
    // This call returns an error if one of fjall's background threads has failed.
    database.persist(PersistMode::Buffer).map_err(|error| read_error(&error))?;
    let gc_seqno = database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
    catch_corruption(|| keyspace.tree.compact(strategy, gc_seqno).map_err(|error| read_error(&error.into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::KeyspaceCreateOptions;
    use std::sync::mpsc::channel;
    use std::time::Instant;

    fn with_full_level_0(directory: &std::path::Path) -> (Database, Keyspace) {
        let database = Database::builder(directory).worker_threads_unchecked(0).open().unwrap();
        let keyspace = database.keyspace("records", KeyspaceCreateOptions::default).unwrap();
        for round in 0..19 {
            keyspace.insert("key", [round]).unwrap();
            keyspace.tree.flush_active_memtable(0).unwrap();
        }
        assert_eq!(keyspace.tree.l0_run_count(), 19);
        (database, keyspace)
    }

    #[test]
    fn a_compaction_that_fails_ends_the_thread_with_its_error() {
        let directory = tempfile::tempdir().unwrap();
        let (database, keyspace) = with_full_level_0(directory.path());
        std::fs::rename(keyspace.path().join("tables"), directory.path().join("lost")).unwrap();
        let (_running, stopped) = channel();
        assert!(run(&database, &[keyspace], &|| false, &stopped).is_err());
    }

    #[test]
    fn a_full_level_0_is_compacted_without_another_flush() {
        let directory = tempfile::tempdir().unwrap();
        let (database, keyspace) = with_full_level_0(directory.path());
        let (running, stopped) = channel();
        std::thread::scope(|scope| {
            let (database, keyspaces, begun) = (&database, [keyspace.clone()], Instant::now());
            scope.spawn(move || run(database, &keyspaces, &|| false, &stopped).unwrap());
            while overdue_runs(&keyspace).is_some() && begun.elapsed() < Duration::from_secs(180) {
                std::thread::sleep(BUSY_PERIOD);
            }
            drop(running);
        });
        assert_eq!(keyspace.tree.l0_run_count(), 0);
        assert_eq!(keyspace.get("key").unwrap().as_deref(), Some(&[18][..]));
    }
}
