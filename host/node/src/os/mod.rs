//! Operating system services: time, DNS, thread priorities, memory limits, and the lifecycle of the process.

pub mod clock;
pub(crate) mod dns;
pub(crate) mod priority;
pub mod memory;
pub mod lifecycle;
pub mod threads;
