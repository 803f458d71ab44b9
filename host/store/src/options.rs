//! What a store is opened with.

use crate::mutex::lock;
use mks_logic::port::StartEngine;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Engine {
    /// LSM tree in Rust. The default.
    Fjall,
    /// RocksDB, built from source when the `rocksdb` feature asks for it.
    RocksDb,
    /// A sorted map that dies with the process: for tests and benchmarks.
    Memory,
    /// One that runs in the sandbox, by its name: see [`Engine::component`]. A thin reference, for errors name engines.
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
    /// Its name in configs, on disk and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fjall => "fjall",
            Self::RocksDb => "rocksdb",
            Self::Memory => "memory",
            Self::Component(name) => name,
        }
    }

    /// An engine that runs in the sandbox. [`Options::components`] has its code.
    ///
    /// # Errors
    /// When it has the name of a native one.
    pub fn component(name: &str) -> Result<Self, String> {
        /// Names live as long as the process: there are as many as engines that its configs and directories name.
        static NAMES: Mutex<Vec<&&str>> = Mutex::new(Vec::new());
        if name.parse::<Self>().is_ok() {
            return Err(format!("{name} is a native storage engine; a component can't have the same name"));
        }
        let mut names = lock(&NAMES);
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

/// The code of engines that run in the sandbox: the one that is asked for, and those that made what may lie there.
#[derive(Clone, Default)]
pub struct Components(pub Vec<Arc<dyn StartEngine>>);

impl Components {
    /// The code of an engine.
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
    /// The store's own directory, made when it is missing. Ignored by [`Engine::Memory`].
    pub directory: PathBuf,
    /// Which engine. A directory that another one made is copied to this one when it is opened.
    pub engine: Engine,
    /// Cache of blocks that were read, for all tables together.
    pub cache_bytes: u64,
    /// One write buffer of one table. At most seven of them are full at any time; smaller ones are flushed in
    /// shorter bursts, larger ones compact less. fjall stays below the size with which the directory was made.
    pub memtable_bytes: u64,
    /// Values of [`mks_logic::port::Table::Records`] from this size on are stored apart from the tree; 0: never.
    ///
    /// Compactions do not copy them then; but RocksDB tidies up behind them without looking at what is dead. fjall has
    /// all values in the tree.
    pub value_separation_bytes: u32,
    /// Threads that flush and compact, at least 2 so that a compaction never holds up a flush.
    pub workers: u32,
    /// Compress (LZ4) what has settled in the lower levels of the tree and the values stored apart. fjall keeps the
    /// value with which the directory was made.
    pub compression: bool,
    /// Free space that must remain on the disk. Below it records are refused (`Full`), below half of it everything is:
    /// flushing and compaction need room of their own, and no engine survives running dry in the middle of them. fjall
    /// keeps what its compactions may need in any case, 48 times `memtable_bytes` and 1.5 GiB at most, but for 0: that
    /// keeps nothing, and is for tests.
    pub reserve_bytes: u64,
    /// A second engine that takes the same batches and is compared. None: what one has left is removed. Ignored by
    /// [`Engine::Memory`].
    pub shadow: Option<Box<ShadowOptions>>,
    /// For engines that run in the sandbox. They have options of their own, and none of the sizes above count for them.
    pub components: Components,
}

/// How to open a second engine that takes the same batches and is compared: see [`Options::shadow`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowOptions {
    /// Its settings. It lies in the store's directory, and keeps twice the store's reserve free: `directory`,
    /// `reserve_bytes` and `shadow` of these are ignored. [`Engine::Memory`] fails, it would keep nothing.
    pub engine: Options,
    /// Bytes of batches that may wait for it; one that comes to an empty queue always may. Beyond it the shadow ends.
    pub queue_bytes_max: u64,
    /// What it is filled with per second, at most, when it does not hold what the store holds; bytes.
    pub fill_bytes_per_second: u64,
    /// Pause between two comparisons. Each goes on where the one before it ended, round all tables.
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
            compression: true,
            reserve_bytes: 768 << 20,
            shadow: None,
            components: Components::default(),
        }
    }
}

impl Options {
    /// Smallest write buffer that makes sense, bytes: what is smaller flushes all the time.
    pub(crate) const MEMTABLE_BYTES_MIN: u64 = 64 << 10;

    /// Whether an engine can be opened with these.
    pub(crate) fn has(&self, engine: Engine) -> bool {
        match engine {
            Engine::Component(name) => self.components.get(name).is_some(),
            native => BUILT.contains(&native),
        }
    }

    /// `memtable_bytes` within reason.
    pub(crate) fn memtable(&self) -> u64 {
        self.memtable_bytes.max(Self::MEMTABLE_BYTES_MIN)
    }
}
