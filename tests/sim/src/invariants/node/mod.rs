//! What each node must do by itself: reply in time, stay within its limits, and keep its clock and caches right.

pub(super) mod replies;
pub(super) mod liveness;
pub(super) mod steady;
pub(super) mod bounds;
pub(super) mod leftovers;
pub(super) mod future;
pub(super) mod digests;
pub(super) mod meta_cache;
pub(super) mod local;
pub(super) mod refusals;
pub(super) mod abandoned;
