//! Connects to nodes, finds the owners of a key, and sends one operation to one node.

pub(crate) mod credentials;
pub(crate) mod connect;
pub(crate) mod pipeline;
pub(crate) mod operation;
pub(crate) mod routes;
