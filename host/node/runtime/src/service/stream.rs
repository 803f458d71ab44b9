//! Scans and watches: the calls whose results a client receives as a stream.

pub mod delivery;
mod read_ahead;
pub mod scan;
pub mod watch;
