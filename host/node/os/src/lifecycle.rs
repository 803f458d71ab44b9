//! Tracks the progress of a node's startup and shutdown.

use super::blocking_cache::BlockingCache;
use arc_swap::ArcSwapOption;
use mks_logic::index::digest::Digests;
use mks_logic::model::limits::Rates;
use mks_logic::port::{Store, StoreStats};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The node's store, with a description of its storage adapters.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct Opened {
    /// The storage engine, wrapped in any storage adapter plugins.
    pub store: Arc<dyn Store>,
    /// Names and versions of the storage adapters, or `none`.
    pub adapter: String,
}

/// The progress of a node's startup. The node opens its store, loads its anti-entropy digests, and then serves
/// requests. The startup code records the progress, and the API handlers read it.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct Lifecycle {
    /// The node's store, once it has been opened.
    pub opened: OnceLock<Opened>,
    /// The progress of a copy of the store, to another engine or for a rebuild, as text.
    pub copying: ArcSwapOption<String>,
    /// The damage after which this process has rebuilt its store.
    pub rebuilt_after: ArcSwapOption<String>,
    /// Why a rebuild that is due does not begin.
    pub rebuild_held: ArcSwapOption<String>,
    /// The number of records read so far to compute the anti-entropy digests at startup.
    pub digested: AtomicU64,
    /// Whether the digests are loaded. The node then loads its plugins.
    pub has_digests: AtomicBool,
    /// The digests of the stored records, from the start of the event loop on.
    pub digests: OnceLock<Arc<dyn Digests>>,
    /// Whether this node is leaving the cluster and has transferred all its data to other nodes. The node then reports
    /// that it is not ready, and exits after a delay that lets load balancers notice.
    pub has_handed_over: AtomicBool,
    /// The rates of the latest reload, until the event loop takes them.
    pub new_rates: ArcSwapOption<Rates>,
    store_stats: Arc<BlockingCache<StoreStats>>,
    is_running: AtomicBool,
    is_draining: AtomicBool,
}

impl Lifecycle {
    /// Publishes the store that has just been opened, with its first statistics. Later calls have no effect.
    pub fn set_opened(&self, opened: Opened) {
        self.opened.get_or_init(|| {
            self.copying.store(None);
            self.store_stats.set(opened.store.stats());
            opened
        });
    }

    /// The statistics of the latest [`Self::refresh_store_stats`]. A running node refreshes them each second.
    pub fn store_stats(&self) -> StoreStats {
        self.store_stats.latest()
    }

    /// Reads the store's statistics on another thread, because an engine may hold their lock during an fsync.
    pub async fn refresh_store_stats(&self) {
        if let Some(Opened { store, .. }) = self.opened.get().cloned() {
            self.store_stats.refresh(move || store.stats()).await;
        }
    }

    /// Marks the event loop as accepting requests.
    pub fn set_running(&self) {
        self.is_running.store(true, Ordering::Release);
    }

    /// Whether the event loop accepts requests.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    /// Marks the node as about to stop. It still serves requests, but reports that it is not ready.
    pub fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Whether the node is about to stop.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
