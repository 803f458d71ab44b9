//! The work that no client waits for: anti-entropy, scrub, partition moves, tombstone GC and reads for backups.

pub(crate) mod agenda;
pub(crate) mod budget;
pub(crate) mod pace;
pub(crate) mod context;
pub(crate) mod anti_entropy;
pub(crate) mod scrub;
pub(crate) mod moves;
pub(crate) mod tombstone_gc;
pub(crate) mod pack;
