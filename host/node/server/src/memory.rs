//! Applies the memory budget at startup, and keeps the metadata cache within it.

use anyhow::Context as _;
use mks_os::memory::{Budget, refuse_huge_pages};
use mks_runtime::driver::disk::SharedMetaCache;
use mks_runtime::observe::metrics::{Metrics, Sample, SampleKind, plain, resident_bytes};
use std::ffi::c_long;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};

/// The interval between resizes of the metadata cache.
const PERIOD: Duration = Duration::from_secs(1);
/// The allocator keeps freed blocks for seconds, and a burst on large values frees hundreds of MiB in that time. So a
/// node with a lower limit returns large blocks at once, although its large values then cost up to a quarter more CPU.
const SMALL_LIMIT_BYTES: u64 = 1 << 30;
const LARGE_BLOCK_KIB: c_long = 1 << 10;

/// Tunes the allocator for the memory limit, if there is one, and logs how the limit is divided.
pub(super) fn apply(budget: &Budget) {
    if let Some(limit) = budget.limit {
        if limit < SMALL_LIMIT_BYTES {
            mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, LARGE_BLOCK_KIB);
            // Partly used huge pages would add tens of MiB to the peak.
            refuse_huge_pages();
        }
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
            let cached = usage.bytes + usage.record_bytes;
            let mut bytes_max = budget.meta_cache_now(cached, resident_bytes());
            // The cache must not shrink for memory that is free already.
            if bytes_max <= cached {
                mimalloc::collect(true);
                bytes_max = budget.meta_cache_now(cached, resident_bytes());
            }
            meta_cache.resize(bytes_max);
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
