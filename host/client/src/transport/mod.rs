//! Connects to nodes, finds the owners of a key, ranks them, and sends one operation to one node.

pub(crate) mod credentials;
pub(crate) mod dial;
pub(crate) mod connect;
pub(crate) mod speed;
pub(crate) mod pipeline;
pub(crate) mod operation;
pub(crate) mod link;
pub(crate) mod ranking;
pub(crate) mod budget;
pub(crate) mod hedge;
pub(crate) mod sent_ids;
pub(crate) mod seeds;
pub(crate) mod region;
pub(crate) mod routes;
pub(crate) mod clock;
