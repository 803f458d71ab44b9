//! Runs storage engine plugins. An instance lives as long as its store, and has access to one directory.
//!
//! Storage engines use a separate wasmtime engine with a higher memory limit. The store provides the files, and decides
//! how to handle a failed call. This module only discards the failed instance.

use super::plan::{AdapterConfig, AdapterInfo};
use crate::error::SandboxError;
use crate::loader::{Interface, Loader, check_info};
use crate::options::SandboxOptions;
use crate::runtime::bindings::storage_engine::{engine as wit, files};
use crate::runtime::engine::{Deadline, Engine, HostState, SharedEngine, check_shape, shorten};
use bytes::Bytes;
use mks_logic::port::{Change, FileError, Files, FreeSpace, Page, PluginEngine, Rows, StartEngine, StoreError, Table};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use wasmtime::Store;
use wasmtime::component::{HasSelf, InstancePre};

/// The interface that makes a component a storage engine.
pub(crate) const INTERFACE: Interface = Interface("my-key-store:storage-engine/engine@0.1.0");
/// The file interface that a storage engine imports.
pub(crate) const FILES: Interface = Interface("my-key-store:storage-engine/files@0.1.0");
/// The memory limit of one storage engine instance, in bytes.
const MEMORY_BYTES: usize = 256 << 20;
/// The maximum number of live instances of storage engine plugins. Each open store needs one, including a migration's
/// target and a shadow store.
const INSTANCES_MAX: u32 = 8;
/// The deadline for a storage engine plugin's `open`, which may read all stored data.
const OPEN_DEADLINE: Deadline = Deadline::new(600_000);
/// The maximum number of bytes that a plugin may pass to the host in one host call or one result.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The size limit for the keys and values of one write batch. The storage engine plugin briefly holds two copies of the
/// batch in memory.
const BATCH_BYTES_MAX: usize = 48 << 20;
/// The bytes that a storage engine plugin reads in one scan call. The limit is small, because a call blocks all other
/// calls to the engine.
const PAGE_BYTES: u32 = 256 << 10;
/// The bytes that a storage engine plugin processes in one maintenance call. The limit is small, because a call blocks
/// all other calls to the engine.
const SLICE_BYTES: u32 = 1 << 20;

/// The wasmtime engine and the loader for storage engine plugins, created on first use.
pub(crate) struct EngineRuntime {
    options: SandboxOptions,
    made: Mutex<Option<Arc<(SharedEngine, Loader)>>>,
}

impl EngineRuntime {
    pub(crate) fn new(options: &SandboxOptions) -> Self {
        let options = SandboxOptions {
            directory: options.directory.join("engines"),
            instance_bytes_max: MEMORY_BYTES,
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
        let engine = Arc::new(Engine::new(&self.options)?);
        let (loader, _) = Loader::new(Arc::clone(&engine), &self.options)?;
        Ok(Arc::clone(made.insert(Arc::new((engine, loader)))))
    }

    /// Evicts a storage engine plugin's native code from the cache. Does nothing until the first such plugin is loaded.
    pub(crate) fn evict(&self, hash: &blake3::Hash) {
        if let Some(made) = &*self.made.lock() {
            made.1.evict(hash);
        }
    }
}

/// A storage engine plugin that is loaded but not yet opened on a directory.
pub struct StorageEngine {
    info: AdapterInfo,
    options: Vec<(String, String)>,
    engine: SharedEngine,
    component: InstancePre<HostState>,
    exports: wit::GuestIndices,
    deadline: Deadline,
}

impl fmt::Debug for StorageEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageEngine").field("info", &self.info).finish_non_exhaustive()
    }
}

struct Instance {
    store: Store<HostState>,
    exports: wit::Guest,
}

/// Loads a storage engine and checks the names of its options. The plugin validates their values when it is opened.
pub(crate) fn load(
    runtime: &EngineRuntime,
    name: &str,
    bytes: &[u8],
    config: &AdapterConfig,
) -> Result<StorageEngine, SandboxError> {
    let (engine, loader) = &*runtime.get()?;
    let loaded = loader.load(name, bytes, &[FILES])?;
    let wrong = |interface| {
        let whole = &loaded.component;
        move |error: wasmtime::Error| loader.wrong_world(name, whole, interface, &error)
    };
    let mut linker = loader.linker(None);
    files::add_to_linker::<HostState, HasSelf<HostState>>(&mut linker, |state| state).map_err(wrong(FILES))?;
    let component = linker.instantiate_pre(&loaded.component).map_err(wrong(INTERFACE))?;
    let exports = wit::GuestIndices::new(&component).map_err(wrong(INTERFACE))?;
    let info = AdapterInfo { name: String::new(), version: String::new() };
    let options = config.options.clone();
    let engine = Arc::clone(engine);
    let deadline = Deadline::new(runtime.options.engine_deadline_ms);
    let mut made = StorageEngine { info, options, engine, component, exports, deadline };
    let failed = |reason| SandboxError::Failed { component: name.to_owned(), reason };
    let Instance { mut store, exports } = made.instantiate(None).map_err(failed)?;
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

    fn instantiate(&self, files: Option<Arc<dyn Files>>) -> Result<Instance, String> {
        let explain = |error: wasmtime::Error| Deadline::LOADING.explain(&error);
        let mut store = self.engine.store(Deadline::LOADING);
        store.data_mut().files = files;
        let instance = self.component.instantiate(&mut store).map_err(explain)?;
        let exports = self.exports.load(&mut store, &instance).map_err(explain)?;
        Ok(Instance { store, exports })
    }

    /// Instantiates the storage engine and opens it on `files`.
    pub(crate) fn open(&self, files: Arc<dyn Files>, is_new: bool) -> Result<RunningEngine, StoreError> {
        let name = self.info.name.clone();
        let instance = self.instantiate(Some(files)).map_err(|reason| StoreError::Io(format!("{name}: {reason}")))?;
        let mut running = RunningEngine { name, deadline: OPEN_DEADLINE, instance: Ok(instance) };
        let options: Vec<_> = self.options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let config = wit::Config {
            options: &options,
            memory_bytes: MEMORY_BYTES as u64,
            tables: Table::ALL.len() as u8,
            is_new,
        };
        running.call(|Instance { store, exports }| exports.call_open(store, config))?;
        running.deadline = self.deadline;
        Ok(running)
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

/// An open storage engine plugin. After a fatal failure, the plugin instance is dropped, and only the error is kept.
pub(crate) struct RunningEngine {
    name: String,
    deadline: Deadline,
    instance: Result<Instance, StoreError>,
}

impl RunningEngine {
    /// The size of the instance's linear memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, |instance| instance.store.data().memory_bytes())
    }

    /// Calls a plugin function that can return a `Failure`, and converts the failure into a `StoreError`.
    fn call<T>(
        &mut self,
        call: impl FnOnce(&mut Instance) -> wasmtime::Result<Result<T, wit::Failure>>,
    ) -> Result<T, StoreError> {
        self.invoke(call)?.map_err(|failure| {
            let said = |why| format!("{}: {}", self.name, shorten(why));
            match failure {
                wit::Failure::Full(why) => StoreError::Full(said(why)),
                wit::Failure::Damaged(why) => StoreError::Corrupt(said(why)),
                wit::Failure::Refused(why) => StoreError::Io(said(why)),
                wit::Failure::Broken(why) => self.poison(why),
            }
        })
    }

    fn invoke<T>(&mut self, call: impl FnOnce(&mut Instance) -> wasmtime::Result<T>) -> Result<T, StoreError> {
        let instance = self.instance.as_mut().map_err(|end| end.clone())?;
        self.deadline.start(&mut instance.store);
        let answer = call(instance).map_err(|error| self.deadline.explain_call(&instance.store, &error));
        answer.map_err(|reason| self.poison(reason))
    }

    /// Discards the instance, whose state is unknown after a failure. All later calls return the same fatal error.
    fn poison(&mut self, why: String) -> StoreError {
        let end = StoreError::Fatal(format!("the storage engine {} failed: {}", self.name, shorten(why)));
        tracing::error!("{end}");
        self.instance = Err(end.clone());
        end
    }
}

/// Returns the number that identifies `table` in calls to a storage engine plugin. The numbers follow the order of the
/// variants of [`Table`].
fn table_number(table: Table) -> u8 {
    table as u8
}

impl PluginEngine for RunningEngine {
    fn write(&mut self, batch: &[Change]) -> Result<(), StoreError> {
        let mut kinds = Vec::new();
        let mut tables = Vec::new();
        let mut rows = Rows::default();
        for change in batch {
            let (kind, table, key, value) = match change {
                Change::Put { table, key, value } => (wit::Kind::Put, table, key, &value[..]),
                Change::Delete { table, key } => (wit::Kind::Delete, table, key, &[][..]),
                Change::DeleteRange { table, start, end } => (wit::Kind::DeleteRange, table, start, &end[..]),
            };
            let bytes = rows.names.len() + rows.values.len() + key.len() + value.len();
            if bytes > BATCH_BYTES_MAX {
                let why =
                    format!("the batch has more than {BATCH_BYTES_MAX} bytes, which is the limit of {}", self.name);
                return Err(StoreError::Io(why));
            }
            kinds.push(kind);
            tables.push(table_number(*table));
            rows.push(&[key], value);
        }
        let Rows { names, name_ends, values, ends } = &rows;
        let batch = wit::Batch { kinds: &kinds, tables: &tables, keys: names, key_ends: name_ends, values, ends };
        self.call(|Instance { store, exports }| exports.call_write(store, batch))
    }

    fn get(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let get = |Instance { store, exports }: &mut Instance| exports.call_get(store, view, table_number(table), key);
        Ok(self.call(get)?.map(Bytes::from))
    }

    fn page(&mut self, view: u32, table: Table, start: &[u8], end: &[u8]) -> Result<Page, StoreError> {
        let found = self.call(|Instance { store, exports }| {
            exports.call_scan(store, view, table_number(table), start, Some(end), PAGE_BYTES)
        })?;
        let wit::Page { keys, key_ends, values, ends, is_last } = found;
        let page = Page { rows: Rows { names: keys, name_ends: key_ends, values, ends }, is_last };
        // Validate the page of keys that the plugin returned. The scan continues after the page's last key, so a wrong
        // key could cause an endless loop or skip data.
        check_page(&page, start, end).map_err(|why| self.poison(why))?;
        Ok(page)
    }

    fn open_view(&mut self) -> Result<u32, StoreError> {
        self.invoke(|Instance { store, exports }| exports.call_open_view(store))
    }

    fn close_view(&mut self, view: u32) {
        // Ignore a failure to close the snapshot: the next call of the storage engine returns the same error.
        drop(self.invoke(|Instance { store, exports }| exports.call_close_view(store, view)));
    }

    fn stats(&mut self) -> Result<(u64, f64), StoreError> {
        let wit::Figures { entries, pressure } =
            self.invoke(|Instance { store, exports }| exports.call_stats(store))?;
        let records = entries.get(usize::from(table_number(Table::Records))).copied();
        Ok((records.unwrap_or(0), if pressure.is_nan() { 0.0 } else { pressure.into() }))
    }

    fn maintain(&mut self, free: FreeSpace) -> Result<bool, StoreError> {
        let (bytes, is_urgent) = match free {
            FreeSpace::Enough => (SLICE_BYTES, false),
            FreeSpace::Low => (SLICE_BYTES, true),
            FreeSpace::Exhausted => (0, true),
        };
        self.call(|Instance { store, exports }| exports.call_maintain(store, bytes, is_urgent))
    }
}

fn check_page(Page { rows, is_last }: &Page, start: &[u8], end: &[u8]) -> Result<(), String> {
    check_shape(&rows.names, &rows.name_ends, rows.len())?;
    check_shape(&rows.values, &rows.ends, rows.len())?;
    let is_inside = rows.names().all(|key| start <= key && key < end);
    if !is_inside || !rows.names().is_sorted_by(|a, b| a < b) {
        return Err("a page of a scan has keys outside the range, or not in order".to_owned());
    }
    if rows.is_empty() && !is_last { Err("a page of a scan is empty and not the last one".to_owned()) } else { Ok(()) }
}

impl HostState {
    /// Returns the storage engine's directory. Traps if the plugin accesses files before `open`.
    fn directory(&self) -> wasmtime::Result<&dyn Files> {
        self.files.as_deref().ok_or_else(|| wasmtime::format_err!("it uses files before `open`"))
    }

    fn file<T>(
        &self,
        work: impl FnOnce(&dyn Files) -> Result<T, FileError>,
    ) -> wasmtime::Result<Result<T, files::Error>> {
        Ok(Err(match work(self.directory()?) {
            Ok(done) => return Ok(Ok(done)),
            Err(FileError::NotFound) => files::Error::NotFound,
            Err(FileError::Exists) => files::Error::Exists,
            Err(FileError::Full) => files::Error::Full,
            Err(FileError::Failed) => files::Error::Failed,
            Err(FileError::BadName) => wasmtime::bail!("it uses a file name that is not allowed"),
        }))
    }
}

impl files::Host for HostState {
    fn names(&mut self) -> wasmtime::Result<Result<Vec<String>, files::Error>> {
        self.file(|files| files.names())
    }

    fn create(&mut self, name: String) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.create(&name))
    }

    fn length(&mut self, name: String) -> wasmtime::Result<Result<u64, files::Error>> {
        self.file(|files| files.length(&name))
    }

    fn read(&mut self, name: String, offset: u64, length: u32) -> wasmtime::Result<Result<Vec<u8>, files::Error>> {
        self.file(|files| files.read(&name, offset, length))
    }

    fn append(&mut self, name: String, bytes: Vec<u8>) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.append(&name, &bytes))
    }

    fn cut(&mut self, name: String, length: u64) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.cut(&name, length))
    }

    fn rename(&mut self, name: String, to: String) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.rename(&name, &to))
    }

    fn remove(&mut self, name: String) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.remove(&name))
    }

    fn sync(&mut self, name: String) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.sync(&name))
    }

    fn sync_names(&mut self) -> wasmtime::Result<Result<(), files::Error>> {
        self.file(|files| files.sync_names())
    }
}
