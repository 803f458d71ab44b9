//! A node as a library: the sockets, disks, clocks and threads around `mks-logic`. It decides nothing about data.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

pub mod clock;
mod priority;
pub mod size;
pub mod memory;
pub mod cursor;
pub mod items;
pub mod keys;

pub mod token;
pub mod fault;
pub mod warning;
pub mod trace;
pub mod epoch_log;
pub mod plugins;
pub mod gossip;
pub mod metrics;
pub mod security;

pub mod net;
pub mod pace;
pub mod lifecycle;
pub mod call;
pub mod view;
pub mod handle;
mod stream;
pub mod scan;
pub mod watch;
pub mod status;
pub mod event;
pub mod peer;
pub mod disk;
pub mod pump;
pub mod grpc;
pub mod http;
pub mod config;
pub mod adapters;
pub mod log;
pub mod boot;
