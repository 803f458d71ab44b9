//! The decisions of a backup and of a restore: which buckets to read again, and which writes bring a record back.
//!
//! `docs/design/backup.md` explains the guarantee.

mod runs;
mod patch;
mod writes;
mod dots;
mod restore;

pub use crate::index::digest::record_digest;
pub use patch::{IndexEntry, RecordId, RunIndex, RunPatch};
pub use restore::{Attempt, KeyRestore, Progress, Restored, Undo};
pub use runs::{Run, Step, plan};
