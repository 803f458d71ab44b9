//! Measures how close fjall is to stalling its writers, so that the store can throttle them first.

use super::{Fjall, memtable_bytes};
use fjall::AbstractTree as _;
use mks_logic::port::Table;

/// Flush backlog, in memtables of the records, at which writers are throttled (`SOFT`) and blocked (`HARD`). fjall
/// itself blocks writers at 4 full memtables of one keyspace, and those of an older store are a third smaller.
const MEMTABLES_SOFT: f64 = 1.0;
const MEMTABLES_HARD: f64 = 2.5;

/// Sorted runs in level 0 at which writers are throttled (`SOFT`) and blocked (`HARD`). fjall itself compacts at 4
/// or 7 runs, slows writers down at 20 and blocks them at 30.
const RUNS_SOFT: f64 = 12.0;
const RUNS_HARD: f64 = 19.0;

impl Fjall {
    /// How close fjall is to a write stall, as in [`crate::engine::Engine::pressure`].
    pub(super) fn backlog_pressure(&self) -> f64 {
        let memtables = self.unflushed_bytes() as f64 / memtable_bytes(self.memtable_bytes, Table::Records) as f64;
        // Hints can arrive as fast as records, and fill their smaller memtables sooner.
        let memtables = memtables.max(self.full_memtables(Table::Hints) as f64 - 1.0);
        let memtables = (memtables - MEMTABLES_SOFT) / (MEMTABLES_HARD - MEMTABLES_SOFT);
        let runs = (self.tables.records.tree.l0_run_count() as f64 - RUNS_SOFT) / (RUNS_HARD - RUNS_SOFT);
        memtables.max(runs).max(0.0)
    }

    fn full_memtables(&self, table: Table) -> usize {
        self.tables.of(table).tree.sealed_memtable_count()
    }

    /// Bytes in full memtables that wait for a flush.
    fn unflushed_bytes(&self) -> u64 {
        // fjall's count can stay too high by a batch: it adds the batch after it lets other threads flush, and a flush
        // subtracts only down to zero. Writers must not wait for a flush that will never come.
        if Table::ALL.into_iter().all(|table| self.full_memtables(table) == 0) {
            return 0;
        }
        let filling = Table::ALL.into_iter().map(|table| self.tables.of(table).tree.active_memtable().size());
        self.database.write_buffer_size().saturating_sub(filling.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::OpenMode;
    use crate::options::Options;

    #[test]
    fn writers_wait_for_a_full_memtable_and_not_for_bytes_that_fjall_has_miscounted() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { memtable_bytes: 128 << 10, ..Options::default() };
        let fjall = Fjall::open(&options, directory.path(), OpenMode::Create).unwrap();
        let meta = &fjall.tables.meta;
        let no_flush = meta.tree.get_flush_lock();
        meta.insert("key", vec![1; 1 << 20]).unwrap();
        meta.rotate_memtable().unwrap();
        assert!(fjall.backlog_pressure() >= 1.0);
        // A flush through the tree leaves fjall's count as it is.
        meta.tree.flush(&no_flush, 0).unwrap();
        drop(no_flush);
        assert!(fjall.database.write_buffer_size() >= 1 << 20);
        assert!(fjall.backlog_pressure() <= 0.0);
    }
}
