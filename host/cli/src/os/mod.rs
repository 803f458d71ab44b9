//! The files, signals and processes of this machine.

pub(crate) mod state_file;
pub(crate) mod signals;
pub(crate) mod process_group;
