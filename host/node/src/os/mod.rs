//! Operating system services: time, DNS, thread priorities, memory limits, and the lifecycle of the process.

pub mod clock;
pub(crate) mod dns;
pub(crate) mod priority;
pub mod memory;
mod blocking_cache;
pub mod lifecycle;
pub mod threads;
