//! Operating system services: time, DNS, thread priorities, memory limits, the lifecycle of the process, and other
//! processes.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod clock;
pub mod dns;
pub mod priority;
pub mod memory;
mod blocking_cache;
pub mod lifecycle;
pub mod threads;
pub mod processes;
