//! The gRPC protocols: client to node (`kv`, `admin`, `access`) and node to node (`peer`).
//!
//! The `.proto` files are the source of truth, and generate clients in any language. This crate has the generated Rust
//! code. It adds what protobuf can't express: the transport of error details, a limit on the items in a message, and
//! the text forms of addresses, times and causal contexts.

/// The code that is generated from the protobuf package `mks.v1`.
pub mod v1 {
    tonic::include_proto!("mks.v1");
}

pub mod address;
mod status;
mod codec;
pub mod context_text;
mod moment;

pub use codec::ITEMS_MAX;
pub use moment::moment;
pub use status::{CONTEXT_BYTES_MAX, STATUS_BYTES_MAX, detail_of, status_of};

/// The encoded file descriptors of the public services, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/public.bin"));

/// The paths of all methods of the public services, such as `/mks.v1.Kv/Put`.
pub const METHOD_PATHS: &[&str] = include!(concat!(env!("OUT_DIR"), "/method_paths.rs"));

/// The session token that a client sends in `ReadOptions.session` to start a new read-your-writes session.
pub const NEW_SESSION: &[u8] = &[1];

/// The response header of a health check that has the node's round trip to its nearest peer, in microseconds.
pub const PEER_DELAY_HEADER: &str = "mks-peer-delay-us";

/// The delay that a node reports in [`PEER_DELAY_HEADER`] while most members seem dead to it.
pub const CUT_OFF_DELAY: std::time::Duration = std::time::Duration::from_secs(10);
