//! What the node takes from the operating system: time, thread priorities, memory limits, and the phases of the process.

pub mod clock;
pub(crate) mod priority;
pub mod memory;
pub mod lifecycle;
