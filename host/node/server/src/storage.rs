//! Starts the plugin sandbox, and opens the store with the configured storage adapters.

mod data_dir;

pub use data_dir::{check_owner, lock};

use super::PROGRESS_INTERVAL;
use crate::adapters::{self, Chosen};
use anyhow::Context as _;
use mks_logic::cluster::{SERVING_LEVEL, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::Store;
use mks_logic::replica::bound;
use mks_os::lifecycle::{Lifecycle, Opened};
use mks_os::priority;
use mks_registry::Plugins;
use mks_runtime::observe::metrics::{Metrics, Sample, SampleKind};
use mks_sandbox::{Builtins, PluginCounters, Sandbox, SandboxOptions, ValueAdapter, ValueAdapterCounters};
use mks_settings::Config;
use mks_store::rebuild::Copied;
use mks_store::{Adapters, Engine, OpenError, Options, SwapProgress};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

/// Starts the WebAssembly sandbox for plugins. The sandbox keeps its caches in the node's data directory.
pub(super) fn sandbox(
    config: &Config,
    builtins: Builtins,
    metrics: &Metrics,
) -> anyhow::Result<(Arc<Sandbox>, Arc<Plugins>)> {
    let directory = config.node.data_dir.join("plugins");
    let options = SandboxOptions { directory: directory.clone(), ..SandboxOptions::default() };
    let sandbox = Sandbox::new(builtins, options).context("can't start the plugin sandbox")?;
    let plugins = Plugins::open(&directory, Arc::clone(&sandbox)).context("can't open the plugin directory")?;
    let plugins = Arc::new(plugins);
    let counted = Arc::clone(&sandbox);
    let fetched = Arc::clone(&plugins);
    metrics.register(Box::new(move || samples(&counted, &fetched)));
    Ok((sandbox, plugins))
}

/// Loads the storage adapters, and derives the options of the engine that they select.
pub(super) async fn choose(config: &Config, sandbox: &Arc<Sandbox>) -> anyhow::Result<Chosen> {
    // Compile the adapters on a blocking thread, because the client ports must keep responding.
    let settings = config.clone();
    let sandbox = Arc::clone(sandbox);
    let chosen = spawn_blocking(move || adapters::choose(&settings, &sandbox));
    let mut chosen = chosen.await.context("the thread that loads the storage adapters panicked")??;
    let options = &mut chosen.options;
    options.reclaim_bytes_per_second = config.storage.reclaim_bytes_per_second;
    options.files_max = options.files_max.max(mks_runtime::net::store_files_max());
    if options.engine == mks_store::Engine::RocksDb && !config.storage.options.contains_key("workers") {
        options.workers = options.workers.max(config.node.threads().compactors as u32);
    }
    options.memtable_bytes = staggered_memtable_bytes(options.memtable_bytes, config.node.id);
    if let Some(shadow) = &mut options.shadow {
        shadow.engine.memtable_bytes = staggered_memtable_bytes(shadow.engine.memtable_bytes, config.node.id);
    }
    Ok(chosen)
}

/// Opens the store on a blocking thread. It is copied first if it is to be rebuilt, or if the engine or the adapter
/// chain has changed. Returns `None` if the node is stopped meanwhile.
pub(super) async fn open(
    Chosen { options, adapters, values, name }: Chosen,
    metrics: &Metrics,
    lifecycle: Arc<Lifecycle>,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<Option<Opened>> {
    let is_stopped = stopped.clone();
    let engine = options.engine;
    let directory = options.directory.clone();
    // Open the engine at low priority, so that its compaction threads inherit it. There are two exceptions:
    // - A plugin engine, because client requests wait for its thread.
    // - A comparison with a shadow engine, because low priority would distort the timings.
    let compacts = options.shadow.is_none() && !matches!(options.engine, Engine::Component(_));
    let open = move || {
        let open = || {
            rebuild(&options, &adapters, &lifecycle, &stopped)?;
            mks_store::open_with_progress(&options, &adapters, &mut progress(lifecycle, stopped))
        };
        if compacts { priority::run_low(open) } else { open() }
    };
    let opened = spawn_blocking(open);
    let store = match opened.await.context("the thread that opens the store panicked")? {
        Err(stop @ (OpenError::SwapStopped { .. } | OpenError::Io { .. })) if *is_stopped.borrow() => {
            tracing::info!("{stop}");
            return Ok(None);
        }
        opened => opened
            .map_err(anyhow::Error::from)
            .with_context(|| format!("can't open the {engine} store in {}", directory.display()))?,
    };
    // With a damaged bound, the node would seem healthy, and refuse every Paxos round.
    bound::read(&*store).with_context(|| format!("can't read the Paxos promises in {}", directory.display()))?;
    if !values.is_empty() {
        metrics.register(Box::new(move || values.iter().flat_map(|adapter| value_samples(adapter)).collect()));
    }
    Ok(Some(Opened { store, adapter: name }))
}

/// Copies what is readable into a new store, if the store has that order.
fn rebuild(
    options: &Options,
    adapters: &Adapters,
    lifecycle: &Lifecycle,
    stopped: &watch::Receiver<bool>,
) -> Result<(), OpenError> {
    let mut logged = Instant::now();
    let copied = mks_store::rebuild::copy(options, adapters, &mut |entries| {
        let text = format!("this node rebuilds its store, and has copied {entries} readable entries so far");
        if logged.elapsed() > PROGRESS_INTERVAL {
            logged = Instant::now();
            tracing::info!("{text}");
        }
        lifecycle.copying.store(Some(Arc::new(text)));
        !*stopped.borrow()
    })?;
    if let Some(Copied { order, entries, .. }) = copied {
        tracing::info!(entries, "the readable entries are in a new store, and the old store is set aside");
        lifecycle.rebuilt_after.store((!order.is_requested).then(|| Arc::new(order.reason)));
    }
    Ok(())
}

/// Lets the engine change to its latest format, as soon as no node can go back to an earlier release.
pub(super) async fn upgrade_format(store: Arc<dyn Store>, mut states: watch::Receiver<Arc<State>>) {
    if states.wait_for(|state| state.level >= SERVING_LEVEL).await.is_err() {
        return;
    }
    if let Ok(Err(error)) = spawn_blocking(move || store.upgrade_format()).await {
        tracing::warn!(%error, "the storage engine keeps the earlier format of its files until the next start");
    }
}

/// Returns a callback that reports the progress of a store copy. It cancels the copy when the node is stopped.
fn progress(lifecycle: Arc<Lifecycle>, stopped: watch::Receiver<bool>) -> impl FnMut(SwapProgress) -> bool {
    let mut logged = Instant::now();
    move |SwapProgress { from, to, checking, entries, records_estimate }| {
        let doing = if checking { "verifying the copy of the store" } else { "copying the store" };
        let text =
            format!("this node is {doing} from {from} to {to}: {entries} of about {records_estimate} entries so far");
        lifecycle.copying.store(Some(Arc::new(text)));
        if logged.elapsed() > PROGRESS_INTERVAL {
            logged = Instant::now();
            tracing::info!(%from, %to, entries, about = records_estimate, "{doing}");
        }
        !*stopped.borrow()
    }
}

/// Scales a memtable size to between 65 and 100 %, with a different factor for each node.
///
/// The owners of a partition get the same writes, and an engine stalls writes while it flushes a full memtable. With
/// equal memtable sizes, all owners would flush at the same time, and stall the quorum.
fn staggered_memtable_bytes(bytes: u64, node: NodeId) -> u64 {
    // Derive a fraction between 0 and 1 from the node id. Multiplying by the golden ratio spreads the fractions evenly,
    // for any number of nodes.
    let share = (node.0 as f64 * 0.618_033_988_749_895).fract();
    (bytes as f64 * (1.0 - 0.35 * share)) as u64
}

/// Returns the metrics of a storage adapter that encodes values, for example by compressing or encrypting them.
fn value_samples(adapter: &ValueAdapter) -> [Sample; 5] {
    let ValueAdapterCounters { packed, unpacked, damaged, foreign, failures, .. } = adapter.counters();
    let sample = |name: &'static str, help: &'static str, value: u64| Sample {
        name: name.into(),
        help: help.into(),
        kind: SampleKind::Counter,
        labels: vec![("adapter", adapter.name().to_owned())],
        value: value as f64,
    };
    [
        sample("adapter_packed", "Values that a storage adapter encoded for the engine", packed),
        sample("adapter_unpacked", "Values that a storage adapter decoded", unpacked),
        sample("adapter_damaged", "Values that a storage adapter found damaged", damaged),
        sample(
            "adapter_foreign",
            "Values that belong to another key or adapter format, not counted as adapter_damaged",
            foreign,
        ),
        sample(
            "adapter_failures",
            "Failed calls of a storage adapter: the write was refused, or the read failed",
            failures,
        ),
    ]
}

/// Returns the metrics of the WebAssembly sandbox. They let an operator confirm that resolvers and storage adapters run
/// in the sandbox.
fn samples(sandbox: &Sandbox, plugins: &Plugins) -> Vec<Sample> {
    let counters = sandbox.counters();
    let sample = |name: &'static str, help: &'static str, labels, value: u64| Sample {
        name: name.into(),
        help: help.into(),
        kind: SampleKind::Counter,
        labels,
        value: value as f64,
    };
    let mut samples = vec![
        sample("sandbox_compiled", "Plugin components compiled", Vec::new(), counters.compiled),
        sample(
            "sandbox_cache_hits",
            "Plugin components loaded from the cache of compiled code",
            Vec::new(),
            counters.cache_hits,
        ),
    ];
    let (bytes, failed) = plugins.fetched();
    samples.extend([
        sample("plugin_fetched_bytes", "Size of the plugins fetched from other nodes, bytes", Vec::new(), bytes),
        sample("plugin_fetches_failed", "Failed fetches of plugins from other nodes", Vec::new(), failed),
    ]);
    for (name, calls) in counters.adapter_calls {
        samples.push(sample("adapter_calls", "Calls of storage adapters", vec![("adapter", name)], calls));
    }
    for PluginCounters { name, hash, calls } in counters.plugins {
        let labels = || vec![("plugin", name.clone()), ("hash", format!("{hash:?}"))];
        let cpu = sample("plugin_cpu_seconds", "CPU time in calls of a resolver or data type, seconds", labels(), 0);
        samples.extend([
            sample("plugin_calls", "Calls of a resolver or data type", labels(), calls.calls),
            sample("plugin_refusals", "Calls whose input a data type refused", labels(), calls.refusals),
            sample("plugin_failures", "Failed calls of a resolver or data type", labels(), calls.failures),
            Sample { value: calls.cpu.as_secs_f64(), ..cpu },
        ]);
    }
    for resolver in counters.resolvers {
        let labels = || vec![("resolver", resolver.name.clone()), ("hash", format!("{:?}", resolver.hash))];
        samples.extend([
            sample("resolver_calls", "Calls of a resolver, with a batch of conflicts each", labels(), resolver.calls),
            sample("resolver_conflicts", "Conflicts that a resolver resolved", labels(), resolver.conflicts),
            sample(
                "resolver_failures",
                "Failed calls of a resolver; all versions were kept",
                labels(),
                resolver.failures,
            ),
        ]);
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_nodes_get_different_memtable_sizes_within_the_configured_one() {
        let sizes: Vec<u64> = (1..=64).map(|node| staggered_memtable_bytes(16 << 20, NodeId(node))).collect();
        assert!(sizes.iter().all(|size| (10 << 20..=16 << 20).contains(size)), "{sizes:?}");
        for three in sizes.windows(3) {
            let (low, high) = (three.iter().min().expect("three"), three.iter().max().expect("three"));
            assert!(high - low > 2 << 20, "{three:?}");
        }
    }
}
