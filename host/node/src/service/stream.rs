//! Scans and watches: the calls whose results a client receives as a stream.

pub(crate) mod delivery;
pub mod scan;
pub mod watch;
