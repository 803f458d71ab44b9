//! Loads the configured storage adapters, checks that they form a valid chain, and derives the options of the store.

use anyhow::{Context as _, bail, ensure};
use mks_logic::port::{Adapt, StartEngine};
use mks_sandbox::{
    AdapterConfig, AdapterSource, Compression, OpenedAdapter, Sandbox, StoragePlan, Tuning, ValueAdapter,
};
use mks_settings::{Adapter, Config, Link, read_key};
use mks_store::{Adapters, Components, Engine, Options, ShadowOptions, Stack, stack_of};
use std::path::PathBuf;
use std::sync::Arc;

/// The engine options and adapters that a store is opened with.
#[derive(Debug)]
pub struct Chosen {
    /// The storage engine to open, with its directory and its settings.
    pub options: Options,
    /// The plugins that encode values on their way to the storage engine, for example by compressing or encrypting
    /// them.
    pub adapters: Adapters,
    /// The adapters that transform values, for metrics.
    pub values: Vec<Arc<ValueAdapter>>,
    /// The names and versions of all adapters in the chain, or `none`.
    pub name: String,
}

/// The directory of a node's store.
#[must_use]
pub fn store_directory(config: &Config) -> PathBuf {
    config.node.data_dir.join("store")
}

/// Loads all adapters of a configuration, and selects the engine.
///
/// # Errors
/// If an adapter can't be loaded, rejects its options or secrets, or is at the wrong position in the chain.
pub fn choose(config: &Config, sandbox: &Sandbox) -> anyhow::Result<Chosen> {
    let storage = &config.storage;
    let directory = store_directory(config);
    let defaults = Options { directory: directory.clone(), reserve_bytes: storage.reserve_bytes, ..Options::default() };
    let (last, others) = storage.adapter.0.split_last().context("storage.adapter names no adapter")?;
    let mut values = Vec::new();
    let mut names = Vec::new();
    for link in others {
        let opened = load(sandbox, link, config)?;
        let plan = opened.plan.as_ref().map(|StoragePlan { engine, .. }| engine.as_str());
        if let Some(engine) = plan.or(opened.engine.as_ref().map(|engine| engine.name())) {
            bail!(
                "the storage adapter {} selects the engine {engine}, so it must be the last in storage.adapter",
                link.adapter
            );
        }
        names.push(format!("{} {}", opened.info.name, opened.info.version));
        values.extend(opened.values);
    }
    let options = if last.adapter == Adapter::Memory {
        ensure!(
            !directory.exists(),
            "{} contains data, which the `memory` engine would ignore. Name the adapter that wrote the data, or give \
             this node another data directory",
            directory.display()
        );
        Options { engine: Engine::Memory, ..defaults }
    } else {
        let mut last = last.clone();
        last.options.extend(storage.options.clone());
        let opened = load(sandbox, &last, config)?;
        names.push(format!("{} {}", opened.info.name, opened.info.version));
        let options = engine_of(defaults, &opened)?.with_context(|| {
            format!("the storage adapter {} selects no engine; add an engine after it in storage.adapter", last.adapter)
        })?;
        values.extend(opened.values);
        let shadow = storage.shadow.as_ref().map(|link| shadow(sandbox, link, config)).transpose()?;
        Options { shadow, ..options }
    };
    // Ignore an error in reading the store's directory here. Opening the store reports the error later.
    let found = stack_of(&directory).ok().flatten();
    let options = match &found {
        Some(Stack { engine: engine @ Engine::Component(_), .. }) if *engine != options.engine => {
            // Migrating the store needs the old engine's plugin to read the data, but not that plugin's options.
            let mut components = options.components;
            components.0.extend(engines(config, sandbox)?.0);
            Options { components, ..options }
        }
        _ => options,
    };
    let forms = found.map(|stack| stack.forms).unwrap_or_default();
    let earlier = earlier(sandbox, config, &forms, &values)?;
    let chain = values.iter().map(|adapter| Arc::clone(adapter) as Arc<dyn Adapt>).collect();
    let name = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Ok(Chosen { options, adapters: Adapters { chain, earlier }, values, name })
}

fn load(sandbox: &Sandbox, link: &Link, config: &Config) -> anyhow::Result<OpenedAdapter> {
    let name = &link.adapter;
    let source = match name {
        Adapter::Memory => bail!("the `memory` engine has no storage adapter"),
        Adapter::Fjall => AdapterSource::Builtin("fjall"),
        Adapter::Rocksdb => AdapterSource::Builtin("rocksdb"),
        Adapter::Compress => AdapterSource::Builtin("compress"),
        Adapter::Encrypt => AdapterSource::Builtin("encrypt"),
        Adapter::Bitcask => AdapterSource::Builtin("bitcask"),
        Adapter::Component(path) => AdapterSource::Path(path.clone()),
    };
    let mut given = AdapterConfig {
        options: link.options.clone().into_iter().collect(),
        secrets: Vec::new(),
        memory_budget: config.storage.memory_bytes,
    };
    for (secret, path) in &link.secrets {
        let bytes = read_key(path)
            .with_context(|| format!("can't read the secret `{secret}` of the storage adapter {name}"))?;
        given.secrets.push((secret.clone(), bytes.to_vec()));
    }
    let mut opened =
        sandbox.adapter(&source, &given).with_context(|| format!("can't start the storage adapter {name}"))?;
    opened.engine = opened.engine.map(|engine| Arc::new(engine.with_memory(config.sandboxed_engine_bytes())));
    Ok(opened)
}

/// Returns the options of the shadow engine, a second storage engine that is tested beside the real one. The shadow
/// engine receives values after the storage adapters have encoded them.
fn shadow(sandbox: &Sandbox, link: &Link, config: &Config) -> anyhow::Result<Box<ShadowOptions>> {
    let opened = load(sandbox, link, config)?;
    let (Some(engine), None) = (engine_of(Options::default(), &opened)?, &opened.values) else {
        anyhow::bail!("storage.shadow needs an adapter that only selects an engine, and {} does not", link.adapter);
    };
    Ok(Box::new(ShadowOptions { engine, ..ShadowOptions::default() }))
}

/// Loads the plugin engines that a configuration names, and the built-in Bitcask engine.
///
/// # Errors
/// If one of the engines can't be loaded.
pub fn engines(config: &Config, sandbox: &Sandbox) -> anyhow::Result<Components> {
    let storage = &config.storage;
    let links = storage.adapter.0.iter().chain(&storage.earlier).chain(&storage.shadow);
    let uploaded = links.filter(|link| matches!(link.adapter, Adapter::Component(_)));
    let mut engines = Components::default();
    for link in uploaded.chain([&Adapter::Bitcask.into()]) {
        engines.0.extend(load(sandbox, link, config)?.engine.map(|engine| engine as Arc<dyn StartEngine>));
    }
    Ok(engines)
}

/// Loads the plugins that only decode existing values, such as those in `storage.previous_adapters`. `forms` lists the
/// encodings found in the store, and `chain` the plugins already loaded.
fn earlier(
    sandbox: &Sandbox,
    config: &Config,
    forms: &[String],
    chain: &[Arc<ValueAdapter>],
) -> anyhow::Result<Vec<Arc<dyn Adapt>>> {
    let mut earlier: Vec<Arc<dyn Adapt>> = Vec::new();
    for link in &config.storage.earlier {
        let OpenedAdapter { values, engine, .. } = load(sandbox, link, config)?;
        if engine.is_some() {
            // Skip a plugin that implements a storage engine. The function `engines` loads such plugins.
            continue;
        }
        let values = values.with_context(|| {
            format!(
                "the storage adapter {} does not change values; remove it from storage.previous_adapters",
                link.adapter
            )
        })?;
        earlier.push(values);
    }
    for form in forms {
        let is_known = chain.iter().any(|a| a.form() == *form) || earlier.iter().any(|a| a.form() == *form);
        // If stored values are compressed, load the compression adapter even if `storage.previous_adapters` omits it.
        // Unlike encryption, compression needs no secret from the configuration.
        if !is_known && form.starts_with("compress ") {
            let opened = load(sandbox, &Adapter::Compress.into(), config)?;
            earlier.extend(opened.values.map(|values| values as Arc<dyn Adapt>));
        }
    }
    Ok(earlier)
}

/// Returns the store options for a plugin that selects or implements a storage engine. Returns `None` for any other
/// plugin.
///
/// # Errors
/// When the plugin selects an engine that this binary lacks.
pub fn engine_of(defaults: Options, opened: &OpenedAdapter) -> anyhow::Result<Option<Options>> {
    let Some(engine) = &opened.engine else {
        return opened.plan.as_ref().map(|plan| planned(defaults, plan)).transpose();
    };
    let components = Components(vec![Arc::clone(engine) as Arc<dyn StartEngine>]);
    let engine = Engine::component(engine.name()).map_err(anyhow::Error::msg)?;
    Ok(Some(Options { engine, components, ..defaults }))
}

/// Returns `defaults`, overridden with the storage engine and the tuning settings that a storage plugin has requested
/// in `plan`.
fn planned(defaults: Options, plan: &StoragePlan) -> anyhow::Result<Options> {
    let Tuning { cache_bytes, memtable_bytes, separate_values_from, compression, workers } = plan.tuning;
    Ok(Options {
        engine: plan
            .engine
            .parse()
            .map_err(anyhow::Error::msg)
            .context("the storage adapter selects an unknown engine")?,
        cache_bytes,
        memtable_bytes,
        value_separation_bytes: separate_values_from.unwrap_or(0),
        compression: compression == Compression::Lz4,
        workers,
        ..defaults
    })
}
