//! How far a node is with its start, and whether it is stopping.

use arc_swap::ArcSwapOption;
use mks_logic::port::Store;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// An open store.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct Opened {
    /// The engine behind its adapters.
    pub store: Arc<dyn Store>,
    /// Names and versions of the adapters, or `none`.
    pub adapter: String,
}

/// The start writes it, and the ports read it. A node opens its store, loads its digests, and then serves.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct Lifecycle {
    /// Set when the store is open.
    pub opened: OnceLock<Opened>,
    /// The progress of a copy of the store to another engine, as text.
    pub copying: ArcSwapOption<String>,
    /// Records that were read to compute the digests.
    pub digested: AtomicU64,
    /// The node has handed over all its data, and leaves when load balancers have noticed that.
    pub has_handed_over: AtomicBool,
    runs: AtomicBool,
    drains: AtomicBool,
}

impl Lifecycle {
    /// The pump takes requests from now on.
    pub fn run(&self) {
        self.runs.store(true, Ordering::Release);
    }

    /// Whether the pump takes requests.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.runs.load(Ordering::Acquire)
    }

    /// The node is about to stop. It still serves, but is no longer ready.
    pub fn drain(&self) {
        self.drains.store(true, Ordering::Relaxed);
    }

    /// Whether the node is about to stop.
    #[must_use]
    pub fn drains(&self) -> bool {
        self.drains.load(Ordering::Relaxed)
    }
}
