//! The state that the store's write lock protects.

use crate::throttle::Throttle;
use std::time::Instant;

/// State of the write path. Its mutex is the write lock, which serializes all batches.
#[derive(Debug)]
pub(crate) struct WriterState {
    pub(crate) throttle: Throttle,
    /// When the last beacon was added to a batch.
    pub(crate) last_beacon: Instant,
}
