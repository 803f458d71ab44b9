//! Operating system services: time, DNS, thread priorities, memory limits, the lifecycle of the process, and other
//! processes.

pub mod clock;
pub mod dns;
pub mod priority;
pub mod memory;
mod blocking_cache;
pub mod lifecycle;
pub mod threads;
pub mod processes;
