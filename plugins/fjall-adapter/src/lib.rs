//! The default storage adapter, which configures the fjall engine.
//!
//! By default, the block cache gets half of the memory budget, and the memtables get most of the remainder.

use mks_guest_sdk::adapter::{
    Compression, Config, OptionDoc, Plan, Refusal, Sees, StorageAdapter, TUNING_OPTIONS, Tuning,
};

const MIB: u64 = 1 << 20;
/// The minimum memory budget. With less, the engine would constantly flush memtables and reread blocks.
const BUDGET_MIN: u64 = 4 * MIB;

/// The `fjall` storage adapter.
#[derive(Debug)]
pub struct FjallAdapter;

impl StorageAdapter for FjallAdapter {
    const NAME: &'static str = "fjall";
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
            workers: 4,
        })?;
        Ok(Plan { engine: "fjall".into(), sees: Sees::None, tuning })
    }
}

mks_guest_sdk::export_storage_adapter!(FjallAdapter);

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::adapter::{MEMTABLES_FULL_MAX, open};

    #[test]
    fn the_defaults_fit_every_valid_budget() {
        for budget in [BUDGET_MIN, 64 * MIB, 256 * MIB, 1 << 34, 1 << 44] {
            let plan = open::<FjallAdapter>(&[], budget).expect("a plan");
            assert_eq!(plan.engine, "fjall");
            assert!(plan.tuning.cache_bytes + MEMTABLES_FULL_MAX * plan.tuning.memtable_bytes <= budget);
        }
    }

    #[test]
    fn a_budget_that_is_too_small_is_rejected_with_the_minimum() {
        assert_eq!(open::<FjallAdapter>(&[], BUDGET_MIN - 1), Err(Refusal::BudgetTooSmall(BUDGET_MIN)));
    }

    #[test]
    fn options_are_applied_and_an_unknown_option_is_rejected_by_name() {
        let plan =
            open::<FjallAdapter>(&[("separate_values_from", "never"), ("workers", "7")], 256 * MIB).expect("a plan");
        assert_eq!((plan.tuning.separate_values_from, plan.tuning.workers), (None, 7));
        let apart = open::<FjallAdapter>(&[("separate_values_from", "64 KiB")], 256 * MIB);
        assert_eq!(apart.expect("a plan").tuning.separate_values_from, Some(64 << 10));
        assert_eq!(open::<FjallAdapter>(&[("turbo", "1")], 256 * MIB), Err(Refusal::UnknownOption("turbo".into())));
    }

    #[test]
    fn no_data_passes_through_the_adapter() {
        assert_eq!(open::<FjallAdapter>(&[], 256 * MIB).expect("a plan").sees, Sees::None);
    }
}
