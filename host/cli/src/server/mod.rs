//! The commands that configure and run nodes on this machine.

pub(crate) mod start;
pub(crate) mod demo;
