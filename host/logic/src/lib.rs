//! The logic of a my-key-store node, as deterministic state machines without I/O (sans-I/O).
//!
//! The crate has no clock, socket, disk, thread, logging or random hash order. It is `no_std`, so the compiler enforces
//! this. Time and random seeds are arguments. Events enter as [`protocol::event::Input`], and actions leave as
//! [`protocol::event::Effect`]. The caller (the node's event loop, a test or the simulator) implements the traits in
//! [`port`].
//!
//! The modules are listed from the lowest layer to the highest. Each module imports only modules that are listed before
//! it, and a test checks this order.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod model;
pub mod port;
pub mod cluster;
pub mod index;
pub mod protocol;
#[cfg(test)]
mod testing;
pub mod salvage;
pub mod replica;
pub mod coordinator;
pub mod backup;
pub mod admission;
pub mod node;
