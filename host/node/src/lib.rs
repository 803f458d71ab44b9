//! The I/O layer of a node, as a library: sockets, disks, clocks and threads. The crate `mks-logic` makes all decisions
//! about data.
//!
//! Each module below may import only the modules that are declared before it. A test checks this.

pub mod os;
pub mod format;
pub mod cluster;
pub mod observe;
pub mod security;
pub mod net;
pub mod service;
pub mod runtime;
pub mod api;
pub mod boot;
