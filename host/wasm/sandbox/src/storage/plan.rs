//! The input and output of a storage adapter's `open` function, which chooses a storage engine and its settings from
//! the operator's options.

use mks_logic::port::ResolverHash as ContentHash;
use std::fmt;
use std::path::PathBuf;

/// Where to load a storage plugin from: the node's own binary, a file, or memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdapterSource {
    /// A built-in plugin: `fjall`, `rocksdb`, `compress`, `encrypt`, or the storage engine `bitcask`.
    Builtin(&'static str),
    /// A plugin that is loaded from the WebAssembly file at this path.
    Path(PathBuf),
    /// A component that is already in memory. `name` appears in errors.
    Bytes { name: String, bytes: Vec<u8> },
}

/// The storage engine that the node should open, with validated settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoragePlan {
    /// The engine's name: `fjall`, `rocksdb` or `memory`. The caller must check that this binary includes the engine.
    pub engine: String,
    /// The adapter's name.
    pub adapter: String,
    /// The version of the plugin (storage adapter) that chose this storage engine and its settings.
    pub version: String,
    /// The content hash (BLAKE3) of the plugin that chose this storage engine and its settings.
    pub hash: ContentHash,
    pub tuning: Tuning,
}

/// Settings that apply to all native storage engines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The size of the block cache, in bytes.
    pub cache_bytes: u64,
    /// The size at which a memtable is flushed to disk, in bytes. At most seven memtables are full at any time.
    pub memtable_bytes: u64,
    /// Values of at least this many bytes are stored apart from their keys. `None` disables key-value separation.
    pub separate_values_from: Option<u32>,
    pub compression: Compression,
    /// Threads for flushing and compaction, at least 2.
    pub workers: u32,
}

/// The compression of blocks on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Lz4,
}

/// The operator's configuration of a storage adapter.
#[derive(Clone, Default)]
pub struct AdapterConfig {
    /// The options that the operator has set for the adapter, as (name, value).
    pub options: Vec<(String, String)>,
    /// The contents of the secret files, such as encryption keys, by their names in the config. Only the storage plugin
    /// receives them, and they are never logged.
    pub secrets: Vec<(String, Vec<u8>)>,
    /// The memory limit for cache and memtables, or for an engine in the sandbox, in bytes.
    pub memory_budget: u64,
}

impl fmt::Debug for AdapterConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdapterConfig").field("options", &self.options).finish_non_exhaustive()
    }
}

/// The name and version that an adapter reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdapterInfo {
    pub name: String,
    /// The storage plugin's release version, in human-readable form.
    pub version: String,
}
