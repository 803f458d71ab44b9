//! A node as a library: the sockets, disks, clocks and threads around `mks-logic`, which makes all decisions about
//! data.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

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
