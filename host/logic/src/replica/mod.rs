//! What an owner does on its own store: merging writes, reading, hints, anti-entropy, scrub, moves and purges.
//!
//! These functions are the bodies of disk jobs. [`crate::job::Job::run`] calls them on a disk thread.

mod ports;
mod read;
mod merge;

pub use merge::{Figures, SIBLINGS_MAX, absorb, absorb_shadowed, merge, siblings};
pub use ports::{Outlines, Ports};
pub use read::{find, refusal, remembered};
