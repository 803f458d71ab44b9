//! Storage adapters, which turn the operator's options into a plan for opening a node's native storage engine.
//!
//! ```
//! use mks_guest_sdk::adapter::{
//!     self, Compression, Config, OptionDoc, Plan, Refusal, Sees, StorageAdapter, TUNING_OPTIONS, Tuning,
//! };
//!
//! /// fjall, with half of the memory for the cache.
//! struct Half;
//!
//! impl StorageAdapter for Half {
//!     const NAME: &'static str = "half";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!     const OPTIONS: &'static [OptionDoc] = TUNING_OPTIONS;
//!
//!     fn open(config: &Config) -> Result<Plan, Refusal> {
//!         let tuning = config.tuning(Tuning {
//!             cache_bytes: config.memory_budget() / 2,
//!             memtable_bytes: config.memory_budget() / 16,
//!             separate_values_from: None,
//!             compression: Compression::Lz4,
//!             workers: 2,
//!         })?;
//!         Ok(Plan { engine: "fjall".into(), sees: Sees::None, tuning })
//!     }
//! }
//!
//! mks_guest_sdk::export_storage_adapter!(Half);
//!
//! let plan = adapter::open::<Half>(&[("cache", "32 MiB")], 128 << 20)?;
//! assert_eq!(plan.tuning.cache_bytes, 32 << 20);
//! # Ok::<(), Refusal>(())
//! ```

use crate::bindings::storage_adapter::exports::my_key_store::storage_adapter::adapter as wit;
use crate::bindings::storage_adapter::my_key_store::common::types::Info;
use core::marker::PhantomData;
use core::ops::RangeInclusive;

pub use wit::{BadValue, Compression, Plan, Refusal, Sees, Tuning};

/// The documentation of one configuration option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionDoc {
    /// The option's name in the config file.
    pub name: &'static str,
    /// One human-readable line with the option's purpose, unit and default.
    pub help: &'static str,
}

/// The options that [`Config::tuning`] reads.
pub const TUNING_OPTIONS: &[OptionDoc] = &[
    OptionDoc { name: "cache", help: "block cache, a size such as 64 MiB; a share of the memory budget by default" },
    OptionDoc { name: "memtable", help: "a memtable is flushed at this size; a share of the memory budget by default" },
    OptionDoc {
        name: "separate_values_from",
        help: "values of this size and above are stored apart from their keys, or never",
    },
    OptionDoc { name: "compression", help: "none or lz4" },
    OptionDoc { name: "workers", help: "threads for flushing and compaction, 2 to 64" },
];

/// The maximum number of full memtables that a storage engine holds at once. The memory budget must cover them all.
pub const MEMTABLES_FULL_MAX: u64 = 7;

const KIB: u64 = 1 << 10;
const TIB: u64 = 1 << 40;

/// The operator's options for a plugin, and its memory budget.
#[derive(Clone, Debug, Default)]
pub struct Config {
    options: Vec<(String, String)>,
    memory_budget: u64,
}

impl Config {
    pub(crate) fn new(options: Vec<(String, String)>, memory_budget: u64) -> Self {
        Self { options, memory_budget }
    }

    /// Returns the combined memory limit of the block cache and the memtables, in bytes.
    #[must_use]
    pub fn memory_budget(&self) -> u64 {
        self.memory_budget
    }

    /// Returns the trimmed text of an option, or `None` if the option is not set.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(option, _)| option == name).map(|(_, value)| value.trim())
    }

    /// Parses an option as a size in bytes, such as `4096`, `64KB`, `32Mi` or `1.5 GiB`.
    ///
    /// # Errors
    /// [`Refusal::BadValue`] if the text is not a size, or the size is outside `range`.
    pub fn size(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Refusal> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match crate::size::parse(text) {
            Some(size) if range.contains(&size) => Ok(Some(size)),
            _ => Err(bad_value(
                name,
                text,
                format!("a size from {} to {}", show_size(*range.start()), show_size(*range.end())),
            )),
        }
    }

    /// Parses an option as an integer.
    ///
    /// # Errors
    /// [`Refusal::BadValue`] if the text is not an integer, or the integer is outside `range`.
    pub fn number(&self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Refusal> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(bad_value(name, text, format!("a whole number from {} to {}", range.start(), range.end()))),
        }
    }

    /// Parses an option as one of the keywords in `choices`, and returns the value paired with that keyword.
    ///
    /// # Errors
    /// [`Refusal::BadValue`] if the text matches no keyword.
    pub fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, Refusal> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match choices.iter().find(|(word, _)| *word == text) {
            Some((_, value)) => Ok(Some(*value)),
            None => {
                let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
                Err(bad_value(name, text, words.join(" or ")))
            }
        }
    }

    /// Returns `default`, overridden by any [`TUNING_OPTIONS`] that the operator has set.
    ///
    /// # Errors
    /// [`Refusal::BadValue`] for an invalid value. [`Refusal::Other`] if the cache and the memtables exceed the memory
    /// budget.
    pub fn tuning(&self, default: Tuning) -> Result<Tuning, Refusal> {
        let separate = match self.text("separate_values_from") {
            Some("never") => None,
            Some(_) => self.size("separate_values_from", 64..=u64::from(u32::MAX))?.and_then(|n| u32::try_from(n).ok()),
            None => default.separate_values_from,
        };
        let tuning = Tuning {
            cache_bytes: self.size("cache", 64 * KIB..=TIB)?.unwrap_or(default.cache_bytes),
            memtable_bytes: self.size("memtable", 64 * KIB..=TIB)?.unwrap_or(default.memtable_bytes),
            separate_values_from: separate,
            compression: self
                .choice("compression", &[("none", Compression::None), ("lz4", Compression::Lz4)])?
                .unwrap_or(default.compression),
            workers: self.number("workers", 2..=64)?.unwrap_or(default.workers),
        };
        let memtables = tuning.memtable_bytes.saturating_mul(MEMTABLES_FULL_MAX);
        if tuning.cache_bytes.saturating_add(memtables) > self.memory_budget {
            return Err(Refusal::Other(format!(
                "a cache of {} and {MEMTABLES_FULL_MAX} memtables of {} need more than the memory budget of {}: \
                 lower them or raise the budget",
                show_size(tuning.cache_bytes),
                show_size(tuning.memtable_bytes),
                show_size(self.memory_budget)
            )));
        }
        Ok(tuning)
    }
}

fn bad_value(option: &str, value: &str, expected: String) -> Refusal {
    Refusal::BadValue(BadValue { name: option.into(), value: value.into(), expected })
}

/// Formats a size in the largest unit that needs no fraction.
fn show_size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match UNITS.iter().find(|(_, shift)| bytes != 0 && bytes.trailing_zeros() >= *shift) {
        Some((unit, shift)) => format!("{} {unit}", bytes >> shift),
        None => format!("{bytes} B"),
    }
}

/// A plugin that selects and configures a native storage engine.
pub trait StorageAdapter {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// All options that the adapter accepts. The SDK rejects any other option before it calls [`Self::open`].
    const OPTIONS: &'static [OptionDoc];

    /// Validates the operator's options, and returns which storage engine the node must open, and with which settings.
    ///
    /// # Errors
    /// If the configuration is invalid. The node reports the reason and does not start.
    fn open(config: &Config) -> Result<Plan, Refusal>;
}

/// Opens an adapter natively, through the same entry point that a node calls. For use in a plugin's tests.
///
/// # Errors
/// [`Refusal::UnknownOption`], or any error of [`StorageAdapter::open`].
pub fn open<A: StorageAdapter>(options: &[(&str, &str)], memory_budget: u64) -> Result<Plan, Refusal> {
    <Exported<A> as wit::Guest>::open(wit::Config { options: owned(options), memory_budget })
}

pub(crate) fn owned(options: &[(&str, &str)]) -> Vec<(String, String)> {
    options.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

/// Connects a [`StorageAdapter`] to the component's exports, through the `Guest` trait that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<A>(PhantomData<A>);

impl<A: StorageAdapter> wit::Guest for Exported<A> {
    fn describe() -> wit::Description {
        description(A::NAME, A::VERSION, A::OPTIONS)
    }

    fn open(config: wit::Config) -> Result<Plan, Refusal> {
        check_names(&config.options, A::OPTIONS)?;
        A::open(&Config::new(config.options, config.memory_budget))
    }
}

pub(crate) fn description(name: &str, version: &str, options: &[OptionDoc]) -> wit::Description {
    let doc = |doc: &OptionDoc| wit::OptionDoc { name: doc.name.into(), help: doc.help.into() };
    wit::Description {
        info: Info { name: name.into(), version: version.into() },
        options: options.iter().map(doc).collect(),
    }
}

/// Rejects the first option in `given` that is not listed in `known`.
pub(crate) fn check_names(given: &[(String, String)], known: &[OptionDoc]) -> Result<(), Refusal> {
    let is_known = |name: &str| known.iter().any(|option| option.name == name);
    match given.iter().find(|(name, _)| !is_known(name)) {
        Some((unknown, _)) => Err(Refusal::UnknownOption(unknown.clone())),
        None => Ok(()),
    }
}

/// Exports a type that implements [`adapter::StorageAdapter`](crate::adapter::StorageAdapter) as the component's
/// adapter.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_storage_adapter {
    ($adapter:ty) => {
        const _: () = {
            const fn fits<A: $crate::adapter::StorageAdapter>() {}
            fits::<$adapter>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::adapter::Exported<$adapter>;
            $crate::bindings::storage_adapter::export!(Exported with_types_in $crate::bindings::storage_adapter);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const DEFAULT: Tuning = Tuning {
        cache_bytes: 32 * MIB,
        memtable_bytes: 4 * MIB,
        separate_values_from: Some(4096),
        compression: Compression::Lz4,
        workers: 2,
    };

    struct Plain;

    impl StorageAdapter for Plain {
        const NAME: &'static str = "plain";
        const VERSION: &'static str = "0.0.1";
        const OPTIONS: &'static [OptionDoc] = TUNING_OPTIONS;

        fn open(config: &Config) -> Result<Plan, Refusal> {
            Ok(Plan { engine: "memory".into(), sees: Sees::None, tuning: config.tuning(DEFAULT)? })
        }
    }

    fn tuning(options: &[(&str, &str)]) -> Result<Tuning, Refusal> {
        open::<Plain>(options, 64 * MIB).map(|plan| plan.tuning)
    }

    #[test]
    fn a_formatted_size_parses_to_the_same_size() {
        for bytes in [0, 1, 1023, 1024, 3 << 20, 1 << 40, u64::MAX] {
            assert_eq!(crate::size::parse(&show_size(bytes)), Some(bytes));
        }
    }

    #[test]
    fn the_defaults_apply_without_options() {
        assert_eq!(tuning(&[]), Ok(DEFAULT));
    }

    #[test]
    fn every_documented_option_changes_the_tuning() {
        let values = ["8 MiB", "2 MiB", "never", "none", "3"];
        assert_eq!(values.len(), TUNING_OPTIONS.len());
        for (option, value) in TUNING_OPTIONS.iter().zip(values) {
            assert_ne!(tuning(&[(option.name, value)]).expect(option.name), DEFAULT, "{}", option.name);
        }
    }

    #[test]
    fn an_unknown_option_is_refused_by_name() {
        assert_eq!(tuning(&[("cash", "8 MiB")]), Err(Refusal::UnknownOption("cash".into())));
    }

    #[test]
    fn the_error_for_an_invalid_value_states_the_valid_range() {
        let Err(Refusal::BadValue(refusal)) = tuning(&[("workers", "65")]) else { panic!("accepted") };
        assert_eq!((refusal.name.as_str(), refusal.value.as_str()), ("workers", "65"));
        assert_eq!(refusal.expected, "a whole number from 2 to 64");
        for (option, value) in [("cache", "1 KiB"), ("memtable", "lots"), ("compression", "zip"), ("workers", "two")] {
            assert!(matches!(tuning(&[(option, value)]), Err(Refusal::BadValue(_))), "{option} = {value}");
        }
    }

    #[test]
    fn settings_that_need_more_than_the_budget_are_refused() {
        assert!(tuning(&[("cache", "36 MiB")]).is_ok(), "36 + 7 x 4 = 64");
        for options in [[("memtable", "5 MiB")], [("cache", "37 MiB")]] {
            assert!(matches!(tuning(&options), Err(Refusal::Other(_))), "{options:?}");
        }
    }
}
