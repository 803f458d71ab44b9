//! When a write takes effect: once, at one timestamp, and in its order.

pub(crate) mod timestamps;
pub(crate) mod order;
pub(crate) mod once;
pub(crate) mod batches;
