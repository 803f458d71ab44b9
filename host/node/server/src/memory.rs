//! Applies the memory budget at startup, and keeps the metadata cache within it.

use anyhow::Context as _;
use mks_os::memory::Budget;
use mks_runtime::driver::disk::SharedMetaCache;
use mks_runtime::observe::metrics::{Metrics, Sample, SampleKind, plain, resident_bytes};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};

/// The interval between resizes of the metadata cache. Freed memory takes a second to reach the OS, so checking sooner
/// would shrink the cache twice.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) fn log(budget: &Budget) {
    if let Some(limit) = budget.limit {
        tracing::info!(
            limit_mib = limit >> 20,
            engine_mib = budget.engine >> 20,
            operations_mib = budget.limits.operations_bytes_max >> 20,
            "caches and queues are sized for node.memory_bytes_max, or for the limit of the control group"
        );
    }
}

/// Creates the metadata cache and its metrics. Its whole records may take as much memory as the storage engine. With a
/// memory limit, a task resizes the cache periodically.
pub(super) fn meta_cache(
    budget: &Budget,
    metrics: &Metrics,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<Arc<SharedMetaCache>> {
    let meta_cache = SharedMetaCache::new(budget.meta_cache_now(0, resident_bytes()), budget.engine);
    let meta_cache = Arc::new(meta_cache.context("can't get random numbers from the system")?);
    let seen = Arc::clone(&meta_cache);
    let bytes_max = budget.meta_cache;
    metrics.register(Box::new(move || samples(&seen, bytes_max)));
    if budget.limit.is_some() {
        tasks.spawn(keep_within(Arc::new(budget.clone()), Arc::clone(&meta_cache)));
    }
    Ok(meta_cache)
}

async fn keep_within(budget: Arc<Budget>, meta_cache: Arc<SharedMetaCache>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        let budget = Arc::clone(&budget);
        let meta_cache = Arc::clone(&meta_cache);
        let resize = move || {
            let usage = meta_cache.usage();
            meta_cache.resize(budget.meta_cache_now(usage.bytes + usage.record_bytes, resident_bytes()));
        };
        if spawn_blocking(resize).await.is_err() {
            return;
        }
    }
}

fn samples(meta_cache: &SharedMetaCache, bytes_max: u64) -> Vec<Sample> {
    let gauge = |name, help, value| plain(name, help, SampleKind::Gauge, value);
    let usage = meta_cache.usage();
    vec![
        gauge("outline_cache_keys", "Keys whose metadata is in memory, so that a write needs no read", usage.keys),
        gauge("outline_cache_bytes", "Memory that the metadata cache uses, bytes", usage.bytes),
        gauge("outline_cache_max_bytes", "Memory limit of the metadata cache, bytes", bytes_max),
        gauge("record_cache_bytes", "Memory that cached records use, bytes", usage.record_bytes),
        plain("record_cache_hits", "Reads that a cached record answered", SampleKind::Counter, usage.record_hits),
    ]
}
