//! The contracts that cross a process wall: client to node (`kv`, `admin`, `access`) and node to node (`peer`).
//!
//! The `.proto` files are the source of truth and generate clients in any language; this crate is what they are in
//! Rust, plus what protobuf can't express: where the details of an error travel, how many items a message has, and how
//! people write an address, a time and a causal context.

/// Package `mks.v1`.
pub mod v1 {
    tonic::include_proto!("mks.v1");
}

pub mod address;
mod codec;
pub mod context_text;
mod moment;
mod status;

pub use codec::ITEMS_MAX;
pub use moment::moment;
pub use status::{CONTEXT_BYTES_MAX, STATUS_BYTES_MAX, detail_of, status_of};

/// The compiled form of the contracts for clients, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/public.bin"));

/// The session token that begins a session: see `ReadOptions.session`.
pub const NEW_SESSION: &[u8] = &[1];
