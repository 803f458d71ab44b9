//! Operating system services: time, thread priorities, memory limits, and the lifecycle of the process.

pub mod clock;
pub(crate) mod priority;
pub mod memory;
pub mod lifecycle;
pub mod threads;
