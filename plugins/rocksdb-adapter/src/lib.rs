//! A storage adapter that configures the RocksDB engine.
//!
//! By default, the block cache gets half of the memory budget, which includes filters and indexes. The memtables get
//! most of the remainder.
//!
//! Large values can optionally be stored in blob files, which suits values that are rarely overwritten. RocksDB's
//! garbage collection repeatedly rewrites the oldest quarter of the blob files, however little of them is dead. It
//! needs an equal amount of free disk space.

use mks_guest_sdk::adapter::{
    Compression, Config, OptionDoc, Plan, Refusal, Sees, StorageAdapter, TUNING_OPTIONS, Tuning,
};

const MIB: u64 = 1 << 20;
/// The minimum memory budget. With less, the engine would constantly flush memtables and reread blocks.
const BUDGET_MIN: u64 = 4 * MIB;

/// The `rocksdb` storage adapter.
#[derive(Debug)]
pub struct RocksdbAdapter;

impl StorageAdapter for RocksdbAdapter {
    const NAME: &'static str = "rocksdb";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const OPTIONS: &'static [OptionDoc] = TUNING_OPTIONS;

    fn open(config: &Config) -> Result<Plan, Refusal> {
        let budget = config.memory_budget();
        if budget < BUDGET_MIN {
            return Err(Refusal::BudgetTooSmall(BUDGET_MIN));
        }
        let tuning = config.tuning(Tuning {
            cache_bytes: budget / 2,
            memtable_bytes: (budget / 16).min(64 * MIB),
            separate_values_from: None,
            compression: Compression::Lz4,
            workers: 2,
        })?;
        Ok(Plan { engine: "rocksdb".into(), sees: Sees::None, tuning })
    }
}

mks_guest_sdk::export_storage_adapter!(RocksdbAdapter);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::adapter::{MEMTABLES_FULL_MAX, open};

    #[test]
    fn the_defaults_fit_every_valid_budget() {
        for budget in [BUDGET_MIN, 64 * MIB, 256 * MIB, 1 << 34, 1 << 44] {
            let plan = open::<RocksdbAdapter>(&[], budget).expect("a plan");
            assert_eq!(plan.engine, "rocksdb");
            assert!(plan.tuning.cache_bytes + MEMTABLES_FULL_MAX * plan.tuning.memtable_bytes <= budget);
        }
    }

    #[test]
    fn a_budget_that_is_too_small_is_rejected_with_the_minimum() {
        assert_eq!(open::<RocksdbAdapter>(&[], BUDGET_MIN - 1), Err(Refusal::BudgetTooSmall(BUDGET_MIN)));
    }

    #[test]
    fn options_are_applied_and_an_unknown_option_is_rejected_by_name() {
        let plan =
            open::<RocksdbAdapter>(&[("separate_values_from", "64 KiB"), ("workers", "7")], 256 * MIB).expect("a plan");
        assert_eq!((plan.tuning.separate_values_from, plan.tuning.workers), (Some(64 << 10), 7));
        assert_eq!(open::<RocksdbAdapter>(&[("turbo", "1")], 256 * MIB), Err(Refusal::UnknownOption("turbo".into())));
    }

    #[test]
    fn no_data_passes_through_the_adapter() {
        assert_eq!(open::<RocksdbAdapter>(&[], 256 * MIB).expect("a plan").sees, Sees::None);
    }
}
