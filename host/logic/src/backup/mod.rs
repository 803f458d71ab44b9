//! The decisions of a backup and of a restore: which buckets to read again, and which writes bring a record back.
//!
//! `docs/design/backup.md` explains the guarantee.

mod runs;
mod restore;

pub use crate::index::digest::record_digest;
pub use restore::{KeyRestore, Progress, Restored};
pub use runs::{Run, Step, plan};
