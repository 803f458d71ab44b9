//! Options for opening a store.

use mks_logic::port::StartEngine;
use parking_lot::Mutex;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// A storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Engine {
    /// LSM tree in Rust. The default.
    Fjall,
    /// RocksDB, built from source if the `rocksdb` feature is enabled.
    RocksDb,
    /// An in-memory sorted map without persistence, for tests and benchmarks.
    Memory,
    /// An engine that runs as a WebAssembly plugin, identified by its name. `&&str` is half the size of `&str`, which
    /// keeps error types that contain an `Engine` small.
    Component(&'static &'static str),
}

/// The native engines that this binary has.
pub const BUILT: &[Engine] = &[
    Engine::Fjall,
    #[cfg(feature = "rocksdb")]
    Engine::RocksDb,
    Engine::Memory,
];

impl Engine {
    /// The engine's name in the configuration, on disk and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fjall => "fjall",
            Self::RocksDb => "rocksdb",
            Self::Memory => "memory",
            Self::Component(name) => name,
        }
    }

    /// Returns the plugin engine with this name. [`Options::components`] must provide the plugin.
    ///
    /// # Errors
    /// If `name` is the name of a native engine.
    pub fn component(name: &str) -> Result<Self, String> {
        /// Interned names of plugin engines. The names are never freed. They are few, because they come only from the
        /// configuration and from existing stores.
        static NAMES: Mutex<Vec<&&str>> = Mutex::new(Vec::new());
        if name.parse::<Self>().is_ok() {
            return Err(format!("{name} is a native storage engine; a component can't have the same name"));
        }
        let mut names = NAMES.lock();
        let known = names.iter().find(|known| ***known == name).copied();
        Ok(Self::Component(known.unwrap_or_else(|| {
            let name: &&str = Box::leak(Box::new(&*Box::leak(name.into())));
            names.push(name);
            name
        })))
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Engine {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        [Self::Fjall, Self::RocksDb, Self::Memory]
            .into_iter()
            .find(|engine| engine.name() == name)
            .ok_or_else(|| format!("there is no storage engine `{name}`: use fjall, rocksdb or memory"))
    }
}

/// The plugins that provide storage engines: the configured engine, and previous engines whose data may need a
/// migration.
#[derive(Clone, Default)]
pub struct Components(pub Vec<Arc<dyn StartEngine>>);

impl Components {
    /// Finds the plugin of the engine `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&dyn StartEngine> {
        self.0.iter().find(|engine| engine.name() == name).map(|engine| &**engine)
    }

    fn names(&self) -> Vec<&str> {
        self.0.iter().map(|engine| engine.name()).collect()
    }
}

impl PartialEq for Components {
    fn eq(&self, other: &Self) -> bool {
        self.names() == other.names()
    }
}

impl Eq for Components {}

impl fmt::Debug for Components {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// How to open a store. All sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The store's directory, created if it is missing. Ignored by [`Engine::Memory`].
    pub directory: PathBuf,
    /// The storage engine to use. If a different engine wrote the existing data, opening the store migrates the data.
    pub engine: Engine,
    /// Size of the block cache, which all tables share.
    pub cache_bytes: u64,
    /// Size of a table's memtable (write buffer). fjall gives the records more, and the other tables less. All
    /// memtables together take up to about seven times this size.
    ///
    /// Smaller memtables are flushed in shorter bursts, and larger ones cause less compaction. With fjall, the size
    /// can't be raised above the value that the store was created with.
    pub memtable_bytes: u64,
    /// Values of [`mks_logic::port::Table::Records`] of at least this size go to blob files outside the LSM tree. 0
    /// disables this key-value separation.
    ///
    /// Compactions do not copy separated values. But RocksDB's blob GC rewrites files regardless of how much of them is
    /// garbage. With fjall, a change of this option migrates the store.
    pub value_separation_bytes: u32,
    /// Threads that flush and compact. At least 2 are used, so that a compaction never delays a flush.
    pub workers: u32,
    /// The most files that RocksDB keeps open.
    pub files_max: u32,
    /// Compress the lower levels of the LSM tree and the blob files with LZ4. fjall keeps the setting that the store
    /// was created with.
    pub compression: bool,
    /// The reserve: disk space that must stay free for flushes and compactions. No engine survives running out of space
    /// during a flush or compaction.
    ///
    /// As the free space shrinks, more writes fail with `Full`:
    /// - Below the reserve, writes of records and hints fail. Deletes still succeed.
    /// - Below half of the reserve, deletes of clients fail. Drops, moves and purges go on down to a sixth.
    /// - Below an eighth of the reserve, only writes to the epoch log and the node's metadata succeed.
    /// - Below 1/64 of the reserve, all writes fail.
    ///
    /// With fjall, the reserve is at least what compactions may need: 48 times `memtable_bytes`, capped at 1.5 GiB. The
    /// value 0 disables the reserve for all engines, and is meant for tests.
    pub reserve_bytes: u64,
    /// Rate limit of the compactions that free the space of deleted data. The limit does not apply while the disk has
    /// less than `reserve_bytes` free.
    pub reclaim_bytes_per_second: u64,
    /// A second (shadow) engine, which gets every write and is compared with the primary engine. With `None`, the files
    /// of an earlier shadow are deleted. Ignored by [`Engine::Memory`].
    pub shadow: Option<Box<ShadowOptions>>,
    /// The storage engines that are available as plugins. These engines have their own options, so the cache and
    /// memtable sizes in [`Options`] do not apply to them.
    pub components: Components,
}

/// Options of a shadow engine, which receives every batch and is compared with the primary engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowOptions {
    /// Options of the shadow engine. [`Engine::Memory`] is not supported, because it persists nothing.
    ///
    /// `directory`, `reserve_bytes` and `shadow` are ignored. The shadow lives inside the primary's directory, and
    /// leaves twice as much disk space free.
    pub engine: Options,
    /// Maximum bytes of writes queued for the shadow engine. If the queue overflows, the shadow engine stops. An empty
    /// queue accepts a batch of any size.
    pub queue_bytes_max: u64,
    /// Rate limit for copying the primary store's existing data to the shadow engine.
    pub fill_bytes_per_second: u64,
    /// The pause after each key range in the comparison of the primary and shadow engines. The comparison cycles
    /// through all tables.
    pub compare_every: Duration,
}

impl Default for ShadowOptions {
    fn default() -> Self {
        Self {
            engine: Options::default(),
            queue_bytes_max: 64 << 20,
            fill_bytes_per_second: 32 << 20,
            compare_every: Duration::from_secs(1),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: PathBuf::from("data/store"),
            engine: Engine::Fjall,
            cache_bytes: 128 << 20,
            memtable_bytes: 16 << 20,
            value_separation_bytes: 0,
            workers: 2,
            files_max: 512,
            compression: true,
            reserve_bytes: 768 << 20,
            reclaim_bytes_per_second: 32 << 20,
            shadow: None,
            components: Components::default(),
        }
    }
}

impl Options {
    /// Minimum memtable size in bytes. With smaller memtables, the engine would flush constantly.
    pub(crate) const MEMTABLE_BYTES_MIN: u64 = 64 << 10;

    /// Whether `engine` is built into this binary or provided by a plugin in `components`.
    pub(crate) fn has(&self, engine: Engine) -> bool {
        match engine {
            Engine::Component(name) => self.components.get(name).is_some(),
            native => BUILT.contains(&native),
        }
    }

    /// `memtable_bytes`, raised to at least [`Self::MEMTABLE_BYTES_MIN`].
    pub(crate) fn memtable(&self) -> u64 {
        self.memtable_bytes.max(Self::MEMTABLE_BYTES_MIN)
    }
}
