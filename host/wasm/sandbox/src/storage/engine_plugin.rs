//! Loads storage engine plugins. An instance lives as long as its store, and has access to one directory.
//!
//! Storage engines use a separate wasmtime engine with a higher memory limit. The store provides the files.

use super::engine_files::{self, DISK, FILES};
use super::plan::{AdapterConfig, AdapterInfo};
use super::running_engine::{Instance, RunningEngine};
use crate::builtin::Builtins;
use crate::error::SandboxError;
use crate::loader::{Interface, Loader, check_info};
use crate::options::SandboxOptions;
use crate::runtime::bindings::engine_extensions::{capacity, formats, locator};
use crate::runtime::bindings::storage_engine::engine as wit;
use crate::runtime::engine::{Deadline, Engine, HostState, SharedEngine, shorten};
use mks_logic::port::{Files, PluginEngine, StartEngine, StoreError, Table};
use parking_lot::Mutex;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::component::InstancePre;

/// The interface that makes a component a storage engine.
pub(crate) const INTERFACE: Interface = Interface("my-key-store:storage-engine/engine@0.1.0");
const LOCATOR: Interface = Interface("my-key-store:engine-extensions/locator@0.1.0");
const CAPACITY: Interface = Interface("my-key-store:engine-extensions/capacity@0.1.0");
const FORMATS: Interface = Interface("my-key-store:engine-extensions/formats@0.1.0");
/// The memory limits that a storage engine can get, in bytes. The largest leaves 32-bit addresses for the memory with
/// which the component starts.
pub const ENGINE_MEMORY_BYTES: RangeInclusive<u64> = 256 << 20..=(4 << 30) - (64 << 20);
/// The interval at which a running call checks its deadline of seconds. Ticks of 5 ms took 1 % of a busy node's CPU.
const TICK: Duration = Duration::from_millis(100);
/// The maximum number of live instances of storage engine plugins. Each open store needs one, including a migration's
/// target and a shadow store.
const INSTANCES_MAX: u32 = 8;
/// The maximum number of bytes that a plugin may pass to the host in one host call or one result.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The wasmtime engine and the loader for storage engine plugins, created on first use.
pub(crate) struct EngineRuntime {
    options: SandboxOptions,
    made: Mutex<Option<Arc<(SharedEngine, Loader)>>>,
}

impl EngineRuntime {
    pub(crate) fn new(options: &SandboxOptions) -> Self {
        let options = SandboxOptions {
            directory: options.directory.join("engines"),
            instance_bytes_max: *ENGINE_MEMORY_BYTES.end() as usize,
            instances_max: INSTANCES_MAX,
            answer_bytes_max: ANSWER_BYTES_MAX,
            ..options.clone()
        };
        Self { options, made: Mutex::default() }
    }

    fn get(&self) -> Result<Arc<(SharedEngine, Loader)>, SandboxError> {
        let mut made = self.made.lock();
        if let Some(made) = &*made {
            return Ok(Arc::clone(made));
        }
        let engine = Engine::with_tick(&self.options, TICK).or_else(|error| {
            tracing::warn!(%error, "too little address space: a sandboxed engine gets only 256 MiB. Raise `ulimit -v`");
            let instance_bytes_max = *ENGINE_MEMORY_BYTES.start() as usize;
            Engine::with_tick(&SandboxOptions { instance_bytes_max, ..self.options.clone() }, TICK)
        });
        let engine = Arc::new(engine?);
        let (loader, _) = Loader::new(Arc::clone(&engine), Builtins::default(), &self.options)?;
        Ok(Arc::clone(made.insert(Arc::new((engine, loader)))))
    }

    /// Evicts a storage engine plugin's native code from the cache. Does nothing until the first such plugin is loaded.
    pub(crate) fn evict(&self, hash: &blake3::Hash) {
        if let Some(made) = &*self.made.lock() {
            made.1.evict(hash, |_| false);
        }
    }
}

/// A storage engine plugin that is loaded but not yet opened on a directory.
#[derive(Clone)]
pub struct StorageEngine {
    info: AdapterInfo,
    options: Vec<(String, String)>,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    exports: wit::GuestIndices,
    locator: Option<locator::GuestIndices>,
    capacity: Option<capacity::GuestIndices>,
    formats: Option<formats::GuestIndices>,
    /// The memory that the node offers, before it is limited to what an instance can get.
    memory_budget: u64,
    deadline: Deadline,
}

impl fmt::Debug for StorageEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageEngine").field("info", &self.info).finish_non_exhaustive()
    }
}

/// Loads a storage engine and checks the names of its options. The plugin validates their values when it is opened.
pub(crate) fn load(
    runtime: &EngineRuntime,
    name: &str,
    bytes: &[u8],
    config: &AdapterConfig,
) -> Result<StorageEngine, SandboxError> {
    let (engine, loader) = &*runtime.get()?;
    let loaded = loader.load(name, bytes, &[FILES, DISK])?;
    let wrong = |interface| {
        let whole = &loaded.component;
        move |error: wasmtime::Error| loader.wrong_world(name, whole, interface, &error)
    };
    let mut linker = loader.linker(None);
    engine_files::link(&mut linker).map_err(wrong(FILES))?;
    let component = linker.instantiate_pre(&loaded.component).map_err(wrong(INTERFACE))?;
    let exports = loader.exports(&loaded.component);
    let with =
        |interface: Interface| exports.iter().any(|export| interface.is_of_same_name(export)).then_some(&component);
    let mut made = StorageEngine {
        info: AdapterInfo { name: String::new(), version: String::new() },
        options: config.options.clone(),
        engine: Arc::clone(engine),
        exports: wit::GuestIndices::new(&component).map_err(wrong(INTERFACE))?,
        locator: with(LOCATOR).map(locator::GuestIndices::new).transpose().map_err(wrong(LOCATOR))?,
        capacity: with(CAPACITY).map(capacity::GuestIndices::new).transpose().map_err(wrong(CAPACITY))?,
        formats: with(FORMATS).map(formats::GuestIndices::new).transpose().map_err(wrong(FORMATS))?,
        component,
        memory_budget: config.memory_budget,
        deadline: Deadline::new(runtime.options.engine_deadline_ms),
    };
    let failed = |reason| SandboxError::Failed { component: name.to_owned(), reason };
    let Instance { mut store, exports, .. } =
        made.instantiate(None).map_err(|error| failed(Deadline::LOADING.explain(&error)))?;
    let about = exports.call_describe(&mut store);
    let about = about.map_err(|error| failed(Deadline::LOADING.explain_call(&store, &error)))?;
    check_info(name, &about.info.name, &about.info.version)?;
    made.info = AdapterInfo { name: about.info.name, version: about.info.version };
    let adapter = || made.info.name.clone();
    let known: Vec<&str> = about.options.iter().map(|option| option.name.as_str()).collect();
    if let Some((option, _)) = config.options.iter().find(|(option, _)| !known.contains(&option.as_str())) {
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(SandboxError::UnknownOption { adapter: adapter(), option: option.clone(), known: shorten(known) });
    }
    if !config.secrets.is_empty() {
        return Err(SandboxError::Refused { adapter: adapter(), reason: "it takes no secrets".to_owned() });
    }
    Ok(made)
}

impl StorageEngine {
    /// The name and version that the plugin reports.
    #[must_use]
    pub fn info(&self) -> &AdapterInfo {
        &self.info
    }

    /// Returns this engine with a memory limit of `bytes`, or the nearest limit in [`ENGINE_MEMORY_BYTES`].
    #[must_use]
    pub fn with_memory(&self, bytes: u64) -> Self {
        Self { memory_budget: bytes, ..self.clone() }
    }

    /// The memory limit of each instance, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_budget.clamp(*ENGINE_MEMORY_BYTES.start(), self.engine.instance_bytes_max() as u64)
    }

    fn instantiate(&self, files: Option<Arc<dyn Files>>) -> wasmtime::Result<Instance> {
        let mut store = self.engine.blocking_store(Deadline::LOADING, self.memory_bytes() as usize);
        store.data_mut().files = files;
        let instance = self.component.instantiate(&mut store)?;
        Ok(Instance {
            exports: self.exports.load(&mut store, &instance)?,
            locator: self.locator.as_ref().map(|export| export.load(&mut store, &instance)).transpose()?,
            capacity: self.capacity.as_ref().map(|export| export.load(&mut store, &instance)).transpose()?,
            formats: self.formats.as_ref().map(|export| export.load(&mut store, &instance)).transpose()?,
            store,
        })
    }

    /// Instantiates the storage engine and opens it on `files`.
    pub(crate) fn open(&self, files: Arc<dyn Files>, is_new: bool) -> Result<RunningEngine, StoreError> {
        let name = self.info.name.clone();
        let failed = |error| StoreError::Io(format!("{name}: {}", Deadline::LOADING.explain(&error)));
        let instance = self.instantiate(Some(files)).map_err(failed)?;
        let options: Vec<_> = self.options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let config = wit::Config {
            options: &options,
            memory_bytes: self.memory_bytes(),
            tables: Table::ALL.len() as u8,
            is_new,
        };
        RunningEngine::open(name, instance, config, self.deadline)
    }
}

impl StartEngine for StorageEngine {
    fn name(&self) -> &str {
        &self.info.name
    }

    fn start(&self, files: Arc<dyn Files>, is_new: bool) -> Result<Box<dyn PluginEngine>, StoreError> {
        Ok(Box::new(self.open(files, is_new)?))
    }
}
