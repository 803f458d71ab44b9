//! The work that a node starts by itself: anti-entropy, scrub, partition moves and tombstone GC.

pub(crate) mod agenda;
pub(crate) mod budget;
pub(crate) mod context;
pub(crate) mod anti_entropy;
pub(crate) mod scrub;
pub(crate) mod moves;
pub(crate) mod tombstone_gc;
