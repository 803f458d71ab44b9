//! Loads storage adapter plugins and validates their output.
//!
//! From the operator's options, an adapter chooses a storage engine and its settings (the plan). It may also ask to
//! process keys and values, for example to encrypt them.

use super::engine_files;
use super::engine_plugin::{self, StorageEngine};
use super::plan::{AdapterConfig, AdapterInfo, AdapterSource, Compression, StoragePlan, Tuning};
use super::value_adapter::{self, AdapterContext, ValueAdapter};
use crate::error::SandboxError;
use crate::loader::{Interface as ContractInterface, LoadedComponent, Loader, check_info};
use crate::runtime::bindings::storage_adapter::adapter as wit;
use crate::runtime::engine::{Deadline, HostState, shorten};
use mks_logic::port::ResolverHash as ContentHash;
use std::borrow::Cow;
use std::sync::Arc;
use wasmtime::Store;
use wasmtime::component::InstancePre;

/// The interface that makes a component a storage adapter.
pub(crate) const INTERFACE: ContractInterface = ContractInterface("my-key-store:storage-adapter/adapter@0.1.1");
/// The maximum number of full memtables that a storage engine holds at once. The WIT contract promises this number to
/// storage adapters.
const MEMTABLES_FULL_MAX: u64 = 7;
/// The number of worker threads that a storage adapter may configure for a storage engine.
const WORKERS: std::ops::RangeInclusive<u32> = 2..=64;

/// A loaded and configured storage adapter: a plugin that selects the storage engine, transforms stored values, or does
/// both.
#[derive(Clone, Debug)]
pub struct OpenedAdapter {
    pub info: AdapterInfo,
    /// The native storage engine that the adapter selects, if any, with the engine's settings.
    pub plan: Option<StoragePlan>,
    /// The plugin that transforms values as the node stores and loads them, for example by compression. `None` if the
    /// adapter does not transform values.
    pub values: Option<Arc<ValueAdapter>>,
    /// The storage engine that the plugin itself implements. `None` if the plugin is only a storage adapter.
    pub engine: Option<Arc<StorageEngine>>,
}

/// Returns a storage adapter's name and version, without passing it any options.
pub(crate) fn info(
    adapters: AdapterContext<'_>,
    name: &str,
    loaded: &LoadedComponent,
) -> Result<AdapterInfo, SandboxError> {
    let (_, _, about) = describe(adapters, name, &linked(adapters, name, loaded)?)?;
    Ok(AdapterInfo { name: about.info.name, version: about.info.version })
}

fn linked(
    adapters: AdapterContext<'_>,
    name: &str,
    loaded: &LoadedComponent,
) -> Result<InstancePre<HostState>, SandboxError> {
    let linked = adapters.loader.linker::<HostState>(None).instantiate_pre(&loaded.component);
    linked.map_err(|error| adapters.loader.wrong_world(name, &loaded.component, INTERFACE, &error))
}

/// Instantiates an adapter, calls `describe`, and validates the returned name and version.
fn describe(
    AdapterContext { engine, loader, deadline, .. }: AdapterContext<'_>,
    name: &str,
    linked: &InstancePre<HostState>,
) -> Result<(Store<HostState>, wit::Guest, wit::Description), SandboxError> {
    let indices = wit::GuestIndices::new(linked);
    let indices = indices.map_err(|error| loader.wrong_world(name, linked.component(), INTERFACE, &error))?;
    let failed =
        |error: wasmtime::Error| SandboxError::Failed { component: name.to_owned(), reason: deadline.explain(&error) };
    let mut store = engine.store(deadline);
    let instance = linked.instantiate(&mut store).map_err(failed)?;
    let adapter = indices.load(&mut store, &instance).map_err(failed)?;
    let about = adapter.call_describe(&mut store).map_err(|error| call_error(deadline, name, &store, &error))?;
    check_info(name, &about.info.name, &about.info.version)?;
    Ok((store, adapter, about))
}

fn call_error(deadline: Deadline, name: &str, store: &Store<HostState>, error: &wasmtime::Error) -> SandboxError {
    SandboxError::Failed { component: name.to_owned(), reason: deadline.explain_call(store, error) }
}

/// Loads a storage engine or a storage adapter. For an adapter, also calls its `open` function and validates the
/// result.
pub(crate) fn open(
    adapters: AdapterContext<'_>,
    source: &AdapterSource,
    config: &AdapterConfig,
) -> Result<OpenedAdapter, SandboxError> {
    let loader = adapters.loader;
    let (name, bytes) = read(loader, source)?;
    let loaded = loader.load(&name, &bytes, &[engine_files::FILES, engine_files::DISK])?;
    if loader.exports(&loaded.component).iter().any(|export| engine_plugin::INTERFACE.is_of_same_name(export)) {
        let engine = engine_plugin::load(adapters.engines, &name, &bytes, config)?;
        let info = engine.info().clone();
        return Ok(OpenedAdapter { info, plan: None, values: None, engine: Some(Arc::new(engine)) });
    }
    loader.audit(&name, &loaded.component, &[])?;
    let linked = linked(adapters, &name, &loaded)?;
    let (mut store, adapter, about) = describe(adapters, &name, &linked)?;
    let options: Vec<_> = config.options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let asked = wit::Config { options: &options, memory_budget: config.memory_budget };
    let plan = adapter.call_open(&mut store, asked);
    let plan = plan.map_err(|error| call_error(adapters.deadline, &name, &store, &error))?;
    let plan = plan.map_err(|refusal| refused(&about, refusal))?;
    let info = AdapterInfo { name: about.info.name.clone(), version: about.info.version.clone() };
    let sees_keys = match plan.sees {
        wit::Sees::None => None,
        wit::Sees::Values => Some(false),
        wit::Sees::KeysAndValues => Some(true),
    };
    let values = match sees_keys {
        Some(sees_keys) => Some(Arc::new(value_adapter::start(adapters, &info, &loaded, linked, sees_keys, config)?)),
        None if !config.secrets.is_empty() => {
            let reason = "it takes no secrets".to_owned();
            return Err(SandboxError::Refused { adapter: info.name, reason });
        }
        None => None,
    };
    if values.is_some() && plan.engine.is_empty() {
        return Ok(OpenedAdapter { info, plan: None, values, engine: None });
    }
    let plan = validate_plan(about, plan, config.memory_budget, ContentHash(*loaded.hash.as_bytes()))?;
    Ok(OpenedAdapter { info, plan: Some(plan), values, engine: None })
}

fn read(loader: &Loader, source: &AdapterSource) -> Result<(String, Cow<'static, [u8]>), SandboxError> {
    match source {
        AdapterSource::Builtin(name) => {
            let all = || loader.builtins.adapters.iter().chain(loader.builtins.engines);
            let found = all().find(|adapter| adapter.name == *name);
            let adapter = found.ok_or_else(|| SandboxError::UnknownAdapter {
                name: (*name).to_owned(),
                known: all().map(|adapter| adapter.name).collect::<Vec<_>>().join(" or "),
            })?;
            Ok(((*name).to_owned(), adapter.bytes.into()))
        }
        AdapterSource::Path(path) => Ok((path.display().to_string(), loader.read(path)?.into())),
        AdapterSource::Bytes { name, bytes } => Ok((name.clone(), bytes.clone().into())),
    }
}

fn refused(about: &wit::Description, refusal: wit::Refusal) -> SandboxError {
    let adapter = about.info.name.clone();
    match refusal {
        wit::Refusal::UnknownOption(option) => {
            let known: Vec<_> = about.options.iter().map(|option| option.name.as_str()).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            SandboxError::UnknownOption { adapter, option: shorten(option), known: shorten(known) }
        }
        wit::Refusal::BadValue(bad) => SandboxError::BadValue {
            adapter,
            option: shorten(bad.name),
            value: shorten(bad.value),
            expected: shorten(bad.expected),
        },
        wit::Refusal::BudgetTooSmall(bytes) => SandboxError::Refused {
            adapter,
            reason: format!("the memory budget is too small, it needs at least {bytes} bytes"),
        },
        wit::Refusal::Other(reason) => SandboxError::Refused { adapter, reason: shorten(reason) },
    }
}

/// Validates the engine settings that an untrusted storage adapter has returned, so that the node can apply them.
fn validate_plan(
    about: wit::Description,
    plan: wit::Plan,
    memory_budget: u64,
    hash: ContentHash,
) -> Result<StoragePlan, SandboxError> {
    let adapter = about.info.name;
    let tuning = Tuning {
        cache_bytes: plan.tuning.cache_bytes,
        memtable_bytes: plan.tuning.memtable_bytes,
        separate_values_from: plan.tuning.separate_values_from,
        compression: match plan.tuning.compression {
            wit::Compression::None => Compression::None,
            wit::Compression::Lz4 => Compression::Lz4,
        },
        workers: plan.tuning.workers,
    };
    let memtables = tuning.memtable_bytes.saturating_mul(MEMTABLES_FULL_MAX);
    let memory = tuning.cache_bytes.saturating_add(memtables);
    let reason = if memory > memory_budget {
        format!("cache and memtables need {memory} bytes, and the memory budget is {memory_budget}")
    } else if !WORKERS.contains(&tuning.workers) {
        format!("it asks for {} workers, and the limits are {} to {}", tuning.workers, WORKERS.start(), WORKERS.end())
    } else if plan.engine.is_empty() {
        "it names no engine".to_owned()
    } else {
        let engine = shorten(plan.engine);
        return Ok(StoragePlan { engine, adapter, version: about.info.version, hash, tuning });
    };
    Err(SandboxError::BadPlan { adapter, reason })
}
