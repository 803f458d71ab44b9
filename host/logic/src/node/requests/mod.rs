//! The node as a coordinator: it checks client requests, routes them, and runs them against the owners.
//!
//! Every request enters in `dispatch`.

mod attempts;
pub(crate) mod linger;
pub(crate) mod dedup;
pub(super) mod plain;
pub(crate) mod write;
pub(crate) mod read;
pub(crate) mod plugin;
pub(crate) mod check;
pub(crate) mod list;
pub(crate) mod forward;
pub(crate) mod pack;
pub(crate) mod linearizable;
pub(crate) mod operations;
pub(crate) mod dispatch;
pub(crate) mod watch;
