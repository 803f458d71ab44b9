//! The state that the store's write lock protects.

use super::throttle::Throttle;
use std::time::Instant;

/// State of the write path. Its mutex is the write lock, which serializes all batches.
#[derive(Debug)]
pub(crate) struct WriterState {
    pub(crate) throttle: Throttle,
    /// When the store last wrote a beacon, the periodic marker record that detects lost writes.
    pub(crate) last_beacon: Instant,
}
