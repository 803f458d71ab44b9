//! Tests of several epoch logs in one process, connected by an in-memory network.

mod forming;
mod level;
mod living;
mod net;
mod spread;
mod strangers;
