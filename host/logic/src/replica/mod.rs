//! The operations of an owner on its local store: merging writes, reads, hints, anti-entropy, scrub, partition moves
//! and tombstone purges.
//!
//! Each runs as a disk job: [`crate::protocol::job::Job::run`] calls these functions on a disk thread.

mod ports;
mod read;
mod page;
mod pack;
pub mod shadow;
mod merge;
pub mod hint;
pub mod seek;
pub mod sync;
pub mod scrub;
pub mod moves;
pub mod purge;
pub mod bound;
mod decide;
mod run;

pub use decide::{TypePlugins, decide};
pub use merge::{
    ConcurrentWrites, Fsync, MergeStats, Reading, SIBLINGS_MAX, dry_run, merge, merge_writes, merge_writes_shadowed,
    needs_fsync, new_keys_limit_bytes, rivals, sync_writes, visible,
};
pub use page::read_page;
pub use ports::{MetaCache, Ports, ReadRecord};
pub use read::unsettled::load_unsettled;
pub use read::{find, find_cached, refusal};
