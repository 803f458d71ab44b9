//! Warnings about the memory of the process, and of an engine that keeps its keys in memory.

use crate::observe::metrics::resident_bytes;
use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::port::StoreStats;
use mks_logic::replica::new_keys_limit_bytes;
use std::time::Duration;

/// A node warns when its engine uses this percentage of the memory for keys.
const LOW_PERCENT: u64 = 80;
const LOG_CHECK_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn warnings(handle: &Handle) -> impl Iterator<Item = Warning> {
    of_process(handle).into_iter().chain(of_engine(&handle.store_stats()))
}

/// Logs when the warning about the engine's memory begins, changes or ends. Runs until it is dropped.
pub async fn log_engine_memory(handle: Handle) {
    let mut logged = None;
    loop {
        let (code, text) = of_engine(&handle.store_stats()).map(|warning| (warning.code, warning.text)).unzip();
        match text {
            _ if code == logged => {}
            Some(text) => tracing::warn!("{text}"),
            None => tracing::info!("the storage engine has enough memory for new keys again"),
        }
        logged = code;
        tokio::time::sleep(LOG_CHECK_PERIOD).await;
    }
}

fn of_engine(store: &StoreStats) -> Option<Warning> {
    let memory = store.memory?;
    let limit = new_keys_limit_bytes(memory);
    let (code, share, effect) = match memory.used_bytes.saturating_mul(100) / limit.max(1) {
        ..LOW_PERCENT => return None,
        LOW_PERCENT..100 => (Code::EngineMemoryLow, format!("over {LOW_PERCENT} %"), "At 100 %, the node"),
        100.. => (Code::EngineMemoryFull, "all".to_owned(), "The node"),
    };
    let text = format!(
        "the storage engine {} uses {share} of its {} MiB of memory for keys. {effect} refuses new keys. Raise \
         node.memory_bytes_max or the limit of its container, delete keys, drop a keyspace, add nodes, or switch to \
         the fjall engine. If the engine has the option `index`, raise that first",
        store.engine,
        limit.div_ceil(1 << 20)
    );
    Some(code.warn(text, "mks keyspace list"))
}

fn of_process(handle: &Handle) -> Option<Warning> {
    let limit = handle.site.memory_bytes_max?;
    let resident = resident_bytes();
    (resident > limit).then(|| {
        let text = format!(
            "this node uses {} MiB of memory, more than its limit of {} MiB. Plugins, many keyspaces or many \
             connections can cause that. Raise node.memory_bytes_max or the limit of its container, or lower \
             storage.memory_bytes",
            resident >> 20,
            limit >> 20
        );
        Code::MemoryOverLimit.warn(text, "mks plugin list")
    })
}
